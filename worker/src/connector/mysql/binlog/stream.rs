//! Assembles binlog events into a stream of committed transactions.
//!
//! Transactions up to the resume position are skipped. Prepared XA transactions are buffered until
//! they commit or roll back, so reading may have to start before the resume position.

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};

use async_trait::async_trait;
use common::change::{LogOrder, Op, Position};
use common::code::Code;
use common::id::{Millis, TableNo};
use common::limits;
use mysql_common::binlog::events::{Event as Raw, FormatDescriptionEvent};

use super::ddl::{Names, Xid};
use super::group::{Frames, Group, Gtid};
use super::log;
use super::position::{Place, Point};
use super::reach::Programs;
use super::rows::{Known, Rows};
use super::source::Source;
use crate::connector::changes::{ChangeStream, Drift, Event, Origin};
use crate::connector::mysql::session::{Duty, Host};
use crate::connector::{Error, Result, Role};

/// Interval between position reports while no table of the job changes.
const IDLE: Duration = Duration::from_secs(1);
/// Interval at which an idle stream checks that the binlog has not been reset or truncated.
const LOOK: Duration = Duration::from_secs(10);

/// A change stream that delivers committed transactions from the binlog.
pub struct Stream {
    /// The source server, for catalog and status queries.
    pub(super) host: Host,
    /// The expected identity of the source server.
    identity: String,
    pub(super) source: Source,
    pub(super) names: Arc<Names>,
    pub(super) known: Known,
    pub(super) fde: Option<FormatDescriptionEvent<'static>>,
    /// The binlog coordinates just after the current event.
    pub(super) here: Point,
    /// The resume position. Transactions up to this position are not delivered again.
    after: Place,
    /// The position after the last transaction that was read.
    pub(super) place: Place,
    /// For each reloaded table, the position up to which its changes are skipped.
    pub(super) since: BTreeMap<TableNo, LogOrder>,
    /// The server's triggers and routines, loaded when statement-based DML is first seen.
    pub(super) programs: Option<Programs>,
    /// Schema drift to report after all queued events. It is the last event of the stream.
    pub(super) drift: Option<Drift>,
    pub(super) group: Option<Group>,
    held: HashMap<Xid, Group>,
    pub(super) rows: Rows,
    replay: Option<Replay>,
    out: VecDeque<Event>,
    said: Instant,
    said_order: LogOrder,
    /// The position at which the consumer requested a report through [`ChangeStream::tell_at`], or
    /// zero if none.
    awaited: LogOrder,
    looked: Instant,
    ended: bool,
}

/// A committed transaction that is being decoded and delivered.
struct Replay {
    frames: Frames,
    commit: Event,
}

impl Stream {
    pub fn new(
        host: &Host,
        identity: String,
        names: Arc<Names>,
        source: Source,
        rows: Rows,
        after: Place,
        since: BTreeMap<TableNo, LogOrder>,
    ) -> Stream {
        Stream {
            host: host.clone(),
            identity,
            source,
            names,
            known: Known::default(),
            fde: None,
            here: after.start().clone(),
            place: after.clone(),
            after,
            since,
            programs: None,
            drift: None,
            group: None,
            held: HashMap::new(),
            rows,
            replay: None,
            out: VecDeque::new(),
            said: Instant::now(),
            said_order: LogOrder::default(),
            awaited: LogOrder::default(),
            looked: Instant::now(),
            ended: false,
        }
    }

    /// Returns whether the current event is at or before the resume position.
    pub(super) fn is_old(&self) -> bool {
        self.here.order() <= self.after.point.order()
    }

