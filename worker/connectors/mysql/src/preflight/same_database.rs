//! Detects whether two endpoints are the same server, members of one cluster, or primary and
//! replica.
//!
//! A named lock identifies a server regardless of the address used. If replication status is
//! denied, primaries are recognized by GTIDs, which every account can read. The checks `upstream`
//! and `replication-role` report anything that remains unknown.

use common::base::error_code::ErrorClass;
use connector_base::api::database_identity::{DatabaseIdentity, IdentityMarker, random_lock_id};
use connector_base::{Probed, Result, Role};

use crate::cdc::binlog::position::BinlogCoordinates;
use crate::cdc::binlog::position_validation::gtids_at;
use crate::connection::replica_status::{replication_channels, status_is_nonzero};
use crate::connection::server_variables::global_variable;
use crate::connection::session::{MysqlHost, MysqlSession, SessionUse, TextRow};

/// Index of the `SHOW ALL SLAVES STATUS` column with the primary's binlog file of the last applied
/// event.
const LOG_FILE_COLUMN: usize = 11;
const THREAD_STATE_COLUMNS: [usize; 2] = [12, 13];
const LOG_OFFSET_COLUMN: usize = 23;
/// Index of the `Replica_IO_Running` column in MySQL's `SHOW REPLICA STATUS`.
const RECEIVER_THREAD: usize = 10;
const SOURCE_UUID: usize = 40;

pub(crate) async fn read_identity_markers(host: &MysqlHost) -> Result<DatabaseIdentity> {
    let mut session = host.open(Role::Source, SessionUse::Read).await?;
    let name = random_lock_id();
    let lock = format!("SELECT GET_LOCK('sterna-{name}', 0)");
    let mut own = Vec::new();
    match session.run(&lock).await {
        Ok(_) => own.push(IdentityMarker::Lock(name)),
        Err(failed) if failed.number == 0 || session.info.mariadb => return Err(failed.into()),
        // A Galera node in strict mode rejects named locks.
        Err(_) => own.extend(
            global_variable(&mut session, "server_uuid")
                .await?
                .map(IdentityMarker::Server),
        ),
    }
    own.extend(cluster_id(&mut session).await?.map(IdentityMarker::Cluster));
    let upstream = if session.info.mariadb {
        mariadb_upstream_positions(&mut session).await?
    } else {
        mysql_upstream_servers(&mut session).await?
    };
    let folds = session
        .query_value("SELECT @@lower_case_table_names")
        .await?;
    Ok(DatabaseIdentity {
        own,
        upstream,
        folds_names: folds.is_some_and(|folds| folds != "0"),
        held: Some(Box::new(session)),
    })
}

/// Implements `ServerObjects::configured_upstream`.
pub(crate) async fn configured_upstream(host: &MysqlHost) -> Result<Vec<IdentityMarker>> {
    let mut session = host.open(Role::Source, SessionUse::Read).await?;
    let is_configured = match (
        replication_channels(&mut session).await?,
        session.info.mariadb,
    ) {
        (Probed::Known(channels), false) => {
            let uuids = channels
                .iter()
                .filter_map(|row| row.get(SOURCE_UUID)?.clone());
            return Ok(uuids.map(IdentityMarker::Server).collect());
        }
        (Probed::Unknown(_), false) => false,
        (Probed::Known(channels), true) => !channels.is_empty(),
        // Every account can see whether the default connection has been configured. The value
        // survives RESET SLAVE ALL, so a recently promoted replica counts too.
        (Probed::Unknown(_), true) => {
            status_is_nonzero(&mut session, "Slave_heartbeat_period").await?
        }
    };
    if !is_configured {
        return Ok(Vec::new());
    }
    let applied = session
        .query_value("SELECT NULLIF(@@gtid_slave_pos, '')")
        .await?;
    Ok(Vec::from_iter(
        applied.map(|gtids| origin_marker(vec![gtids])),
    ))
}

