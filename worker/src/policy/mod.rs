//! The worker's policy: which secrets, databases, files, buckets, HTTP addresses and programs jobs may use on this host.
//!
//! Each resource is checked when it is used, so an unlisted resource never blocks work that does not need it. The file
//! is read for every check.

mod rule;

use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::path::PathBuf;
use std::sync::Mutex;

use common::base::error_code::{Code, Failure};
use common::cutover::{HookKind, HookRun};
use common::spec::job::{Endpoint, JobSpec, SecretRef};
use common::spec::transform_rules::Mask;
use common::throttle::Replica;
use connector_base::{Error, Result};
use tokio::process::Command;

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

/// The rules that some work needs, or the reason why they cannot be determined.
type Needs = std::result::Result<Vec<Rule>, String>;

/// A policy file. A missing file has no rules.
pub struct PolicyFile {
    path: PathBuf,
    /// If false, unlisted resources are only logged.
    is_enforced: bool,
    /// The last valid content.
    rules: Mutex<Vec<Rule>>,
}

impl PolicyFile {
    pub fn load(path: PathBuf, is_enforced: bool) -> std::result::Result<PolicyFile, Failure> {
        let file = PolicyFile {
            path,
            is_enforced,
            rules: Mutex::default(),
        };
        file.reload().map_err(|why| {
            Failure::new(Code::Usage, why)
                .fix("docs/operations/security.md describes the policy file")
        })?;
        Ok(file)
    }

    fn reload(&self) -> std::result::Result<(), String> {
        let path = self.path.display();
        let text = match std::fs::read_to_string(&self.path) {
            Err(error) if error.kind() == ErrorKind::NotFound => String::new(),
            text => text.map_err(|error| format!("cannot read {path}: {error}"))?,
        };
        let mut rules = Vec::new();
        for (number, line) in (1..).zip(text.trim_start_matches('\u{feff}').lines()) {
            rules.extend(Rule::parse(line).map_err(|why| format!("{path}:{number}: {why}"))?);
        }
        *lock_unpoisoned(&self.rules) = rules;
        Ok(())
    }

    /// Explains what the file lacks for `needs`, if anything.
    fn refusal(&self, needs: Needs) -> Option<String> {
        let reloaded = self.reload();
        let rules = lock_unpoisoned(&self.rules);
        let is_missing = |needed: &&Rule| !rules.iter().any(|rule| rule.allows(needed));
        let lines: BTreeSet<String> = match needs {
            Ok(needs) => needs
                .iter()
                .filter(is_missing)
                .map(|rule| format!("\n{rule}"))
                .collect(),
            Err(why) => return Some(why),
        };
        let problem = reloaded
            .err()
            .map_or(String::new(), |why| format!("{why}; correct that, and "));
        (!lines.is_empty()).then(|| {
            format!(
                "{problem}add to {}:{}",
                self.path.display(),
                String::from_iter(lines)
            )
        })
    }
}

/// Decides what jobs may use on this worker. Without an enforced file, they may use everything except programs.
pub(crate) struct WorkerPolicy {
    file: Option<PolicyFile>,
    allows_commands: bool,
    /// The environment variables that jobs have named as secrets.
    secret_variables: Mutex<BTreeSet<String>>,
    logged_refusals: Mutex<BTreeSet<String>>,
}

impl WorkerPolicy {
    pub fn new(file: Option<PolicyFile>, allows_commands: bool) -> WorkerPolicy {
        let policy = WorkerPolicy {
            file,
            allows_commands,
            secret_variables: Mutex::default(),
            logged_refusals: Mutex::default(),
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
    pub fn may_run_programs(&self) -> bool {
        self.allows_commands || self.is_enforced()
    }

    fn check(&self, needs: impl FnOnce() -> Needs) -> Result<()> {
        let Some(refusal) = self.file.as_ref().and_then(|file| file.refusal(needs())) else {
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

    pub fn check_endpoint(&self, endpoint: &Endpoint) -> Result<()> {
        self.check_secret_command(endpoint.password.as_ref())?;
        self.check(|| Rule::for_endpoint(endpoint))
    }

    pub fn check_salt(&self, salt: &SecretRef) -> Result<()> {
        self.check_secret_command(Some(salt))?;
        self.check(|| Ok(Vec::from_iter(Rule::for_secret(salt, Destination::Masks))))
    }

    pub fn check_action(&self, action: &HookRun) -> Result<()> {
        self.check(|| Ok(vec![rule_for_action(action)?]))
    }

    /// Checks a new job's resources together, so that one error lists all missing lines.
    pub fn check_job(&self, spec: &JobSpec) -> Result<()> {
        self.check(|| {
            let mut needs = Vec::from_iter(
                salts(spec).filter_map(|salt| Rule::for_secret(salt, Destination::Masks)),
            );
            for endpoint in endpoints(spec) {
                needs.extend(Rule::for_endpoint(endpoint)?);
            }
            for action in actions(spec) {
                needs.push(rule_for_action(&action)?);
            }
            Ok(needs)
        })
    }

    /// Records the job's secret variables, which programs must not inherit.
    pub fn register_secrets(&self, spec: &JobSpec) {
        let probe = spec
            .cutover
            .probe
            .iter()
            .filter_map(|probe| probe.password.clone());
        let mut variables = lock_unpoisoned(&self.secret_variables);
        for secret in endpoints(spec)
            .flat_map(connector::secrets_of)
            .chain(salts(spec).cloned())
            .chain(probe)
        {
            if let SecretRef::Env(name) = secret {
                variables.insert(name);
            }
        }
    }

    /// Returns a command for `program` whose environment has none of the passwords that this worker knows of.
    pub fn command(&self, program: &str) -> Command {
        let mut names = lock_unpoisoned(&self.secret_variables).clone();
        names.extend(PASSWORD_VARIABLES.map(str::to_owned));
        if let Some(file) = &self.file {
            names.extend(
                lock_unpoisoned(&file.rules)
                    .iter()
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

/// Returns the program that runs a job's `throttle.command`.
pub(crate) fn shell_command(command: &str) -> Vec<String> {
    ["sh", "-c", command].map(str::to_owned).to_vec()
}

fn rule_for_action(action: &HookRun) -> std::result::Result<Rule, String> {
    match action {
        HookRun::Exec(argv) => Ok(Rule::Program(argv.clone())),
        HookRun::Http(url) => Rule::for_http(url),
    }
}

fn endpoints(spec: &JobSpec) -> impl Iterator<Item = &Endpoint> {
    let replicas = spec
        .throttle
        .replicas
        .iter()
        .filter_map(|replica| match replica {
            Replica::At(endpoint) => Some(endpoint),
            Replica::Listed { .. } => None,
        });
    [&spec.source, &spec.target].into_iter().chain(replicas)
}

fn salts(spec: &JobSpec) -> impl Iterator<Item = &SecretRef> {
    let columns = spec.rules.iter().flat_map(|rule| &rule.columns);
    columns.filter_map(|column| match &column.mask {
        Some(Mask::Hash { salt }) => Some(salt),
        _ => None,
    })
}

fn actions(spec: &JobSpec) -> impl Iterator<Item = HookRun> {
    let kinds = [
        HookKind::Hold,
        HookKind::Close,
        HookKind::Switch,
        HookKind::Release,
    ];
    let hooks = kinds
        .into_iter()
        .filter_map(|kind| Some(spec.cutover.hook(kind)?.run.clone()));
    let command = spec
        .throttle
        .command
        .iter()
        .map(|command| HookRun::Exec(shell_command(command)));
    hooks
        .chain(command)
        .chain(spec.throttle.http.clone().map(HookRun::Http))
}
