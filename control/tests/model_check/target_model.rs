//! A minimal model of a target database: sessions, in-flight statements, transactions, one fence
//! row per partition, the ledger, and the number of copies of each partition in a table without a
//! unique key.
//!
//! The semantics were measured on real servers; see [`TargetDialect`]. Rollback is instantaneous,
//! because a worker waits until a killed session has ended.

use crate::injected_bugs::InjectedBug;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum TargetDialect {
    /// While the preparing session is connected, only that session can end the transaction and
    /// others get XAER_NOTA. Shared locks are released at XA PREPARE.
    Mariadb,
    /// Any session can end a prepared transaction.
    Mysql,
    /// Like MySQL, except that PREPARE of a failed transaction reports success and rolls it back.
    Postgres,
    /// No durable prepare: the transaction stays open until the decision and is lost with its
    /// session (SQLite, and PostgreSQL with max_prepared_transactions = 0).
    Held,
}

/// A session id, where 0 means no session. Ids are reused once nothing refers to them.
pub type SessionId = u8;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum TargetError {
    /// The connection was lost. The statement may have been executed, or may be executed later.
    Connection,
    LockTimeout,
    Nota,
    /// The statement failed, but the transaction remains open.
    Statement,
    /// The fence has a higher epoch or no longer exists.
    Fenced,
}

pub type TargetResult = Result<(), TargetError>;

/// A statement that modifies the target.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Stmt {
    Raise { no: u8, epoch: u8, owner: SessionId },
    Start { no: u8, epoch: u8, complete: bool },
    Seal { no: u8, epoch: u8 },
    Prepare { no: u8, epoch: u8 },
    Commit { no: u8, epoch: u8 },
    Rollback { no: u8, epoch: u8 },
    DropBooks,
}

/// The effect of the network on one statement.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Delivery {
    Fair,
    /// The statement never reaches the server.
    Before,
    /// The statement is executed, but the response is lost.
    After,
    /// The client disconnects, and the server executes the statement later if the session still
    /// exists.
    Late,
}

