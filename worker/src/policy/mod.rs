//! The worker's policy: which secrets, databases, files, buckets, HTTP addresses and programs jobs may use on this host.
//!
//! Each resource is checked when it is used, so an unlisted resource never blocks work that does not need it. The file
//! is read for every check, and regularly for the jobs that are running.

mod job_checks;
pub(crate) mod program_lookup;
mod rule;

use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::path::PathBuf;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use common::base::error_code::{Code, Failure};
use common::cutover::HookRun;
use common::protocol::job_resources::JobResources;
use common::spec::job::{Endpoint, JobSpec, SecretRef};
use connector_base::{Error, Result};
use tokio::process::Command;

use self::job_checks::JobChecks;
use self::rule::{Destination, Rule};
use crate::connector;
use crate::runtime::progress_meter::lock_unpoisoned;

/// Environment variables that hold passwords even if no job names them.
const PASSWORD_VARIABLES: [&str; 6] = [
    "STERNA_SOURCE_PASSWORD",
    "STERNA_TARGET_PASSWORD",
    "STERNA_ARCHIVE_PASSWORD",
    "STERNA_TOKEN",
    "PGPASSWORD",
    "MYSQL_PWD",
];

/// Time for which a cutover that blocks writes may use removed rules to finish or roll back.
const CUTOVER_GRACE: Duration = Duration::from_secs(3_600);

/// Time for which an editor may leave the file empty or missing while it saves.
const SAVE_DELAY: Duration = Duration::from_millis(200);

/// The rules that some work needs, or the reason why they cannot be determined.
type Needs = std::result::Result<Vec<Rule>, String>;

/// A policy file. A missing file has no rules.
pub struct PolicyFile {
    path: PathBuf,
    /// If false, unlisted resources are only logged.
    is_enforced: bool,
    /// Held while the file is read, so that older content never replaces newer.
    reading: Mutex<()>,
    loaded: Mutex<LoadedRules>,
}

#[derive(Default)]
struct LoadedRules {
    /// The valid lines of the last readable content.
    current: Vec<Rule>,
    /// The last content without errors.
    last_valid: Vec<Rule>,
    error: Option<String>,
    /// The rules that running cutovers need, with the time at which the file last allowed each.
    retained: Vec<(Rule, Instant)>,
}

impl LoadedRules {
    /// A file with errors withdraws rules, but adds none.
    fn lists(&self, needed: &Rule) -> bool {
        [&self.current, &self.last_valid]
            .iter()
            .all(|rules| rules.iter().any(|rule| rule.allows(needed)))
    }

    fn retained_since(&self, needed: &Rule) -> Option<Instant> {
        let (_, at) = self.retained.iter().find(|(rule, _)| rule == needed)?;
        (at.elapsed() < CUTOVER_GRACE).then_some(*at)
    }
}

impl PolicyFile {
    pub fn load(path: PathBuf, is_enforced: bool) -> std::result::Result<PolicyFile, Failure> {
        let file = PolicyFile {
            path,
            is_enforced,
            reading: Mutex::default(),
            loaded: Mutex::default(),
        };
        file.read().map_err(|why| {
            Failure::new(Code::Usage, why)
                .fix("docs/operations/security.md describes the policy file")
        })?;
        Ok(file)
    }

