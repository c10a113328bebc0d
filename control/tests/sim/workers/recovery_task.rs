//! Models of the tasks that prove a source failover and sync tables.
//! Each takes its fence in one step and acts in later steps, so that it can become a zombie.

use common::base::error_code::Code;
use common::base::id::TableNo;
use common::cdc::{Checkpoint, Resynced, StartPosition};
use common::protocol::lease::{Lease, WorkUnit};
use common::protocol::recovery_task::SyncStep;
use common::protocol::recovery_task::{
    FailoverTask, NewSource, RecoveryResult, ResyncPart, ResyncTask, RewrittenRows,
};
use common::protocol::table_sync::SyncContext;
use common::protocol::task::TaskResult;
use common::schema::server_identity::JobServers;
use common::schema::{KeyBound, KeySample};

use super::cdc_task::{fencing_token, lane_fence, position, take_fence};
use super::task_unit::SourceContext;
use crate::databases::faulty_connection::TargetConnection;
use crate::databases::source_rows::{self, KEYLESS_TABLE};
use crate::databases::source_servers::{Rows, server_of};
use crate::databases::target_cdc::SPOOL_LANE;
use crate::databases::target_model::{SessionId, TargetError, TargetResult};
use crate::injected_bugs::Bug;

type Step = TargetResult<Option<TaskResult>>;

/// The progress of a modeled failover or resync task.
#[derive(Clone, Debug, Default)]
pub struct RecoveryTask {
    has_fence: bool,
    /// The source rows that a repair has read but not yet written, and their position.
    read: Option<(Rows, u64)>,
    /// What the leader said about the sync before the task took its fences.
    sync: SyncContext,
}

fn recovered(result: RecoveryResult) -> Step {
    Ok(Some(TaskResult::Recovered(Box::new(result))))
}

fn start_resync(
    (wire, session, lease): (&mut TargetConnection, SessionId, Lease),
    source: &mut SourceContext,
) -> Step {
    let fence = Some(fencing_token(lease)).filter(|_| !wire.target.bugs.has(Bug::NoResyncFence));
    let servers = &mut source.log.servers;
    servers.retained_after = servers.end(wire.now);
    let checkpoint = Box::new(Checkpoint {
        position: position(servers.retained_after),
        resynced: Some(Box::default()),
        ..Checkpoint::default()
    });
    wire.execute(session, |t| t.restart_changes(session, fence, &checkpoint))?;
    recovered(RecoveryResult::Started {
        identity: servers.identity(),
        servers: JobServers {
            source: Some(servers.instance()),
            target: None,
        },
        checkpoint,
        outdated: Default::default(),
    })
}

impl RecoveryTask {
    /// Returns whether the next step writes repaired rows.
    pub fn is_writing(&self) -> bool {
        self.read.is_some()
    }

    /// Executes one step of the proof that the current server continues the job's history.
    pub fn fail_over(
        &mut self,
        (wire, session, lease): (&mut TargetConnection, SessionId, Lease),
        task: &FailoverTask,
        source: &SourceContext,
    ) -> Step {
        let bugs = wire.target.bugs;
        if !self.has_fence {
            return self
                .take_fences((wire, session, lease), &[0, SPOOL_LANE])
                .map(|()| None);
        }
        let checkpoint = wire.execute(session, |t| t.read_checkpoint(session, &task.from))?;
        let (applied, spooled) = (checkpoint.position.order.1, wire.target.spool_end());
        let resume = applied.max(spooled);
        let copied = task
            .read_until
            .as_ref()
            .unwrap_or(&task.from.position)
            .order
            .1;
        let unless = |bug, position: u64| if bugs.has(bug) { 0 } else { position };
        let seen = unless(Bug::IgnoresCopied, copied)
            .max(unless(Bug::IgnoresApplied, applied))
            .max(unless(Bug::IgnoresSpooled, spooled));
        let servers = &source.log.servers;
        if !servers.continues(server_of(&task.from.identity), seen) {
            return Err(TargetError::Source(Code::SourceOther));
        }
        servers.check_retained(resume)?;
        recovered(RecoveryResult::FailedOver(NewSource {
            identity: servers.identity(),
            server: Some(servers.instance()),
            failovers: source.pin.failovers + 1,
            read_until: position(servers.end(wire.now)),
        }))
    }

