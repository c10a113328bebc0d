//! Assembles binlog events into a stream of committed transactions.
//!
//! Transactions up to the resume position are skipped. Prepared XA transactions are buffered until
//! they commit or roll back, so reading may have to start before the resume position. After a
//! failover, reading starts at the beginning of a file, and transactions are skipped by GTID.

pub(crate) mod event_handlers;
pub mod schema_drift;
pub(crate) mod transaction_buffer;

use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};

use async_trait::async_trait;
use common::base::error_code::Code;
use common::base::id::{Millis, TableNo};
use common::base::limits;
use common::cdc::{ChangeOp, LogOrder, Position};
use connector_base::api::change_stream_and_applier::{
    ChangeEvent, ChangeStream, SchemaChangeEvent, SourceTransaction,
};
use connector_base::{Error, Result, Role};
use mysql_common::binlog::events::{Event as Raw, FormatDescriptionEvent};

use self::transaction_buffer::{BufferedEvents, EventGroup, Gtid};
use super::binlog::event_receiver::BinlogReceiver;
use super::binlog::gtid_lookup::pass_transaction;
use super::binlog::gtid_set::GtidSet;
use super::binlog::position::{BinlogCoordinates, BinlogPosition};
use super::binlog::position_validation;
use super::binlog::reset_detection::FileCreationTimes;
use super::decode::transaction_decoder::{ChangeBatchDecoder, TableIdCache};
use super::indirect_writes::StoredPrograms;
use super::snapshot_visibility::{TransactionIds, UNKNOWN_ID};
use super::statement_classifier::{TableResolver, Xid};
use crate::connection::session::{MysqlHost, SessionUse};

/// Interval between position reports while no table of the job changes.
const IDLE_REPORT_INTERVAL: Duration = Duration::from_secs(1);
/// Interval at which an idle stream checks that the binlog has not been reset or truncated.
const RESET_CHECK_INTERVAL: Duration = Duration::from_secs(10);

/// A change stream that delivers committed transactions from the binlog.
pub struct BinlogChangeStream {
    /// The source server, for catalog and status queries.
    pub(super) host: MysqlHost,
    /// The expected identity of the source server.
    identity: String,
    pub(super) receiver: BinlogReceiver,
    pub(super) names: Arc<TableResolver>,
    pub(super) table_ids: TableIdCache,
    pub(super) fde: Option<FormatDescriptionEvent<'static>>,
    /// The binlog coordinates just after the current event.
    pub(super) cursor: BinlogCoordinates,
    /// The resume position. Transactions up to this position are not delivered again.
    resume_after: BinlogPosition,
    /// The position after the last transaction that was read.
    pub(super) progress: BinlogPosition,
    pub(super) file_times: FileCreationTimes,
    /// The value of `progress.skip` after the current transaction, if that one is skipped.
    skip_after: Option<GtidSet>,
    /// Set after a failover, when snapshots can be compared with transactions only by GTID.
    pub(super) transaction_ids: Option<TransactionIds>,
    /// For each reloaded table, the position up to which its changes are skipped.
    pub(super) since: BTreeMap<TableNo, LogOrder>,
    /// The server's triggers and routines, loaded when statement-based DML is first seen.
    pub(super) programs: Option<StoredPrograms>,
    /// Schema drift to report after all queued events. It is the last event of the stream.
    pub(super) drift: Option<SchemaChangeEvent>,
    pub(super) group: Option<EventGroup>,
    prepared_xa: HashMap<Xid, EventGroup>,
    pub(super) decoder: ChangeBatchDecoder,
    replay: Option<PendingDelivery>,
    out: VecDeque<ChangeEvent>,
    reported_at: Instant,
    reported_order: LogOrder,
    /// The position at which the consumer requested a report through [`ChangeStream::tell_at`], or
    /// zero if none.
    awaited: LogOrder,
    reset_checked_at: Instant,
    ended: bool,
}

/// A committed transaction that is being decoded and delivered.
struct PendingDelivery {
    frames: BufferedEvents,
    commit: ChangeEvent,
}

impl BinlogChangeStream {
    pub fn new(
        host: &MysqlHost,
        identity: String,
        names: Arc<TableResolver>,
        source: BinlogReceiver,
        rows: ChangeBatchDecoder,
        after: BinlogPosition,
        since: BTreeMap<TableNo, LogOrder>,
    ) -> BinlogChangeStream {
        BinlogChangeStream {
            host: host.clone(),
            identity,
            receiver: source,
            names,
            table_ids: TableIdCache::default(),
            fde: None,
            cursor: after.start().clone(),
            progress: after.clone(),
            resume_after: after,
            file_times: FileCreationTimes::default(),
            skip_after: None,
            transaction_ids: None,
            since,
            programs: None,
            drift: None,
            group: None,
            prepared_xa: HashMap::new(),
            decoder: rows,
            replay: None,
            out: VecDeque::new(),
            reported_at: Instant::now(),
            reported_order: LogOrder::default(),
            awaited: LogOrder::default(),
            reset_checked_at: Instant::now(),
            ended: false,
        }
    }