    /// Updates the rules, and returns the file's first error.
    fn read(&self) -> std::result::Result<(), String> {
        let path = self.path.display();
        let read = || match std::fs::read(&self.path) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(Vec::new()),
            bytes => bytes.map_err(|error| format!("cannot read {path}: {error}")),
        };
        let mut bytes = read()?;
        if bytes.is_empty() && !lock_unpoisoned(&self.loaded).current.is_empty() {
            std::thread::sleep(SAVE_DELAY);
            bytes = read()?;
        }
        let text = String::from_utf8_lossy(&bytes);
        let (mut rules, mut result) = (Vec::new(), Ok(()));
        for (number, line) in (1..).zip(text.trim_start_matches('\u{feff}').lines()) {
            match Rule::parse(line) {
                Ok(rule) => rules.extend(rule),
                Err(why) => result = result.and(Err(format!("{path}:{number}: {why}"))),
            }
        }
        let mut loaded = lock_unpoisoned(&self.loaded);
        if result.is_ok() {
            loaded.last_valid.clone_from(&rules);
        }
        loaded.current = rules;
        result
    }

    fn reload(&self) {
        let _turn = lock_unpoisoned(&self.reading);
        let error = self.read().err();
        let mut loaded = lock_unpoisoned(&self.loaded);
        match &error {
            _ if error == loaded.error => {}
            Some(why) => tracing::error!(
                "cannot load the policy, so this worker accepts no new rule or job: {why}"
            ),
            None => tracing::info!("the policy is valid again"),
        }
        loaded.error = error;
    }

    /// Keeps allowing those of `needs` that are allowed, even if the file drops them.
    fn retain_for_cutovers(&self, needs: Vec<Rule>) {
        let mut loaded = lock_unpoisoned(&self.loaded);
        let retained = Vec::from_iter(needs.into_iter().filter_map(|rule| {
            let at = loaded
                .lists(&rule)
                .then(Instant::now)
                .or(loaded.retained_since(&rule))?;
            Some((rule, at))
        }));
        loaded.retained = retained;
    }

    /// Explains what the file, as last read, lacks for `needs`, if anything.
    fn refusal(&self, needs: Needs, is_new_job: bool) -> Option<String> {
        let loaded = lock_unpoisoned(&self.loaded);
        let is_missing = |needed: &&Rule| {
            !loaded.lists(needed) && (is_new_job || loaded.retained_since(needed).is_none())
        };
        let lines: BTreeSet<String> = match needs {
            Ok(needs) => needs
                .iter()
                .filter(is_missing)
                .map(|rule| format!("\n{rule}"))
                .collect(),
            Err(why) => return Some(why),
        };
        if lines.is_empty() {
            return loaded.error.clone().filter(|_| is_new_job);
        }
        let problem = loaded
            .error
            .as_ref()
            .map_or(String::new(), |why| format!("{why}; correct that, and "));
        Some(format!(
            "{problem}add to {}:{}",
            self.path.display(),
            String::from_iter(lines)
        ))
    }
}

/// Decides what jobs may use on this worker. Without an enforced file, they may use everything except programs.
pub(crate) struct WorkerPolicy {
    file: Option<PolicyFile>,
    allows_commands: bool,
    /// The environment variables that jobs have named as secrets.
    secret_variables: Mutex<BTreeSet<String>>,
    logged_refusals: Mutex<BTreeSet<String>>,
    job_checks: JobChecks,
}

impl WorkerPolicy {
    pub(crate) fn new(file: Option<PolicyFile>, allows_commands: bool) -> WorkerPolicy {
        let policy = WorkerPolicy {
            file,
            allows_commands,
            secret_variables: Mutex::default(),
            logged_refusals: Mutex::default(),
            job_checks: JobChecks::default(),
        };
        if allows_commands && policy.is_enforced() {
            tracing::warn!(
                "--allow-commands has no effect, because the policy file lists the allowed programs"
            );
        }
        policy
    }

    fn is_enforced(&self) -> bool {
        self.file.as_ref().is_some_and(|file| file.is_enforced)
    }

    /// Returns whether jobs can run any program at all.
    pub(crate) fn may_run_programs(&self) -> bool {
        self.allows_commands || self.is_enforced()
    }

    /// Returns why the policy file could not be loaded when it was last read.
    pub(crate) fn load_error(&self) -> Option<String> {
        lock_unpoisoned(&self.file.as_ref()?.loaded).error.clone()
    }

    fn check(&self, needs: impl FnOnce() -> Needs) -> Result<()> {
        self.enforce(|file| file.refusal(needs(), false))
    }

    fn enforce(&self, refusal: impl FnOnce(&PolicyFile) -> Option<String>) -> Result<()> {
        let Some(refusal) = self
            .file
            .as_ref()
            .inspect(|file| file.reload())
            .and_then(refusal)
        else {
            return Ok(());
        };
        if self.is_enforced() {
            return Err(Error::permanent(Code::PolicyDenied, refusal));
        }
        if lock_unpoisoned(&self.logged_refusals).insert(refusal.clone()) {
            tracing::warn!("before this worker requires TLS, {refusal}");
        }
        Ok(())
    }

