//! Direct gRPC queries to the admin API, for tests that poll. Starting a CLI process for each poll
//! would use as much CPU as the job under test. The responses equal the output of
//! `sterna … -o json`. Tests of CLI output must run the CLI instead.

use std::time::Duration;

use common::base::limits::CONNECT_DEADLINE_MS;
use proto::tls::ClusterTls;
use proto::v1;
use proto::v1::admin_client::AdminClient;
use serde_json::Value;
use tonic::transport::Endpoint;
use tonic::{Response, Status};

/// The same timeouts that the CLI uses.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
const RESPONSE_TIMEOUT: Duration = Duration::from_millis(CONNECT_DEADLINE_MS);

#[derive(Clone, Copy, Debug)]
pub enum AdminQuery<'a> {
    /// `sterna status -j NAME`
    Job(&'a str),
    /// `sterna node list`
    Workers,
    /// `sterna operator raft list-peers`
    Peers,
}

/// Returns the response of the first coordinator that answers successfully.
pub async fn query_admin(
    addresses: &[&str],
    tls: Option<&ClusterTls>,
    question: AdminQuery<'_>,
) -> Option<Value> {
    for address in addresses {
        let answer =
            tokio::time::timeout(RESPONSE_TIMEOUT, query_coordinator(address, tls, question)).await;
        if let Ok(Some(Ok(answer))) = answer {
            return serde_json::from_slice(answer.into_inner().json.as_ref()).ok();
        }
    }
    None
}

/// Queries one coordinator. Returns `None` if the connection fails.
async fn query_coordinator(
    address: &str,
    tls: Option<&ClusterTls>,
    question: AdminQuery<'_>,
) -> Option<Result<Response<v1::JsonReply>, Status>> {
    let endpoint = Endpoint::from_shared(format!("http://{address}")).expect("an address");
    let endpoint = endpoint.connect_timeout(CONNECT_TIMEOUT);
    let channel = proto::transport::connect(&endpoint, tls).await.ok()?;
    let mut admin = AdminClient::new(channel).max_decoding_message_size(usize::MAX);
    Some(match question {
        AdminQuery::Job(name) => {
            let job = name.to_owned();
            admin.get_job(v1::GetJobRequest { job }).await
        }
        AdminQuery::Workers => admin.list_workers(v1::Empty {}).await,
        AdminQuery::Peers => admin.list_peers(v1::Empty {}).await,
    })
}
