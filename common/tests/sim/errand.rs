//! Model of a work unit that runs a task, executing its reads and writes on the target one
//! statement at a time.

use common::change::Secured;
use common::code::ErrorClass;
use common::digest::Digest;
use common::directive::Outcome;
use common::epoch::{Epoch, Lease, Unit};
use common::id::{PartitionNo, TableNo};
use common::limits;
use common::plan::Loaded;
use common::schema::SourceMark;
use common::task::{Compared, ResolveUnit, Settled, Survey, TaskKind, TaskResult};

use crate::chase::{self, Chase};
use crate::log::Log;
use crate::plant::Bug;
use crate::scene;
use crate::target::{Answer, Refusal, SessionId, Txn};
use crate::unit::{Ended, Step, failed};
use crate::wire::Wire;

/// A running task.
#[derive(Clone, Debug)]
pub struct Errand {
    lease: Lease,
    kind: TaskKind,
    chase: Chase,
    session: Option<SessionId>,
    /// Number of partitions that a resolve task has finished.
    settled: usize,
    left_ms: u64,
    deadline: u64,
    /// Time since which the task has been waiting for a leader to confirm its lease.
    unsure_since: Option<u64>,
}

const PIECE_MS: u64 = 60;

/// The source-side environment of a task.
pub struct Ends<'a> {
    /// The table of each partition.
    pub tables: &'a [u32],
    pub source_up: bool,
    pub log: &'a mut Log,
}

impl Errand {
    pub fn new(lease: Lease, kind: TaskKind, work_ms: u64, now: u64) -> Errand {
        Errand {
            lease,
            kind,
            chase: Chase::default(),
            session: None,
            settled: 0,
            left_ms: work_ms,
            deadline: now + 60_000,
            unsure_since: None,
        }
    }

    pub fn session(&self) -> Option<SessionId> {
        self.session
    }

    /// Runs one step. `away` requests a stop, and `ours` is true if no leader can have reassigned
    /// the lease.
    pub fn step(&mut self, wire: &mut Wire, away: bool, ours: bool, ends: Ends<'_>) -> Step {
        if away {
            self.hang_up(wire);
            return Step::Ended(Ended::Said(Outcome::Released));
        }
        // A task that modifies the target waits for a leader to confirm its lease, because the
        // fence may have been dropped when the job ended.
        if self.left_ms == 0 && self.changes_target() && !ours {
            let since = *self.unsure_since.get_or_insert(wire.now);
            if wire.now < since + limits::FRESH_WAIT_MS {
                return Step::In(PIECE_MS);
            }
            self.hang_up(wire);
            return Step::Ended(Ended::Said(failed(ErrorClass::Transient)));
        }
        self.unsure_since = None;
        match self.work(wire, ends) {
            Ok(Some(result)) => {
                self.hang_up(wire);
                Step::Ended(Ended::Said(Outcome::Task(result)))
            }
            Ok(None) => Step::In(PIECE_MS),
            Err(Refusal::LockTimeout) if wire.now < self.deadline => Step::In(PIECE_MS),
            Err(Refusal::Fenced(_)) => {
                self.hang_up(wire);
                Step::Ended(Ended::Said(failed(ErrorClass::Fenced)))
            }
            Err(_) => {
                self.hang_up(wire);
                Step::Ended(Ended::Said(failed(ErrorClass::Transient)))
            }
        }
    }

    fn changes_target(&self) -> bool {
        !matches!(
            self.kind,
            TaskKind::Inspect { .. }
                | TaskKind::Settle { .. }
                | TaskKind::Verify { .. }
                | TaskKind::Catalogue { .. }
                | TaskKind::Compare { .. }
                | TaskKind::Release
                // CDC checks the fence in every commit.
                | TaskKind::Follow { .. }
        )
    }

    fn reads_source(&self) -> bool {
        match &self.kind {
            TaskKind::Inspect { .. } | TaskKind::Settle { .. } | TaskKind::Catalogue { .. } => true,
            TaskKind::Compare { .. } => true,
            TaskKind::Secure | TaskKind::Release | TaskKind::Follow { .. } => true,
            TaskKind::Verify { at_source, .. } => *at_source,
            _ => false,
        }
    }