    fn check_secret_command(&self, secret: Option<&SecretRef>) -> Result<()> {
        if self.may_run_programs() || !matches!(secret, Some(SecretRef::Command { .. })) {
            return Ok(());
        }
        let what = "a secret comes from a command, but this worker has neither a policy file nor --allow-commands";
        Err(Error::permanent(Code::PolicyDenied, what))
    }

    pub(crate) fn check_endpoint(&self, endpoint: &Endpoint) -> Result<()> {
        self.check_secret_command(endpoint.password.as_ref())?;
        self.check(|| Rule::for_endpoint(endpoint))
    }

    pub(crate) fn check_salt(&self, salt: &SecretRef) -> Result<()> {
        self.check_secret_command(Some(salt))?;
        self.check(|| Ok(Vec::from_iter(Rule::for_secret(salt, Destination::Masks))))
    }

    pub(crate) fn check_action(&self, action: &HookRun) -> Result<()> {
        self.check(|| Ok(vec![rule_for_action(action)?]))
    }

    /// Checks a new job's resources together, so that one error lists all missing lines.
    pub(crate) fn check_job(&self, spec: &JobSpec) -> Result<()> {
        let job = JobResources::from_spec(spec);
        self.enforce(|file| file.refusal(all_needs(&job), job.is_new))
    }

    /// Records the job's secret variables, which programs must not inherit.
    pub(crate) fn register_secrets(&self, spec: &JobSpec) {
        let probe = spec
            .cutover
            .probe
            .iter()
            .filter_map(|probe| probe.password.clone());
        let mut variables = lock_unpoisoned(&self.secret_variables);
        let job = JobResources::from_spec(spec);
        for secret in data_secrets(&job)
            .chain(job.replicas.iter().flat_map(connector::secrets_of))
            .chain(probe)
        {
            if let SecretRef::Env(name) = secret {
                variables.insert(name);
            }
        }
    }

    /// Returns a command for `program` whose environment has none of the passwords that this worker knows of.
    pub(crate) fn command(&self, program: &str) -> Command {
        let mut names = lock_unpoisoned(&self.secret_variables).clone();
        names.extend(PASSWORD_VARIABLES.map(str::to_owned));
        if let Some(file) = &self.file {
            let loaded = lock_unpoisoned(&file.loaded);
            names.extend(
                loaded
                    .current
                    .iter()
                    .chain(&loaded.last_valid)
                    .filter_map(Rule::secret_variable)
                    .cloned(),
            );
        }
        let mut command = Command::new(program);
        for name in names {
            command.env_remove(name);
        }
        command
    }
}

fn rule_for_action(action: &HookRun) -> std::result::Result<Rule, String> {
    match action {
        HookRun::Exec(argv) => Ok(Rule::Program(argv.clone())),
        HookRun::Http(url) => Rule::for_http(url),
    }
}

/// Returns the secrets that reading and writing a job's rows needs.
fn data_secrets(job: &JobResources) -> impl Iterator<Item = SecretRef> {
    [&job.source, &job.target]
        .into_iter()
        .flat_map(connector::secrets_of)
        .chain(job.salts.iter().cloned())
}

/// Returns the rules that reading and writing a job's rows needs.
fn data_needs(job: &JobResources) -> Needs {
    let mut needs = Rule::for_endpoint(&job.source)?;
    needs.extend(Rule::for_endpoint(&job.target)?);
    needs.extend(
        job.salts
            .iter()
            .filter_map(|salt| Rule::for_secret(salt, Destination::Masks)),
    );
    Ok(needs)
}

fn all_needs(job: &JobResources) -> Needs {
    let mut needs = data_needs(job)?;
    for replica in &job.replicas {
        needs.extend(Rule::for_endpoint(replica)?);
    }
    for action in &job.actions {
        needs.push(rule_for_action(action)?);
    }
    Ok(needs)
}
