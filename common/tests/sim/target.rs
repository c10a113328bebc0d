//! Model of a target database: sessions, prepared transactions, one fence row per work unit, the
//! ledger, and rows in a table without a unique key, so that duplicates are not rejected.
//!
//! A prepared transaction keeps its row locks across disconnects and crashes, while an active
//! transaction is rolled back. [`Dialect`] describes the differences between servers.

use std::collections::BTreeMap;

use common::epoch::{Epoch, Unit};
use common::id::PartitionNo;

pub use crate::dialect::Dialect;
use crate::plant::{Bug, Bugs};

/// Identifies a partition's transaction within the simulated job.
pub type Txn = (PartitionNo, Epoch);
pub type SessionId = u64;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refusal {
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
}

pub type Answer<T> = Result<T, Refusal>;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum State {
    Active,
    Prepared,
    RollingBack { until: u64 },
}

/// A fault that affects a single statement.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mishap {
    None,
    /// The statement fails, as with a deadlock or an invalid value.
    Fails,
    /// The statement succeeds with a warning, but drops rows.
    Warns,
}

/// The state of a transaction on the target.
#[derive(Clone, Debug)]
pub struct Branch {
    pub state: State,
    /// The owning session, or `None` if it has ended.
    pub session: Option<SessionId>,
    /// Number of batches loaded so far.
    pub loaded: u32,
    locks_fence: bool,
    ledger: bool,
    began: u64,
    /// Whether a statement failed on a dialect that then allows only a rollback.
    failed: bool,
}

#[derive(Clone, Copy, Debug, Default)]
pub struct FenceRow {
    pub epoch: Epoch,
    pub session: SessionId,
    pub life: u64,
}

#[derive(Clone, Debug)]
pub struct Target {
    pub dialect: Dialect,
    pub bugs: Bugs,
    pub now: u64,
    pub up: bool,
    /// Whether the disk is full, so that writes fail.
    pub full: bool,
    /// Stands for the server's start time. Incremented on each restart.
    pub life: u64,
    /// Duration of a rollback as a multiple of the load's duration.
    pub rollback_factor: u64,
    next_session: SessionId,
    sessions: BTreeMap<SessionId, ()>,
    pub branches: BTreeMap<Txn, Branch>,
    pub books: bool,
    pub fence: BTreeMap<Unit, FenceRow>,
    pub ledger: BTreeMap<PartitionNo, Epoch>,
    /// Committed loads of each partition: (epoch, batches).
    pub data: BTreeMap<PartitionNo, Vec<(Epoch, u32)>>,
    /// Time at which the committed rows of each partition were read from the source.
    pub read_at: BTreeMap<PartitionNo, u64>,
    /// Sessions whose client has disconnected, with the time at which the server detects it.
    pub doomed: Vec<(u64, SessionId)>,
    /// Every transaction that was ever committed, in order.
    pub commits: Vec<Txn>,
    /// All transactions that were rolled back after being prepared.
    pub aborted: Vec<Txn>,
    /// Source transactions in the order in which CDC committed them on the target.
    pub changes: Vec<u64>,
    /// The CDC checkpoint in the metadata tables.
    pub mark: Option<u64>,
    /// Uncommitted changes of each session, as (exclusive start, inclusive end) positions.
    pub applied: BTreeMap<SessionId, (u64, u64)>,
}

impl Target {
    pub fn new(dialect: Dialect, bugs: Bugs) -> Target {
        Target {
            dialect,
            bugs,
            now: 0,
            up: true,
            full: false,
            life: 1,
            rollback_factor: 1,
            next_session: 0,
            sessions: BTreeMap::new(),
            branches: BTreeMap::new(),
            books: false,
            fence: BTreeMap::new(),
            ledger: BTreeMap::new(),
            data: BTreeMap::new(),
            read_at: BTreeMap::new(),
            doomed: Vec::new(),
            commits: Vec::new(),
            aborted: Vec::new(),
            changes: Vec::new(),
            mark: None,
            applied: BTreeMap::new(),
        }
    }

    /// Advances the clock, ending half-open sessions and rollbacks that are due.
    pub fn advance(&mut self, now: u64) {
        self.now = now;
        let (gone, doomed) = self.doomed.drain(..).partition(|(at, _)| *at <= now);
        self.doomed = doomed;
        let gone: Vec<(u64, SessionId)> = gone;
        for (_, session) in gone {
            self.end_session(session);
        }
        self.branches.retain(
            |_, branch| !matches!(branch.state, State::RollingBack { until } if until <= now),
        );
    }

    pub fn connect(&mut self) -> Answer<SessionId> {
        if !self.up {
            return Err(Refusal::Connection);
        }
        self.next_session += 1;
        self.sessions.insert(self.next_session, ());
        Ok(self.next_session)
    }

