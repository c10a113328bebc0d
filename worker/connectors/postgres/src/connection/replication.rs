//! Opens replication connections, and detects proxies that reject them, such as PgBouncer before 1.23.

use std::time::Duration;

use common::base::limits;
use connector_base::Role;
use connector_base::shared::connection::socket_relay::Relay;
use pgwire_replication::client::ReplicationClient;
use pgwire_replication::config::ReplicationConfig;
use pgwire_replication::error::PgWireError;
use tokio::time::timeout;

use super::session::PgEndpoint;
use super::startup::replication_relay::FlushReport;
use super::startup::{ConnectError, Protocol, RELAY_PORT};
use crate::error::PgError;

/// The remedy for a pooler that rejects replication connections.
pub(crate) const POOLER_REMEDY: &str =
    "use the address of the PostgreSQL server in the URL instead of the pooler";

/// Connects a replication client, which stays connected while the relay exists. The address and credentials in
/// `config` are not used.
pub(crate) async fn connect_replication(
    host: &PgEndpoint,
    mut config: ReplicationConfig,
    flush: FlushReport,
) -> Result<(Box<ReplicationClient>, Relay), PgError> {
    let connecting = Box::pin(async {
        let (directory, relay) = host
            .options
            .connect(Protocol::Replication)
            .await?
            .relay(Some(flush))?;
        config.host = directory.to_string_lossy().into_owned();
        let client = ReplicationClient::connect_gated(config.with_port(RELAY_PORT)).await;
        let client = Box::new(client.map_err(std::io::Error::other)?);
        Ok::<_, ConnectError>((client, relay.await?))
    });
    match timeout(
        Duration::from_millis(limits::CONNECT_DEADLINE_MS),
        connecting,
    )
    .await
    {
        Ok(result) => result.map_err(|error| error.classify(&host.name, Role::Source)),
        Err(_) => Err(PgError::timed_out(&host.name, "the connection attempt")),
    }
}

/// Returns the client settings for streaming from `slot`.
pub(crate) fn replication_config(
    host: &PgEndpoint,
    slot: &str,
    publication: &str,
) -> ReplicationConfig {
    ReplicationConfig::new(
        "",
        host.options.user.clone(),
        "",
        host.database.clone(),
        slot,
        publication,
    )
}

/// Tries a replication connection, and returns an error message if a proxy rejects it. Other checks
/// report the server's own refusals.
pub(crate) async fn detect_pooler_rejection(host: &PgEndpoint) -> Option<String> {
    // protocol_violation, feature_not_supported
    const UNSUPPORTED_SQLSTATES: [&str; 2] = ["08P01", "0A000"];
    let config = replication_config(host, "none", "none");
    let message = match connect_replication(host, config, FlushReport::default()).await {
        Err(failed) if UNSUPPORTED_SQLSTATES.contains(&failed.sqlstate.as_str()) => {
            failed.error.failure.what
        }
        Err(_) => return None,
        Ok((mut client, _relay)) => {
            let deadline = Duration::from_millis(limits::CONNECT_DEADLINE_MS);
            let response = timeout(deadline, client.identify_system()).await;
            client.abort();
            // The client exposes the SQLSTATE only as part of the message.
            let Ok(Err(PgWireError::Server(message))) = response else {
                return None;
            };
            let has_state = |state: &&str| message.contains(&format!("SQLSTATE {state}"));
            UNSUPPORTED_SQLSTATES
                .iter()
                .any(has_state)
                .then_some(message)?
        }
    };
    Some(format!(
        "the connection goes through a pooler that does not support replication connections \
         ({message})"
    ))
}