    fn hang_up(&mut self, wire: &mut Wire) {
        if let Some(session) = self.session.take() {
            wire.hang_up(session);
        }
    }

    fn work(&mut self, wire: &mut Wire, ends: Ends<'_>) -> Answer<Option<TaskResult>> {
        let Ends {
            tables,
            source_up,
            log,
        } = ends;
        let session = match self.session {
            Some(session) => session,
            None => wire.connect()?,
        };
        self.session = Some(session);
        if self.left_ms > 0 {
            self.left_ms = self.left_ms.saturating_sub(PIECE_MS);
            wire.ask(session, |_| Ok(()))?;
            return Ok(None);
        }
        if self.reads_source() && !source_up {
            return Err(Refusal::Connection);
        }
        Ok(Some(match self.kind.clone() {
            TaskKind::Secure => {
                log.kept = true;
                let secured = Secured {
                    position: chase::position(Log::end(wire.now)),
                    identity: "sim".to_owned(),
                };
                TaskResult::SecuredAt(secured, Some(log.mark(wire.now)))
            }
            TaskKind::Follow { from, to, .. } => {
                return self.chase.step(wire, session, self.lease, (&from, to));
            }
            TaskKind::Join(_) | TaskKind::Drop { .. } => unreachable!("this simulation does not alter tables"),
            kind @ (TaskKind::Cutover(_) | TaskKind::Drain(_)) => {
                unreachable!("{kind:?}: see tests/cutover")
            }
            TaskKind::Release => {
                log.kept &= wire.target.bugs.has(Bug::KeepsLog);
                TaskResult::Done
            }
            TaskKind::Catalogue { mark } => survey(wire, log, self.lease, mark),
            TaskKind::Compare { table, .. } => compared(wire, log, self.lease, table),
            kind @ (TaskKind::Examine { .. } | TaskKind::Repair { .. }) => unreachable!("{kind:?}"),
            TaskKind::Inspect { .. } => {
                TaskResult::Inspected(Box::new(scene::catalog(wire.target.dialect)))
            }
            TaskKind::Create => wire
                .ask(session, |t| t.make_books(session))
                .map(|_| TaskResult::Done)?,
            TaskKind::Settle { .. } => TaskResult::Settled(if wire.rng.chance(500) {
                Settled::Unmoved
            } else {
                Settled::Unknown
            }),
            TaskKind::Key { .. }
            | TaskKind::Index { .. }
            | TaskKind::ForeignKeys { .. }
            | TaskKind::LargeObjects { .. }
            | TaskKind::TakeBack
            | TaskKind::Objects => TaskResult::Done,
            TaskKind::Snapshot(_) | TaskKind::CountRows(_) => TaskResult::Done,
            kind @ TaskKind::Verify { .. } => read_back(&kind, wire, session, tables)?,
            TaskKind::Resolve {
                units,
                drop_bookkeeping,
                ..
            } => {
                return self.resolve(wire, session, &units, drop_bookkeeping);
            }
        }))
    }

    fn resolve(
        &mut self,
        wire: &mut Wire,
        session: SessionId,
        units: &[ResolveUnit],
        drop_books: bool,
    ) -> Answer<Option<TaskResult>> {
        if let Some(unit) = units.get(self.settled) {
            match settle(wire, session, unit) {
                Ok(()) | Err(Refusal::Fenced(_)) | Err(Refusal::Gone) => self.settled += 1,
                Err(other) => return Err(other),
            }
            return Ok(None);
        }
        if !wire.target.bugs.has(Bug::NoResolve) {
            for txn in wire.ask(session, |t| Ok(t.all_listed()))? {
                let decided = units
                    .iter()
                    .find(|unit| unit.partition == txn.0)
                    .and_then(|unit| unit.decided);
                end(wire, session, txn, decided)?;
            }
            if !wire.ask(session, |t| Ok(t.all_listed()))?.is_empty() {
                return Ok(None);
            }
        }
        if drop_books && !wire.target.bugs.has(Bug::KeepsBooks) {
            wire.ask(session, |t| t.drop_books(session))?;
        }
        Ok(Some(TaskResult::Resolved {
            committed: 0,
            rolled_back: 0,
        }))
    }
}