    /// Returns the sort key of the position just after the current event.
    pub(super) fn order(&self) -> LogOrder {
        self.cursor.order_in(self.progress.generation)
    }

    /// Returns the position after the last transaction that was read.
    fn position(&self) -> Position {
        self.file_times.stamp(&self.progress)
    }

    fn is_rereading(&self) -> bool {
        self.cursor.order() <= self.resume_after.point.order()
    }

    /// Returns whether the resume position includes the current event.
    pub(super) fn is_already_applied(&self) -> bool {
        self.skip_after.is_some() || self.is_rereading()
    }

    fn use_layouts_at(&mut self, position: LogOrder) {
        if let Some(names) = self.decoder.seek(position) {
            self.names = names;
            self.table_ids.forget();
        }
    }

    /// Starts the event group at `start`, and determines whether it is skipped by GTID.
    pub(super) fn begin_group(
        &mut self,
        start: BinlogCoordinates,
        gtid: Option<Gtid>,
    ) -> Result<&mut EventGroup> {
        if self.group.is_some() {
            let what = format!(
                "a transaction begins at binlog position {start}, but the previous \
                     transaction has not ended"
            );
            return Err(Error::permanent(Code::SourceFailed, what));
        }
        self.report_idle(&start, false);
        self.use_layouts_at(start.order_in(self.progress.generation));
        self.skip_after = None;
        if !self.progress.skip.is_empty() && !self.is_rereading() {
            let mut skip = self.progress.skip.clone();
            self.skip_after = pass_transaction(&mut skip, gtid.as_ref())?.then_some(skip);
        }
        let group = self.group.insert(EventGroup::new(start));
        group.gtid = gtid;
        Ok(group)
    }

    /// Returns the event that starts the delivery of the transaction that has just ended.
    fn begin_event(&self, gtid: Option<&Gtid>) -> ChangeEvent {
        let encodable = self.transaction_ids.as_ref().zip(gtid);
        ChangeEvent::Begin(SourceTransaction {
            xid: encodable.map_or(UNKNOWN_ID, |(ids, gtid)| ids.encode(gtid)),
            order: self.order(),
        })
    }

    /// Ends the current event group with the outcome `outcome`. `seconds` is the event's Unix
    /// timestamp.
    pub(super) async fn end_group(&mut self, outcome: GroupOutcome, seconds: u32) -> Result<()> {
        let Some(mut group) = self.group.take() else {
            let what = format!(
                "the transaction that ends at binlog position {} has no begin event",
                self.cursor
            );
            return Err(Error::permanent(Code::SourceFailed, what));
        };
        let before = self.position();
        self.record_transaction(group.gtid.as_ref(), seconds);
        match outcome {
            GroupOutcome::Commit => self.commit(group, before, seconds).await,
            GroupOutcome::Rollback if self.is_already_applied() => Ok(()),
            GroupOutcome::Rollback => self
                .report_group_drift(&mut group, before, true)
                .await
                .map(drop),
            GroupOutcome::Prepare(xid) => {
                self.prepared_xa.insert(xid, group);
                self.update_restart_point();
                Ok(())
            }
            GroupOutcome::XaCommit(xid) => match self.prepared_xa.remove(&xid) {
                Some(mut prepared) => {
                    (prepared.at_ms, prepared.gtid) = (group.at_ms, group.gtid);
                    self.update_restart_point();
                    self.commit(prepared, before, seconds).await
                }
                None => self.handle_unmatched_xa_commit(&xid),
            },
            GroupOutcome::XaRollback(xid) => {
                self.prepared_xa.remove(&xid);
                self.update_restart_point();
                Ok(())
            }
        }
    }

    /// Advances the stream's position and GTID set past a transaction.
    pub(super) fn record_transaction(&mut self, gtid: Option<&Gtid>, seconds: u32) {
        if self.is_rereading() {
            return;
        }
        self.progress.point = self.cursor.clone();
        if let Some(skip) = &self.skip_after {
            self.progress.skip.clone_from(skip);
            if skip.is_empty() {
                self.update_restart_point();
            }
            return;
        }
        if seconds > 0 {
            self.progress.at = u64::from(seconds);
        }
        match (gtid, &mut self.progress.executed) {
            (Some(gtid), Some(executed)) => executed.add(gtid),
            // No GTID set describes a position after an anonymous transaction.
            _ => self.progress.executed = None,
        }
    }

