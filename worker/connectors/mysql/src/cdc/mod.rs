//! Change data capture (CDC) from a MySQL or MariaDB source: opens change streams and queries
//! binlog positions and current source state. Sterna reads the binlog as a replica and stores
//! nothing on the source for this purpose.

pub mod binlog;
pub(crate) mod ddl_parser;
pub mod decode;
pub(crate) mod external_write_scan;
pub(crate) mod failover;
mod indirect_writes;
pub(crate) mod prerequisites;
pub(crate) mod schema_trace;
mod snapshot_visibility;
pub(crate) mod start_position_and_lag;
pub(crate) mod statement_classifier;
pub mod stream;

use std::sync::Arc;

use common::base::error_code::{Code, Failure};
use common::base::id::JobUid;
use common::cdc::{CdcAvailability, LogState, Position, StartPosition};
use common::schema::history::SchemaHistory;
use common::schema::{SchemaObject, TableRef, TableSchema};
use common::spec::job::JobSpec;
use connector_base::{
    CaptureSetupRequest, ChangeStream, Error, HostInfo, Result, Role, StreamRequest,
};

use self::binlog::event_receiver::BinlogReceiver;
use self::binlog::gtid_lookup::{self, generation};
use self::binlog::gtid_set::GtidSet;
use self::binlog::position::BinlogPosition;
use self::binlog::position_validation;
use self::binlog::reset_detection::FileCreationTimes;
use self::binlog::server_status::{self, BinlogStatus};
use self::decode::transaction_decoder::ChangeBatchDecoder;
use self::snapshot_visibility::TransactionIds;
pub use self::snapshot_visibility::is_in_snapshot;
use self::statement_classifier::TableResolver;
use self::stream::BinlogChangeStream;
use crate::connection::quote::{quote_ident, text_literal};
use crate::connection::server_variables::current_account;
use crate::connection::session::database_selection::UNKNOWN_DATABASE;
use crate::connection::session::{MysqlHost, MysqlSession, SessionUse};
use crate::error::NO_SUCH_TABLE;

pub(crate) async fn check_cdc_support(
    host: &MysqlHost,
    tables: &[TableSchema],
    spec: &JobSpec,
) -> Result<CdcAvailability> {
    prerequisites::check_cdc_prerequisites(host, tables, spec).await
}

pub async fn logs_cascades(host: &MysqlHost) -> Result<bool> {
    let mut session = host.open(Role::Source, SessionUse::Read).await?;
    prerequisites::logs_cascades(&mut session).await
}

pub async fn start_position(host: &MysqlHost, work: CaptureSetupRequest) -> Result<StartPosition> {
    start_position_and_lag::establish_start_position(host, work).await
}

pub(crate) async fn release_source(host: &MysqlHost, job: &JobUid) -> Result<()> {
    start_position_and_lag::release_dump_session(host, job).await
}

pub(crate) async fn current_position(host: &MysqlHost) -> Result<Position> {
    let mut session = host.open(Role::Source, SessionUse::Read).await?;
    Ok(read_binlog_end(host, &mut session).await?.1.position())
}

/// Like [`current_position`], with exactly the GTIDs before the position unless a commit intervenes.
/// In that case the binlog advances, and the stream's next checkpoint has them.
pub(crate) async fn resumable_position(host: &MysqlHost) -> Result<Position> {
    let mut session = host.open(Role::Source, SessionUse::Read).await?;
    let (status, mut end) = read_binlog_end(host, &mut session).await?;
    if session.info.mariadb {
        // The GTID position cannot change while the binlog's end stays the same.
        if status == server_status::require_binlog_status(&mut session).await? {
            end.executed.clone_from(&end.committed);
        }
    } else if end.committed.is_some() {
        let exact = gtid_lookup::end_if_idle_since(&mut session, status).await?;
        end.executed = exact.and_then(|exact| exact.executed);
    }
    Ok(end.position())
}

