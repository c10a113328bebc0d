//! Identifies the MySQL or MariaDB server behind a connection. The members of a Galera cluster count as one server,
//! because every session waits for the commits of the other members.

use connector_base::shared::connection::server_instance_pin::{InstanceObservation, number_column};

use super::{MysqlHost, MysqlServerInfo, SqlSession};
use crate::error::MysqlError;

/// A query for the server's runtime identity and clock. MariaDB has no `server_uuid` and skips
/// versioned comments for 5.7.
pub(crate) const INSTANCE_QUERY: &str = "SELECT CONCAT_WS(' ', @@hostname, 'port', @@port, @@datadir, 'server_id', @@GLOBAL.server_id \
    /*!50700 , @@server_uuid */), UNIX_TIMESTAMP() * 1000";
pub(crate) const GALERA_INSTANCE_QUERY: &str = "SELECT CONCAT_WS(' ', 'cluster', @@wsrep_cluster_name, 'wsrep_on', @@wsrep_on), UNIX_TIMESTAMP() * 1000";

/// Returns the parts of the result of [`INSTANCE_QUERY`] before and after the port.
fn without_port(runtime_id: &str) -> Option<(&str, &str)> {
    let (host_name, rest) = runtime_id.split_once(" port ")?;
    Some((host_name, rest.split_once(' ')?.1))
}

/// Fails if the session reached a different server instance than the job expects.
pub(crate) async fn verify_instance(
    host: &MysqlHost,
    session: &mut dyn SqlSession,
    info: &MysqlServerInfo,
    sighting: InstanceObservation,
) -> Result<(), MysqlError> {
    let Some(pin) = &host.instance else {
        return Ok(());
    };
    let persistent_sql = match (info.galera, info.mariadb) {
        (true, _) => "SELECT @@wsrep_cluster_name",
        (false, true) => "SELECT @@GLOBAL.server_id",
        (false, false) => "SELECT @@server_uuid",
    };
    if pin.recognizes(&sighting) {
        return Ok(());
    }
    // A container that is recreated on the same data gets a new host name.
    let uptime = session
        .query_row("SHOW GLOBAL STATUS LIKE 'Uptime'")
        .await?;
    let uptime_ms = number_column(&uptime.unwrap_or_default(), 1) * 1_000;
    // Both times are whole seconds. A server that started in the second of the last observation may
    // already have been running then.
    let started_at_ms = sighting.seen_at_ms.saturating_sub(uptime_ms + 1);
    // A change of address removes MariaDB's persistent id from the pin. The host name and the data
    // directory then identify a server that was restarted on another port.
    let has_only_moved = pin.instance().is_some_and(|pinned| {
        pinned.persistent_id.is_empty()
            && without_port(&pinned.runtime_id) == without_port(&sighting.runtime_id)
    });
    let mut persistent_id = String::new();
    if !has_only_moved {
        persistent_id = session
            .query_value(persistent_sql)
            .await?
            .unwrap_or_default();
    }
    let found = sighting.into_instance(persistent_id, started_at_ms);
    pin.confirm(&host.name, found)
        .map_err(|error| MysqlError { number: 0, error })
}
