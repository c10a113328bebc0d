//! The SQLite change stream. It polls `PRAGMA data_version`, which is very cheap, emits all new
//! change table entries as one transaction, and purges entries that the target has confirmed.

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use async_trait::async_trait;
use common::base::error_code::{Code, ErrorClass};
use common::base::id::{Millis, TableNo};
use common::cdc::{LogOrder, Position};
use connector_base::api::change_stream_and_applier::{
    ChangeEvent, DdlEvidence, SKIP_ALL_CHANGES, SchemaChangeEvent,
};
use connector_base::{ChangeStream, Error, Result, StreamRequest};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep};
use tokio_util::task::AbortOnDropHandle;

use super::capture_triggers::{CHANGES_TABLE, JOBS_TABLE, TableCapture};
use super::keyless_changes::{KeylessChangeHandler, SingleTransaction, emit_keyless};
use super::net_change_reader::{
    ChangeIdRange, PendingChangeBatch, SinkClosed, TableChangeSummary, TransactionSink,
    changed_tables, emit_keyed,
};
use super::position::SqlitePosition;
use super::schema_drift::{self, SqliteTableDrift};
use super::{
    has_change_table, last_change_id, log_lost_error, open_session, read_schema_version,
    table_capture,
};
use crate::connection::session::{OpenMode, SqliteSession, args, cell};

/// Capacity of the event channel from the polling task to the consumer.
const EVENT_QUEUE_CAPACITY: usize = 2;
/// Polling interval while the database is receiving writes.
const POLL_INTERVAL_MS: u64 = 20;
const IDLE_POLL_INTERVAL_MS: u64 = 100;
/// Time without changes after which the longer polling interval applies.
const IDLE_AFTER: Duration = Duration::from_secs(2);
const IDLE_EVENT_INTERVAL: Duration = Duration::from_secs(1);
/// Minimum interval between purges of confirmed change table entries.
const PURGE_INTERVAL: Duration = Duration::from_millis(500);
const PURGE_BATCH_ROWS: u32 = 4_000;
/// Number of confirmed entries at which a purge stops waiting for a pause in the writes.
const PURGE_BACKLOG_MAX: u64 = 100_000;
/// Consecutive idle events that show a pause of two seconds. The first directly follows a change.
const PAUSE_IDLE_EVENTS: u64 = 3;
const PURGE_BATCHES_MAX: u32 = 8;
const PURGE_LOCK_WAIT_MS: u64 = 20;

/// The [`ChangeStream`] for SQLite. Dropping it aborts the polling task.
pub(super) struct SqliteChangeStream {
    path: PathBuf,
    job: String,
    events: mpsc::Receiver<ChangeEvent>,
    task: Option<AbortOnDropHandle<Result<()>>>,
    purge_session: Option<SqliteSession>,
    /// Highest change ID that the target has durably applied.
    confirmed_id: u64,
    /// Number of idle events since the last change.
    idle_events: u64,
    purged_id: u64,
    purged_at: Option<Instant>,
}

impl SqliteChangeStream {
    pub(super) async fn start(path: &Path, request: StreamRequest) -> Result<SqliteChangeStream> {
        let position = SqlitePosition::parse(&request.after.text)?;
        let mut session = open_session(path, OpenMode::Read).await?;
        let is_utf16 = session.is_utf16().await?;
        let numbered = (0u32..).map(TableNo).zip(&request.tables);
        let captures = numbered.map(|(no, table)| {
            let followed =
                request.since.get(&no) != Some(&SKIP_ALL_CHANGES) && super::is_capturable(table);
            followed.then(|| table_capture(table)).transpose()
        });
        let captures = captures.collect::<Result<_>>()?;
        let job = request.job.0.clone();
        let purged_id = read_purged_id(&mut session, &job).await?;
        let poller = ChangeTablePoller {
            path: path.to_owned(),
            inode: read_inode(path).await?,
            request,
            captures,
            is_utf16,
            start_id: position.id,
            position,
            job_no: 0,
            columns_checked: false,
        };
        let (sender, events) = mpsc::channel(EVENT_QUEUE_CAPACITY);
        let task = tokio::spawn(poller.run(session, sender));
        Ok(SqliteChangeStream {
            path: path.to_owned(),
            job,
            events,
            task: Some(AbortOnDropHandle::new(task)),
            purge_session: None,
            confirmed_id: 0,
            idle_events: 0,
            purged_id,
            purged_at: None,
        })
    }

