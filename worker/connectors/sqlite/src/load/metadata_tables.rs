//! Sterna's metadata tables in a SQLite target. SQLite has a single writer, so data read between
//! `BEGIN IMMEDIATE` and `COMMIT` cannot change concurrently.
//!
//! - `sterna_fence`: the highest epoch allowed to write for each work unit, and the number `n` of
//!   its completed transactions.
//! - `sterna_ledger`: the committed transaction of each partition and, where needed, the source
//!   snapshot that it was read in.
//! - `sterna_follow`: the CDC checkpoint of each apply lane.

use std::collections::BTreeMap;

use common::base::error_code::Code;
use common::base::id::{JobUid, PartitionNo};
use common::cdc::Checkpoint;
use common::plan::LoadSummary;
use common::protocol::job_records::JobRecords;
use common::protocol::lease::{Epoch, TxnId};
use connector_base::api::change_stream_and_applier::StoredCheckpoints;
use connector_base::shared::recovery::job_records;
use connector_base::{DdlRequest, Error, Result};
use rusqlite::types::Value;

use crate::connection::session::{SqliteSession, args, bind, cell};

const FENCE_TABLE: &str = "sterna_fence";
pub(crate) const LEDGER_TABLE: &str = "sterna_ledger";
const CHECKPOINT_TABLE: &str = "sterna_follow";

/// Returns whether the name belongs to Sterna or SQLite. Such objects are never copied.
pub(crate) fn is_internal_name(table: &str) -> bool {
    let name = table.to_ascii_lowercase();
    name.starts_with("sqlite_") || name.starts_with("sterna_")
}

/// Creates the metadata tables, or upgrades existing ones.
pub(crate) async fn create_tables(session: &mut SqliteSession) -> Result<()> {
    for sql in [
        "CREATE TABLE IF NOT EXISTS sterna_fence (job CHAR(32) NOT NULL, unit VARCHAR(24) NOT NULL, \
         epoch INT NOT NULL, n BIGINT NOT NULL, session BIGINT, server_start VARCHAR(40), \
         PRIMARY KEY (job, unit))",
        "CREATE TABLE IF NOT EXISTS sterna_ledger (job CHAR(32) NOT NULL, part INT NOT NULL, \
         epoch INT NOT NULL, row_count BIGINT NOT NULL, byte_count BIGINT NOT NULL, \
         digest CHAR(32) NOT NULL, snapshot TEXT, PRIMARY KEY (job, part))",
        "CREATE TABLE IF NOT EXISTS sterna_follow (job CHAR(32) NOT NULL, lane INT NOT NULL, \
         mark TEXT NOT NULL, PRIMARY KEY (job, lane))",
    ] {
        session.run_timed(sql, args([])).await?;
    }
    // Upgrade a ledger created by a Sterna version without CDC.
    let sql = "SELECT count(*) FROM pragma_table_info('sterna_ledger') WHERE name = 'snapshot'";
    if session.query_i64(sql, args([])).await? == Some(0) {
        let sql = "ALTER TABLE sterna_ledger ADD COLUMN snapshot TEXT";
        session.run_timed(sql, args([])).await?;
    }
    Ok(())
}

/// Returns whether the fence and ledger tables exist.
pub(crate) async fn tables_exist(session: &mut SqliteSession) -> Result<bool> {
    let sql = "SELECT count(*) FROM sqlite_master WHERE type = 'table' AND name IN (?, ?)";
    let found = session
        .query_i64(sql, args([FENCE_TABLE, LEDGER_TABLE]))
        .await?;
    Ok(found == Some(2))
}

pub(crate) async fn read_job_records(
    session: &mut SqliteSession,
    job: &JobUid,
) -> Result<JobRecords> {
    if !tables_exist(session).await? {
        return Ok(JobRecords::default());
    }
    let mut results = Vec::new();
    for sql in job_records::queries(FENCE_TABLE, LEDGER_TABLE, job) {
        let text = |row: &_, at: usize| match cell(row, at).ok()? {
            Value::Integer(number) => Some(number.to_string()),
            Value::Text(text) => Some(text),
            _ => None,
        };
        let rows = session.query(&sql, args([])).await?;
        results.push(Vec::from_iter(
            rows.iter()
                .map(|row| (0..row.len()).map(|at| text(row, at)).collect()),
        ));
    }
    job_records::parse(&results[0], &results[1])
}

/// Returns the jobs that have fence rows.
pub(crate) async fn fenced_jobs(session: &mut SqliteSession) -> Result<Vec<JobUid>> {
    if !tables_exist(session).await? {
        return Ok(Vec::new());
    }
    let sql = "SELECT DISTINCT job FROM sterna_fence";
    let rows = session.query(sql, args([])).await?;
    let jobs = rows.iter().filter_map(|row| match cell(row, 0) {
        Ok(Value::Text(job)) => Some(JobUid(job)),
        _ => None,
    });
    Ok(jobs.collect())
}