pub(crate) async fn matches_identity_marker(
    host: &MysqlHost,
    marker: &IdentityMarker,
) -> Result<bool> {
    let mut session = host.open(Role::Source, SessionUse::Read).await?;
    Ok(match marker {
        IdentityMarker::Lock(name) => {
            let sql = format!("SELECT IS_USED_LOCK('sterna-{name}')");
            session.query_value(&sql).await?.is_some()
        }
        IdentityMarker::Cluster(name) => cluster_id(&mut session).await?.as_ref() == Some(name),
        IdentityMarker::Server(uuid) if !session.info.mariadb => {
            session.query_value("SELECT @@server_uuid").await?.as_ref() == Some(uuid)
        }
        IdentityMarker::Server(gtids) => is_connected_origin(&mut session, gtids).await?,
        IdentityMarker::Logged { file, gtids, .. } if session.info.mariadb && file.is_empty() => {
            is_origin(&mut session, &gtids.join(",")).await?
        }
        IdentityMarker::Logged {
            file,
            offset,
            gtids,
        } if session.info.mariadb => {
            let point = BinlogCoordinates::new(file, offset.parse().unwrap_or(0));
            let local = match gtids_at(&mut session, &point).await {
                Err(error) if error.class == ErrorClass::Permanent => {
                    return is_connected_origin(&mut session, &gtids.join(",")).await;
                }
                local => local?.unwrap_or_default().latest(),
            };
            !local.is_empty() && local.iter().all(|gtid| gtids.contains(&gtid.to_string()))
        }
        _ => false,
    })
}

/// Returns the ID of the Galera or Group Replication cluster that the server currently belongs to.
async fn cluster_id(session: &mut MysqlSession) -> Result<Option<String>> {
    let galera = "SHOW GLOBAL STATUS WHERE Variable_name IN ('wsrep_cluster_state_uuid', \
                  'wsrep_connected')";
    let rows = session.query_rows(galera).await?;
    let cell = |name: &str| {
        let row = rows.iter().find(|row| row[0].as_deref() == Some(name))?;
        row.get(1).cloned().flatten()
    };
    if cell("wsrep_connected").as_deref() == Some("ON") {
        return Ok(cell("wsrep_cluster_state_uuid"));
    }
    if session.info.mariadb {
        return Ok(None);
    }
    let member = "SELECT member_state FROM performance_schema.replication_group_members WHERE \
                  member_id = @@server_uuid AND member_state <> 'OFFLINE'";
    // If membership is not visible, assume that the server belongs to its configured group.
    let members = query_if_available(session, member).await?;
    if members.is_some_and(|members| members.is_empty()) {
        Ok(None)
    } else {
        let group = global_variable(session, "group_replication_group_name").await?;
        Ok(group.filter(|group| !group.is_empty()))
    }
}

/// Returns the UUIDs of the servers that a MySQL server replicates from, directly or indirectly.
async fn mysql_upstream_servers(session: &mut MysqlSession) -> Result<Vec<IdentityMarker>> {
    let sql = "SELECT source_uuid, received_transaction_set FROM \
                 performance_schema.replication_connection_status WHERE service_state <> 'OFF'";
    let rows = match query_if_available(session, sql).await? {
        Some(rows) => rows,
        None => sources_without_performance_schema(session).await?,
    };
    let mut uuids = Vec::new();
    for cell in rows.iter().flatten().flatten() {
        // The value is a UUID or a GTID set such as `uuid:1-7:9,uuid:1-3`.
        let named = cell
            .split(',')
            .filter_map(|set| set.trim().split(':').next());
        uuids.extend(named.filter(|uuid| !uuid.is_empty()).map(str::to_owned));
    }
    uuids.sort_unstable();
    uuids.dedup();
    Ok(uuids.into_iter().map(IdentityMarker::Server).collect())
}

/// Returns a MariaDB replica's positions in the binlogs of its primaries.
async fn mariadb_upstream_positions(session: &mut MysqlSession) -> Result<Vec<IdentityMarker>> {
    let rows = match replication_channels(session).await? {
        Probed::Known(rows) => rows,
        Probed::Unknown(_) if status_is_nonzero(session, "Slaves_running").await? => {
            let applied = session.query_value("SELECT @@gtid_slave_pos").await?;
            let lost = disconnected_primary(session).await?;
            return Ok(Vec::from_iter(lost.or(applied.map(IdentityMarker::Server))));
        }
        // No replication thread runs.
        Probed::Unknown(_) => Vec::new(),
    };
    if rows.is_empty() {
        return Ok(Vec::new());
    }
    let gtids = session.query_value("SELECT @@gtid_slave_pos").await?;
    let gtids = gtids.unwrap_or_default();
    let gtids: Vec<String> = gtids.split(',').map(str::to_owned).collect();
    let cell = |row: &TextRow, at: usize| row.get(at).cloned().flatten().unwrap_or_default();
    let runs = |row: &&TextRow| THREAD_STATE_COLUMNS.iter().any(|at| cell(row, *at) != "No");
    let marker = |row: &TextRow| IdentityMarker::Logged {
        file: cell(row, LOG_FILE_COLUMN),
        offset: cell(row, LOG_OFFSET_COLUMN),
        gtids: gtids.clone(),
    };
    let mut markers = Vec::from_iter(rows.iter().filter(runs).map(marker));
    let is_disconnected = |row: &TextRow| cell(row, THREAD_STATE_COLUMNS[0]) != "Yes";
    if rows.iter().filter(runs).any(is_disconnected) {
        markers.push(origin_marker(gtids));
    }
    Ok(markers)
}