    /// Purges a bounded number of confirmed entries, rarely and preferably during a pause. After any
    /// other connection's write, SQLite fails a deferred transaction that has read and then writes,
    /// regardless of its busy timeout.
    async fn purge_if_due(&mut self) -> Result<()> {
        let backlog_min = if self.idle_events >= PAUSE_IDLE_EVENTS && self.events.is_empty() {
            u64::from(PURGE_BATCH_ROWS)
        } else {
            PURGE_BACKLOG_MAX
        };
        let due = self
            .purged_at
            .is_none_or(|at| at.elapsed() >= PURGE_INTERVAL);
        if self.confirmed_id < self.purged_id + backlog_min || !due {
            return Ok(());
        }
        self.purged_at = Some(Instant::now());
        match self.purge(self.confirmed_id).await {
            // The database is locked or the disk is full. Retry at the next interval.
            Err(error)
                if error.class == ErrorClass::Transient
                    || error.failure.code == Code::TargetFull =>
            {
                self.purge_session = None;
                Ok(())
            }
            done => done,
        }
    }

    /// Deletes the job's entries up to ID `upto` in batches. The last row of the change table is
    /// always kept.
    async fn purge(&mut self, upto: u64) -> Result<()> {
        if self.purge_session.is_none() {
            let mut session = open_session(&self.path, OpenMode::Write).await?;
            let sql = format!("PRAGMA busy_timeout = {PURGE_LOCK_WAIT_MS}");
            session.query(&sql, args([])).await?;
            // Purges need not be durable: entries that reappear after a power failure are purged
            // again.
            session
                .query("PRAGMA synchronous = NORMAL", args([]))
                .await?;
            self.purge_session = Some(session);
        }
        let Some(session) = &mut self.purge_session else {
            return Ok(());
        };
        for _ in 0..PURGE_BATCHES_MAX {
            session.begin_write(0).await?;
            let sql = format!(
                "DELETE FROM {CHANGES_TABLE} WHERE id IN (SELECT id FROM {CHANGES_TABLE} \
                 WHERE job = (SELECT no FROM {JOBS_TABLE} WHERE job = ?) AND id <= {upto} \
                 AND id < (SELECT max(id) FROM {CHANGES_TABLE}) ORDER BY id LIMIT {PURGE_BATCH_ROWS})"
            );
            let removed = session.run(&sql, args([&self.job])).await?;
            if removed > 0 {
                let sql =
                    format!("UPDATE {JOBS_TABLE} SET purged = max(purged, {upto}) WHERE job = ?");
                session.run_timed(&sql, args([&self.job])).await?;
            }
            session.commit().await?;
            if removed < u64::from(PURGE_BATCH_ROWS) {
                self.purged_id = upto;
                break;
            }
        }
        Ok(())
    }
}

/// Returns 0 if the change table is lost, which the polling task reports.
async fn read_purged_id(session: &mut SqliteSession, job: &str) -> Result<u64> {
    if !has_change_table(session).await? {
        return Ok(0);
    }
    let sql = format!("SELECT purged FROM {JOBS_TABLE} WHERE job = ?");
    let purged = session.query_i64(&sql, args([job])).await?;
    Ok(purged.map_or(0, i64::unsigned_abs))
}

async fn read_inode(path: &Path) -> Result<u64> {
    match tokio::fs::metadata(path).await {
        Ok(found) => Ok(found.ino()),
        Err(error) => {
            let what = format!("cannot access {}: {error}", path.display());
            Err(Error::transient(Code::SourceFailed, what))
        }
    }
}

#[async_trait]
impl ChangeStream for SqliteChangeStream {
    async fn next(&mut self) -> Result<ChangeEvent> {
        self.purge_if_due().await?;
        if let Some(event) = self.events.recv().await {
            let is_idle = matches!(event, ChangeEvent::Idle { .. });
            self.idle_events = if is_idle { self.idle_events + 1 } else { 0 };
            return Ok(event);
        }
        let ended = match self.task.take() {
            None => Ok(Ok(())),
            Some(task) => task.await,
        };
        match ended {
            Ok(Err(error)) => Err(error),
            Ok(Ok(())) => Err(Error::permanent(
                Code::Internal,
                "the SQLite change stream has already ended",
            )),
            Err(error) => {
                let what = format!("the task that reads the SQLite change table failed: {error}");
                Err(Error::permanent(Code::Internal, what))
            }
        }
    }