/// Returns whether the job has started on this target and has not been cleaned up. A worker that
/// arrives after cleanup must not write.
pub(crate) async fn has_job(session: &mut SqliteSession, job: &JobUid) -> Result<bool> {
    let sql = "SELECT count(*) FROM sterna_fence WHERE job = ?";
    let rows = session.query_i64(sql, args([&job.0])).await?;
    Ok(rows.unwrap_or(0) > 0)
}

/// Returns whether any partition of the job has started. From then on, a create task must not touch
/// the tables.
pub(crate) async fn has_partitions(session: &mut SqliteSession, job: &JobUid) -> Result<bool> {
    let sql = "SELECT count(*) FROM sterna_fence WHERE job = ? AND unit LIKE 'p%'";
    let rows = session.query_i64(sql, args([&job.0])).await?;
    Ok(rows.unwrap_or(0) > 0)
}

/// Raises the fence of `unit` to `epoch` in the open write transaction, and fails if it is already
/// higher. Returns the number of transactions that the work unit has completed.
pub(crate) async fn raise_fence(
    session: &mut SqliteSession,
    job: &JobUid,
    unit: &str,
    epoch: Epoch,
) -> Result<i64> {
    let sql = "SELECT epoch, n FROM sterna_fence WHERE job = ? AND unit = ?";
    let found = session.query_row(sql, args([&job.0, unit])).await?;
    let (held, finished): (i64, i64) = match &found {
        Some(row) => (cell(row, 0)?, cell(row, 1)?),
        None => (0, 0),
    };
    if held > i64::from(epoch.0) {
        let held = Epoch(u32::try_from(held).unwrap_or(u32::MAX));
        return Err(Error::fenced(held, epoch));
    }
    if held == i64::from(epoch.0) && found.is_some() {
        return Ok(finished);
    }
    let sql = "INSERT INTO sterna_fence (job, unit, epoch, n) VALUES (?, ?, ?, 0) \
               ON CONFLICT (job, unit) DO UPDATE SET epoch = excluded.epoch";
    let mut arguments = args([&job.0, unit]);
    bind(&mut arguments, i64::from(epoch.0));
    session.run_timed(sql, arguments).await?;
    Ok(finished)
}

/// Verifies that the fence is still at `epoch` and counts a completed transaction. Call this within
/// the transaction that it protects.
pub(crate) async fn confirm_fence(
    session: &mut SqliteSession,
    job: &JobUid,
    unit: &str,
    epoch: Epoch,
) -> Result<()> {
    let sql = "UPDATE sterna_fence SET n = n + 1 WHERE job = ? AND unit = ? AND epoch = ?";
    let mut arguments = args([&job.0, unit]);
    bind(&mut arguments, i64::from(epoch.0));
    match session.run_timed(sql, arguments).await? {
        1 => Ok(()),
        _ => Err(Error::fenced(epoch.next(), epoch)),
    }
}

/// Returns the epoch that committed the partition, if any.
pub(crate) async fn committed_epoch(
    session: &mut SqliteSession,
    txn: &TxnId,
) -> Result<Option<Epoch>> {
    let sql = "SELECT epoch FROM sterna_ledger WHERE job = ? AND part = ?";
    let mut arguments = args([&txn.job.0]);
    bind(&mut arguments, i64::from(txn.partition.0));
    let epoch = session.query_i64(sql, arguments).await?;
    match epoch.map(u32::try_from) {
        None => Ok(None),
        Some(Ok(epoch)) => Ok(Some(Epoch(epoch))),
        Some(Err(_)) => Err(Error::permanent(
            Code::Internal,
            format!("table sterna_ledger contains an invalid epoch for transaction {txn}"),
        )),
    }
}

/// Inserts the partition's ledger row. This must be the last statement of its transaction.
pub(crate) async fn insert_ledger_row(
    session: &mut SqliteSession,
    txn: &TxnId,
    loaded: &LoadSummary,
    snapshot: Option<&str>,
) -> Result<()> {
    let sql = "INSERT INTO sterna_ledger \
               (job, part, epoch, row_count, byte_count, digest, snapshot) \
               VALUES (?, ?, ?, ?, ?, ?, ?)";
    let mut arguments = args([&txn.job.0]);
    for number in [
        u64::from(txn.partition.0),
        u64::from(txn.epoch.0),
        loaded.digest.rows,
        loaded.bytes,
    ] {
        bind(&mut arguments, i64::try_from(number).unwrap_or(i64::MAX));
    }
    bind(&mut arguments, format!("{:032x}", loaded.digest.sum));
    bind(&mut arguments, snapshot.map(str::to_owned));
    match session.run_timed(sql, arguments).await? {
        1 => Ok(()),
        n => Err(Error::permanent(
            Code::Internal,
            format!("the insert into sterna_ledger affected {n} rows, expected 1"),
        )),
    }
}

