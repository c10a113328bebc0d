//! Changes the hosts, account or connection options of a planned job.
//!
//! The coordinator cannot see where a URL leads. It therefore accepts a new host only if a worker
//! will notice an unrelated server there, by the instance pin or by the target's checkpoint.

use serde::{Deserialize, Serialize};

use crate::state::{Job, Rejected, Stage, State};
use common::base::error_code::{Code, Failure};
use common::base::id::JobId;
use common::engine::server_url::includes_hosts;
use common::schema::server_identity::ServerInstance;
use common::spec::job::{Endpoint, JobSpec};

/// The sides whose hosts have changed since the job last accepted another server there.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct ChangedHosts {
    pub source: bool,
    pub target: bool,
}

impl ChangedHosts {
    pub(crate) fn is_unused(&self) -> bool {
        *self == ChangedHosts::default()
    }

    /// Returns whether `failure` may come from a mistyped address. An automatic resync would then
    /// overwrite the target, or another database, with unrelated rows.
    pub(crate) fn may_explain(self, failure: &Failure) -> bool {
        match failure.code {
            Code::SourceOther => self.source,
            Code::TargetOther => self.target,
            _ => false,
        }
    }
}

impl State {
    /// Rejects `spec` if it has a new host at which an unrelated server could go unnoticed.
    pub(super) fn check_new_hosts(&self, id: JobId, spec: &JobSpec) -> Result<(), Rejected> {
        let job = &self.jobs[&id];
        for (key, old, new) in [
            ("source.url", &job.spec.source, &spec.source),
            ("target.url", &job.spec.target, &spec.target),
        ] {
            if job.plan.is_none() || includes_hosts(&old.url, &new.url) {
                continue;
            }
            let obstacle = match self.stream_of(id) {
                // Writes are unblocked without a pin.
                _ if job.is_cutting_over() => Some("a cutover is in progress"),
                Some((_, running)) => running.new_host_obstacle(old),
                None => Some("the job has cut over and no longer replicates"),
            };
            if let Some(why) = obstacle {
                let what = format!("{key} cannot get another host, because {why}");
                return Err(Rejected::Refused(Failure::new(Code::OptionFixed, what)));
            }
        }
        Ok(())
    }

    /// Passes the job's URLs and password references on to its running reload.
    pub(super) fn amend_reload(&mut self, id: JobId) {
        let Some((no, reload)) = self.reload_of(id) else {
            return;
        };
        let spec = JobSpec {
            source: self.jobs[&id].spec.source.clone(),
            target: self.jobs[&id].spec.target.clone(),
            ..reload.spec.clone()
        };
        if spec != reload.spec
            && let Some(reload) = self.jobs.get_mut(&no)
        {
            reload.apply_options(spec);
            self.revoke_cdc_leases(no, None);
        }
    }
}

impl Job {
    /// Returns why the job could not verify the server at a new host of `endpoint`.
    fn new_host_obstacle(&self, endpoint: &Endpoint) -> Option<&'static str> {
        let servers = self.servers.expected.clone().unwrap_or_default();
        let is_source = *endpoint == self.spec.source;
        let pinned = if is_source {
            servers.source
        } else {
            servers.target
        };
        if !is_source && !self.has_passed(Stage::Creating) {
            return Some("the target has no ledger of this job yet");
        }
        let has_checkpoint = !is_source && self.is_followed() && self.has_passed(Stage::Indexing);
        let pinned = pinned.and_then(|server| pin_for_new_host(endpoint, &server));
        (pinned.is_none() && !has_checkpoint).then_some(
            "the job has not recorded an identity by which it could recognize its server there",
        )
    }

    /// Prepares the instance pins for the hosts of `spec`, and retries at once during an outage.
    pub(super) fn adapt_to_new_hosts(&mut self, spec: &JobSpec) {
        let Some(servers) = self
            .servers
            .expected
            .as_mut()
            .filter(|_| self.plan.is_some())
        else {
            return;
        };
        let changed = &mut self.servers.changed_hosts;
        for (pinned, is_changed, old, new) in [
            (
                &mut servers.source,
                &mut changed.source,
                &self.spec.source,
                &spec.source,
            ),
            (
                &mut servers.target,
                &mut changed.target,
                &self.spec.target,
                &spec.target,
            ),
        ] {
            if !includes_hosts(&old.url, &new.url) {
                *pinned = pinned
                    .take()
                    .and_then(|pinned| pin_for_new_host(new, &pinned));
                *is_changed = true;
                self.servers.outage = None;
            }
        }
    }
}

fn pin_for_new_host(endpoint: &Endpoint, server: &ServerInstance) -> Option<ServerInstance> {
    endpoint.engine()?.dialect().pin_for_new_host(server)
}
