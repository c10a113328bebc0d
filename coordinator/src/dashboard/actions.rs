//! The changes that the dashboard offers. Each calls the admin service as its caller, so the checks
//! and the audit log are those of the equivalent command.

use common::access::Caller;
use common::base::error_code::{Code, Failure};
use common::base::shell_quoting::shell_word;
use common::cutover::Side;
use common::spec::job::JobSpec;
use common::spec::job_file::{
    ConfigEntry, ConfigNode, ConfigValue, FileProblem, merge_tree, read_throttle, remove_key,
    throttle_to_tree,
};
use proto::v1;
use proto::v1::admin_server::Admin;
use serde::{Deserialize, Serialize};
use tonic::Status;

use super::assessment::Commands;
use super::{Dashboard, request_as};
use crate::api::request_validation::invalid_request;

/// The answer that confirms a cutover or failback, as on the command line.
const CONFIRMATION: &str = "yes";

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(tag = "action", rename_all = "snake_case", deny_unknown_fields)]
pub enum JobAction {
    Pause {},
    Resume {},
    /// Sets the rate limits. An empty limit is removed, and a missing one is kept.
    Throttle {
        rows: Option<String>,
        bytes: Option<String>,
    },
    /// A dry run of the switch to the side `to`.
    Check {
        to: Side,
    },
    Cutover {
        #[serde(default)]
        confirm: String,
    },
    Reverse {
        #[serde(default)]
        confirm: String,
    },
    Abort {},
    /// Confirms that the writers were stopped manually.
    Stopped {},
}

#[derive(Clone, Copy, Debug, Deserialize)]
#[serde(tag = "action", rename_all = "snake_case")]
pub enum WorkerAction {
    Drain,
    Undrain,
}

impl WorkerAction {
    pub fn command(self, address: &str, worker: &str) -> String {
        let verb = match self {
            WorkerAction::Drain => "drain",
            WorkerAction::Undrain => "undrain",
        };
        let (address, worker) = (shell_word(address), shell_word(worker));
        format!("sterna -C {address} node {verb} {worker}")
    }
}

impl JobAction {
    /// Returns the command that has the same effect.
    pub fn command(&self, commands: Commands) -> String {
        match self {
            JobAction::Pause {} => commands.of("pause"),
            JobAction::Resume {} => commands.of("resume"),
            JobAction::Throttle { rows, bytes } => {
                let arguments = rate_limits(rows, bytes).map(|(key, value)| match value {
                    "" => format!(" --unset throttle.max_rate.{key}"),
                    value => format!(" throttle.max_rate.{key}={}", shell_word(value)),
                });
                commands.of("set") + &arguments.collect::<String>()
            }
            JobAction::Check { to } => commands.of(to.switch_command()) + " --dry-run",
            JobAction::Cutover { .. } => commands.of("cutover"),
            JobAction::Reverse { .. } => commands.of("reverse"),
            JobAction::Abort {} => commands.of("cutover abort"),
            JobAction::Stopped {} => commands.of("cutover stopped"),
        }
    }
}

fn rate_limits<'a>(
    rows: &'a Option<String>,
    bytes: &'a Option<String>,
) -> impl Iterator<Item = (&'static str, &'a str)> {
    let limits = [("rows", rows), ("bytes", bytes)].into_iter();
    limits.filter_map(|(key, value)| Some((key, value.as_deref()?.trim())))
}

impl Dashboard {
    pub(super) async fn change_job(
        &self,
        caller: &Caller,
        job: &str,
        action: &JobAction,
    ) -> Result<(), Status> {
        let set_intent = async |intent: &str| {
            let (job, intent) = (job.to_owned(), intent.to_owned());
            let request = request_as(caller, v1::SetIntentRequest { job, intent });
            self.admin.set_intent(request).await.map(drop)
        };
        let (action, to) = match action {
            JobAction::Pause {} => return set_intent("pause").await,
            JobAction::Resume {} => return set_intent("run").await,
            JobAction::Throttle { rows, bytes } => {
                let limits = rate_limits(rows, bytes).collect();
                return self.set_rate_limits(caller, job, limits).await;
            }
            JobAction::Check { to } => ("look", Some(*to)),
            JobAction::Cutover { confirm } => ("begin", Some(confirmed(Side::Target, confirm)?)),
            JobAction::Reverse { confirm } => ("begin", Some(confirmed(Side::Source, confirm)?)),
            JobAction::Abort {} => ("abort", None),
            JobAction::Stopped {} => ("stopped", None),
        };
        let request = v1::CutOverRequest {
            job: job.to_owned(),
            action: action.to_owned(),
            to: to.map(|side| side.to_string()).unwrap_or_default(),
            without_reverse: false,
        };
        let request = request_as(caller, request);
        self.admin.cut_over(request).await.map(drop)
    }

    async fn set_rate_limits(
        &self,
        caller: &Caller,
        job: &str,
        limits: Vec<(&str, &str)>,
    ) -> Result<(), Status> {
        let job = job.to_owned();
        let request = request_as(caller, v1::GetJobRequest { job: job.clone() });
        let known = self.admin.get_spec(request).await?.into_inner();
        let known: JobSpec = proto::from_json("spec", &known.json)?;
        let mut tree = throttle_to_tree(&known.throttle);
        for (key, value) in limits {
            let path = ["throttle", "max_rate", key].map(str::to_owned);
            remove_key(&mut tree, &path);
            if !value.is_empty() {
                merge_tree(&mut tree, setting(&path, value));
            }
        }
        let throttle = read_throttle(&tree).map_err(|problems| {
            let line = |problem: &FileProblem| format!("{} {}", problem.path, problem.message);
            let lines = Vec::from_iter(problems.iter().map(line));
            invalid_request(Code::Usage, lines.join("\n"))
        })?;
        let amended = JobSpec {
            throttle: Box::new(throttle),
            ..known.clone()
        };
        let (spec, before) = (proto::to_json(&amended), proto::to_json(&known));
        let request = request_as(caller, v1::AmendJobRequest { job, spec, before });
        self.admin.amend_job(request).await.map(drop)
    }

    pub(super) async fn change_worker(
        &self,
        caller: &Caller,
        worker: &str,
        action: WorkerAction,
    ) -> Result<(), Status> {
        let request = v1::DrainWorkerRequest {
            worker: worker.to_owned(),
            drain: matches!(action, WorkerAction::Drain),
        };
        let request = request_as(caller, request);
        self.admin.drain_worker(request).await.map(drop)
    }
}

fn confirmed(to: Side, answer: &str) -> Result<Side, Status> {
    if answer.trim() == CONFIRMATION {
        return Ok(to);
    }
    let what = format!("the switch to the {to} was not confirmed");
    let failure = Failure::new(Code::Usage, what).fix(format!("confirm with \"{CONFIRMATION}\""));
    let status = proto::failure_to_status(tonic::Code::InvalidArgument, &failure);
    Err(status)
}

/// Returns a job file that has only the key `path`.
fn setting(path: &[String], text: &str) -> ConfigNode {
    let value = match path.split_first() {
        None => ConfigValue::Text(text.to_owned()),
        Some((key, rest)) => ConfigValue::Map(vec![ConfigEntry {
            key: key.clone(),
            line: 1,
            node: setting(rest, text),
        }]),
    };
    ConfigNode { line: 1, value }
}
