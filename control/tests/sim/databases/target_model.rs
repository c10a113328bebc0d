//! Model of a target database: sessions, prepared transactions, one fence row per work unit, the
//! ledger, and rows in a table without a unique key, so that duplicates are not rejected.
//!
//! A prepared transaction keeps its row locks across disconnects and crashes, while an active
//! transaction is rolled back. [`TargetDialect`] describes the differences between servers.

use std::collections::BTreeMap;

use common::base::error_code::Code;
use common::base::id::PartitionNo;
use common::cdc::Checkpoint;
use common::protocol::lease::{Epoch, WorkUnit};

use super::source_servers::Rows;
use super::target_cdc::Spool;
pub use super::target_dialects::TargetDialect;
use crate::injected_bugs::{Bug, BugSet};

/// Identifies a partition's transaction within the simulated job.
pub type Txn = (PartitionNo, Epoch);
pub type SessionId = u64;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TargetError {
    /// The connection failed or was lost. The statement may have been executed.
    Connection,
    LockTimeout,
    /// XAER_NOTA (error 1397): unknown transaction id.
    Nota,
    /// The statement failed, but the transaction remains open.
    Statement,
    /// The fence and ledger tables do not exist, because the job has ended.
    Gone,
    /// The fence holds a different epoch.
    Fenced(Epoch),
    /// The work unit met a permanent error, usually on the source.
    Source(Code),
}

pub type TargetResult<T> = Result<T, TargetError>;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BranchState {
    Active,
    Prepared,
    RollingBack { until: u64 },
}

/// A fault that affects a single statement.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StatementFault {
    None,
    /// The statement fails, as with a deadlock or an invalid value.
    Fails,
    /// The statement succeeds with a warning, but drops rows.
    Warns,
}

/// The state of a transaction on the target.
#[derive(Clone, Debug)]
pub struct TxnBranch {
    pub state: BranchState,
    /// The owning session, or `None` if it has ended.
    pub session: Option<SessionId>,
    /// Number of batches loaded so far.
    pub loaded: u32,
    locks_fence: bool,
    wrote_ledger: bool,
    began: u64,
    /// Whether a statement failed on a dialect that then allows only a rollback.
    failed: bool,
}

#[derive(Clone, Copy, Debug, Default)]
pub struct FenceRow {
    pub epoch: Epoch,
    pub session: SessionId,
    pub server_start: u64,
}

#[derive(Clone, Debug)]
pub struct ModelTarget {
    pub dialect: TargetDialect,
    pub bugs: BugSet,
    pub now: u64,
    pub up: bool,
    /// Whether the disk is full, so that writes fail.
    pub disk_full: bool,
    /// Stands for the server's start time. Incremented on each restart.
    pub server_start: u64,
    /// Duration of a rollback as a multiple of the load's duration.
    pub rollback_factor: u64,
    next_session: SessionId,
    sessions: BTreeMap<SessionId, ()>,
    pub branches: BTreeMap<Txn, TxnBranch>,
    pub has_metadata: bool,
    pub fence: BTreeMap<WorkUnit, FenceRow>,
    pub ledger: BTreeMap<PartitionNo, Epoch>,
    /// Committed loads of each partition: (epoch, batches).
    pub data: BTreeMap<PartitionNo, Vec<(Epoch, u32)>>,
    /// Time at which the committed rows of each partition were read from the source.
    pub read_at: BTreeMap<PartitionNo, u64>,
    /// Sessions whose client has disconnected, with the time at which the server detects it.
    pub half_open: Vec<(u64, SessionId)>,
    /// Every transaction that was ever committed, in order.
    pub commits: Vec<Txn>,
    /// All transactions that were rolled back after being prepared.
    pub aborted: Vec<Txn>,
    /// Source transactions in the order in which CDC committed them on the target.
    pub changes: Vec<u64>,
    /// The CDC checkpoint in the metadata tables.
    pub checkpoint: Option<u64>,
    /// Uncommitted changes of each session, as (exclusive start, inclusive end) positions.
    pub applied: BTreeMap<SessionId, (u64, u64)>,
    /// The position of the last resync, at which `changes` begin again.
    pub resynced_at: Option<u64>,
    /// The committed rows that source transactions wrote.
    pub rows: Rows,
    /// Those that each partition transaction has loaded.
    pub loaded_rows: BTreeMap<Txn, Rows>,
    /// The source position at which each partition transaction has read them.
    pub loaded_at: BTreeMap<Txn, u64>,
    /// The contents of the checkpoint other than its position.
    pub table_states: Checkpoint,
    pub spool: Spool,
    pub has_unique_index: bool,
    /// The invariants that the commits since the last check have violated.
    pub violations: Vec<String>,
}

