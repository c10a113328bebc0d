//! Copies the cluster's tokens and revocations from the leader, so that this worker enforces them too.

use std::time::Duration;

use proto::tls::ClusterTls;
use proto::v1;
use proto::v1::admin_client::AdminClient;
use tokio::sync::watch;
use tokio::time::timeout;
use tonic::transport::Channel;

const POLL_INTERVAL: Duration = Duration::from_secs(2);

/// Runs until the worker's session has ended. Also warns of expiring certificates.
pub(crate) async fn run(tls: ClusterTls, mut leader: watch::Receiver<Option<Channel>>) {
    let polling = async {
        loop {
            let channel = leader.borrow_and_update().clone();
            if let Some(channel) = channel
                && let Ok(Ok(reply)) = timeout(
                    POLL_INTERVAL,
                    AdminClient::new(channel).fetch_credentials(v1::Empty {}),
                )
                .await
                && let Ok(credentials) = proto::from_json("credentials", &reply.get_ref().json)
            {
                tls.set_credentials(&credentials);
            }
            if let Ok(Err(_)) = timeout(POLL_INTERVAL, leader.changed()).await {
                return;
            }
        }
    };
    tokio::select! {
        () = polling => {}
        () = tls.log_expiry_warnings() => {}
    }
}
