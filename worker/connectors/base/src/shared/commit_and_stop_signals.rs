//! The commit and stop signals that a worker sends to a running work unit.

use tokio::sync::watch;

/// The reason why a work unit must stop.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum UnitStopReason {
    /// The lease was revoked or the leader is unreachable. The work unit must not roll back a
    /// durably prepared transaction, because the leader may have decided to commit it.
    LeaseLost,
    /// The worker is shutting down. Undecided transactions are rolled back and their work units
    /// released.
    Shutdown,
}

/// The signals sent to a running work unit. Once set, a signal is never cleared.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct UnitSignal {
    /// Whether the decision to commit is recorded in the Raft log.
    pub commit: bool,
    pub stop: Option<UnitStopReason>,
}

/// Waits until the work unit is signalled to stop or its runner is dropped.
pub async fn wait_for_stop(word: &mut watch::Receiver<UnitSignal>) {
    // An error means that the sender is gone.
    let _ = word.wait_for(|word| word.stop.is_some()).await;
}