impl ModelTarget {
    pub fn new(dialect: TargetDialect, bugs: BugSet) -> ModelTarget {
        ModelTarget {
            dialect,
            bugs,
            now: 0,
            up: true,
            disk_full: false,
            server_start: 1,
            rollback_factor: 1,
            next_session: 0,
            sessions: BTreeMap::new(),
            branches: BTreeMap::new(),
            has_metadata: false,
            fence: BTreeMap::new(),
            ledger: BTreeMap::new(),
            data: BTreeMap::new(),
            read_at: BTreeMap::new(),
            half_open: Vec::new(),
            commits: Vec::new(),
            aborted: Vec::new(),
            changes: Vec::new(),
            checkpoint: None,
            applied: BTreeMap::new(),
            resynced_at: None,
            rows: Rows::new(),
            loaded_rows: BTreeMap::new(),
            loaded_at: BTreeMap::new(),
            table_states: Checkpoint::default(),
            spool: Spool::new(),
            has_unique_index: false,
            violations: Vec::new(),
        }
    }

    /// Advances the clock, ending half-open sessions and rollbacks that are due.
    pub fn advance(&mut self, now: u64) {
        self.now = now;
        let (expired, pending) = self.half_open.drain(..).partition(|(at, _)| *at <= now);
        self.half_open = pending;
        let expired: Vec<(u64, SessionId)> = expired;
        for (_, session) in expired {
            self.end_session(session);
        }
        self.branches.retain(
            |_, branch| !matches!(branch.state, BranchState::RollingBack { until } if until <= now),
        );
    }

    pub fn connect(&mut self) -> TargetResult<SessionId> {
        if !self.up {
            return Err(TargetError::Connection);
        }
        self.next_session += 1;
        self.sessions.insert(self.next_session, ());
        Ok(self.next_session)
    }

    pub fn is_alive(&self, session: SessionId) -> bool {
        self.up && self.sessions.contains_key(&session)
    }

    /// Returns true if the server is still rolling back a transaction in the background.
    pub fn is_rolling_back(&self) -> bool {
        let mut branches = self.branches.values();
        branches.any(|branch| matches!(branch.state, BranchState::RollingBack { .. }))
    }

    pub fn session_count(&self) -> usize {
        self.sessions.len()
    }

    pub fn check_session(&self, session: SessionId) -> TargetResult<()> {
        if self.is_alive(session) {
            Ok(())
        } else {
            Err(TargetError::Connection)
        }
    }

    /// Kills a session. Has no effect on SQLite, whose writers are processes rather than sessions.
    pub fn kill(&mut self, session: SessionId) -> TargetResult<()> {
        if self.dialect != TargetDialect::Sqlite && !self.bugs.has(Bug::NoKill) {
            self.end_session(session);
        }
        Ok(())
    }

    /// Ends a session after KILL or a client disconnect.
    pub fn end_session(&mut self, session: SessionId) {
        self.sessions.remove(&session);
        self.applied.remove(&session);
        let now = self.now;
        for branch in self.branches.values_mut() {
            if branch.session == Some(session) {
                branch.session = None;
                if branch.state == BranchState::Active {
                    let loaded_for = (now - branch.began).min(4_000);
                    let until = if self.dialect.has_slow_rollback() {
                        now + (loaded_for * self.rollback_factor).min(30_000)
                    } else {
                        now
                    };
                    branch.state = BranchState::RollingBack { until };
                }
            }
        }
    }

    /// Simulates a server crash.
    pub fn crash(&mut self) {
        self.up = false;
        self.sessions.clear();
        self.applied.clear();
        for branch in self.branches.values_mut() {
            branch.session = None;
            if branch.state == BranchState::Active {
                branch.state = BranchState::RollingBack { until: 0 };
            }
        }
    }

    pub fn restart(&mut self) {
        self.up = true;
        self.server_start += 1;
    }

    pub fn create_metadata(&mut self, session: SessionId) -> TargetResult<()> {
        self.check_session(session)?;
        if self.is_write_locked(None) {
            return Err(TargetError::LockTimeout);
        }
        self.has_metadata = true;
        Ok(())
    }