    /// Executes one step of a resync task.
    pub fn resync(
        &mut self,
        (wire, session, lease): (&mut TargetConnection, SessionId, Lease),
        task: &ResyncTask,
        source: &mut SourceContext,
    ) -> Step {
        let bugs = wire.target.bugs;
        if !self.has_fence {
            let job = source.state.job(lease.job).expect("jobs are never removed");
            self.sync = source.state.job_context(job).sync.unwrap_or_default();
            let (abandoned, own): (&[u32], Vec<u32>) = match task {
                ResyncTask::Repair(part) => (&[], vec![part.lane]),
                ResyncTask::Start {
                    abandoned_lanes, ..
                } => (abandoned_lanes.as_slice(), vec![0, SPOOL_LANE]),
                ResyncTask::Step {
                    step,
                    abandoned_lanes,
                    ..
                } => match self.sync_step(lease, *step)? {
                    SyncStep::Hold => (abandoned_lanes.as_slice(), vec![0, SPOOL_LANE]),
                    SyncStep::Seal => (abandoned_lanes.as_slice(), vec![0]),
                    _ => (abandoned_lanes.as_slice(), Vec::new()),
                },
            };
            let abandoned = abandoned
                .iter()
                .copied()
                .filter(|_| !bugs.has(Bug::NoLaneFence));
            let mut lanes = Vec::from_iter(abandoned.chain(own));
            lanes.retain(|lane| *lane != 0 || !bugs.has(Bug::NoResyncFence));
            return self
                .take_fences((wire, session, lease), &lanes)
                .map(|()| None);
        }
        match task {
            ResyncTask::Start { .. } => start_resync((wire, session, lease), source),
            ResyncTask::Repair(part) => self.repair((wire, session, lease), part, source),
            ResyncTask::Step {
                step,
                from,
                snapshots,
                has_unique_indexes,
                ..
            } => {
                let mut resynced = Resynced {
                    snapshots: snapshots.clone(),
                    has_unique_indexes: *has_unique_indexes,
                };
                resynced
                    .snapshots
                    .retain(|_, _| !bugs.has(Bug::ForgetsSnapshot));
                self.run_sync_step((wire, session, lease), *step, from, resynced, source)
            }
        }
    }

    /// Returns the step of a task. Fails if the job has moved on to another one.
    fn sync_step(&self, lease: Lease, step: SyncStep) -> TargetResult<SyncStep> {
        let is_newest = self.sync.step_task.map(WorkUnit::Task) == Some(lease.unit);
        is_newest.then_some(step).ok_or(TargetError::Statement)
    }

    fn run_sync_step(
        &self,
        (wire, session, lease): (&mut TargetConnection, SessionId, Lease),
        step: SyncStep,
        from: &StartPosition,
        resynced: Resynced,
        source: &SourceContext,
    ) -> Step {
        let (bugs, servers) = (wire.target.bugs, &source.log.servers);
        let fence = Some(fencing_token(lease)).filter(|_| !bugs.has(Bug::NoResyncFence));
        let end = position(servers.end(wire.now));
        let mut checkpoint = wire.execute(session, |t| t.read_checkpoint(session, from))?;
        let result = match self.sync_step(lease, step)? {
            SyncStep::Hold => {
                servers.confirm(source.pin.server)?;
                self.sync.resume_tables(&mut checkpoint, end.order);
                TaskResult::Followed(Box::new(checkpoint.clone()))
            }
            SyncStep::Seal => {
                let plan = source
                    .state
                    .job(lease.job)
                    .and_then(|job| job.plan.as_deref());
                self.sync
                    .seal(&mut checkpoint, plan.ok_or(TargetError::Gone)?, resynced);
                if bugs.has(Bug::SkipsUntilSeal) {
                    checkpoint
                        .since
                        .extend(self.sync.tables.keys().map(|no| (*no, end.order)));
                }
                if bugs.has(Bug::PositionAfterRepair) {
                    checkpoint.position = end;
                }
                TaskResult::Done
            }
            // The model has no table definitions.
            SyncStep::Prepare => {
                return Ok(Some(TaskResult::Prepared(Default::default())));
            }
            _ => return Ok(Some(TaskResult::Done)),
        };
        wire.execute(session, |t| t.write_checkpoint(session, fence, &checkpoint))?;
        Ok(Some(result))
    }

    fn take_fences(
        &mut self,
        (wire, session, lease): (&mut TargetConnection, SessionId, Lease),
        lanes: &[u32],
    ) -> TargetResult<()> {
        for lane in lanes {
            take_fence(wire, session, lane_fence(*lane), fencing_token(lease))?;
        }
        self.has_fence = true;
        Ok(())
    }

    fn repair(
        &mut self,
        (wire, session, lease): (&mut TargetConnection, SessionId, Lease),
        part: &ResyncPart,
        source: &SourceContext,
    ) -> Step {
        let servers = &source.log.servers;
        let is_in_part = |key| source_rows::is_in_part(key, source.tables, part);
        let Some((rows, read_at)) = &self.read else {
            servers.confirm(source.pin.server)?;
            if part.table == TableNo(0) && part.range.is_none() && wire.rng.chance(500) {
                return Ok(Some(TaskResult::Cut(KeySample::new(
                    vec!["id".to_owned()],
                    ["40", "80"]
                        .map(|id| KeyBound(vec![id.to_owned()]))
                        .into_iter()
                        .collect(),
                ))));
            }
            self.read = Some((servers.read(wire.now, is_in_part), servers.end(wire.now)));
            return Ok(None);
        };
        wire.execute(session, |t| {
            t.replace_rows(session, fencing_token(lease), part, source.tables, rows)
        })?;
        servers.confirm(source.pin.server)?;
        recovered(RecoveryResult::Repaired {
            rows: RewrittenRows::default(),
            snapshot: (part.table == KEYLESS_TABLE).then(|| read_at.to_string()),
            read_until: Some(position(servers.end(wire.now))),
        })
    }
}
