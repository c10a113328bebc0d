//! Operates one `sterna clone` as a user would. This is the fourth oracle: whenever the job stops or
//! refuses a command, it must name an error code, and following its remedies must lead to the end.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use serde_json::Value;
use test_support::processes::fault_hold::FaultHold;
use test_support::processes::sterna_command::{CommandOutput, Sterna, SternaProcess};
use test_support::test_env::{Database, Kind};
use test_support::wait::pause;

use super::remedy_parser::{RemedyAction, parse_remedies};
use crate::oracle::masks;
use crate::oracle::{Checked, Oracle, behavior, query};
use crate::story::{Mode, Setup, Story};

/// The time allowed for a command, or for the job to catch up. Either takes seconds.
pub const HANG_TIMEOUT: Duration = Duration::from_secs(120);
/// The number of remedies that may be needed before the job is in sync again.
const REMEDIES_MAX: usize = 8;
/// Records each call in the file `hook.calls`.
const HOOK: &str = "# sterna-check\necho $STERNA_HOOK $STERNA_AUTHORITY >>hook.calls\n";

/// The source and the target, for remedies that are SQL statements.
pub type Databases<'a> = [&'a Database; 2];

pub struct Job<'a> {
    story: &'a Story,
    dir: PathBuf,
    /// The arguments that name the databases: two URLs or a job file.
    endpoints: [String; 2],
    /// The options of every start, including those that remedies have added.
    pub options: Vec<String>,
    /// Options for the next start only.
    pub next_options: Vec<String>,
    process: Option<SternaProcess>,
    /// Keeps the job at the story's fault point.
    pub hold: Option<FaultHold>,
    /// The error code and the remedy of each stop.
    pub stops: Vec<String>,
    /// The remedies that were followed since the job was last in sync.
    tried_remedies: Vec<String>,
    was_in_sync: bool,
    /// False once a remedy has advised `--no-reverse`.
    pub has_reverse: bool,
}

fn strings(words: &[&str]) -> Vec<String> {
    words.iter().map(|word| (*word).to_owned()).collect()
}

/// Returns the first error code in a command's output.
pub fn error_code(output: &str) -> Option<&str> {
    output.split_once("error[")?.1.split(']').next()
}

/// Runs the DDL that `message` says the job waits for. If it fails, the job keeps waiting.
pub async fn run_awaited_ddl(target: &Database, message: &str) {
    if let Some((_, rest)) = message.rsplit_once("run on the target: ") {
        let _ = run_script(target, rest.lines().next().unwrap_or_default()).await;
    }
}

async fn run_script(database: &Database, script: &str) -> Result<Vec<Vec<i64>>, String> {
    for statement in script.split("; ") {
        query(database, statement).await?;
    }
    Ok(Vec::new())
}

/// Runs a command, which must end in time and without a crash.
pub async fn run_command(command: Sterna) -> Checked<CommandOutput> {
    finish(command.spawn()).await
}

async fn finish(process: SternaProcess) -> Checked<CommandOutput> {
    let name = process.name.clone();
    let Ok(output) = tokio::time::timeout(HANG_TIMEOUT, process.finish(HANG_TIMEOUT)).await else {
        return Oracle::Remedies.reject("hang", format!("{name} does not end"));
    };
    let is_explained = error_code(&output.stderr).is_some_and(|code| code != "ST9999")
        || output.stdout.starts_with('{');
    if output.stderr.contains("panicked") || output.code != 0 && !is_explained {
        return Oracle::Remedies.reject("crash", output.to_string());
    }
    Ok(output)
}