    async fn confirm(&mut self, position: &Position) -> Result<()> {
        let upto = SqlitePosition::parse(&position.text)?.id;
        self.confirmed_id = self.confirmed_id.max(upto);
        self.purge_if_due().await
    }
}

/// The background task that polls the change table and emits change events.
struct ChangeTablePoller {
    path: PathBuf,
    inode: u64,
    request: StreamRequest,
    /// Capture settings by table number. `None` for a table that is excluded from CDC.
    captures: Vec<Option<TableCapture>>,
    is_utf16: bool,
    /// The change ID after which the stream has started.
    start_id: u64,
    position: SqlitePosition,
    /// The job's number in the change table.
    job_no: i64,
    /// Whether the copied columns have been checked to exist.
    columns_checked: bool,
}

/// The result of polling the change table once.
enum ChangePollOutcome {
    Delivered,
    NoChanges,
    /// The stream must stop, because a schema change was reported or the consumer has closed.
    Ended,
}

impl ChangeTablePoller {
    async fn run(
        mut self,
        mut session: SqliteSession,
        out: mpsc::Sender<ChangeEvent>,
    ) -> Result<()> {
        let ended = self.poll_loop(&mut session, &out).await;
        session.close().await;
        ended
    }

    async fn poll_loop(
        &mut self,
        session: &mut SqliteSession,
        out: &mpsc::Sender<ChangeEvent>,
    ) -> Result<()> {
        let mut version = None;
        let mut reported_at: Option<Instant> = None;
        let mut busy_at = Instant::now();
        loop {
            let now = session.query_i64("PRAGMA data_version", args([])).await?;
            if now != version {
                version = now;
                session.begin_read().await?;
                let outcome = self.poll_once(session, out).await?;
                session.commit().await?;
                match outcome {
                    ChangePollOutcome::Ended => return Ok(()),
                    ChangePollOutcome::Delivered => {
                        busy_at = Instant::now();
                        reported_at = None;
                        continue;
                    }
                    ChangePollOutcome::NoChanges => {}
                }
            }
            if reported_at.is_none_or(|at| at.elapsed() >= IDLE_EVENT_INTERVAL) {
                reported_at = Some(Instant::now());
                if read_inode(&self.path).await? != self.inode {
                    let what = format!(
                        "database file {} was replaced by another file",
                        self.path.display()
                    );
                    return Err(Error::transient(Code::SourceFailed, what));
                }
                let position = self.position.to_position();
                if out.send(ChangeEvent::Idle { position }).await.is_err() {
                    return Ok(());
                }
            }
            if out.is_closed() {
                return Ok(());
            }
            let idle = busy_at.elapsed() >= IDLE_AFTER;
            sleep(Duration::from_millis(if idle {
                IDLE_POLL_INTERVAL_MS
            } else {
                POLL_INTERVAL_MS
            }))
            .await;
        }
    }

    /// Emits the changes after the current position that are visible to the open transaction.
    async fn poll_once(
        &mut self,
        session: &mut SqliteSession,
        out: &mpsc::Sender<ChangeEvent>,
    ) -> Result<ChangePollOutcome> {
        self.check_change_table(session).await?;
        let upto = last_change_id(session).await?;
        if upto < self.position.id {
            let why = format!(
                "the change table ends at ID {upto}, before the job's position {}",
                self.position.id
            );
            return Err(log_lost_error(&self.path, &why));
        }
        let cookie = read_schema_version(session).await?;
        if self.position.schema_version != Some(cookie)
            && let Some(drift) = self.check_schema(session, cookie).await?
        {
            // A failed send is harmless: the next stream detects the schema change again.
            let _ = out.send(ChangeEvent::Drift(drift)).await;
            return Ok(ChangePollOutcome::Ended);
        }
        if !self.columns_checked {
            schema_drift::check_columns_exist(session, &self.captures).await?;
            self.columns_checked = true;
        }
        let beyond = SqlitePosition {
            id: upto,
            schema_version: self.position.schema_version,
            replay: None,
        };
        if upto == self.position.id {
            self.position = beyond;
            return Ok(ChangePollOutcome::NoChanges);
        }
        match self.emit_changes(session, upto, &beyond, out).await? {
            Ok(true) => Ok(ChangePollOutcome::Delivered),
            Ok(false) => Ok(ChangePollOutcome::NoChanges),
            Err(SinkClosed) => Ok(ChangePollOutcome::Ended),
        }
    }