    /// Records the prepared XA transactions that are relevant to the job in the stream's position.
    fn update_restart_point(&mut self) {
        let affects_job = |group: &EventGroup| {
            group
                .notices
                .iter()
                .any(|notice| !notice.touched.tables.is_empty())
        };
        let matters =
            |group: &&EventGroup| !group.is_empty() || affects_job(group) || self.progress.given;
        let groups = self.prepared_xa.values().filter(matters);
        let starts = groups.clone().map(|group| &group.start);
        let mut gtids = BTreeSet::from_iter(groups.filter_map(|group| group.gtid.clone()));
        if !self.progress.skip.is_empty() {
            // This server may log them after transactions that the previous server logged later.
            gtids.extend(self.resume_after.prepared.iter().cloned());
        }
        self.progress.from = starts.min_by_key(|start| start.order()).cloned();
        self.progress.prepared = gtids;
    }

    /// Handles an `XA COMMIT` whose prepare was not read. The copy already contains its rows,
    /// because Sterna waited for all transactions prepared before the start position. With a
    /// user-supplied position there was no such wait, so this is an error.
    fn handle_unmatched_xa_commit(&self, xid: &Xid) -> Result<()> {
        if !self.progress.given || self.is_already_applied() {
            return Ok(());
        }
        let what = format!(
            "XA transaction {xid} commits at binlog position {} but was prepared before the \
             --from position; use a position before that transaction began",
            self.cursor
        );
        Err(Error::permanent(Code::LogLost, what))
    }

    async fn commit(
        &mut self,
        mut group: EventGroup,
        before: Position,
        seconds: u32,
    ) -> Result<()> {
        if self.is_already_applied()
            || self.report_group_drift(&mut group, before, false).await?
            || group.is_empty()
        {
            return Ok(());
        }
        // An XA transaction has the layouts with which it was prepared.
        self.use_layouts_at(group.start.order_in(self.progress.generation));
        let passed = self.skipped_tables();
        self.decoder.begin(passed);
        let at = Millis(group.at_ms.unwrap_or_else(|| estimate_commit_ms(seconds)));
        self.out.push_back(self.begin_event(group.gtid.as_ref()));
        let commit = ChangeEvent::Commit {
            position: self.position(),
            at,
        };
        self.reported_order = self.order();
        self.reported_at = Instant::now();
        let frames = group.into_frames().await?;
        self.replay = Some(PendingDelivery { frames, commit });
        self.decode().await
    }

    /// Decodes the committed transaction until at least one event is ready for delivery.
    async fn decode(&mut self) -> Result<()> {
        let (Some(replay), Some(fde)) = (&mut self.replay, &self.fde) else {
            return Ok(());
        };
        let before = self.out.len();
        while self.out.len() <= before {
            let Some((number, data)) = replay.frames.next().await? else {
                self.out
                    .extend(self.decoder.finish().map(ChangeEvent::Rows));
                self.out
                    .extend(self.replay.take().map(|replay| replay.commit));
                return Ok(());
            };
            let full = self.decoder.take(fde, number, data)?;
            self.out.extend(full.map(ChangeEvent::Rows));
        }
        Ok(())
    }

    /// Delivers a standalone `TRUNCATE` as a transaction of its own.
    pub(super) fn emit_truncate(&mut self, table: TableNo, seconds: u32) {
        let (gtid, at_ms) =
            { self.group.take() }.map_or((None, None), |group| (group.gtid, group.at_ms));
        self.record_transaction(gtid.as_ref(), seconds);
        if self.is_already_applied() || self.is_skipped(table) {
            return;
        }
        let at = Millis(at_ms.unwrap_or_else(|| estimate_commit_ms(seconds)));
        self.out.push_back(self.begin_event(gtid.as_ref()));
        let mut batch = self.decoder.empty(table);
        batch.ops.push(ChangeOp::Truncate);
        self.out.push_back(ChangeEvent::Rows(batch));
        let position = self.position();
        self.out.push_back(ChangeEvent::Commit { position, at });
    }

    /// Skips a standalone statement that does not affect the job.
    pub(super) fn skip_statement(&mut self, seconds: u32) {
        let gtid = self.group.take().and_then(|group| group.gtid);
        self.record_transaction(gtid.as_ref(), seconds);
    }