impl<'a> Job<'a> {
    /// A job without options, whose files are in `dir`.
    pub fn new(story: &'a Story, dir: &Path, urls: [&str; 2]) -> Job<'a> {
        Job {
            story,
            dir: dir.to_owned(),
            endpoints: urls.map(String::from),
            options: Vec::new(),
            next_options: Vec::new(),
            process: None,
            hold: None,
            stops: Vec::new(),
            tried_remedies: Vec::new(),
            was_in_sync: false,
            has_reverse: true,
        }
    }

    /// Adds the story's options and rules.
    pub fn configured(mut self) -> Job<'a> {
        let story = self.story;
        let options = [
            (story.mode.uses_cdc(), "--follow"),
            (story.mode == Mode::Apply, "--drift=apply"),
            (story.has(Setup::Grants), "--grants"),
            (story.has(Setup::AutoResync), "--auto-resync"),
            (story.has(Setup::DropDropped), "--dropped=drop"),
            (story.has(Setup::Recreate), "--target-mode=recreate"),
            (story.has(Setup::Truncate), "--target-mode=truncate"),
            (story.has(Setup::Append), "--target-mode=append"),
            // Without CDC, an append from a changing source stays unverified.
            (
                story.has(Setup::Append) && !story.mode.uses_cdc(),
                "--verify=none",
            ),
            (story.has(Setup::SmallPartitions), "--partition-size=16KiB"),
            (story.has(Setup::OneSlot), "--slots=1"),
            (story.has(Setup::CastRule), "--cast=smallint*=bigint"),
            (story.has(Setup::ExcludedParent), "--exclude=dba_region"),
        ];
        let drawn = options.into_iter().filter(|option| option.0);
        self.options = drawn.map(|option| option.1.to_owned()).collect();
        let mut keys = behavior::job_keys(story);
        if story.has(Setup::OneDatabaseGroup) {
            keys.push_str("databases.include = ['shop']\n");
        }
        if !story.has_rules() && keys.is_empty() && !story.has(Setup::CheckedHook) {
            return self;
        }
        let mut file = String::new();
        if story.has(Setup::CheckedHook) {
            std::fs::write(self.dir.join("hook"), HOOK).expect("writable");
            file.push_str("[cutover]\nswitch.exec = ['sh', 'hook']\n");
        }
        if story.has_rules() {
            file += &format!("[[table]]\nname = '{}orders'\n", story.table_prefix());
        }
        let rules = [
            (Setup::RowFilter, "filter = 'tenant == 1'\n"),
            (
                Setup::RenameRule,
                "[[table.column]]\nname = 'note'\nrename = 'remark'\n",
            ),
            (
                Setup::MaskRule,
                "[[table.column]]\nname = 'address'\nmask = { redact = 'unknown' }\n",
            ),
        ];
        file.extend(
            rules
                .iter()
                .filter(|rule| story.has(rule.0))
                .map(|rule| rule.1),
        );
        self.use_job_file(&keys, &file);
        self
    }

    /// Moves the URLs into a job file with these top-level keys and sections, and the mask of
    /// [`Setup::MaskedKey`].
    pub fn use_job_file(&mut self, keys: &str, sections: &str) {
        let [source, target] = &self.endpoints;
        let mut file = format!(
            "name = 'shop'\n{keys}[source]\nurl = '{source}'\n[target]\nurl = '{target}'\n{sections}"
        );
        if self.story.has(Setup::MaskedKey) {
            let (prefix, rule) = (self.story.table_prefix(), masks::RULE);
            file += &format!("[[table]]\nname = '{prefix}subscriber'\n{rule}");
            // Within PostgreSQL, the inherited mask makes the child a standalone table.
            let list = "accept = ['changed-results:*former_subscriber',";
            match (self.story.from, file.contains("accept = [")) {
                (Kind::Postgres, true) => file = file.replacen("accept = [", list, 1),
                (Kind::Postgres, false) => file.insert_str(0, &format!("{list}]\n")),
                _ => {}
            }
        }
        std::fs::write(self.dir.join("job.toml"), file).expect("writable");
        self.endpoints = ["-f", "job.toml"].map(String::from);
    }

    /// Requires that the hook, if there is one, was last checked and then called for `side`.
    pub fn check_hook_calls(&self, side: &str) -> Checked {
        let calls = std::fs::read_to_string(self.dir.join("hook.calls")).unwrap_or_default();
        if self.story.has(Setup::CheckedHook)
            && !calls.ends_with(&format!("check {side}\nswitch {side}\n"))
        {
            return Oracle::Application.reject("traffic not switched", calls);
        }
        Ok(())
    }