/// Returns a marker without coordinates, which matches the server that originated `gtids`.
fn origin_marker(gtids: Vec<String>) -> IdentityMarker {
    IdentityMarker::Logged {
        file: String::new(),
        offset: String::new(),
        gtids,
    }
}

/// Returns a marker without coordinates if a MariaDB replica runs but has lost its primary. That
/// primary has no connected replica, and may have purged the replica's position.
async fn disconnected_primary(session: &mut MysqlSession) -> Result<Option<IdentityMarker>> {
    // The last two variables describe the default connection.
    let sql = "SELECT @@gtid_slave_pos FROM information_schema.global_status WHERE CASE variable_name \
        WHEN 'SLAVES_RUNNING' THEN variable_value > 0 WHEN 'SLAVE_HEARTBEAT_PERIOD' THEN variable_value > 0 \
        WHEN 'SLAVE_RUNNING' THEN variable_value = 'OFF' END HAVING COUNT(*) = 3";
    let applied = session.query_value(sql).await?;
    Ok(applied.map(|gtids| origin_marker(gtids.split(',').map(str::to_owned).collect())))
}

/// Returns UUIDs or GTID sets of a MySQL server's primaries when `performance_schema` is
/// unavailable.
async fn sources_without_performance_schema(session: &mut MysqlSession) -> Result<Vec<TextRow>> {
    Ok(match replication_channels(session).await? {
        Probed::Known(rows) => {
            let uuid = |row: TextRow| {
                let runs = row.get(RECEIVER_THREAD)?.as_deref() != Some("No");
                runs.then_some(vec![row.get(SOURCE_UUID)?.clone()])
            };
            rows.into_iter().filter_map(uuid).collect()
        }
        // A promoted replica has the same GTIDs, but is writable.
        Probed::Unknown(_) => {
            let applied = "SELECT @@GLOBAL.gtid_executed FROM DUAL WHERE @@read_only";
            session.query_rows(applied).await?
        }
    })
}

/// Like [`is_origin`], but also requires a connected replica, because server IDs need not be unique.
async fn is_connected_origin(session: &mut MysqlSession, gtids: &str) -> Result<bool> {
    Ok(status_is_nonzero(session, "Slaves_connected").await? && is_origin(session, gtids).await?)
}

/// Returns whether this MariaDB server originated one of the comma-separated `gtids`.
async fn is_origin(session: &mut MysqlSession, gtids: &str) -> Result<bool> {
    /// Splits a GTID into `domain-server` and the sequence number.
    fn parse(gtid: &str) -> Option<(&str, u64)> {
        let (origin, sequence) = gtid.trim().rsplit_once('-')?;
        Some((origin, sequence.parse().ok()?))
    }
    let row = session
        .query_row("SELECT CONCAT('-', @@server_id), @@gtid_binlog_state")
        .await?;
    let Some([Some(own), Some(logged)]) = row.as_deref() else {
        return Ok(false);
    };
    let was_logged = |(origin, sequence): (&str, u64)| {
        let mut logged = logged.split(',').filter_map(parse);
        origin.ends_with(own) && logged.any(|last| last.0 == origin && last.1 >= sequence)
    };
    Ok(gtids.split(',').filter_map(parse).any(was_logged))
}

/// Runs a query, or returns `None` if the server denies or does not support it.
async fn query_if_available(session: &mut MysqlSession, sql: &str) -> Result<Option<Vec<TextRow>>> {
    match session.query_rows(sql).await {
        Err(failed) if failed.error.class == ErrorClass::Permanent => Ok(None),
        rows => Ok(Some(rows?)),
    }
}
