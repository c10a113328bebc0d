//! Summarizes requests for the audit log. A summary is written before the request is validated, so it is truncated and
//! omits everything that could contain a secret.

use common::spec::job::{JobSpec, THROTTLE_KEY, diff_specs};
use common::spec::job_file::diff_throttle;
use control::state::State;
use proto::v1;
use serde::Deserialize;

use super::job_lookup::unfinished_members;
use super::request_validation::admit_spec;

const TEXT_CHARS_MAX: usize = 256;
/// The throttling settings whose values can contain a secret.
const SECRET_SETTINGS: [&str; 3] = ["throttle.http", "throttle.command", "throttle.replicas"];

pub(crate) trait AuditedRequest {
    /// Returns the job that the request names, and its other arguments.
    fn summary(&self, state: &State) -> (Option<String>, String);
}

/// Implements [`AuditedRequest`] with an expression for the job and one for the arguments.
macro_rules! summaries {
    ($( $request:ident($binding:pat) => $job:expr, $arguments:expr; )*) => { $(
        impl AuditedRequest for v1::$request {
            fn summary(&self, _: &State) -> (Option<String>, String) {
                let $binding = self;
                let job: Option<&String> = $job;
                (job.map(|job| truncated(job)), truncated(&$arguments))
            }
        }
    )* };
}

summaries! {
    SetIntentRequest(request) => Some(&request.job), request.intent;
    ReloadTablesRequest(request) => Some(&request.job), request.tables.join(",");
    SubmitGroupRequest(request) => Some(&request.group), format!("{} members", request.members.len());
    JobRequest(request) => Some(&request.job), String::from_utf8_lossy(&request.options);
    CutOverRequest(request) => Some(&request.job), format!("{} {}{}", request.action, request.to, if request.without_reverse { " without_reverse" } else { "" }).trim_end();
    DeleteJobRequest(request) => Some(&request.job), if request.force { "force" } else { "" };
    DrainWorkerRequest(request) => None, format!("{} drain={}", request.worker, request.drain);
    AddPeerRequest(request) => None, format!("{} {}{}", request.name, request.address, if request.learner { " learner" } else { "" });
    PeerRequest(request) => None, request.name;
    CreateTokenRequest(request) => None, format!("{} role={}", request.name, request.role);
    RevokeTokenRequest(request) => None, request.name;
    UserRequest(request) => None, request.name;
    RevokeCertificateRequest(request) => None, request.serial;
    ClusterSnapshot(request) => None, format!("{} bytes", request.data.len());
    Empty(_) => None, "";
}

impl AuditedRequest for v1::SubmitJobRequest {
    fn summary(&self, _: &State) -> (Option<String>, String) {
        #[derive(Deserialize)]
        struct Named {
            name: String,
        }
        let spec = serde_json::from_slice::<Named>(&self.spec).ok();
        (spec.map(|spec| truncated(&spec.name)), truncated(&self.uid))
    }
}

impl AuditedRequest for v1::AmendJobRequest {
    fn summary(&self, state: &State) -> (Option<String>, String) {
        let member = unfinished_members(state, &self.job).into_iter().next();
        let specs = member
            .or(state.job_named(&self.job))
            .zip(admit_spec(&self.spec).ok());
        let changes = specs.map(|((_, job), spec)| describe_changes(&job.spec, &spec));
        (
            Some(truncated(&self.job)),
            truncated(&changes.unwrap_or_default()),
        )
    }
}

/// Lists the changed options, with the new values of throttling settings.
fn describe_changes(before: &JobSpec, after: &JobSpec) -> String {
    let keys = diff_specs(before, after)
        .into_iter()
        .map(|change| change.key);
    let mut changes = Vec::from_iter(keys.filter(|key| *key != THROTTLE_KEY).map(str::to_owned));
    for setting in diff_throttle(&before.throttle, &after.throttle) {
        let secret = SECRET_SETTINGS
            .into_iter()
            .find(|key| setting.starts_with(key));
        changes.push(secret.map_or(setting, str::to_owned));
    }
    changes.join(", ")
}

/// Also replaces control characters, with which a caller could forge a line of the printed log.
fn truncated(text: &str) -> String {
    let printable = |c: char| {
        if c.is_control() {
            char::REPLACEMENT_CHARACTER
        } else {
            c
        }
    };
    text.chars().take(TEXT_CHARS_MAX).map(printable).collect()
}