    /// Builds a command that keeps its state in the run's directory.
    pub fn command(&self, args: &[impl AsRef<str>]) -> Sterna {
        let args: Vec<&str> = args.iter().map(AsRef::as_ref).collect();
        super::log(&self.dir, &format!("  sterna {}", args.join(" ")));
        let state = self.dir.join("state").display().to_string();
        Sterna::new(&self.dir, &args)
            .env("XDG_STATE_HOME", &state)
            .env("MASK_SALT", "pepper")
    }

    pub fn start(&mut self) {
        let mut args = strings(&["clone", "--progress=plain"]);
        args.extend(self.endpoints.clone());
        for option in self
            .options
            .iter()
            .cloned()
            .chain(self.next_options.drain(..))
        {
            // A remedy's value replaces the story's. Only losses accumulate.
            let name = |option: &str| option.split('=').next().map(String::from);
            args.retain(|other| name(other) != name(&option) || other.starts_with("--accept"));
            args.push(option);
        }
        let mut command = self.command(&args).env("STERNA_LOG", "warn");
        if self.story.has(Setup::Spool) {
            command = command.env("STERNA_TIMER_SPOOL_DELAY_MS", "0");
            command = command.env("STERNA_TIMER_BYPASS_DELAY_MS", "0");
        }
        if let Some(hold) = &self.hold {
            // `POINT@N` holds only the Nth hit, while the rest of the job proceeds.
            let fault = match self.story.fault_point.split_once('@') {
                Some((point, hit)) => format!("{}@{hit}", hold.at(point)),
                None => hold.at_each(&self.story.fault_point),
            };
            command = command.env("STERNA_FAULT", &fault);
        }
        self.process = Some(command.spawn());
    }

    pub fn adopt_on_next_start(&mut self) {
        self.options
            .retain(|option| !option.starts_with("--target-mode"));
        self.next_options = strings(&["--resync"]);
    }

    pub fn is_running(&mut self) -> bool {
        self.process.as_mut().is_some_and(SternaProcess::is_running)
    }

    pub async fn kill(&mut self) {
        if self.is_running()
            && let Some(mut process) = self.process.take()
        {
            process.kill().await;
        }
    }

    /// Waits until the job prints one of `texts` or exits, and returns what follows the text.
    pub async fn wait_for(&mut self, texts: &[&str]) -> Checked<Option<String>> {
        let started = Instant::now();
        while self.is_running() {
            let printed = self
                .process
                .iter()
                .map(SternaProcess::err)
                .collect::<String>();
            if let Some((_, rest)) = texts.iter().find_map(|text| printed.split_once(text))
                && rest.contains('\n')
            {
                return Ok(Some(rest.to_owned()));
            }
            if started.elapsed() > HANG_TIMEOUT {
                return Oracle::Remedies.reject("hang", printed);
            }
            pause(Duration::from_millis(30)).await;
        }
        Ok(None)
    }

    /// Runs a command against the job. Returns `None` if the job's process has exited.
    pub async fn control(&mut self, args: &[&str]) -> Checked<Option<CommandOutput>> {
        let Some(hint) = self.wait_for(&["to control this job: sterna -C "]).await? else {
            return Ok(None);
        };
        let hint: Vec<&str> = hint.split_whitespace().take(4).collect();
        let mut command = self.command(args).args(&["-C", hint[0]]);
        if !args.contains(&"-j") && args[0] != "jobs" {
            command = command.args(&["-j", hint[3]]);
        }
        tokio::select! {
            output = run_command(command) => output.map(Some),
            // The command would keep trying to reach the coordinator.
            exited = self.wait_for(&[]) => exited.map(|_| None),
        }
    }