/// A partition's transaction on the target.
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct TxnBranch {
    pub no: u8,
    pub epoch: u8,
    pub prepared: bool,
    /// The owning session, or 0 if it has ended.
    session: SessionId,
    complete: bool,
    /// Whether a statement failed. PostgreSQL rolls back such a transaction.
    failed: bool,
    locks_fence: bool,
    /// Whether the ledger row has been written. No further writes may follow.
    pub sealed: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct FenceRow {
    pub epoch: u8,
    pub session: SessionId,
}

pub const PARTITIONS: usize = 2;

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct ModelTarget {
    pub has_metadata: bool,
    pub fence: [FenceRow; PARTITIONS],
    /// The epoch in each partition's ledger row, or 0 if there is no row.
    pub ledger: [u8; PARTITIONS],
    /// Number of committed copies of each partition. `partial` is set if any copy is incomplete.
    pub copies: [u8; PARTITIONS],
    pub partial: bool,
    /// Bit set of committed epochs per partition. `aborted` holds the epochs rolled back after
    /// prepare.
    pub committed: [u16; PARTITIONS],
    pub aborted: [u16; PARTITIONS],
    pub branches: Vec<TxnBranch>,
    /// Bit set of the sessions that exist on the server. `ModelTarget::disconnected` is the subset
    /// whose client has disconnected.
    pub alive: u16,
    pub disconnected: u16,
    /// Statements that may still be executed although their client has disconnected.
    pub pending: Vec<(SessionId, Stmt)>,
}

/// The fixed configuration of the modeled server.
#[derive(Clone, Copy, Debug)]
pub struct ServerConfig {
    pub dialect: TargetDialect,
    /// Whether Sterna's user is allowed to kill Sterna's sessions.
    pub may_kill: bool,
    pub bugs: &'static [InjectedBug],
}

impl ServerConfig {
    pub fn has_bug(&self, bug: InjectedBug) -> bool {
        self.bugs.contains(&bug)
    }

    pub fn is_durable(&self) -> bool {
        self.dialect != TargetDialect::Held
    }
}

impl ModelTarget {
    pub fn new() -> ModelTarget {
        ModelTarget {
            has_metadata: true,
            fence: [FenceRow::default(); PARTITIONS],
            ledger: [0; PARTITIONS],
            copies: [0; PARTITIONS],
            partial: false,
            committed: [0; PARTITIONS],
            aborted: [0; PARTITIONS],
            branches: Vec::new(),
            alive: 0,
            disconnected: 0,
            pending: Vec::new(),
        }
    }

    pub fn connect(&mut self, free: SessionId) -> SessionId {
        self.alive |= 1 << free;
        free
    }

    pub fn is_open(&self, session: SessionId) -> bool {
        session != 0 && self.alive & !self.disconnected & (1 << session) != 0
    }

    /// Disconnects the client. A session with a transaction or a pending statement remains until
    /// the server detects the disconnect.
    pub fn disconnect(&mut self, session: SessionId) {
        if !self.is_open(session) {
            return;
        }
        self.disconnected |= 1 << session;
        let holds = self.branches.iter().any(|b| b.session == session);
        if !holds && !self.pending.iter().any(|(owner, _)| *owner == session) {
            self.end_session(session);
        }
    }

    /// Ends a session after KILL or a detected disconnect.
    pub fn end_session(&mut self, session: SessionId) {
        self.alive &= !(1 << session);
        self.disconnected &= !(1 << session);
        self.pending.retain(|(owner, _)| *owner != session);
        self.branches.retain(|b| b.prepared || b.session != session);
        for branch in &mut self.branches {
            if branch.session == session {
                branch.session = 0;
            }
        }
    }

    pub fn kill(&mut self, server: ServerConfig, by: SessionId, session: SessionId) {
        if server.may_kill && session != by && session != 0 {
            self.end_session(session);
        }
    }

    /// Simulates a server crash and restart.
    pub fn restart(&mut self) {
        for session in 1..16 {
            if self.alive & (1 << session) != 0 {
                self.end_session(session);
            }
        }
    }

    /// Executes the pending statement of a disconnected client. Returns false if there is none.
    pub fn execute_pending(&mut self, server: ServerConfig, session: SessionId) -> bool {
        let Some(at) = self.pending.iter().position(|(owner, _)| *owner == session) else {
            return false;
        };
        let (_, stmt) = self.pending.remove(at);
        // The client has disconnected, so the response is discarded.
        let _ = self.execute(server, session, stmt);
        if !self.branches.iter().any(|b| b.session == session) {
            self.end_session(session);
        }
        true
    }

    /// Returns the epoch of the oldest prepared transaction of a partition.
    pub fn oldest_prepared(&self, no: u8) -> Option<u8> {
        let prepared = self.branches.iter().filter(|b| b.no == no && b.prepared);
        prepared.map(|b| b.epoch).min()
    }

    pub fn is_prepared(&self, no: u8, epoch: u8) -> bool {
        { self.branches.iter() }.any(|b| (b.no, b.epoch, b.prepared) == (no, epoch, true))
    }

    pub fn has_branch(&self, no: u8, epoch: u8) -> bool {
        self.branches.iter().any(|b| (b.no, b.epoch) == (no, epoch))
    }

    pub fn is_fully_loaded(&self, no: u8, epoch: u8) -> bool {
        { self.branches.iter() }.any(|b| (b.no, b.epoch, b.complete) == (no, epoch, true))
    }

    fn is_fence_locked(&self, no: u8, but: u8) -> bool {
        { self.branches.iter() }.any(|b| b.no == no && b.epoch != but && b.locks_fence)
    }

    pub fn send(
        &mut self,
        server: ServerConfig,
        session: SessionId,
        stmt: Stmt,
        delivery: Delivery,
    ) -> TargetResult {
        if !self.is_open(session) {
            return Err(TargetError::Connection);
        }
        match delivery {
            Delivery::Fair => return self.execute(server, session, stmt),
            Delivery::Before => {}
            Delivery::After => {
                let _ = self.execute(server, session, stmt);
            }
            Delivery::Late => self.pending.push((session, stmt)),
        }
        self.disconnect(session);
        Err(TargetError::Connection)
    }

    fn execute(&mut self, server: ServerConfig, session: SessionId, stmt: Stmt) -> TargetResult {
        match stmt {
            Stmt::Raise { no, epoch, owner } => self.raise_fence(no, epoch, owner),
            Stmt::Start {
                no,
                epoch,
                complete,
            } => self.start(session, no, epoch, complete),
            Stmt::Seal { no, epoch } => self.seal(server, session, no, epoch),
            Stmt::Prepare { no, epoch } => self.prepare(server, session, no, epoch),
            Stmt::Commit { no, epoch } => self.end_transaction(server, session, no, epoch, true),
            Stmt::Rollback { no, epoch } => self.end_transaction(server, session, no, epoch, false),
            Stmt::DropBooks => {
                if (0..PARTITIONS as u8).any(|no| self.is_fence_locked(no, 0)) {
                    return Err(TargetError::LockTimeout);
                }
                self.has_metadata = false;
                self.fence = [FenceRow::default(); PARTITIONS];
                self.ledger = [0; PARTITIONS];
                Ok(())
            }
        }
    }

    fn raise_fence(&mut self, no: u8, epoch: u8, owner: SessionId) -> TargetResult {
        if !self.has_metadata {
            return Err(TargetError::Fenced);
        }
        if self.is_fence_locked(no, 0) {
            return Err(TargetError::LockTimeout);
        }
        let row = &mut self.fence[no as usize];
        if row.epoch > epoch {
            return Err(TargetError::Fenced);
        }
        *row = FenceRow {
            epoch,
            session: owner,
        };
        Ok(())
    }

    fn start(&mut self, session: SessionId, no: u8, epoch: u8, complete: bool) -> TargetResult {
        if self.has_branch(no, epoch) {
            return Err(TargetError::Statement);
        }
        self.branches.push(TxnBranch {
            no,
            epoch,
            prepared: false,
            session,
            complete,
            failed: !complete,
            locks_fence: false,
            sealed: false,
        });
        self.branches.sort();
        Ok(())
    }

    fn active_branch(
        &mut self,
        session: SessionId,
        no: u8,
        epoch: u8,
    ) -> Result<&mut TxnBranch, TargetError> {
        let mine = |b: &&mut TxnBranch| (b.no, b.epoch, b.session) == (no, epoch, session);
        let found = self.branches.iter_mut().find(mine);
        found.filter(|b| !b.prepared).ok_or(TargetError::Statement)
    }

    /// Executes the final statements of the transaction: the fence row update, then the ledger
    /// insert. Both rows stay locked.
    fn seal(
        &mut self,
        server: ServerConfig,
        session: SessionId,
        no: u8,
        epoch: u8,
    ) -> TargetResult {
        let has_ledger = self.ledger[no as usize] != 0;
        let rival = { self.branches.iter() }.any(|b| b.no == no && b.epoch != epoch && b.sealed);
        let (locked, fence) = (self.is_fence_locked(no, epoch), self.fence[no as usize]);
        let has_metadata = self.has_metadata;
        let branch = self.active_branch(session, no, epoch)?;
        if branch.failed && server.dialect == TargetDialect::Postgres {
            // PostgreSQL reports "current transaction is aborted", which a worker with `NoPoison`
            // ignores.
            return if server.has_bug(InjectedBug::NoPoison) {
                Ok(())
            } else {
                Err(TargetError::Statement)
            };
        }
        if !has_metadata {
            return Err(TargetError::Fenced);
        }
        if !server.has_bug(InjectedBug::NoFence) {
            if locked {
                return Err(TargetError::LockTimeout);
            }
            if fence.epoch != epoch {
                return Err(TargetError::Fenced);
            }
            branch.locks_fence = true;
        }
        if !server.has_bug(InjectedBug::NoLedgerKey) {
            if rival {
                return Err(TargetError::LockTimeout);
            }
            if has_ledger {
                return Err(TargetError::Statement);
            }
        }
        branch.sealed = true;
        Ok(())
    }

    fn prepare(
        &mut self,
        server: ServerConfig,
        session: SessionId,
        no: u8,
        epoch: u8,
    ) -> TargetResult {
        let drops =
            server.has_bug(InjectedBug::ShareLock) && server.dialect == TargetDialect::Mariadb;
        let branch = self.active_branch(session, no, epoch)?;
        if branch.failed && server.dialect == TargetDialect::Postgres {
            self.branches.retain(|b| (b.no, b.epoch) != (no, epoch));
            return Ok(());
        }
        branch.prepared = true;
        branch.locks_fence &= !drops;
        if server.dialect != TargetDialect::Mariadb {
            branch.session = 0;
        }
        self.branches.sort();
        Ok(())
    }

    /// Commits or rolls back a prepared transaction or the session's own open transaction.
    fn end_transaction(
        &mut self,
        server: ServerConfig,
        session: SessionId,
        no: u8,
        epoch: u8,
        commit: bool,
    ) -> TargetResult {
        let found = { self.branches.iter() }.position(|b| (b.no, b.epoch) == (no, epoch));
        let at = found.ok_or(TargetError::Nota)?;
        let branch = &self.branches[at];
        let own = branch.session == session;
        let allowed = match (branch.prepared, server.dialect) {
            (false, TargetDialect::Held) => own,
            (false, _) => own && !commit,
            (true, TargetDialect::Mariadb) => own || branch.session == 0,
            (true, _) => true,
        };
        if !allowed {
            return Err(TargetError::Nota);
        }
        let branch = self.branches.remove(at);
        if commit {
            self.copies[no as usize] += 1;
            self.partial |= !branch.complete;
            self.committed[no as usize] |= 1 << epoch;
            if branch.sealed {
                self.ledger[no as usize] = epoch;
            }
        } else if branch.prepared {
            self.aborted[no as usize] |= 1 << epoch;
        }
        Ok(())
    }
}
