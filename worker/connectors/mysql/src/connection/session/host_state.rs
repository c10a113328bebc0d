//! Determines whether a server in a list of hosts accepts writes. A read-only server counts as a
//! standby, because most accounts cannot see the replication status.

use connector_base::shared::connection::host_list::{HostRequirement, HostState};
use connector_base::shared::connection::server_instance_pin::text_column;
use connector_base::{Probed, Result};

use super::{MysqlSession, SqlSession};
use crate::connection::quote::quote_ident;
use crate::connection::replica_status::is_replica;
use common::base::limits;

/// Name of the write block's control table, which has one row per job.
pub(crate) const CONTROL_TABLE: &str = "sterna_gate";
/// The comment of a control table whose write block covers other databases too.
pub(crate) const SERVER_COMMENT: &str = "several databases";
/// Control row state: this job has made the server read-only, and no other job may claim it. The
/// write-blocking triggers ignore this state.
pub(crate) const READ_ONLY: u8 = 3;
/// Control row state: the job is making the server writable again.
pub(crate) const OPENING: u8 = 4;

/// Fails if the server `name` does not meet `requirement`. The session needs no settings.
pub(crate) async fn check_host(
    session: &mut dyn SqlSession,
    name: &str,
    database: &str,
    requirement: HostRequirement,
) -> Result<()> {
    // Aurora readers set only `innodb_read_only`. MariaDB 12 has named values for `read_only`.
    let sql = "SELECT @@GLOBAL.read_only, @@GLOBAL.innodb_read_only LIMIT 1";
    let row = session.query_row(sql).await?.unwrap_or_default();
    let is_on = |column| !["0", "OFF"].contains(&text_column(&row, column).as_str());
    let is_read_only = is_on(1) || (is_on(0) && !is_blocked_by_cutover(session, database).await?);
    let state = HostState {
        is_standby: is_read_only,
        is_read_only,
    };
    requirement.check(name, state)
}

/// Returns whether a cutover turned `read_only` on. Replicas have a copy of the control row.
async fn is_blocked_by_cutover(session: &mut dyn SqlSession, database: &str) -> Result<bool> {
    let sql = format!(
        "SELECT 1 FROM {}.{CONTROL_TABLE} WHERE closed IN ({READ_ONLY}, {OPENING}) LIMIT 1",
        quote_ident(database)
    );
    match session.query_row(&sql).await {
        Ok(Some(_)) => Ok(matches!(is_replica(session).await?, Probed::Known(false))),
        Err(failed) if failed.number == 0 => Err(failed.error),
        // The table exists only if a job has blocked or activated this database.
        Ok(None) | Err(_) => Ok(false),
    }
}

/// Returns the databases that have a control table, and whether it has [`SERVER_COMMENT`].
pub(crate) async fn find_control_tables(session: &mut MysqlSession) -> Result<Vec<(String, bool)>> {
    let sql = format!(
        "SELECT table_schema, table_comment FROM information_schema.tables WHERE table_name = '{CONTROL_TABLE}'"
    );
    let rows = session
        .query_with_timeout(&sql, limits::CATALOG_DEADLINE_MS)
        .await?;
    Ok(Vec::from_iter(rows.iter().map(|row| {
        (text_column(row, 0), text_column(row, 1) == SERVER_COMMENT)
    })))
}
