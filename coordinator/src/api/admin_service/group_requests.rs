//! The admin requests that name a job group. Each becomes one command for the whole group.

use std::collections::BTreeSet;

use common::base::error_code::{Code, Failure};
use common::base::id::JobId;
use common::spec::job::RewriteOverrides;
use control::scheduling::cluster_observations::ClusterView;
use control::state::{Command, State};
use control::status;
use proto::v1;
use serde_json::{Value, json};
use tonic::{Code as Grpc, Status};

use super::{AdminService, Reply, json_reply};
use crate::api::job_lookup::owning_group;
use crate::api::request_validation::{REPAIR_SPEC_BYTES_MAX, check_size, invalid_request};
use crate::shared_context::no_such_job;

impl AdminService {
    pub(super) async fn submit_members(&self, request: v1::SubmitGroupRequest) -> Reply {
        check_size(
            request.members.iter().map(|member| member.spec.len()).sum(),
            REPAIR_SPEC_BYTES_MAX,
        )?;
        let mut members = Vec::new();
        for member in &request.members {
            let (uid, spec) = self.admit_job(member)?;
            if spec
                .group
                .as_ref()
                .is_none_or(|group| group.name != request.group)
            {
                let what = format!(
                    "job {} is not a member of group {}",
                    spec.name, request.group
                );
                return Err(invalid_request(Code::Usage, what));
            }
            members.push((uid, *spec));
        }
        self.propose_to_group(&request.group, Command::SubmitGroup { members })
            .await
    }

    pub(super) fn is_group(&self, name: &str) -> bool {
        self.shared
            .consensus
            .with_state(|state| !state.group_members(name).is_empty())
    }

    pub(super) fn group_reply(&self, name: &str) -> Reply {
        let read = |state: &State| {
            self.shared
                .with_view(|view| status::group_status(state, name, view))
        };
        let found = self.shared.consensus.with_state(read);
        Ok(json_reply(&found.ok_or_else(|| no_such_job(name))?))
    }

    /// Finds the job that receives a command which acts on a whole group.
    pub(super) fn find_job_or_primary(&self, name: &str) -> Result<JobId, Status> {
        let primary = |state: &State| state.group_members(name).first().map(|(id, _)| *id);
        self.shared
            .consensus
            .with_state(primary)
            .map_or_else(|| self.find_job(name), Ok)
    }

    /// Fails if the request names the member `id`, although `command` would act on its whole group.
    pub(super) fn refuse_member(&self, name: &str, id: JobId, command: &str) -> Result<(), Status> {
        let group = self
            .shared
            .consensus
            .with_state(|state| Some(owning_group(state.job(id)?)?.to_owned()));
        let Some(group) = group.filter(|group| group != name) else {
            return Ok(());
        };
        let what = format!(
            "job {name} belongs to group {group}, and `sterna {command}` acts on the whole group"
        );
        let failure =
            Failure::new(Code::WrongState, what).fix(format!("sterna {command} -j {group}"));
        Err(proto::failure_to_status(Grpc::FailedPrecondition, &failure))
    }

    pub(super) async fn propose_to_group(&self, group: &str, command: Command) -> Reply {
        self.shared.propose(command).await?;
        self.group_reply(group)
    }

    pub(super) async fn resync_group(&self, group: &str, overrides: RewriteOverrides) -> Reply {
        let name = group.to_owned();
        self.propose_to_group(group, Command::ResyncGroup { name, overrides })
            .await
    }
}

/// Returns the response of `sterna jobs`. Groups are listed in `groups`, and their jobs name them.
pub(super) fn list_jobs(state: &State, view: &ClusterView) -> Value {
    let mut list =
        json!(status::jobs_status(state).with_queue(status::queue_statuses(state, view)));
    let (mut names, mut groups) = (BTreeSet::new(), Vec::new());
    for (at, (_, job)) in state.jobs().enumerate() {
        let Some(name) = owning_group(job) else {
            continue;
        };
        list["jobs"][at]["group"] = name.into();
        if names.insert(name)
            && let Some(group) = status::group_status(state, name, view)
        {
            let members = Vec::from_iter(group.members.iter().map(|member| &member.job));
            groups.push(json!({
                "job": name, "id": group.id, "members": members, "phase": group.phase, "intent": group.intent,
                "source": group.source, "target": group.target, "partitions": group.partitions,
                "rows_copied": group.rows_copied, "queued": group.queued, "exit_code": group.exit_code,
            }));
        }
    }
    if !groups.is_empty() {
        list["groups"] = groups.into();
    }
    list
}