    /// Ends the current event group with the outcome `how`. `seconds` is the event's Unix
    /// timestamp.
    pub(super) async fn end(&mut self, how: End, seconds: u32) -> Result<()> {
        let Some(mut group) = self.group.take() else {
            let what = format!("the transaction that ends at binlog position {} has no begin event", self.here);
            return Err(Error::permanent(Code::SourceFailed, what));
        };
        let before = self.place.position();
        self.count(group.gtid.as_ref(), seconds);
        match how {
            End::Commit => self.commit(group, before, seconds).await,
            End::Rollback if self.is_old() => Ok(()),
            End::Rollback => self.tell_before(&mut group, before, true).await.map(drop),
            End::Prepare(xid) => {
                self.held.insert(xid, group);
                self.look_back();
                Ok(())
            }
            End::XaCommit(xid) => match self.held.remove(&xid) {
                Some(mut prepared) => {
                    prepared.at_ms = group.at_ms;
                    self.look_back();
                    self.commit(prepared, before, seconds).await
                }
                None => self.unknown(&xid),
            },
            End::XaRollback(xid) => {
                self.held.remove(&xid);
                self.look_back();
                Ok(())
            }
        }
    }

    /// Advances the stream's position and GTID set past a transaction.
    pub(super) fn count(&mut self, gtid: Option<&Gtid>, seconds: u32) {
        if self.is_old() {
            return;
        }
        self.place.point = self.here.clone();
        if seconds > 0 {
            self.place.at = u64::from(seconds);
        }
        match (gtid, &mut self.place.executed) {
            (Some(Gtid::Mariadb(domain, server, number)), Some(executed)) => {
                executed.add_mariadb(*domain, *server, *number);
            }
            (Some(Gtid::Mysql(source, number)), Some(executed)) => {
                executed.add_mysql(source, *number);
            }
            _ => {}
        }
    }

    /// Sets the restart coordinates to the start of the oldest prepared XA transaction that is
    /// relevant to the job.
    fn look_back(&mut self) {
        let names_ours = |group: &Group| {
            group
                .notices
                .iter()
                .any(|notice| !notice.touched.tables.is_empty())
        };
        let matters = |group: &&Group| !group.is_empty() || names_ours(group) || self.place.given;
        let starts = self.held.values().filter(matters).map(|group| &group.start);
        self.place.from = starts.min_by_key(|start| start.order()).cloned();
    }

    /// Handles an `XA COMMIT` whose prepare was not read. The copy already contains its rows,
    /// because Sterna waited for all transactions prepared before the start position. With a
    /// user-supplied position there was no such wait, so this is an error.
    fn unknown(&self, xid: &Xid) -> Result<()> {
        if !self.place.given || self.is_old() {
            return Ok(());
        }
        let what = format!(
            "XA transaction {xid} commits at binlog position {} but was prepared before the \
             --from position; use a position before that transaction began",
            self.here
        );
        Err(Error::permanent(Code::LogLost, what))
    }