    pub fn drop_metadata(&mut self, session: SessionId) -> TargetResult<()> {
        self.check_session(session)?;
        if self.is_write_locked(None) {
            return Err(TargetError::LockTimeout);
        }
        self.has_metadata = false;
        self.fence.clear();
        self.checkpoint = None;
        self.ledger.clear();
        Ok(())
    }

    pub fn fence_holder(
        &self,
        session: SessionId,
        unit: WorkUnit,
    ) -> TargetResult<Option<FenceRow>> {
        self.check_session(session)?;
        if !self.has_metadata {
            return Err(TargetError::Gone);
        }
        Ok(self.fence.get(&unit).copied())
    }

    /// Executes `UPDATE fence SET epoch = …, session = … WHERE epoch < …` in its own transaction.
    pub fn raise_fence(
        &mut self,
        session: SessionId,
        unit: WorkUnit,
        epoch: Epoch,
        owner: SessionId,
    ) -> TargetResult<()> {
        self.check_session(session)?;
        if !self.has_metadata {
            return Err(TargetError::Gone);
        }
        if self.is_fence_locked(unit, None) || self.is_write_locked(None) {
            return Err(TargetError::LockTimeout);
        }
        let row = self.fence.entry(unit).or_default();
        if row.epoch > epoch {
            return Err(TargetError::Fenced(row.epoch));
        }
        *row = FenceRow {
            epoch,
            session: owner,
            server_start: self.server_start,
        };
        Ok(())
    }

    fn is_fence_locked(&self, unit: WorkUnit, but: Option<Txn>) -> bool {
        let WorkUnit::Partition(no) = unit else {
            return false;
        };
        self.branches
            .iter()
            .any(|(txn, branch)| txn.0 == no && Some(*txn) != but && branch.locks_fence)
    }

    /// Returns true if a transaction other than `but` holds SQLite's single write lock.
    fn is_write_locked(&self, but: Option<Txn>) -> bool {
        let open = |(txn, _): (&Txn, &TxnBranch)| Some(*txn) != but;
        self.dialect == TargetDialect::Sqlite && self.branches.iter().any(open)
    }

    pub fn committed_epoch(
        &self,
        session: SessionId,
        no: PartitionNo,
    ) -> TargetResult<Option<Epoch>> {
        self.check_session(session)?;
        if self.has_metadata {
            Ok(self.ledger.get(&no).copied())
        } else {
            Err(TargetError::Gone)
        }
    }

    /// Returns the prepared transactions of a partition, as XA RECOVER lists them.
    pub fn list_prepared(&self, session: SessionId, no: PartitionNo) -> TargetResult<Vec<Txn>> {
        self.check_session(session)?;
        Ok(self
            .all_prepared()
            .into_iter()
            .filter(|txn| txn.0 == no)
            .collect())
    }

    pub fn all_prepared(&self) -> Vec<Txn> {
        let prepared = self
            .branches
            .iter()
            .filter(|(_, branch)| branch.state == BranchState::Prepared);
        prepared.map(|(txn, _)| *txn).collect()
    }

    pub fn start(&mut self, session: SessionId, txn: Txn) -> TargetResult<()> {
        self.check_session(session)?;
        if self.branches.contains_key(&txn) {
            return Err(TargetError::Statement);
        }
        if self.is_write_locked(None) {
            return Err(TargetError::LockTimeout);
        }
        let branch = TxnBranch {
            state: BranchState::Active,
            session: Some(session),
            loaded: 0,
            locks_fence: false,
            wrote_ledger: false,
            began: self.now,
            failed: false,
        };
        self.branches.insert(txn, branch);
        Ok(())
    }

    fn active_branch(&mut self, session: SessionId, txn: Txn) -> TargetResult<&mut TxnBranch> {
        self.check_session(session)?;
        match self.branches.get_mut(&txn) {
            Some(branch)
                if branch.session == Some(session) && branch.state == BranchState::Active =>
            {
                Ok(branch)
            }
            _ => Err(TargetError::Statement),
        }
    }

    /// Loads one batch and returns the number of warnings.
    pub fn load(
        &mut self,
        session: SessionId,
        txn: Txn,
        mishap: StatementFault,
    ) -> TargetResult<u32> {
        let (full, dialect) = (self.disk_full, self.dialect);
        let branch = self.active_branch(session, txn)?;
        if branch.failed {
            return Err(TargetError::Statement);
        }
        match mishap {
            StatementFault::None if !full => {
                branch.loaded += 1;
                Ok(0)
            }
            StatementFault::Warns if dialect.drops_rows_with_warning() && !full => Ok(1),
            _ => {
                branch.failed = dialect.aborts_on_error();
                Err(TargetError::Statement)
            }
        }
    }

