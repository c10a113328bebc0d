//! Requests to reload tables of a job or a group. A pattern for a table that no job knows may be a
//! typing error, so its request waits for the inspection of the source.

use std::time::Duration;

use common::base::error_code::{Code, Failure};
use common::base::id::JobId;
use control::state::{Command, Job, Phase, State};
use proto::v1;
use serde_json::Value;
use tonic::Code as Grpc;

use super::{AdminService, Reply, json_reply};
use crate::api::job_lookup::unfinished_members;
use crate::api::request_validation;
use crate::shared_context::{internal_error, no_such_job};

/// How long a request waits for the inspection of the source. Clients time out after 10 s.
const INSPECTION_WAIT: Duration = Duration::from_secs(5);

/// The patterns for which an inspection has found no table, and its failure if it found none at all.
type Unmatched = (Vec<String>, Option<Failure>);

impl AdminService {
    /// Responds with the status. Its `unknown_patterns` are not known to match a table.
    pub(super) async fn reload(&self, request: v1::ReloadTablesRequest) -> Reply {
        self.shared.confirm_leadership().await?;
        let (name, patterns) = (&request.job, &request.tables);
        let job = self.find_job_or_primary(name)?;
        let read = |state: &State| state.job(job).map(|job| job.spec.clone());
        let spec = self.shared.consensus.with_state(read);
        request_validation::admit_reload(spec.ok_or_else(|| no_such_job(name))?, patterns)?;
        let is_group = self.is_group(name);
        let (mut jobs, mut unknown, mut resumes) = (vec![job], patterns.clone(), false);
        self.shared.consensus.with_state(|state| {
            if is_group {
                jobs = Vec::from_iter(
                    unfinished_members(state, name)
                        .into_iter()
                        .map(|member| member.0),
                );
            }
            for (_, stream) in jobs.iter().filter_map(|id| state.stream_of(*id)) {
                unknown = stream.unknown_patterns(&unknown);
                resumes |= stream.phase() == Phase::Failed;
            }
        });
        let tables = patterns.clone();
        let command = if is_group {
            let name = name.clone();
            Command::ReloadGroup { name, tables }
        } else {
            Command::Reload { job, tables }
        };
        self.shared.propose(command).await?;
        let inspections =
            tokio::time::timeout(INSPECTION_WAIT, self.find_unmatched(&jobs, &unknown));
        if let Ok(Some((unmatched, refusal))) = inspections.await {
            let mut failure = Job::unmatched_patterns_failure(&unmatched);
            if unmatched.len() == patterns.len() {
                let failure = refusal.unwrap_or(failure);
                return Err(proto::failure_to_status(Grpc::NotFound, &failure));
            }
            // The remedy that resumes a failed job lists every name that a table may have now.
            if !unmatched.is_empty() && !resumes {
                failure.what += "; the job still reloads the other tables";
                return Err(proto::failure_to_status(Grpc::NotFound, &failure));
            }
            unknown = unmatched;
        }
        let reply = match is_group {
            true => self.group_reply(name)?,
            false => self.job_status_reply(job)?,
        };
        if unknown.is_empty() {
            return Ok(reply);
        }
        let status = serde_json::from_slice::<Value>(&reply.get_ref().json);
        let mut status = status.map_err(|error| internal_error(&error.to_string()))?;
        status["unknown_patterns"] = unknown.into();
        Ok(json_reply(&status))
    }

    /// Returns the `patterns` for which the reload of none of the `jobs` finds a table, or `None` if a
    /// job cannot tell yet.
    async fn find_unmatched(&self, jobs: &[JobId], patterns: &[String]) -> Option<Unmatched> {
        let reloads: Vec<JobId> = self.shared.consensus.with_state(|state| {
            let reloads = jobs
                .iter()
                .map(|id| state.reload_of_patterns(*id, patterns));
            reloads.collect::<Option<_>>()
        })?;
        let mut unmatched = (patterns.to_vec(), None);
        for reload in reloads {
            if !unmatched.0.is_empty() {
                unmatched = self.await_inspection(reload, &unmatched.0).await?;
            }
        }
        Some(unmatched)
    }

    /// Waits until a reload has a plan or has ended. Returns `None` if it failed for another reason
    /// than its patterns.
    async fn await_inspection(&self, reload: JobId, patterns: &[String]) -> Option<Unmatched> {
        let mut applied = self.shared.consensus.applied();
        loop {
            let outcome = self.shared.consensus.with_state(|state| {
                let job = state.job(reload)?;
                let refusal = job.failure().cloned();
                let refusal = refusal.filter(|failure| failure.code == Code::NoTableMatches);
                if job.plan.is_some() || refusal.is_some() {
                    Some(Some((job.unplanned_patterns(patterns), refusal)))
                } else {
                    (!job.phase().is_ended()).then_some(None)
                }
            })?;
            if outcome.is_some() {
                return outcome;
            }
            applied.changed().await.ok()?;
        }
    }
}
