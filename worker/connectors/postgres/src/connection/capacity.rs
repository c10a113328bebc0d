//! Reads the limits on connections and replication slots, which needs no privilege.

use common::protocol::server_capacity::{LimitScope, ServerCapacity};
use connector_base::Result;
use connector_base::shared::connection::connection_limit;
use connector_base::shared::connection::server_instance_pin::{number_column, text_column};

use super::session::PgSession;
use crate::error::is_unavailable;

/// Query for each connection limit that applies: its value, use, kind and name. The server's reserved
/// connections are left to administrators even if the role may use them.
const LIMITS_QUERY: &str = "SELECT current_setting('max_connections')::int - \
    current_setting('superuser_reserved_connections')::int - \
    coalesce(current_setting('reserved_connections', true)::int, 0), \
    (SELECT sum(pg_stat_get_db_numbackends(oid)) FROM pg_database), 'server', '' \
    UNION ALL SELECT rolconnlimit, (SELECT count(*) FROM pg_stat_get_activity(NULL) WHERE usesysid = r.oid), \
    'role', rolname::text FROM pg_roles r WHERE rolname = session_user AND rolconnlimit > 0 AND NOT rolsuper \
    UNION ALL SELECT datconnlimit, pg_stat_get_db_numbackends(oid), 'database', datname::text \
    FROM pg_database WHERE datname = current_database() AND datconnlimit > 0";

/// Further rows, whose functions an administrator may have revoked. The first identifies the server
/// and counts the logical WAL senders, to which `max_connections` does not apply since version 12.
const DETAILS_QUERY: &str = "SELECT 0, (SELECT count(*) FROM pg_stat_get_wal_senders() JOIN \
    pg_stat_get_activity(NULL) USING (pid) WHERE datid IS NOT NULL AND \
    current_setting('server_version_num')::int >= 120000), 'instance', \
    current_setting('port') || ' ' || extract(epoch FROM pg_postmaster_start_time()) \
    UNION ALL SELECT current_setting('max_replication_slots')::int, count(*), 'slots', '' \
    FROM pg_replication_slots HAVING current_setting('wal_level') = 'logical' \
    UNION ALL SELECT current_setting('max_wal_senders')::int, count(*), 'senders', '' \
    FROM pg_stat_get_wal_senders() JOIN pg_stat_get_activity(NULL) USING (pid) \
    WHERE application_name <> 'sterna' HAVING current_setting('wal_level') = 'logical'";

pub(crate) async fn server_capacity(session: &mut PgSession) -> Result<ServerCapacity> {
    let sql = format!("{LIMITS_QUERY} UNION ALL {DETAILS_QUERY}");
    let rows = match session.rows(&sql).await {
        Err(failed) if is_unavailable(&failed.error) => session.rows(LIMITS_QUERY).await?,
        rows => rows?,
    };
    let instance = rows.iter().find(|row| text_column(row, 2) == "instance");
    let senders = instance.map_or(0, |row| number_column(row, 1)) as i64;
    let mut capacity = ServerCapacity {
        server_id: instance.map(|row| text_column(row, 3)),
        ..ServerCapacity::default()
    };
    for row in &rows {
        let unused = number_column(row, 0).saturating_sub(number_column(row, 1)) as i64;
        let spare = connection_limit::spare_connections(std::slice::from_ref(row));
        capacity
            .spare
            .push(match (text_column(row, 2).as_str(), spare) {
                ("server", Some(spare)) => (LimitScope::Server, spare + senders),
                ("role", Some(spare)) => (LimitScope::Account(text_column(row, 3)), spare),
                ("database", Some(spare)) => (LimitScope::Database(text_column(row, 3)), spare),
                ("slots", _) => (LimitScope::ReplicationSlots, unused),
                ("senders", _) => (LimitScope::LogSenders, unused),
                _ => continue,
            });
    }
    Ok(capacity)
}

/// Returns the number of connections that Sterna could use if the server had no other clients.
pub(crate) async fn connections_max(session: &mut PgSession) -> Result<u32> {
    let row = session
        .row("SHOW max_connections")
        .await?
        .unwrap_or_default();
    Ok(connection_limit::usable_connections(number_column(&row, 0)))
}
