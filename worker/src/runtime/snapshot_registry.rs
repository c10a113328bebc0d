//! The source snapshots that this worker holds. Each belongs to the lease of a Hold task and is closed when the
//! directives stop naming that lease.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use common::base::id::JobId;
use common::protocol::lease::Lease;
use common::protocol::messages::{Directive, WorkOrder};
use common::protocol::snapshot_task::SnapshotTask;
use connector_base::Result;
use connector_base::api::snapshot::{Snapshot, snapshot_lost_error};
use connector_base::shared::lock_yield::LockOwner;

/// The source snapshots that this worker holds, keyed by lease.
#[derive(Default)]
pub struct SnapshotRegistry(Mutex<BTreeMap<Lease, SnapshotEntry>>);

struct SnapshotEntry {
    snapshot: Arc<dyn Snapshot>,
    /// The owner of the snapshot's sessions, which passes from the opening task to the Hold task.
    lock_owner: Option<Arc<LockOwner>>,
    /// Whether the leader has confirmed this worker as a holder of the snapshot. Until then, the
    /// snapshot is not read.
    is_confirmed: bool,
}

/// The lease under which a Take or Import task continues as a Hold task.
fn hold_lease(opening: Lease) -> Lease {
    Lease {
        epoch: opening.epoch.next(),
        ..opening
    }
}

impl SnapshotRegistry {
    /// Keeps the snapshot that the task with this lease has opened.
    pub fn insert(&self, opening: Lease, snapshot: Box<dyn Snapshot>) {
        let entry = SnapshotEntry {
            snapshot: snapshot.into(),
            lock_owner: LockOwner::current(),
            is_confirmed: false,
        };
        self.entries().insert(hold_lease(opening), entry);
    }

    /// Returns the snapshot in which the job's work units read.
    pub(crate) fn for_job(&self, job: JobId) -> Result<Arc<dyn Snapshot>> {
        let entries = self.entries();
        let found = entries
            .iter()
            .find(|(lease, entry)| lease.job == job && entry.is_confirmed);
        found
            .map(|(_, entry)| Arc::clone(&entry.snapshot))
            .ok_or_else(|| snapshot_lost_error("this worker has closed the snapshot"))
    }

    pub(crate) fn lock_owner(&self, job: JobId) -> Option<Arc<LockOwner>> {
        let entries = self.entries();
        let found = entries
            .iter()
            .find(|(lease, entry)| lease.job == job && entry.is_confirmed);
        found?.1.lock_owner.clone()
    }

    /// Closes the snapshots that `directives` does not name. Must be called before its units are started.
    pub(crate) fn keep_only(&self, directives: &[Directive]) {
        self.entries().retain(|lease, entry| {
            directives.iter().any(|directive| {
                let WorkOrder::Run { task } = &directive.order else {
                    return false;
                };
                if !matches!(task.snapshot(), Some(SnapshotTask::Hold(_))) {
                    return hold_lease(directive.lease) == *lease;
                }
                entry.is_confirmed |= directive.lease == *lease;
                directive.lease == *lease
            })
        });
    }

    fn entries(&self) -> MutexGuard<'_, BTreeMap<Lease, SnapshotEntry>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
