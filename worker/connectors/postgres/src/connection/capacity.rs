//! Reads the connection limits of the server, role and database, which needs no privilege.

use connector_base::Result;
use connector_base::shared::connection::connection_limit;
use connector_base::shared::connection::server_instance_pin::number_column;

use super::session::PgSession;

/// Query for each limit that applies, and its use. The server's reserved connections are left to
/// administrators even if the role may use them.
const LIMITS_QUERY: &str = "SELECT current_setting('max_connections')::int - \
    current_setting('superuser_reserved_connections')::int - \
    coalesce(current_setting('reserved_connections', true)::int, 0), \
    (SELECT sum(pg_stat_get_db_numbackends(oid)) FROM pg_database) \
    UNION ALL SELECT rolconnlimit, (SELECT count(*) FROM pg_stat_get_activity(NULL) WHERE usesysid = r.oid) \
    FROM pg_roles r WHERE rolname = session_user AND rolconnlimit > 0 AND NOT rolsuper \
    UNION ALL SELECT datconnlimit, pg_stat_get_db_numbackends(oid) FROM pg_database \
    WHERE datname = current_database() AND datconnlimit > 0";

pub async fn spare_connections(session: &mut PgSession) -> Result<Option<i64>> {
    Ok(connection_limit::spare_connections(
        &session.rows(LIMITS_QUERY).await?,
    ))
}

/// Returns the number of connections that Sterna could use if the server had no other clients.
pub async fn connections_max(session: &mut PgSession) -> Result<u32> {
    let row = session
        .row("SHOW max_connections")
        .await?
        .unwrap_or_default();
    Ok(connection_limit::usable_connections(number_column(&row, 0)))
}