    /// Executes the final statements of the transaction: the fence row update and the ledger
    /// insert.
    pub fn seal(&mut self, session: SessionId, txn: Txn) -> TargetResult<()> {
        if self.active_branch(session, txn)?.failed {
            return Err(TargetError::Statement);
        }
        if !self.has_metadata {
            return Err(TargetError::Gone);
        }
        let unit = WorkUnit::Partition(txn.0);
        if !self.bugs.has(Bug::NoFence) {
            if self.is_fence_locked(unit, Some(txn)) {
                return Err(TargetError::LockTimeout);
            }
            let row = self.fence.get(&unit);
            let held = row.map(|row| row.epoch).unwrap_or_default();
            if held != txn.1 {
                return Err(TargetError::Fenced(held));
            }
            self.active_branch(session, txn)?.locks_fence = true;
        }
        if !self.bugs.has(Bug::NoLedger) {
            let other = |(other, branch): (&Txn, &TxnBranch)| {
                *other != txn && other.0 == txn.0 && branch.wrote_ledger
            };
            let has_key = !self.bugs.has(Bug::NoLedgerKey);
            if has_key && self.branches.iter().any(other) {
                return Err(TargetError::LockTimeout);
            }
            if has_key && self.ledger.contains_key(&txn.0) {
                return Err(TargetError::Statement);
            }
            self.active_branch(session, txn)?.wrote_ledger = true;
        }
        Ok(())
    }

    pub fn prepare(&mut self, session: SessionId, txn: Txn) -> TargetResult<()> {
        let drops_share = self.dialect == TargetDialect::Mariadb && self.bugs.has(Bug::ShareLock);
        let (dialect, tag_counts) = (self.dialect, !self.bugs.has(Bug::TagNotLooked));
        let branch = self.active_branch(session, txn)?;
        if branch.failed {
            // PostgreSQL reports success with the command tag ROLLBACK.
            self.branches.remove(&txn);
            return if tag_counts {
                Err(TargetError::Statement)
            } else {
                Ok(())
            };
        }
        if drops_share {
            branch.locks_fence = false;
        }
        if dialect.is_durable() {
            branch.state = BranchState::Prepared;
        }
        if dialect == TargetDialect::Postgres {
            branch.session = None;
        }
        Ok(())
    }

    /// Executes XA COMMIT, or COMMIT for a transaction that was held open.
    pub fn commit(&mut self, session: SessionId, txn: Txn) -> TargetResult<()> {
        self.check_can_end(session, txn)?;
        let branch = self.branches.remove(&txn).expect("end() found it");
        self.read_at.insert(txn.0, branch.began);
        self.data
            .entry(txn.0)
            .or_default()
            .push((txn.1, branch.loaded));
        if branch.wrote_ledger {
            self.ledger.insert(txn.0, txn.1);
        }
        self.rows
            .extend(self.loaded_rows.remove(&txn).unwrap_or_default());
        self.commits.push(txn);
        Ok(())
    }

    pub fn rollback(&mut self, session: SessionId, txn: Txn) -> TargetResult<()> {
        self.check_can_end(session, txn)?;
        if self
            .branches
            .get(&txn)
            .is_some_and(|branch| branch.state == BranchState::Prepared)
        {
            self.aborted.push(txn);
        }
        self.branches.remove(&txn);
        Ok(())
    }

    /// Checks that `session` is allowed to commit or roll back the transaction.
    fn check_can_end(&self, session: SessionId, txn: Txn) -> TargetResult<()> {
        self.check_session(session)?;
        let Some(branch) = self.branches.get(&txn) else {
            return Err(TargetError::Nota);
        };
        match branch.state {
            BranchState::Active if branch.session == Some(session) => Ok(()),
            BranchState::Active | BranchState::RollingBack { .. } => Err(TargetError::Nota),
            BranchState::Prepared => {
                let other = branch.session.is_some_and(|owner| owner != session);
                if self.dialect == TargetDialect::Mariadb && other {
                    Err(TargetError::Nota)
                } else {
                    Ok(())
                }
            }
        }
    }
}