    async fn commit(&mut self, mut group: Group, before: Position, seconds: u32) -> Result<()> {
        if self.is_old() || self.tell_before(&mut group, before, false).await? || group.is_empty() {
            return Ok(());
        }
        let passed = self.passed();
        self.rows.begin(passed);
        let at = Millis(group.at_ms.unwrap_or_else(|| logged(seconds)));
        self.out.push_back(Event::Begin(Origin {
            xid: 0,
            order: self.here.order(),
        }));
        let commit = Event::Commit {
            position: self.place.position(),
            at,
        };
        self.said_order = self.here.order();
        self.said = Instant::now();
        let frames = group.into_frames().await?;
        self.replay = Some(Replay { frames, commit });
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
                self.out.extend(self.rows.finish().map(Event::Rows));
                self.out
                    .extend(self.replay.take().map(|replay| replay.commit));
                return Ok(());
            };
            let full = self.rows.take(fde, number, data)?;
            self.out.extend(full.map(Event::Rows));
        }
        Ok(())
    }

    /// Delivers a standalone `TRUNCATE` as a transaction of its own.
    pub(super) fn truncate(&mut self, table: TableNo, seconds: u32) {
        let (gtid, at_ms) =
            { self.group.take() }.map_or((None, None), |group| (group.gtid, group.at_ms));
        self.count(gtid.as_ref(), seconds);
        if self.is_old() || self.is_passed(table) {
            return;
        }
        let at = Millis(at_ms.unwrap_or_else(|| logged(seconds)));
        let order = self.here.order();
        self.out.push_back(Event::Begin(Origin { xid: 0, order }));
        let mut batch = self.rows.empty(table);
        batch.ops.push(Op::Truncate);
        self.out.push_back(Event::Rows(batch));
        let position = self.place.position();
        self.out.push_back(Event::Commit { position, at });
    }

    /// Skips a standalone statement that does not affect the job.
    pub(super) fn pass(&mut self, seconds: u32) {
        let gtid = self.group.take().and_then(|group| group.gtid);
        self.count(gtid.as_ref(), seconds);
    }

    /// Reports that the binlog was read up to the transaction boundary `at`, if a periodic report
    /// is due, the consumer awaits that position, or the binlog ends there.
    pub(super) fn idle(&mut self, at: &Point, is_end: bool) {
        let order = at.order();
        if self.group.is_some() || order < self.after.point.order() {
            return;
        }
        let moved = order > self.said_order;
        let is_awaited = self.said_order < self.awaited && self.awaited <= order;
        let is_due = is_awaited || (is_end && moved) || self.said.elapsed() >= IDLE;
        if !is_due {
            return;
        }
        self.place.point = at.clone();
        self.said = Instant::now();
        self.said_order = order;
        let position = self.place.position();
        self.out.push_back(Event::Idle { position });
    }

    /// Returns whether the stream has reached the position that the consumer awaits. Without this
    /// check, the report would wait for the next heartbeat.
    fn is_awaited_here(&self) -> bool {
        let may_be = self.said_order < self.awaited && self.fde.is_some() && self.group.is_none();
        may_be && self.here.order() >= self.awaited.max(self.after.point.order())
    }

    /// Handles a heartbeat by reporting the position. Periodically checks for a binlog reset, after
    /// which the server would send heartbeats forever.
    pub(super) async fn at_end(&mut self) -> Result<()> {
        let here = self.here.clone();
        self.idle(&here, true);
        if self.group.is_some() || self.looked.elapsed() < LOOK {
            return Ok(());
        }
        self.looked = Instant::now();
        let mut session = self.host.open(Role::Source, Duty::Read).await?;
        log::reaches(&mut session, &here, &self.identity).await
    }

    /// Spills the current transaction to disk if buffered events exceed the memory limit.
    pub(super) async fn bound(&mut self) -> Result<()> {
        let Some(group) = &mut self.group else {
            return Ok(());
        };
        // Large prepared transactions were already spilled while they were being read.
        let held: usize = if group.in_memory() > limits::GROUP_BYTES / 8 {
            self.held.values().map(Group::in_memory).sum()
        } else {
            return Ok(());
        };
        if group.in_memory() + held > limits::GROUP_BYTES {
            group.spill().await
        } else {
            Ok(())
        }
    }
}

/// The outcome that ends an event group.
pub(super) enum End {
    Commit,
    Rollback,
    Prepare(Xid),
    XaCommit(Xid),
    XaRollback(Xid),
}

/// Converts a binlog timestamp to milliseconds, using the middle of that second.
fn logged(seconds: u32) -> u64 {
    u64::from(seconds) * 1_000 + 500
}

#[async_trait]
impl ChangeStream for Stream {
    async fn next(&mut self) -> Result<Event> {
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
                return Ok(Event::Drift(drift));
            }
            if self.ended {
                let what = "the change stream was read again after it ended with schema drift";
                return Err(Error::permanent(Code::Internal, what));
            }
            if self.is_awaited_here() {
                let here = self.here.clone();
                self.idle(&here, false);
                continue;
            }
            let event: Raw = self.source.next().await?;
            self.take(&event).await?;
        }
    }

    fn tell_at(&mut self, place: LogOrder) {
        self.awaited = place;
    }

    /// Does nothing, because binlog retention does not depend on acknowledgments.
    async fn confirm(&mut self, _position: &Position) -> Result<()> {
        Ok(())
    }
}
