//! The changes that the dashboard offers. Each calls the admin service as its caller, so the checks
//! and the audit log are those of the equivalent command.

use common::access::Caller;
use common::base::error_code::{Code, Failure};
use common::base::shell_quoting::shell_word;
use common::cutover::Side;
use common::cutover::reverse_replication_plan::verification_spec;
use common::protocol::table_sync::SyncRequest;
use common::spec::job::{JobSpec, exact_pattern};
use common::spec::job_file::{
    ConfigEntry, ConfigNode, ConfigValue, FileProblem, merge_tree, read_throttle, remove_key,
    throttle_to_tree,
};
use common::verify::TableRange;
use control::status::JobsStatus;
use control::status::verification_job::{
    derive_verify_spec, last_number, reverse_job_name, verify_job_name,
};
use proto::v1;
use proto::v1::admin_server::Admin;
use serde::{Deserialize, Serialize};
use tonic::Status;

use super::assessment::Commands;
use super::queries::{JobSummary, Query};
use super::{Dashboard, decode, request_as};
use crate::api::request_validation::invalid_request;

/// The answer that confirms an action, as on the command line.
const CONFIRMATION: &str = "yes";

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(tag = "action", rename_all = "snake_case", deny_unknown_fields)]
pub(super) enum JobAction {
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
    /// Starts a job that compares both sides.
    Verify {},
    /// Rewrites the differing rows of one table, which has this name on the active side.
    Sync {
        table: String,
        #[serde(default)]
        confirm: String,
    },
    Reload {
        table: String,
        #[serde(default)]
        confirm: String,
    },
    Resync {
        #[serde(default)]
        confirm: String,
    },
    Complete {
        /// The side that the user expects to remain active.
        active: Option<Side>,
        #[serde(default)]
        confirm: String,
    },
}

#[derive(Clone, Copy, Debug, Deserialize)]
#[serde(tag = "action", rename_all = "snake_case")]
pub(super) enum WorkerAction {
    Drain,
    Undrain,
}

impl WorkerAction {
    pub(super) fn command(self, address: &str, worker: &str) -> String {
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
    pub(super) fn command(&self, commands: Commands) -> String {
        let of_table = |verb: &str, table: &str| {
            format!(
                "{} -t {}",
                commands.of(verb),
                shell_word(&exact_pattern(table))
            )
        };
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
            JobAction::Verify {} => commands.of("verify"),
            JobAction::Sync { table, .. } => {
                let (verify, address) = (of_table("verify", table), shell_word(commands.address));
                format!(
                    "{verify} --plan repair.json; sterna -C {address} repair --plan repair.json"
                )
            }
            JobAction::Reload { table, .. } => of_table("reload", table),
            JobAction::Resync { .. } => commands.of("resync"),
            JobAction::Complete { .. } => commands.of("complete"),
        }
    }

