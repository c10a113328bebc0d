//! Changes the replicated state: runs a function on a copy of it, and logs the difference.
//!
//! Only the leader runs the function, so a bug in it fails one request and cannot damage the log.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use common::base::id::Millis;
use control::state::{Applied, Command, Entry, Rejected, State};
use store::PreparedChange;
use tokio::time::timeout;

use super::timeouts::PROPOSE_DEADLINE;
use super::{Consensus, ProposeError};

/// How often a change is computed before it gives way to the entries that keep overtaking it.
const ATTEMPTS_MAX: usize = 8;

impl Consensus {
    /// Applies commands. Returns the result of each once their effects are committed by a quorum and
    /// applied locally.
    pub async fn propose(
        &self,
        commands: Vec<Command>,
        at: Millis,
    ) -> Result<Vec<Result<Applied, Rejected>>, ProposeError> {
        let entry = Entry { at, commands };
        self.change_state(move |state| state.apply_entry(entry.clone()))
            .await
    }

    /// Runs `change` on the latest state, and returns its result once the new state is committed and
    /// applied locally. It runs again if an entry that it has not seen comes first, such as a
    /// membership change or a proposal whose caller has stopped waiting.
    pub(crate) async fn change_state<T: Send + 'static>(
        &self,
        change: impl FnMut(&mut State) -> T + Send + 'static,
    ) -> Result<T, ProposeError> {
        // A change of many entries can outlast its caller's deadline. If it were cancelled, every
        // repetition would start again from its first entry.
        let consensus = self.clone();
        let changing = tokio::spawn(async move { consensus.change_in_turn(change).await });
        changing
            .await
            .unwrap_or_else(|error| Err(ProposeError::Stopped(error.to_string())))
    }

    async fn change_in_turn<T: Send + 'static>(
        &self,
        mut change: impl FnMut(&mut State) -> T + Send + 'static,
    ) -> Result<T, ProposeError> {
        let turn = timeout(PROPOSE_DEADLINE, self.inner.proposing.lock()).await;
        let _turn = turn.map_err(|_| ProposeError::NotLeader(None))?;
        for _ in 0..ATTEMPTS_MAX {
            self.check_running()?;
            let machine = self.inner.machine.clone();
            let prepare = tokio::task::spawn_blocking(move || {
                machine.draft().map(|(mut draft, index)| {
                    let result = change(&mut draft.state);
                    (Arc::new(draft.prepare(index)), result, change)
                })
            });
            let prepared = prepare
                .await
                .map_err(|error| ProposeError::Internal(error.to_string()))?;
            let (prepared, result, unused) =
                prepared.map_err(|error| ProposeError::Stopped(error.to_string()))?;
            if self.append(&prepared).await? {
                return Ok(result);
            }
            change = unused;
        }
        Err(ProposeError::NotLeader(None))
    }

    /// Appends the entries of a change. Returns false if it was overtaken, and had no effect.
    async fn append(&self, change: &Arc<PreparedChange>) -> Result<bool, ProposeError> {
        self.inner.machine.expect(change);
        for record in change.records() {
            if self.inner.transferring.load(Ordering::Acquire) {
                return Err(ProposeError::NotLeader(None));
            }
            let write = Box::pin(self.inner.raft.client_write(record));
            match timeout(PROPOSE_DEADLINE, write).await {
                Ok(Ok(written)) if written.data => {}
                Ok(Ok(_)) => return Ok(false),
                Ok(Err(error)) => return Err(self.map_write_error(error)),
                // No quorum responded. The entry may or may not be applied later.
                Err(_) => return Err(ProposeError::NotLeader(None)),
            }
        }
        Ok(true)
    }
}