/// Returns the job's checkpoint for each apply lane and the source snapshots recorded for its
/// partitions.
pub(crate) async fn read_checkpoints(
    session: &mut SqliteSession,
    job: &JobUid,
) -> Result<StoredCheckpoints> {
    let sql = "SELECT lane, mark FROM sterna_follow WHERE job = ?";
    let mut lanes = BTreeMap::new();
    for row in session.query(sql, args([&job.0])).await? {
        lanes.insert(cell(&row, 0)?, cell(&row, 1)?);
    }
    let sql = "SELECT part, snapshot FROM sterna_ledger WHERE job = ? AND snapshot IS NOT NULL";
    let mut snapshots = BTreeMap::new();
    for row in session.query(sql, args([&job.0])).await? {
        snapshots.insert(PartitionNo(cell(&row, 0)?), cell(&row, 1)?);
    }
    Ok(StoredCheckpoints { lanes, snapshots })
}

async fn has_checkpoint_table(session: &mut SqliteSession) -> Result<bool> {
    let sql = "SELECT 1 FROM sqlite_master WHERE type = 'table' AND name = ?";
    let found = session.query_i64(sql, args([CHECKPOINT_TABLE])).await?;
    Ok(found.is_some())
}

/// Returns the texts that all jobs store in one lane of the checkpoint table.
pub(crate) async fn read_lane_of_all_jobs(
    session: &mut SqliteSession,
    lane: u32,
) -> Result<Vec<String>> {
    let mut texts = Vec::new();
    if has_checkpoint_table(session).await? {
        let (sql, lane) = (
            "SELECT mark FROM sterna_follow WHERE lane = ?",
            lane.to_string(),
        );
        for row in session.query(sql, args([&lane])).await? {
            texts.push(cell(&row, 0)?);
        }
    }
    Ok(texts)
}

/// Returns the job's CDC checkpoint, or `None` if the target has none.
pub(crate) async fn read_checkpoint(
    session: &mut SqliteSession,
    job: &JobUid,
) -> Result<Option<Checkpoint>> {
    if !has_checkpoint_table(session).await? {
        return Ok(None);
    }
    read_checkpoints(session, job).await?.checkpoint()
}

/// Saves the checkpoint of an apply lane in the transaction that applies its changes.
pub(crate) async fn save_checkpoint(
    session: &mut SqliteSession,
    job: &JobUid,
    lane: u32,
    checkpoint: &str,
) -> Result<()> {
    let sql = "INSERT INTO sterna_follow (job, lane, mark) VALUES (?, ?, ?) \
               ON CONFLICT (job, lane) DO UPDATE SET mark = excluded.mark";
    let mut arguments = args([&job.0]);
    bind(&mut arguments, i64::from(lane));
    bind(&mut arguments, checkpoint.to_owned());
    session.run_timed(sql, arguments).await.map(drop)
}

/// Deletes the job's metadata rows, and drops the tables if no other job uses them.
pub(crate) async fn delete_job(session: &mut SqliteSession, job: &JobUid) -> Result<()> {
    let mut tables = vec![FENCE_TABLE, LEDGER_TABLE];
    let exists_sql = "SELECT count(*) FROM sqlite_master WHERE type = 'table' AND name = ?";
    if session
        .query_i64(exists_sql, args([CHECKPOINT_TABLE]))
        .await?
        == Some(1)
    {
        tables.push(CHECKPOINT_TABLE);
    }
    let mut left = 0;
    for table in &tables {
        let sql = format!("DELETE FROM {table} WHERE job = ?");
        session.run_timed(&sql, args([&job.0])).await?;
        let sql = format!("SELECT count(*) FROM {table}");
        left += session.query_i64(&sql, args([])).await?.unwrap_or(0);
    }
    if left == 0 {
        for table in &tables {
            session
                .run_timed(&format!("DROP TABLE {table}"), args([]))
                .await?;
        }
    }
    Ok(())
}

/// Runs a DDL or destructive statement after checking that the worker still holds the task's lease.
pub(crate) async fn run_leased(
    session: &mut SqliteSession,
    work: &DdlRequest,
    sql: &str,
) -> Result<()> {
    work.current.still_ours().await?;
    session.run(sql, args([])).await.map(drop)
}
