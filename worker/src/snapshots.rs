//! The source snapshots that this worker holds. Each belongs to the lease of a Hold task and is closed when the
//! directives stop naming that lease.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use common::directive::{Directive, Order};
use common::epoch::Lease;
use common::id::JobId;
use common::snapshot::SnapshotTask;

use crate::connector::Result;
use crate::connector::snapshot::{Snapshot, lost};

/// The source snapshots that this worker holds, keyed by lease.
#[derive(Default)]
pub struct Snapshots(Mutex<BTreeMap<Lease, Entry>>);

struct Entry {
    snapshot: Arc<dyn Snapshot>,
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

impl Snapshots {
    /// Keeps the snapshot that the task with this lease has opened.
    pub fn insert(&self, opening: Lease, snapshot: Box<dyn Snapshot>) {
        let entry = Entry {
            snapshot: snapshot.into(),
            is_confirmed: false,
        };
        self.entries().insert(hold_lease(opening), entry);
    }

    /// Returns the snapshot in which the job's work units read.
    pub fn of_job(&self, job: JobId) -> Result<Arc<dyn Snapshot>> {
        let entries = self.entries();
        let found = entries
            .iter()
            .find(|(lease, entry)| lease.job == job && entry.is_confirmed);
        found
            .map(|(_, entry)| Arc::clone(&entry.snapshot))
            .ok_or_else(|| lost("this worker has closed the snapshot"))
    }

    /// Closes the snapshots that `wanted` does not name. Must be called before its units are started.
    pub fn keep_only(&self, wanted: &[Directive]) {
        self.entries().retain(|lease, entry| {
            wanted.iter().any(|directive| {
                let Order::Run { task } = &directive.order else {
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

    fn entries(&self) -> MutexGuard<'_, BTreeMap<Lease, Entry>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