async fn read_binlog_end(
    host: &MysqlHost,
    session: &mut MysqlSession,
) -> Result<(BinlogStatus, BinlogPosition)> {
    let status = server_status::require_binlog_status(session).await?;
    // Read last, so that the set includes every commit that was visible at an earlier position.
    let committed = gtid_lookup::committed_gtids(session).await?;
    let end = BinlogPosition {
        generation: generation(host),
        committed,
        ..BinlogPosition::at(status.end.clone())
    };
    Ok((status, end))
}

pub(crate) async fn read_host_info(host: &MysqlHost) -> Result<HostInfo> {
    let mut session = host.open(Role::Source, SessionUse::Read).await?;
    let sql = "SELECT CAST(UNIX_TIMESTAMP(SYSDATE(6)) * 1000000 AS SIGNED), @@datadir";
    let mut cells = session
        .query_row(sql)
        .await?
        .unwrap_or_default()
        .into_iter();
    let clock = cells.next().flatten();
    Ok(HostInfo {
        clock_us: clock.and_then(|text| text.parse().ok()),
        directory: cells.next().flatten(),
    })
}

pub(crate) async fn position_state(
    host: &MysqlHost,
    _job: &JobUid,
    position: &Position,
) -> Result<LogState> {
    start_position_and_lag::binlog_state(host, position).await
}

pub async fn check_retained(host: &MysqlHost, start: &StartPosition) -> Result<()> {
    let mut position = BinlogPosition::parse(&start.position.text)?;
    // Comparing MariaDB's GTIDs would read the whole binlog file up to the position.
    if position.generation == generation(host) {
        position.executed = None;
    }
    let mut session = host.open(Role::Source, SessionUse::Read).await?;
    let found = find_position(host, &mut session, position, &start.identity);
    found.await.map(drop)
}

/// Returns a job's `position` in the coordinates of the connected server. Fails unless that server
/// has the job's `identity` and retains the binlog after the position.
async fn find_position(
    host: &MysqlHost,
    session: &mut MysqlSession,
    position: BinlogPosition,
    identity: &str,
) -> Result<BinlogPosition> {
    if position.generation == generation(host) {
        position_validation::validate_position(session, &position, identity).await?;
        return Ok(position);
    }
    position_validation::require_same_server(session, identity).await?;
    if position.generation > generation(host) {
        let what = format!("binlog position {position} belongs to a server after a later failover");
        return Err(Error::permanent(Code::SourceOther, what));
    }
    gtid_lookup::locate(host, session, &position).await
}

pub(crate) async fn resolve_position(host: &MysqlHost, text: &str) -> Result<StartPosition> {
    let mut session = host.open(Role::Source, SessionUse::Read).await?;
    let identity = server_status::server_identity(&mut session).await?;
    let mut start = match GtidSet::parse_printed(text).filter(|gtids| !gtids.is_empty()) {
        Some(gtids) => failover::resolve_user_gtids(host, gtids).await?,
        None => position_validation::resolve_user_position(&mut session, text).await?,
    };
    start.generation = generation(host);
    if start.executed.is_none() {
        start.executed = gtid_lookup::gtids_before(host, &mut session, &start.point).await?;
    }
    let position = start.position();
    Ok(StartPosition { position, identity })
}

pub(crate) async fn open_change_stream(
    host: &MysqlHost,
    request: StreamRequest,
) -> Result<Box<dyn ChangeStream>> {
    Box::pin(open_projected_stream(host, request, &SchemaHistory::new())).await
}