/// Reports whether the first table is unchanged. Logged changes affect only the second table.
fn survey(wire: &Wire, log: &mut Log, lease: Lease, mark: Option<SourceMark>) -> TaskResult {
    let believes = wire.target.bugs.has(Bug::BelievesLog);
    if !believes {
        log.asked.insert(lease, wire.now);
    }
    let unmoved = believes || mark == Some(log.mark(wire.now));
    TaskResult::Surveyed(Survey {
        unmoved: unmoved.then_some(TableNo(0)).into_iter().collect(),
        ..Survey::default()
    })
}

/// Compares a table, modeling only unlogged changes. A separate checker verifies that all logged
/// changes were applied.
fn compared(wire: &Wire, log: &mut Log, lease: Lease, table: TableNo) -> TaskResult {
    let mut compared = Compared::default();
    if table != TableNo(0) || wire.target.bugs.has(Bug::BlindCompare) {
        return TaskResult::Compared(compared);
    }
    log.asked.insert(lease, wire.now);
    let read_at = wire.target.read_at.get(&PartitionNo(0)).copied();
    if log.is_stale(read_at, wire.now) {
        compared.at_target.sum = 1;
        compared.counts.different = 1;
    }
    TaskResult::Compared(compared)
}

fn settle(wire: &mut Wire, session: SessionId, unit: &ResolveUnit) -> Answer<()> {
    let name = Unit::Partition(unit.partition);
    if let Some(holder) = wire.ask(session, |t| t.holder(session, name))?
        && holder.life == wire.target.life
        && holder.session != session
    {
        wire.ask(session, |t| t.kill(holder.session))?;
    }
    if !wire.target.bugs.has(Bug::NoResolve) {
        for txn in wire.ask(session, |t| t.listed(session, unit.partition))? {
            end(wire, session, txn, unit.decided)?;
        }
    }
    wire.ask(session, |t| t.raise(session, name, unit.fence, 0))
}

fn end(wire: &mut Wire, session: SessionId, txn: Txn, decided: Option<Epoch>) -> Answer<()> {
    let commit = decided == Some(txn.1);
    let ended = wire.ask(session, |t| {
        if commit {
            t.commit(session, txn)
        } else {
            t.rollback(session, txn)
        }
    });
    match ended {
        Ok(()) | Err(Refusal::Nota) => Ok(()),
        Err(other) => Err(other),
    }
}

/// Returns the digest from re-reading a table or a part of it.
fn read_back(
    kind: &TaskKind,
    wire: &mut Wire,
    session: SessionId,
    tables: &[u32],
) -> Answer<TaskResult> {
    let TaskKind::Verify {
        table,
        at_source,
        expected,
        part,
        ..
    } = kind
    else {
        unreachable!("{kind:?} is not a Verify task");
    };
    if *at_source || wire.target.bugs.has(Bug::BlindVerify) {
        return Ok(TaskResult::Digested(*expected));
    }
    let of = |no: PartitionNo| {
        let inside = part.is_none_or(|part| (part.first..part.end).contains(&no));
        inside && tables.get(no.0 as usize) == Some(&table.0)
    };
    let digest = wire.ask(session, |t| Ok(digest_of(&t.data, of)))?;
    Ok(TaskResult::Digested(digest))
}

/// Computes the digest of the selected partitions on the target. It matches the source's digest
/// only if each was loaded completely and once.
fn digest_of(
    data: &std::collections::BTreeMap<PartitionNo, Vec<(Epoch, u32)>>,
    of: impl Fn(PartitionNo) -> bool,
) -> Digest {
    let mut digest = Digest::default();
    for (no, loads) in data.iter().filter(|(no, _)| of(**no)) {
        for (_, batches) in loads {
            digest += if *batches == scene::batches(*no) {
                loaded(*no).digest
            } else {
                Digest {
                    rows: u64::from(*batches),
                    sum: 1,
                }
            };
        }
    }
    digest
}

/// Returns the load result of a partition. It depends only on the partition number, so every epoch
/// loads the same rows.
pub fn loaded(no: PartitionNo) -> Loaded {
    let rows = u64::from(no.0) + 1;
    Loaded {
        bytes: rows * 10,
        digest: Digest {
            rows,
            sum: u128::from(no.0 + 1) << 64,
        },
    }
}