    /// Reports that the binlog was read up to the transaction boundary `at`, if a periodic report
    /// is due, the consumer awaits that position, or the binlog ends there.
    fn report_idle(&mut self, at: &BinlogCoordinates, is_end: bool) {
        let order = at.order_in(self.progress.generation);
        if self.group.is_some() || order < self.resume_after.order() {
            return;
        }
        let moved = order > self.reported_order;
        let is_awaited = self.reported_order < self.awaited && self.awaited <= order;
        let is_due =
            is_awaited || (is_end && moved) || self.reported_at.elapsed() >= IDLE_REPORT_INTERVAL;
        if !is_due {
            return;
        }
        self.progress.point = at.clone();
        self.reported_at = Instant::now();
        self.reported_order = order;
        let position = self.position();
        self.out.push_back(ChangeEvent::Idle { position });
    }

    /// Returns whether the stream has reached the position that the consumer awaits. Without this
    /// check, the report would wait for the next heartbeat.
    fn reached_awaited_position(&self) -> bool {
        let may_be =
            self.reported_order < self.awaited && self.fde.is_some() && self.group.is_none();
        may_be && self.order() >= self.awaited.max(self.resume_after.order())
    }

    /// Handles a heartbeat by reporting the position. Periodically checks for a binlog reset, after
    /// which the server would send heartbeats forever.
    pub(super) async fn handle_heartbeat(&mut self) -> Result<()> {
        let cursor = self.cursor.clone();
        self.report_idle(&cursor, true);
        if self.group.is_some() || self.reset_checked_at.elapsed() < RESET_CHECK_INTERVAL {
            return Ok(());
        }
        self.reset_checked_at = Instant::now();
        let mut session = self.host.open(Role::Source, SessionUse::Read).await?;
        position_validation::require_binlog_reaches(&mut session, &cursor, &self.identity).await
    }

    /// Fails if the list of hosts now leads to another server. A demoted primary that replicates
    /// from its successor may never be idle long enough for the check in [`Self::handle_heartbeat`].
    async fn check_chosen_host(&mut self) -> Result<()> {
        if self.group.is_none() && self.reset_checked_at.elapsed() > 2 * RESET_CHECK_INTERVAL {
            self.reset_checked_at = Instant::now();
            self.host.open(Role::Source, SessionUse::Read).await?;
        }
        Ok(())
    }

    /// Spills the current transaction to disk if buffered events exceed the memory limit.
    pub(super) async fn enforce_memory_limit(&mut self) -> Result<()> {
        let Some(group) = &mut self.group else {
            return Ok(());
        };
        // Large prepared transactions were already spilled while they were being read.
        let held: usize = if group.in_memory() > limits::SPOOL_MEMORY_BYTES / 8 {
            self.prepared_xa.values().map(EventGroup::in_memory).sum()
        } else {
            return Ok(());
        };
        if group.in_memory() + held > limits::SPOOL_MEMORY_BYTES {
            group.spill().await
        } else {
            Ok(())
        }
    }
}

/// The outcome that ends an event group.
pub(super) enum GroupOutcome {
    Commit,
    Rollback,
    Prepare(Xid),
    XaCommit(Xid),
    XaRollback(Xid),
}

/// Converts a binlog timestamp to milliseconds, using the end of that second, so that a restore to
/// a time within it omits the transactions that may be later.
pub(super) fn estimate_commit_ms(seconds: u32) -> u64 {
    u64::from(seconds) * 1_000 + 999
}

#[async_trait]
impl ChangeStream for BinlogChangeStream {
    async fn next(&mut self) -> Result<ChangeEvent> {
        loop {
            if let Some(event) = self.out.pop_front() {
                return Ok(event);
            }
            if self.replay.is_some() {
                self.decode().await?;
                continue;
            }
            if let Some(drift) = self.drift.take() {
                self.ended = true;
                return Ok(ChangeEvent::Drift(drift));
            }
            if self.ended {
                let what = "the change stream was read again after it ended with schema drift";
                return Err(Error::permanent(Code::Internal, what));
            }
            if self.reached_awaited_position() {
                let cursor = self.cursor.clone();
                self.report_idle(&cursor, false);
                continue;
            }
            if self.host.options.requirement().is_some() {
                self.check_chosen_host().await?;
            }
            let event: Raw = self.receiver.next().await?;
            self.handle_event(&event).await?;
        }
    }

    fn tell_at(&mut self, position: LogOrder) {
        self.awaited = position;
    }

    /// Does nothing, because binlog retention does not depend on acknowledgments.
    async fn confirm(&mut self, _position: &Position) -> Result<()> {
        Ok(())
    }
}