pub(crate) async fn open_projected_stream(
    host: &MysqlHost,
    request: StreamRequest,
    history: &SchemaHistory,
) -> Result<Box<dyn ChangeStream>> {
    let mut session = host.open(Role::Source, SessionUse::Read).await?;
    let after = BinlogPosition::parse(&request.after.text)?;
    let mut after = find_position(host, &mut session, after, &request.identity).await?;
    after.committed = None;
    if after.executed.is_none() {
        after.executed = gtid_lookup::gtids_before(host, &mut session, &after.point).await?;
    }
    let committed = match after.generation {
        0 => None,
        _ => gtid_lookup::committed_gtids(&mut session).await?,
    };
    let ignores_case = session
        .query_value("SELECT @@lower_case_table_names")
        .await?;
    let ignores_case = ignores_case.as_deref() != Some("0");
    let mariadb = session.info.mariadb;
    let database = &host.database;
    let mut names = TableResolver::new(&request.tables, database, ignores_case, request.choice);
    names.strangers = request.strangers;
    let names = Arc::new(names);
    let rows = ChangeBatchDecoder::new(Arc::new(request.tables), Arc::clone(&names), mariadb);
    let source = BinlogReceiver::open(host, session, &request.job, after.start()).await?;
    let identity = request.identity;
    let mut stream =
        BinlogChangeStream::new(host, identity, names, source, rows, after, request.since);
    stream.file_times = FileCreationTimes::from_position(&request.after)?;
    stream.transaction_ids = committed.as_ref().map(TransactionIds::new);
    Box::pin(stream.use_history(history, request.after)).await?;
    Ok(Box::new(stream))
}

pub(crate) async fn refresh_sequences(
    host: &MysqlHost,
    objects: &mut [SchemaObject],
) -> Result<()> {
    if !objects.iter().any(SchemaObject::is_value) {
        return Ok(());
    }
    let mut session = host.open(Role::Source, SessionUse::Read).await?;
    crate::catalog::schema_objects::refresh_sequence_values(&mut session, &host.database, objects)
        .await
}

/// Confirms that an unlisted table was dropped and is not merely hidden by missing privileges.
/// Grants outlive their table, so selecting from a dropped table reports that it does not exist.
pub(crate) async fn confirm_table_dropped(host: &MysqlHost, table: &TableRef) -> Result<()> {
    let mut session = host.open(Role::Source, SessionUse::Read).await?;
    // The change stream reports a new table by its full name.
    let (database, table) = match &table.schema {
        Some(schema) => (schema.clone(), table.name.as_str()),
        None => host.locate(&host.database, "table", &table.name),
    };
    let database = database.as_str();
    if host
        .selection
        .as_ref()
        .is_some_and(|selection| !selection.selects(database))
    {
        let what =
            format!("the job has tables in database {database}, which its patterns do not select");
        let fix =
            format!("select the database again, and exclude its tables with -x '{database}.*'");
        return Err(Error::refused(Failure::new(Code::Usage, what).fix(fix)));
    }
    let other = format!(
        "SELECT 1 FROM information_schema.tables WHERE table_schema = {} AND table_name = {} AND \
         table_type NOT IN ('BASE TABLE', 'SYSTEM VERSIONED')",
        text_literal(database),
        text_literal(table)
    );
    if session.query_row(&other).await?.is_some() {
        // A view or sequence has replaced the table.
        return Ok(());
    }
    let name = format!("{}.{}", quote_ident(database), quote_ident(table));
    let Err(failed) = session
        .query_row(&format!("SELECT 1 FROM {name} LIMIT 0"))
        .await
    else {
        let what = format!(
            "table {name} was created while Sterna was checking whether it had been dropped"
        );
        return Err(Error::transient(Code::SourceFailed, what));
    };
    match failed.error.failure.code {
        _ if [NO_SUCH_TABLE, UNKNOWN_DATABASE].contains(&failed.number) => Ok(()),
        Code::Privileges => {
            let what = format!(
                "table {name} is no longer visible to the user; without the SELECT privilege, \
                 Sterna cannot determine whether it was dropped"
            );
            let mut error = Error::permanent(Code::Privileges, what);
            let user = current_account(&mut session).await?;
            let grant = format!("GRANT SELECT ON {}.* TO {user}", quote_ident(database));
            error.failure.fixes.push(grant);
            Err(error)
        }
        _ => Err(failed.into()),
    }
}

pub(crate) async fn source_auto_increments(
    host: &MysqlHost,
    tables: &[&TableSchema],
) -> Result<Vec<Option<u64>>> {
    let mut session = host.open(Role::Source, SessionUse::Read).await?;
    crate::ddl::table_lookup::next_auto_increments(&mut session, &host.database, tables).await
}