    /// Fails if the action moves applications, rewrites rows or ends the job, and is not confirmed.
    fn require_confirmation(&self) -> Result<(), Status> {
        match self {
            JobAction::Cutover { confirm }
            | JobAction::Reverse { confirm }
            | JobAction::Sync { confirm, .. }
            | JobAction::Reload { confirm, .. }
            | JobAction::Resync { confirm }
            | JobAction::Complete { confirm, .. }
                if confirm.trim() != CONFIRMATION =>
            {
                let failure = Failure::new(Code::Usage, "the operation was not confirmed");
                Err(refusal(
                    failure.fix(format!("confirm with \"{CONFIRMATION}\"")),
                ))
            }
            _ => Ok(()),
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
        action.require_confirmation()?;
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
            JobAction::Complete { active, .. } => {
                self.check_completion(caller, job, *active).await?;
                return set_intent("complete").await;
            }
            JobAction::Verify {} => return Box::pin(self.verify(caller, job)).await,
            JobAction::Sync { table, .. } => return self.sync_table(caller, job, table).await,
            JobAction::Reload { table, .. } => {
                let (job, tables) = (job.to_owned(), vec![exact_pattern(table)]);
                let request = request_as(caller, v1::ReloadTablesRequest { job, tables });
                return self.admin.reload_tables(request).await.map(drop);
            }
            JobAction::Resync { .. } => {
                let request = request_as(
                    caller,
                    v1::JobRequest {
                        job: job.to_owned(),
                        options: Vec::new(),
                    },
                );
                return self.admin.resync_job(request).await.map(drop);
            }
            JobAction::Check { to } => ("look", Some(*to)),
            JobAction::Cutover { .. } => ("begin", Some(Side::Target)),
            JobAction::Reverse { .. } => ("begin", Some(Side::Source)),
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

    async fn read_spec(&self, caller: &Caller, job: &str) -> Result<JobSpec, Status> {
        let request = request_as(
            caller,
            v1::GetJobRequest {
                job: job.to_owned(),
            },
        );
        decode(self.admin.get_spec(request).await)
    }

    /// Refuses a request from an outdated page. Repeating a completion would force it.
    async fn check_completion(
        &self,
        caller: &Caller,
        job: &str,
        active: Option<Side>,
    ) -> Result<(), Status> {
        let job: Box<JobSummary> = self.read(caller, Query::Job(job.to_owned())).await?;
        let what = if job.status.follow.iter().any(|follow| follow.completing) {
            "the job's completion was already requested"
        } else if active.is_some() && active != job.status.authority {
            "the active side has changed"
        } else {
            return Ok(());
        };
        Err(refusal(Failure::new(Code::WrongState, what)))
    }

    /// Submits the jobs that `sterna verify -j` would, unless they are running.
    async fn verify(&self, caller: &Caller, job: &str) -> Result<(), Status> {
        let summary: Box<JobSummary> = self.read(caller, Query::Job(job.to_owned())).await?;
        if summary.members.is_empty() {
            return self.verify_job(caller, &summary).await;
        }
        for member in &summary.members {
            self.verify_job(caller, member).await?;
        }
        Ok(())
    }

    async fn verify_job(&self, caller: &Caller, migration: &JobSummary) -> Result<(), Status> {
        let job = migration.status.job.as_str();
        let reverse = reverse_job_name(&migration.status).map_err(refusal)?;
        let name = reverse.unwrap_or(job);
        let stream: Box<JobSummary> = self.read(caller, Query::Job(name.to_owned())).await?;
        let mut spec = self.read_spec(caller, name).await?;
        if !spec.moves_rows() {
            return Err(invalid_request(
                Code::Usage,
                format!("job {job} is not a migration"),
            ));
        }
        if reverse.is_some() {
            spec = verification_spec(spec);
        }
        spec = derive_verify_spec(&migration.status, &stream.status, spec, Default::default())
            .map_err(refusal)?;
        let all: JobsStatus = decode(self.admin.list_jobs(request_as(caller, v1::Empty {})).await)?;
        let last = last_number(
            job,
            &Vec::from_iter(all.jobs.iter().map(|job| job.job.as_str())),
        );
        spec.name = verify_job_name(job, last);
        let is_running = all
            .jobs
            .iter()
            .any(|job| job.job == spec.name && !job.phase.is_ended());
        if is_running && self.read_spec(caller, &spec.name).await? == spec {
            return Ok(());
        }
        spec.name = verify_job_name(job, last + 1);
        let request = v1::SubmitJobRequest {
            spec: proto::to_json(&spec),
            uid: uuid::Uuid::now_v7().simple().to_string(),
        };
        self.admin
            .submit_job(request_as(caller, request))
            .await
            .map(drop)
    }

    /// Requests a sync of a whole table, with every safeguard in force.
    async fn sync_table(&self, caller: &Caller, job: &str, table: &str) -> Result<(), Status> {
        let whole = TableRange {
            table: table.to_owned(),
            key: Default::default(),
            ranges: Vec::new(),
            keys: Vec::new(),
            target_key: Vec::new(),
        };
        let sync = SyncRequest::new(vec![whole], Vec::new(), Default::default());
        let (job, options) = (job.to_owned(), proto::to_json(&sync));
        let request = request_as(caller, v1::JobRequest { job, options });
        self.admin.sync_tables(request).await.map(drop)
    }

    async fn set_rate_limits(
        &self,
        caller: &Caller,
        job: &str,
        limits: Vec<(&str, &str)>,
    ) -> Result<(), Status> {
        let (known, job) = (self.read_spec(caller, job).await?, job.to_owned());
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

fn refusal(failure: Failure) -> Status {
    proto::failure_to_status(tonic::Code::FailedPrecondition, &failure)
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