    /// Returns the status of the job or of one that it started, or null if the process has exited.
    pub async fn status(&mut self, name: Option<&str>) -> Checked<Value> {
        // Only a member's status describes its tables.
        let name = name.or(self
            .story
            .has(Setup::OneDatabaseGroup)
            .then_some("shop.shop"));
        let mut args = vec!["status", "-o", "json"];
        args.extend(name.into_iter().flat_map(|name| ["-j", name]));
        let output = self.control(&args).await?;
        Ok(output.map(|output| output.json()).unwrap_or_default())
    }

    /// Returns whether the job with this status is reloading a table or is about to.
    pub async fn is_reloading(&mut self, status: &Value) -> Checked<bool> {
        let Some(list) = self.control(&["jobs", "-o", "json"]).await? else {
            return Ok(true);
        };
        let is_reload = |job: &Value| {
            let phase = job["phase"].as_str().expect("a job has a phase");
            job["job"] != status["job"]
                && job["job"].as_str().expect("a job has a name").contains('/')
                && !["Completed", "Failed", "Cancelled"].contains(&phase)
        };
        Ok(status["notes"].to_string().contains("is being reloaded")
            || list.json()["jobs"]
                .as_array()
                .expect("a list")
                .iter()
                .any(is_reload))
    }

    pub fn record_in_sync(&mut self) {
        self.was_in_sync = true;
        self.tried_remedies.clear();
    }

    /// Starts the job again if it was killed, or if it has failed and a remedy was followed.
    pub async fn keep_running(&mut self, databases: Databases<'_>) -> Checked {
        if self.is_running() {
            return Ok(());
        }
        if let Some(process) = self.process.take() {
            self.recover(&finish(process).await?, databases).await?;
        }
        self.start();
        Ok(())
    }

    /// Waits for the job's end, recovering from each failure. Returns what it printed last.
    pub async fn run_to_end(&mut self, databases: Databases<'_>) -> Checked<String> {
        loop {
            if let Some(process) = self.process.take() {
                let output = finish(process).await?;
                if output.code == 0 {
                    return Ok(output.stdout + &output.stderr);
                }
                self.recover(&output, databases).await?;
            }
            self.start();
        }
    }

    /// Repeats the command of the completed job, as a service manager does. It must change nothing.
    pub async fn repeat_command(&mut self) -> Checked {
        self.start();
        let output = finish(self.process.take().expect("started above")).await?;
        if output.code != 0 || !output.stderr.contains("unchanged:") {
            return Oracle::Application.reject("repeated command", output.to_string());
        }
        Ok(())
    }

    async fn cancel_stopped_job(&mut self) -> Checked {
        self.next_options = strings(&["--cancel"]);
        self.start();
        self.wait_for(&[]).await?;
        self.process = None;
        Ok(())
    }

    /// Follows one of the remedies that a failed command printed.
    pub async fn recover(&mut self, failed: &CommandOutput, databases: Databases<'_>) -> Checked {
        let code = error_code(&failed.stderr).unwrap_or("unexpected exit");
        let output = failed.to_string();
        // Sterna's verification has found wrong rows, which a repair would hide from the oracles.
        if code == "ST6001" && !self.has_undetectable_changes() {
            return Oracle::Dumps.reject(code, output);
        }
        // A source failover before the first row needs a new job, which loses no work.
        if code == "ST2014"
            && output.contains("Failed · 0 of ")
            && output.contains("to keep their definitions, cancel the job and start it again")
            && self.stops.len() < REMEDIES_MAX
        {
            self.stops.push(format!("{code} new job"));
            return self.cancel_stopped_job().await;
        }
        run_awaited_ddl(databases[1], &output).await;
        self.follow_remedy(code, parse_remedies(&output), &output, databases)
            .await
    }

