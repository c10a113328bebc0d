//! Worker membership: registration, draining, and releasing the leases of lost workers.

use serde::{Deserialize, Serialize};

use super::{Applied, EventKind, PartitionStage, Rejected, State, TaskStage};
use common::base::id::{JobId, Millis, PartitionNo, TaskNo, WorkerId};
use common::protocol::messages::WorkerHello;

/// A registered worker process. A restarted process registers as a new worker.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Worker {
    pub hello: WorkerHello,
    pub joined_at: Millis,
    pub draining: bool,
}

impl State {
    pub(super) fn register_worker(&mut self, hello: WorkerHello) -> Result<Applied, Rejected> {
        if let Some(known) = self.worker_of(&hello) {
            return Ok(Applied::Worker(known));
        }
        if let Some(before) = self.names.get(&hello.name) {
            self.lose_worker(*before, "restarted".to_owned())?;
        }
        self.next_worker += 1;
        let id = WorkerId(self.next_worker);
        let joined = EventKind::WorkerJoined {
            worker: id,
            name: hello.name.clone(),
            slots: hello.slots,
        };
        self.names.insert(hello.name.clone(), id);
        self.workers.insert(
            id,
            Worker {
                hello,
                joined_at: self.now,
                draining: false,
            },
        );
        self.log(None, joined);
        Ok(Applied::Worker(id))
    }

    pub(super) fn drain_worker(
        &mut self,
        worker: WorkerId,
        drain: bool,
    ) -> Result<Applied, Rejected> {
        let record = self
            .workers
            .get_mut(&worker)
            .ok_or(Rejected::UnknownWorker(worker))?;
        if record.draining != drain {
            record.draining = drain;
            self.log(None, EventKind::WorkerDraining { worker, drain });
            let jobs: Vec<JobId> = self.jobs.keys().copied().collect();
            for id in jobs.into_iter().filter(|_| drain) {
                self.revoke_cdc_leases(id, Some(worker));
            }
        }
        Ok(Applied::Done)
    }

    pub(super) fn lose_worker(
        &mut self,
        worker: WorkerId,
        reason: String,
    ) -> Result<Applied, Rejected> {
        let lost = self
            .workers
            .remove(&worker)
            .ok_or(Rejected::UnknownWorker(worker))?;
        self.names.remove(&lost.hello.name);
        let mut leases = 0;
        let jobs: Vec<JobId> = self.jobs.keys().copied().collect();
        for id in jobs {
            leases += self.free_leases(id, worker);
        }
        let name = lost.hello.name;
        self.log(
            None,
            EventKind::WorkerLost {
                worker,
                name,
                reason,
                leases,
            },
        );
        Ok(Applied::Done)
    }

    /// Revokes the job's leases held by `worker` and returns their number. Durably prepared and
    /// decided transactions remain, without an owner. A transaction that was only held open is
    /// lost, and its partition is copied again.
    fn free_leases(&mut self, id: JobId, worker: WorkerId) -> u32 {
        let now = self.now;
        let job = self.jobs.get_mut(&id).expect("the job id was just listed");
        job.copy.early.forget_read_backs();
        let durable = job
            .plan
            .as_ref()
            .is_some_and(|plan| plan.target.durable_prepare);
        let held: Vec<PartitionNo> = job
            .units
            .partitions_of_worker(worker)
            .map(|(no, _)| no)
            .collect();
        for no in &held {
            match job.units[*no].stage.clone() {
                PartitionStage::Prepared { loaded, .. } if durable => {
                    job.units.set_partition_stage(
                        *no,
                        PartitionStage::Prepared {
                            worker: None,
                            loaded,
                        },
                        now,
                    );
                }
                // Reassign started partitions first: their transactions may hold locks on the
                // target until a new owner resolves them.
                _ => job.units.unassign_partition(*no, Millis(0)),
            }
        }
        let tasks: Vec<TaskNo> = job
            .units
            .tasks_of_worker(worker)
            .map(|(no, _)| no)
            .collect();
        for no in &tasks {
            job.units
                .set_task_stage(*no, TaskStage::Waiting { not_before: now });
        }
        (held.len() + tasks.len()) as u32
    }
}
