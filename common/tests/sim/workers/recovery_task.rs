//! Models of the tasks that prove a source failover, perform a resync, and watch the change log.
//! Each takes its fence in one step and acts in later steps, so that it can become a zombie.

use common::base::error_code::Code;
use common::base::id::TableNo;
use common::cdc::Checkpoint;
use common::protocol::lease::Lease;
use common::protocol::recovery_task::{
    FailoverTask, NewSource, RecoveryResult, ResyncPart, ResyncTask, RewrittenRows,
};
use common::protocol::task::{RetainLogTask, TaskResult};
use common::schema::server_identity::JobServers;
use common::schema::{KeyBound, KeySample};

use super::cdc_task::{fencing_token, lane_fence, position, take_fence};
use super::task_unit::SourceContext;
use crate::databases::faulty_connection::TargetConnection;
use crate::databases::source_rows;
use crate::databases::source_servers::{Rows, server_of};
use crate::databases::target_model::{SessionId, TargetError, TargetResult};
use crate::injected_bugs::Bug;

type Step = TargetResult<Option<TaskResult>>;

/// The progress of a modeled failover or resync task.
#[derive(Clone, Debug, Default)]
pub struct RecoveryTask {
    has_fence: bool,
    /// The source rows that a repair has read but not yet written.
    read: Option<Rows>,
}

fn recovered(result: RecoveryResult) -> Step {
    Ok(Some(TaskResult::Recovered(Box::new(result))))
}

/// Fails once the source has lost changes that the job needs. Never finishes.
pub fn watch_log(task: &RetainLogTask, checkpoint: Option<u64>, source: &SourceContext) -> Step {
    let servers = &source.log.servers;
    if task.is_required {
        servers.confirm(source.pin.server)?;
        servers.check_retained(task.from.position.order.1.max(checkpoint.unwrap_or(0)))?;
    }
    Ok(None)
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
                .take_fences((wire, session, lease), &[0])
                .map(|()| None);
        }
        let checkpoint = wire.execute(session, |t| t.read_checkpoint(session))?;
        let start = task.from.position.order.1;
        let resume = checkpoint.unwrap_or(start);
        let read_until = task.read_until.as_ref().map_or(start, |it| it.order.1);
        let seen = match (bugs.has(Bug::IgnoresCopied), bugs.has(Bug::IgnoresApplied)) {
            (true, _) => resume,
            (_, true) => read_until,
            _ => resume.max(read_until),
        };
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
            let mut lanes = match task {
                ResyncTask::Repair(part) => vec![part.lane],
                _ if bugs.has(Bug::NoLaneFence) => vec![0],
                ResyncTask::Start {
                    abandoned_lanes, ..
                }
                | ResyncTask::Seal {
                    abandoned_lanes, ..
                } => [abandoned_lanes, &[0][..]].concat(),
            };
            lanes.retain(|lane| *lane != 0 || !bugs.has(Bug::NoResyncFence));
            return self
                .take_fences((wire, session, lease), &lanes)
                .map(|()| None);
        }
        let fence = Some(fencing_token(lease)).filter(|_| !bugs.has(Bug::NoResyncFence));
        let servers = &mut source.log.servers;
        let end = servers.end(wire.now);
        match task {
            ResyncTask::Start { .. } => {
                servers.retained_after = end;
                wire.execute(session, |t| t.restart_changes(session, fence, end))?;
                recovered(RecoveryResult::Started {
                    identity: servers.identity(),
                    servers: JobServers {
                        source: Some(servers.instance()),
                        target: None,
                    },
                    checkpoint: Box::new(Checkpoint {
                        position: position(end),
                        ..Checkpoint::default()
                    }),
                    outdated: Default::default(),
                })
            }
            ResyncTask::Repair(part) => self.repair((wire, session, lease), part, source),
            ResyncTask::Seal { .. } => {
                if bugs.has(Bug::PositionAfterRepair) {
                    wire.execute(session, |t| t.restart_changes(session, fence, end))?;
                }
                Ok(Some(TaskResult::Done))
            }
        }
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
        let Some(rows) = &self.read else {
            servers.confirm(source.pin.server)?;
            if part.table == TableNo(0) && part.range.is_none() && wire.rng.chance(500) {
                return Ok(Some(TaskResult::Cut(KeySample {
                    columns: vec!["id".to_owned()],
                    bounds: ["40", "80"]
                        .map(|id| KeyBound(vec![id.to_owned()]))
                        .into_iter()
                        .collect(),
                })));
            }
            self.read = Some(servers.read(wire.now, is_in_part));
            return Ok(None);
        };
        let fence = (lane_fence(part.lane), fencing_token(lease));
        wire.execute(session, |t| {
            t.replace_rows(session, fence, is_in_part, rows)
        })?;
        servers.confirm(source.pin.server)?;
        recovered(RecoveryResult::Repaired {
            rows: RewrittenRows::default(),
            snapshot: None,
            read_until: Some(position(servers.end(wire.now))),
        })
    }
}