    pub async fn follow_remedy(
        &mut self,
        code: &str,
        mut remedies: Vec<(String, RemedyAction)>,
        output: &str,
        [source, target]: Databases<'_>,
    ) -> Checked {
        // A problem with one table must not require copying all tables again, and the tables of an
        // application must not be dropped.
        if self.was_in_sync || self.story.keeps_target_tables() {
            remedies.retain(|(_, remedy)| !remedy.name().contains("recreate"));
        }
        // A remedy is repeated only if no other is left, as when the source has changed again.
        let is_new = |(line, _): &(String, RemedyAction)| !self.tried_remedies.contains(line);
        if remedies.iter().any(is_new) {
            remedies.retain(is_new);
        } else if remedies.len() > 1 {
            remedies.retain(|(line, _)| self.tried_remedies.last() != Some(line));
        }
        if remedies.is_empty() || self.tried_remedies.len() >= REMEDIES_MAX {
            return Oracle::Remedies.reject(format!("{code} dead end"), output);
        }
        // The seed selects the remedy, so that every remedy gets tested.
        let (line, remedy) = remedies[self.story.seed as usize % remedies.len()].clone();
        super::log(&self.dir, &format!("  {code}: {line}"));
        self.stops.push(format!("{code} {}", remedy.name()));
        self.tried_remedies.push(line);
        match remedy {
            // The statements for several tables form one remedy. One may fail because its table has
            // changed since. If it was still needed, the job stops again.
            RemedyAction::AtSource(_) | RemedyAction::AtTarget(_) => {
                for (_, remedy) in &remedies {
                    let result = match remedy {
                        // The text of a remedy does not say which server lacks a privilege.
                        RemedyAction::AtSource(sql) if sql.starts_with("GRANT") => {
                            query(source, sql).await.or(query(target, sql).await)
                        }
                        RemedyAction::AtSource(sql) => query(source, sql).await,
                        RemedyAction::AtTarget(sql) => run_script(target, sql).await,
                        _ => continue,
                    };
                    super::log(&self.dir, &format!("  {remedy:?}: {result:?}"));
                }
            }
            RemedyAction::Repair(tables) => self.verify_and_repair(&tables, &[]).await?,
            RemedyAction::Control(args) => {
                let args: Vec<&str> = args.iter().map(String::as_str).collect();
                self.control(&args).await?;
            }
            RemedyAction::With(options) => {
                self.options.extend(options);
                self.kill().await;
            }
            RemedyAction::Once(options) => {
                self.next_options = options;
                self.kill().await;
            }
            RemedyAction::Adopt => {
                self.cancel_stopped_job().await?;
                self.adopt_on_next_start();
            }
            RemedyAction::NoReverse => self.has_reverse = false,
            RemedyAction::Again => drop(self.control(&["resume"]).await?),
        }
        Ok(())
    }

    /// Repairs tables without the job. If that fails, the job or an oracle finds the differences.
    pub async fn verify_and_repair(&self, tables: &str, options: &[&str]) -> Checked {
        let verify = self.command(&["verify", &self.endpoints[0], &self.endpoints[1]]);
        run_command(verify.args(&["-t", tables, "--plan", "offline.json"])).await?;
        run_command(
            self.command(&["repair", "--plan", "offline.json"])
                .args(options),
        )
        .await
        .map(drop)
    }

    /// Returns each `CODE:NAME` that a remedy has accepted.
    pub fn accepted_items(&self) -> Vec<&str> {
        let options = self.options.iter();
        options
            .filter_map(|option| option.strip_prefix("--accept="))
            .collect()
    }

    /// Returns the columns (`table.column`) for which a remedy has accepted data loss.
    pub fn accepted_columns(&self) -> Vec<String> {
        let losses = self
            .accepted_items()
            .into_iter()
            .filter(|loss| !loss.starts_with("omitted-") && !loss.starts_with("changed-results:"));
        losses
            .filter_map(|loss| loss.split_once(':'))
            .map(|(_, column)| column.replacen(self.story.table_prefix(), "", 1))
            .collect()
    }

    /// Returns whether the run has changes that CDC cannot detect: those listed in
    /// docs/reference/ddl-statements.md.
    fn has_undetectable_changes(&self) -> bool {
        let story = self.story;
        story.has_statement("not-logged")
            || story.from == Kind::Sqlite && story.has_statement("column-made-again")
    }
}