    pub fn is_alive(&self, session: SessionId) -> bool {
        self.up && self.sessions.contains_key(&session)
    }

    /// Returns true if the server is still rolling back a transaction in the background.
    pub fn rolls_back(&self) -> bool {
        let mut branches = self.branches.values();
        branches.any(|branch| matches!(branch.state, State::RollingBack { .. }))
    }

    pub fn sessions(&self) -> usize {
        self.sessions.len()
    }

    pub fn check(&self, session: SessionId) -> Answer<()> {
        if self.is_alive(session) {
            Ok(())
        } else {
            Err(Refusal::Connection)
        }
    }

    /// Kills a session. Has no effect on SQLite, whose writers are processes rather than sessions.
    pub fn kill(&mut self, session: SessionId) -> Answer<()> {
        if self.dialect != Dialect::Sqlite && !self.bugs.has(Bug::NoKill) {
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
                if branch.state == State::Active {
                    let loaded_for = (now - branch.began).min(4_000);
                    let until = if self.dialect.undoes() {
                        now + (loaded_for * self.rollback_factor).min(30_000)
                    } else {
                        now
                    };
                    branch.state = State::RollingBack { until };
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
            if branch.state == State::Active {
                branch.state = State::RollingBack { until: 0 };
            }
        }
    }

    pub fn restart(&mut self) {
        self.up = true;
        self.life += 1;
    }

    pub fn make_books(&mut self, session: SessionId) -> Answer<()> {
        self.check(session)?;
        if self.another_writes(None) {
            return Err(Refusal::LockTimeout);
        }
        self.books = true;
        Ok(())
    }

    pub fn drop_books(&mut self, session: SessionId) -> Answer<()> {
        self.check(session)?;
        if self.another_writes(None) {
            return Err(Refusal::LockTimeout);
        }
        self.books = false;
        self.fence.clear();
        self.mark = None;
        self.ledger.clear();
        Ok(())
    }

    pub fn holder(&self, session: SessionId, unit: Unit) -> Answer<Option<FenceRow>> {
        self.check(session)?;
        if !self.books {
            return Err(Refusal::Gone);
        }
        Ok(self.fence.get(&unit).copied())
    }

    /// Executes `UPDATE fence SET epoch = …, session = … WHERE epoch < …` in its own transaction.
    pub fn raise(
        &mut self,
        session: SessionId,
        unit: Unit,
        epoch: Epoch,
        owner: SessionId,
    ) -> Answer<()> {
        self.check(session)?;
        if !self.books {
            return Err(Refusal::Gone);
        }
        if self.is_fence_locked(unit, None) || self.another_writes(None) {
            return Err(Refusal::LockTimeout);
        }
        let row = self.fence.entry(unit).or_default();
        if row.epoch > epoch {
            return Err(Refusal::Fenced(row.epoch));
        }
        *row = FenceRow {
            epoch,
            session: owner,
            life: self.life,
        };
        Ok(())
    }

    fn is_fence_locked(&self, unit: Unit, but: Option<Txn>) -> bool {
        let Unit::Partition(no) = unit else {
            return false;
        };
        self.branches
            .iter()
            .any(|(txn, branch)| txn.0 == no && Some(*txn) != but && branch.locks_fence)
    }

    /// Returns true if a transaction other than `but` holds SQLite's single write lock.
    fn another_writes(&self, but: Option<Txn>) -> bool {
        let open = |(txn, _): (&Txn, &Branch)| Some(*txn) != but;
        self.dialect == Dialect::Sqlite && self.branches.iter().any(open)
    }

    pub fn committed(&self, session: SessionId, no: PartitionNo) -> Answer<Option<Epoch>> {
        self.check(session)?;
        if self.books {
            Ok(self.ledger.get(&no).copied())
        } else {
            Err(Refusal::Gone)
        }
    }

    /// Returns the prepared transactions of a partition, as XA RECOVER lists them.
    pub fn listed(&self, session: SessionId, no: PartitionNo) -> Answer<Vec<Txn>> {
        self.check(session)?;
        Ok(self
            .all_listed()
            .into_iter()
            .filter(|txn| txn.0 == no)
            .collect())
    }

    pub fn all_listed(&self) -> Vec<Txn> {
        let prepared = self
            .branches
            .iter()
            .filter(|(_, branch)| branch.state == State::Prepared);
        prepared.map(|(txn, _)| *txn).collect()
    }

    pub fn start(&mut self, session: SessionId, txn: Txn) -> Answer<()> {
        self.check(session)?;
        if self.branches.contains_key(&txn) {
            return Err(Refusal::Statement);
        }
        if self.another_writes(None) {
            return Err(Refusal::LockTimeout);
        }
        let branch = Branch {
            state: State::Active,
            session: Some(session),
            loaded: 0,
            locks_fence: false,
            ledger: false,
            began: self.now,
            failed: false,
        };
        self.branches.insert(txn, branch);
        Ok(())
    }

    fn active(&mut self, session: SessionId, txn: Txn) -> Answer<&mut Branch> {
        self.check(session)?;
        match self.branches.get_mut(&txn) {
            Some(branch) if branch.session == Some(session) && branch.state == State::Active => {
                Ok(branch)
            }
            _ => Err(Refusal::Statement),
        }
    }

    /// Loads one batch and returns the number of warnings.
    pub fn load(&mut self, session: SessionId, txn: Txn, mishap: Mishap) -> Answer<u32> {
        let (full, dialect) = (self.full, self.dialect);
        let branch = self.active(session, txn)?;
        if branch.failed {
            return Err(Refusal::Statement);
        }
        match mishap {
            Mishap::None if !full => {
                branch.loaded += 1;
                Ok(0)
            }
            Mishap::Warns if dialect.only_warns() && !full => Ok(1),
            _ => {
                branch.failed = dialect.fails_whole();
                Err(Refusal::Statement)
            }
        }
    }

    /// Executes the final statements of the transaction: the fence row update and the ledger
    /// insert.
    pub fn seal(&mut self, session: SessionId, txn: Txn) -> Answer<()> {
        if self.active(session, txn)?.failed {
            return Err(Refusal::Statement);
        }
        if !self.books {
            return Err(Refusal::Gone);
        }
        let unit = Unit::Partition(txn.0);
        if !self.bugs.has(Bug::NoFence) {
            if self.is_fence_locked(unit, Some(txn)) {
                return Err(Refusal::LockTimeout);
            }
            let row = self.fence.get(&unit);
            let held = row.map(|row| row.epoch).unwrap_or_default();
            if held != txn.1 {
                return Err(Refusal::Fenced(held));
            }
            self.active(session, txn)?.locks_fence = true;
        }
        if !self.bugs.has(Bug::NoLedger) {
            let other = |(other, branch): (&Txn, &Branch)| {
                *other != txn && other.0 == txn.0 && branch.ledger
            };
            let has_key = !self.bugs.has(Bug::NoLedgerKey);
            if has_key && self.branches.iter().any(other) {
                return Err(Refusal::LockTimeout);
            }
            if has_key && self.ledger.contains_key(&txn.0) {
                return Err(Refusal::Statement);
            }
            self.active(session, txn)?.ledger = true;
        }
        Ok(())
    }

    pub fn prepare(&mut self, session: SessionId, txn: Txn) -> Answer<()> {
        let drops_share = self.dialect == Dialect::Mariadb && self.bugs.has(Bug::ShareLock);
        let (dialect, tag_counts) = (self.dialect, !self.bugs.has(Bug::TagNotLooked));
        let branch = self.active(session, txn)?;
        if branch.failed {
            // PostgreSQL reports success with the command tag ROLLBACK.
            self.branches.remove(&txn);
            return if tag_counts {
                Err(Refusal::Statement)
            } else {
                Ok(())
            };
        }
        if drops_share {
            branch.locks_fence = false;
        }
        if dialect.is_durable() {
            branch.state = State::Prepared;
        }
        if dialect == Dialect::Postgres {
            branch.session = None;
        }
        Ok(())
    }

    /// Executes XA COMMIT, or COMMIT for a transaction that was held open.
    pub fn commit(&mut self, session: SessionId, txn: Txn) -> Answer<()> {
        self.end(session, txn)?;
        let branch = self.branches.remove(&txn).expect("end() found it");
        self.read_at.insert(txn.0, branch.began);
        self.data
            .entry(txn.0)
            .or_default()
            .push((txn.1, branch.loaded));
        if branch.ledger {
            self.ledger.insert(txn.0, txn.1);
        }
        self.commits.push(txn);
        Ok(())
    }

    pub fn rollback(&mut self, session: SessionId, txn: Txn) -> Answer<()> {
        self.end(session, txn)?;
        if self
            .branches
            .get(&txn)
            .is_some_and(|branch| branch.state == State::Prepared)
        {
            self.aborted.push(txn);
        }
        self.branches.remove(&txn);
        Ok(())
    }

    /// Checks that `session` is allowed to commit or roll back the transaction.
    fn end(&self, session: SessionId, txn: Txn) -> Answer<()> {
        self.check(session)?;
        let Some(branch) = self.branches.get(&txn) else {
            return Err(Refusal::Nota);
        };
        match branch.state {
            State::Active if branch.session == Some(session) => Ok(()),
            State::Active | State::RollingBack { .. } => Err(Refusal::Nota),
            State::Prepared => {
                let other = branch.session.is_some_and(|owner| owner != session);
                if self.dialect == Dialect::Mariadb && other {
                    Err(Refusal::Nota)
                } else {
                    Ok(())
                }
            }
        }
    }
}
