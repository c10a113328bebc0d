//! Bugs that can be injected into the model. Each removes one safeguard from the worker, the leader
//! or the target. Redundant safeguards are removed together.

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum InjectedBug {
    /// The final statements of the transaction do not update the fence row.
    NoFence,
    /// The fence row is read with a shared lock instead of being updated. MariaDB releases such
    /// locks at XA PREPARE.
    ShareLock,
    /// The worker commits immediately after preparing, without waiting for the decision.
    CommitUndecided,
    /// The leader directs workers to commit before the decision is in the Raft log.
    DecisionNotLogged,
    /// XAER_NOTA is treated as "already committed".
    NotaIsDone,
    /// A new owner does not re-read the ledger after raising the fence.
    LedgerNotReread,
    /// The ledger accepts a second row for the same partition.
    NoLedgerKey,
    /// A failed statement does not mark the transaction as failed.
    NoPoison,
    /// The loaded row count is not compared with the number of rows read.
    NoRowCheck,
    /// A successful PREPARE on PostgreSQL is trusted without checking the list of prepared
    /// transactions.
    NoTagCheck,
    /// A work unit that is stopped after PrepareAck rolls back, although Commit may already be
    /// decided.
    RollBackDecided,
    /// Prepared transactions are not resolved when the job ends.
    NoResolve,
    /// A late resolve task also ends transactions of newer epochs.
    ResolveNewer,
    /// A new owner does not resolve prepared transactions of older epochs.
    NoRecovery,
    /// A new owner rolls back all prepared transactions regardless of the decision.
    DecisionIgnored,
    /// A worker restarts a lease that was revoked.
    LeaseTwice,
    /// The leader attributes an acknowledgement of an older epoch to the current epoch.
    EpochIgnored,
}
