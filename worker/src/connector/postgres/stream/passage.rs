//! Whether a replication connection gets through to the server. PgBouncer before 1.23 and other proxies pass all
//! others on, and refuse these.

use std::time::Duration;

use common::limits;
use pgwire_replication::client::ReplicationClient;
use pgwire_replication::config::ReplicationConfig;
use pgwire_replication::error::PgWireError;
use secrecy::ExposeSecret;
use tokio::time::timeout;

use super::super::session::Host;
use super::tunnel::Tunnel;

/// What is to be done about a refusal.
pub const FIX: &str = "name the server itself in the URL, not the pooler in front of it";

/// How to connect for the log of that slot and publication.
pub fn config(
    host: &Host,
    tunnel: Option<&Tunnel>,
    slot: &str,
    publication: &str,
) -> ReplicationConfig {
    let link = &host.link;
    let config = ReplicationConfig::new(
        tunnel.map_or_else(|| link.host.clone(), Tunnel::host),
        link.user.clone(),
        link.password.expose_secret(),
        host.database.clone(),
        slot,
        publication,
    );
    config
        .with_port(link.port)
        // Settings of the role or database that would end a quiet session.
        .with_options("-c idle_session_timeout=0 -c statement_timeout=0")
        .with_application_name("sterna")
}

/// The words of whoever takes no such connection. What the server itself refuses, others ask it.
pub async fn refusal(host: &Host) -> Option<String> {
    // A violation of the protocol, a feature that isn't supported.
    const NOT_UNDERSTOOD: [&str; 2] = ["SQLSTATE 08P01", "SQLSTATE 0A000"];
    let trying = async {
        let tunnel = Tunnel::open(host).await.ok()?;
        let config = config(host, tunnel.as_ref(), "none", "none");
        let mut client = match ReplicationClient::connect_gated(config).await {
            Ok(client) => Box::new(client),
            Err(error) => return Some(error),
        };
        let asked = client.identify_system().await;
        client.abort();
        asked.err()
    };
    let deadline = Duration::from_millis(limits::CONNECT_DEADLINE_MS);
    match timeout(deadline, Box::pin(trying)).await {
        Ok(Some(PgWireError::Server(said)))
            if NOT_UNDERSTOOD.iter().any(|state| said.contains(state)) =>
        {
            Some(format!(
                "a pooler is in front that passes no replication connection on ({said})"
            ))
        }
        _ => None,
    }
}