    /// Checks that the database has the expected identity and that no unread entries have been
    /// purged.
    async fn check_change_table(&mut self, session: &mut SqliteSession) -> Result<()> {
        if !has_change_table(session).await? {
            return Err(log_lost_error(
                &self.path,
                "the change table sterna_changes or the table sterna_log no longer exists",
            ));
        }
        let sql = format!("SELECT no, identity, purged FROM {JOBS_TABLE} WHERE job = ?");
        let Some(row) = session.query_row(&sql, args([&self.request.job.0])).await? else {
            return Err(log_lost_error(
                &self.path,
                "changes are not being captured for this job: it has no row in sterna_log",
            ));
        };
        let (identity, purged): (String, i64) = (cell(&row, 1)?, cell(&row, 2)?);
        if identity != self.request.identity {
            let what = format!(
                "{} is not the database that the job copied",
                self.path.display()
            );
            return Err(Error::permanent(Code::SourceOther, what));
        }
        if purged.unsigned_abs() > self.position.id {
            let (id, path) = (self.position.id, &self.path);
            return Err(log_lost_error(
                path,
                &format!(
                    "the changes from ID {id} to {purged} are still needed but were purged \
                     from the change table"
                ),
            ));
        }
        self.job_no = cell(&row, 0)?;
        Ok(())
    }

    /// Handles a new schema version. Returns the drift if captured tables changed, and otherwise
    /// recreates any outdated triggers.
    async fn check_schema(
        &mut self,
        session: &mut SqliteSession,
        cookie: i64,
    ) -> Result<Option<SchemaChangeEvent>> {
        let drift =
            schema_drift::detect_drift(session, &self.captures, &self.request.job.0).await?;
        if let Some(effect) = drift.iter().map(|drift| drift.effect).max() {
            // Resume at the same change ID with the new schema version. The next stream reads the
            // pending rows with its own column list.
            let position = SqlitePosition {
                schema_version: Some(cookie),
                ..self.position.clone()
            };
            let all = |part: &dyn Fn(&SqliteTableDrift) -> String| {
                let mut parts: Vec<String> = drift.iter().map(part).collect();
                parts.dedup();
                parts.join(", ")
            };
            let name = |drift: &SqliteTableDrift| {
                self.request.tables[drift.table_no.0 as usize]
                    .source
                    .name
                    .clone()
            };
            return Ok(Some(SchemaChangeEvent {
                evidence: DdlEvidence::Catalog,
                position: position.to_position(),
                tables: drift.iter().map(|drift| drift.table_no).collect(),
                new: Vec::new(),
                effect,
                added: None,
                name: all(&name),
                statement: all(&|drift| drift.description.clone()),
                why: all(&|drift| drift.reason.to_owned()),
            }));
        }
        self.position.schema_version = Some(cookie);
        let uid = &self.request.job;
        if !schema_drift::triggers_are_current(session, &self.captures, &uid.0, self.job_no).await?
        {
            let mut writer = open_session(&self.path, OpenMode::Write).await?;
            let after = self.position.id;
            let renewed = schema_drift::recreate_triggers(
                &mut writer,
                &self.captures,
                uid,
                self.job_no,
                after,
            )
            .await;
            writer.close().await;
            renewed?;
        }
        Ok(None)
    }

    /// Returns whether the target may have rows that were read after the position: by the copy, or by
    /// a table sync before this stream started. Incremental backups have no such syncs.
    fn may_overlap_copy(&self) -> bool {
        self.position.replay.is_some()
            || (self.position.id == self.start_id && self.request.kept_from.is_none())
    }

    async fn emit_changes(
        &mut self,
        session: &mut SqliteSession,
        upto: u64,
        beyond: &SqlitePosition,
        out: &mpsc::Sender<ChangeEvent>,
    ) -> Result<std::result::Result<bool, SinkClosed>> {
        let span = ChangeIdRange {
            job_no: self.job_no,
            after: self.position.id,
            upto,
            is_utf16: self.is_utf16,
            overlaps_copy: self.may_overlap_copy(),
        };
        let touched = changed_tables(session, &span).await?;
        let at = Millis(
            touched
                .iter()
                .map(|touched| touched.last_change_ms)
                .max()
                .unwrap_or(0),
        );
        if let Err(closed) = self
            .catch_up_keyless(session, &span, &touched, at, out)
            .await?
        {
            return Ok(Err(closed));
        }
        let mut sink = TransactionSink {
            out,
            order: LogOrder(0, upto),
            begun: false,
        };
        for touched in &touched {
            let no = touched.table as usize;
            let (Some(Some(capture)), Some(plan)) =
                (self.captures.get(no), self.request.tables.get(no))
            else {
                continue;
            };
            let span = self.range_for_table(touched.table, &span);
            let done = match capture.is_keyless() {
                false => emit_keyed(session, &span, capture, plan, touched, &mut sink).await?,
                true if self.position.replay.is_some() => Ok(()),
                true => {
                    let mut handler = SingleTransaction(&mut sink);
                    match emit_keyless(session, &span, capture, plan, touched.table, &mut handler)
                        .await?
                    {
                        Ok(mut rest) => sink.send_rows(rest.take()).await,
                        Err(closed) => Err(closed),
                    }
                }
            };
            if let Err(closed) = done {
                return Ok(Err(closed));
            }
        }
        let started = sink.begun;
        if started {
            let position = beyond.to_position();
            if let Err(closed) = sink.send(ChangeEvent::Commit { position, at }).await {
                return Ok(Err(closed));
            }
        }
        self.position = beyond.clone();
        Ok(Ok(started))
    }

    /// Returns the part of `span` that a reloaded copy of the table does not contain yet.
    fn range_for_table(&self, table: u32, span: &ChangeIdRange) -> ChangeIdRange {
        let reloaded = self.request.since.get(&TableNo(table));
        ChangeIdRange {
            after: reloaded.map_or(0, |order| order.1).max(span.after),
            ..*span
        }
    }

    /// Emits each change of a keyless table as a separate transaction during the first catch-up
    /// pass. Each table was copied in its own snapshot somewhere within `span`, so the applier must
    /// be able to skip individual changes.
    async fn catch_up_keyless(
        &mut self,
        session: &mut SqliteSession,
        span: &ChangeIdRange,
        touched: &[TableChangeSummary],
        at: Millis,
        out: &mpsc::Sender<ChangeEvent>,
    ) -> Result<std::result::Result<(), SinkClosed>> {
        let Some(done) = self.position.replay.clone() else {
            return Ok(Ok(()));
        };
        for touched in touched {
            let table = touched.table;
            let (Some(Some(capture)), Some(plan)) = (
                self.captures.get(table as usize),
                self.request.tables.get(table as usize),
            ) else {
                continue;
            };
            if !capture.is_keyless() {
                continue;
            }
            let mut span = self.range_for_table(table, span);
            span.after = span.after.max(done.get(&table).copied().unwrap_or(0));
            let mut handler = TransactionPerChange {
                out,
                position: &mut self.position,
                table,
                at,
            };
            if let Err(closed) =
                emit_keyless(session, &span, capture, plan, table, &mut handler).await?
            {
                return Ok(Err(closed));
            }
        }
        Ok(Ok(()))
    }
}

/// A handler that emits each change as a separate transaction.
struct TransactionPerChange<'a> {
    out: &'a mpsc::Sender<ChangeEvent>,
    position: &'a mut SqlitePosition,
    table: u32,
    at: Millis,
}

impl KeylessChangeHandler for TransactionPerChange<'_> {
    async fn on_change(
        &mut self,
        id: u64,
        filling: &mut PendingChangeBatch,
    ) -> std::result::Result<(), SinkClosed> {
        self.position
            .replay
            .get_or_insert_default()
            .insert(self.table, id);
        let mut sink = TransactionSink {
            out: self.out,
            order: LogOrder(0, id),
            begun: false,
        };
        sink.send_rows(filling.take()).await?;
        let commit = ChangeEvent::Commit {
            position: self.position.to_position(),
            at: self.at,
        };
        sink.send(commit).await
    }
}
