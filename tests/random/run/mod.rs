//! Executes one randomized run: populates a source, starts a job, modifies the source before,
//! during and after the copy, and compares the databases. If the job stops with an error code, the
//! run follows a remedy from the error message and resumes the job.

mod backup;
mod dump_comparison;
pub(super) mod log_position;
mod remedy_parser;
mod report_notes;
mod script_executor;
mod snapshot;

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use test_support::accounts::{self, Profile};
use test_support::oracle::row_diff::{self, CompareMode};
use test_support::processes::sterna_command::{Sterna, SternaProcess};
use test_support::test_env::{Database, Kind};
use test_support::wait::pause;

use self::remedy_parser::{RemedyAction as Out, parse_remedies};
use self::report_notes::{mentions_object, unmigrated_object_names};
use self::script_executor::ScriptExecutor;
use super::environment::{Route, SourceServerKind};
use super::run_summary::timed;
use super::script::{RunMode, RunScript, ScriptStage};
use super::server_pool::{self, RunServerPool};

/// The time allowed for a job to finish or catch up. On an idle machine, either takes a few seconds
/// at most.
const HANG_TIMEOUT: Duration = Duration::from_secs(300);
/// The time for which the fault point pauses the job.
const STALL_DURATION: Duration = Duration::from_millis(700);
/// The time allowed for the job to reach the fault point. Some code paths never reach it.
const FAULT_POINT_TIMEOUT: Duration = Duration::from_millis(2_500);
/// The maximum number of times that a failed job is resumed.
const STOPS_MAX: usize = 8;
/// The exit status of `sterna verify` when it finds differences.
const EXIT_DIFFERENCES: i32 = 10;

/// The outcome of a randomized run.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum RunOutcome {
    /// The job succeeded and the databases match. Holds the error code and remedy of each
    /// intermediate failure.
    Equal(Vec<String>),
    /// No reliable comparison is possible. For example, a plain copy ended or failed while the
    /// source was still receiving writes, or a column with accepted data loss was later renamed.
    Unsure,
    /// A test failure, with a short category and the full details.
    Wrong(String, String),
}

struct RandomRun<'a> {
    script: &'a RunScript,
    source: Database,
    /// The URL that the job reads: the source or its archive.
    url: String,
    target: Database,
    source_route: Route,
    target_route: Route,
    dir: PathBuf,
    /// Options that remedies have added for all later commands.
    extra_args: Vec<String>,
    /// Options that a remedy has added for the next command only.
    next_args: Vec<String>,
    stops: Vec<String>,
    /// Remedy lines that were already followed.
    tried_remedies: Vec<String>,
    command_count: u32,
    /// Whether the copy finished and CDC caught up.
    was_in_sync: bool,
}

/// Executes a script and returns its outcome, or `None` if a required engine is unavailable.
pub async fn run_script(
    script: &RunScript,
    servers: &RunServerPool,
    dir: &Path,
    name: &str,
) -> Option<RunOutcome> {
    std::fs::create_dir_all(dir).expect("writable");
    script.write(&dir.join("script"));
    let environment = script.environment;
    let (stock_source, stock_target) = (
        environment.source == SourceServerKind::Stock,
        environment.stock_target,
    );
    let has_log = environment.source == SourceServerKind::Configured;
    choose_accounts(script, dir);
    let lending = async {
        tokio::join!(
            servers.acquire(script.from, stock_source),
            servers.acquire(script.to, stock_target)
        )
    };
    let (from, to) = timed("servers", lending).await;
    let (from, to) = (from?, to?);
    let source = server_pool::create_database(&from, name, dir).await;
    let target = server_pool::create_database(&to, &format!("{name}_copy"), dir).await;
    let standby_of = (environment.source == SourceServerKind::Standby).then_some(&from);
    let source_route = Route::open(&source, standby_of, environment.latency_ms).await;
    let mut run = RandomRun {
        script,
        url: source_route.url.clone(),
        source_route,
        target_route: Route::open(&target, None, environment.latency_ms).await,
        source,
        target,
        dir: dir.to_owned(),
        extra_args: Vec::new(),
        next_args: Vec::new(),
        stops: Vec::new(),
        tried_remedies: Vec::new(),
        command_count: 0,
        was_in_sync: false,
    };
    let mut player = ScriptExecutor::new(&run.source);
    timed(
        "before",
        player.run_stage(&script.steps, ScriptStage::Before),
    )
    .await;
    let verdict = match script.mode {
        RunMode::Restore => Box::pin(run.back_up_and_restore(&mut player)).await,
        _ if has_log => Ok(run.migrate_and_compare(&mut player).await),
        _ => {
            let initial =
                server_pool::create_database(&from, &format!("{name}_initial"), dir).await;
            let verdict = Box::pin(run.copy_from_snapshot(&mut player, &initial)).await;
            server_pool::drop_database(&initial).await;
            verdict
        }
    };
    player.close_sessions().await;
    std::fs::write(dir.join("log"), player.format_log()).expect("writable");
    let giving_back = async {
        tokio::join!(
            servers.release(from, &run.source, stock_source),
            servers.release(to, &run.target, stock_target)
        )
    };
    timed("cleaning", Box::pin(giving_back)).await;
    Some(verdict.unwrap_or_else(|wrong| wrong))
}

fn choose_accounts(script: &RunScript, dir: &Path) {
    if script.environment.source != SourceServerKind::Configured {
        accounts::use_profile(dir, Profile::ReadOnlySource);
    } else if script
        .steps
        .iter()
        .any(|step| step.when != ScriptStage::Before && step.sql.contains("binlog_format"))
    {
        accounts::use_superuser(
            dir,
            "statements in the binlog need TRIGGER on all databases",
        );
    }
}

impl RandomRun<'_> {
    fn command(&mut self, complete: bool) -> Sterna {
        self.command_count += 1;
        let state = self.dir.join("state").display().to_string();
        let urls = [self.url.as_str(), self.target_route.url.as_str()];
        let mut command = Sterna::new(&self.dir, &["clone", urls[0], urls[1]])
            .args(&["--state-dir", &state, "--progress", "plain"])
            .args(&["--partition-size", "16KiB"])
            .env("NO_COLOR", "1")
            .named(&format!("clone-{}", self.command_count));
        if self.script.mode.uses_cdc() {
            command = command.args(&["--follow"]);
        }
        if self.script.mode == RunMode::Apply && !self.extra_args.iter().any(|arg| arg == "--drift")
        {
            command = command.args(&["--drift", "apply"]);
        }
        if self.propagates_drops() {
            command = command.args(&["--dropped", "drop"]);
        }
        if complete {
            command = command.args(&["--complete"]);
        }
        let once = std::mem::take(&mut self.next_args);
        let more: Vec<&str> = self
            .extra_args
            .iter()
            .chain(&once)
            .map(String::as_str)
            .collect();
        command.args(&more)
    }

    async fn migrate_and_compare(&mut self, executor: &mut ScriptExecutor) -> RunOutcome {
        let stall = format!(
            "{}=stall:{}",
            self.script.fault_point,
            STALL_DURATION.as_millis()
        );
        let command = self.command(false).env("STERNA_FAULT", &stall);
        let mut job = command.env("STERNA_LOG", "warn").spawn();
        let words = ["fault point stalls", "in sync:"];
        timed(
            "beginning",
            wait_for_output(&mut job, &words, FAULT_POINT_TIMEOUT),
        )
        .await;
        timed(
            "live",
            executor.run_stage(&self.script.steps, ScriptStage::Copying),
        )
        .await;
        if self.source.kind == Kind::Sqlite {
            // A transaction whose BEGIN or COMMIT was rejected could hold SQLite's write lock
            // indefinitely.
            executor.close_sessions().await;
        }
        let last = log_position::current_position(&self.source).await;
        // Unlogged changes have no log position, so only the job's output shows that they may have
        // followed verification.
        let was_logged = |word: &&str| job.err().contains(word);
        let is_late = self.script.has_statement("not-logged")
            && ["Verifying", "Completed"].iter().any(was_logged);
        if self.script.mode.uses_cdc() {
            let waited = timed(
                "copying",
                wait_for_output(&mut job, &["in sync:"], HANG_TIMEOUT),
            )
            .await;
            if waited == WaitOutcome::Nothing {
                return kill_hung_job(job, "never in sync").await;
            }
            self.was_in_sync = waited == WaitOutcome::Word;
            timed(
                "live",
                executor.run_stage(&self.script.steps, ScriptStage::Following),
            )
            .await;
            executor.close_sessions().await;
            timed("completing", complete_job(&job, &self.dir)).await;
        }
        executor.close_sessions().await;
        let output = match self.run_to_completion(job).await {
            Ok(output) => output,
            Err(verdict) => return verdict,
        };
        // A plain copy is consistent as of one position, which it reports.
        let shown = output.split_once("source as of ");
        let shown = shown.and_then(|(_, rest)| log_position::parse_position(rest));
        if self.script.mode == RunMode::Copy
            && (shown < last || is_late)
            && (self.stops.is_empty() || output.contains("NOT verified"))
        {
            return RunOutcome::Unsure;
        }
        timed("judging", self.compare_with_source(&output)).await
    }

    /// Waits for the job, following remedies and resuming it after each failure. Returns the output
    /// of the successful attempt.
    async fn run_to_completion(&mut self, job: SternaProcess) -> Result<String, RunOutcome> {
        let mut exit = timed("ending", wait_for_exit(job)).await?;
        while exit.0 != 0 {
            self.apply_remedy(&exit).await?;
            let job = self.command(self.script.mode.uses_cdc()).spawn();
            exit = timed("again", wait_for_exit(job)).await?;
        }
        Ok(exit.1)
    }

    async fn compare_with_source(&mut self, output: &str) -> RunOutcome {
        self.drop_retained_tables(output).await;
        let accepted = self.accepted_columns();
        let mut found =
            dump_comparison::compare_databases(&self.source, &self.target, &accepted, &self.dir)
                .await;
        let reported = unmigrated_object_names(output, self.script.mode == RunMode::Apply);
        let is_reported = |line: &String| reported.iter().any(|name| mentions_object(line, name));
        found.definitions.retain(|line| !is_reported(line));
        if !found.rows.is_empty() && !self.all_excluded(&accepted).await {
            return RunOutcome::Unsure;
        }
        let differs = !found.rows.is_empty() || !found.definitions.is_empty();
        if differs && self.verify_reports_difference().await {
            return RunOutcome::Unsure;
        }
        if !found.rows.is_empty() {
            return RunOutcome::Wrong("rows".to_owned(), found.rows.join("\n"));
        }
        if !found.definitions.is_empty() {
            let reported = found.definitions.join("\n");
            return RunOutcome::Wrong("definitions".to_owned(), format!("{reported}\n{output}"));
        }
        RunOutcome::Equal(self.stops.clone())
    }

    /// Returns whether the last remedy recopied only some tables and `sterna verify` finds
    /// differences. That remedy tells the user to check the other tables with `sterna verify`.
    async fn verify_reports_difference(&self) -> bool {
        if !self.stops.last().is_some_and(|stop| stop.contains(" -t ")) {
            return false;
        }
        let state = self.dir.join("others").display().to_string();
        let verify = Sterna::new(&self.dir, &["verify", &self.url, &self.target.url]);
        let command = verify.args(&["--state-dir", &state]).named("others");
        command.run().await.code == EXIT_DIFFERENCES
    }

    /// Returns the columns (`table.column`) for which data loss was accepted.
    fn accepted_columns(&self) -> Vec<String> {
        let pairs = self
            .extra_args
            .windows(2)
            .filter(|pair| pair[0] == "--accept");
        let columns = pairs.filter_map(|pair| pair[1].split_once(':'));
        columns.map(|(_, column)| column.to_owned()).collect()
    }

    /// Returns whether the comparison could exclude all accepted columns. It cannot exclude a
    /// column that was renamed.
    async fn all_excluded(&self, accepted: &[String]) -> bool {
        let mut known = Vec::new();
        for table in row_diff::tables(&self.source, CompareMode::Meaning).await {
            let columns = table.columns.iter();
            known.extend(columns.map(|column| format!("{}.{}", table.name, column.name)));
        }
        let between_engines = self.source.kind != self.target.kind;
        accepted.is_empty() || between_engines && accepted.iter().all(|one| known.contains(one))
    }

    /// Returns whether the run uses `--dropped drop`, as half of the `--drift apply` runs do.
    fn propagates_drops(&self) -> bool {
        let seed = self.script.seed;
        self.script.mode == RunMode::Apply && (seed / 48 + seed / 4).is_multiple_of(2)
    }

    /// Drops the target tables that Sterna retained after they were dropped on the source.
    async fn drop_retained_tables(&self, output: &str) {
        let source_tables = row_diff::tables(&self.source, CompareMode::Meaning).await;
        // A restarted job has no record of the tables that the previous job created.
        let recreated = self.stops.iter().any(|stop| stop.contains("recreate"));
        for table in row_diff::tables(&self.target, CompareMode::Meaning).await {
            let is_retained = !source_tables.iter().any(|other| other.name == table.name);
            let is_reported = if self.propagates_drops() && !recreated {
                output.contains(&format!(
                    "table {} was dropped on the source but is kept",
                    table.name
                ))
            } else {
                output.contains(&table.name) || !self.stops.is_empty()
            };
            if is_retained && is_reported {
                let name = table.from.trim_start_matches("ONLY ");
                let drop = match self.target.kind {
                    Kind::Postgres => vec![format!("DROP TABLE {name} CASCADE")],
                    Kind::Sqlite => vec![format!("DROP TABLE {name}")],
                    _ => vec![
                        "SET foreign_key_checks = 0".to_owned(),
                        format!("DROP TABLE {name}"),
                    ],
                };
                self.target.exec(&drop).await;
            }
        }
    }

    /// Follows one remedy from a failed job's error message. Fails if the error is unexpected, has
    /// no code or has no usable remedy.
    async fn apply_remedy(&mut self, (code, output): &(i32, String)) -> Result<(), RunOutcome> {
        let wrong = |what: &str| Err(RunOutcome::Wrong(what.to_owned(), output.clone()));
        let name = match first_error_code(output) {
            _ if *code > 128 && *code != 130 => return wrong("crash"),
            _ if output.contains("panicked") => return wrong("panic"),
            None => return wrong("no-code"),
            Some(name) if name == "ST9999" => return wrong(&name),
            // A verification failure is a bug in Sterna, unless only verification could detect the
            // change.
            Some(name) if name == "ST6001" && !self.has_undetectable_changes(output) => {
                return wrong(&name);
            }
            Some(name) => name,
        };
        if self.stops.len() >= STOPS_MAX {
            return wrong("stops-for-ever");
        }
        let mut remedies = parse_remedies(output);
        remedies.retain(|(line, _)| !self.tried_remedies.contains(line));
        // A problem with one table must not require copying all tables again.
        if self.was_in_sync {
            remedies.retain(|(_, remedy)| !remedy.name().contains("recreate"));
        }
        if remedies.is_empty() {
            return wrong(&format!("{name}-for-ever"));
        }
        // The seed selects the remedy, so that every remedy gets tested.
        let (line, mut remedy) = remedies.swap_remove(self.script.seed as usize % remedies.len());
        // The statements for several tables form one remedy.
        if let (Out::AtSource(sql), Kind::Postgres) = (&mut remedy, self.source.kind) {
            for (_, other) in &remedies {
                if let Out::AtSource(more) = other {
                    sql.push_str(&format!("; {more}"));
                }
            }
        }
        self.stops.push(format!("{name} {}", remedy.name()));
        self.tried_remedies.push(line);
        match remedy {
            // The source may have changed since the job stopped.
            Out::AtSource(sql) if self.source.kind == Kind::Postgres => {
                let sql = sql.replace("ALTER TABLE ", "ALTER TABLE IF EXISTS ");
                self.source.exec(&[sql]).await;
            }
            Out::AtSource(sql) if self.source.kind.is_mysql() => {
                if let Err(output) = self.source.query_bool(&sql).await {
                    // The table, or the table that its foreign key references, has since been
                    // renamed.
                    let missing = ["doesn't exist", "errno: 150", "open the referenced table"];
                    assert!(
                        missing.iter().any(|missing| output.contains(missing)),
                        "{sql}: {output}"
                    );
                }
            }
            Out::AtSource(sql) => self.source.exec(&[sql]).await,
            Out::AtTarget(sql) => self.target.exec(&[sql]).await,
            Out::Repair(tables) => self.verify_and_repair(&tables).await,
            Out::With(options) => self.extra_args.extend(options),
            Out::Once(options) => self.next_args = options,
            Out::Again => {}
        }
        Ok(())
    }
}

impl RandomRun<'_> {
    /// Returns whether the run has changes that CDC cannot detect: those listed in
    /// docs/reference/ddl-statements.md, and cascades during a reload, which only `--drift apply`
    /// repairs automatically.
    fn has_undetectable_changes(&self, output: &str) -> bool {
        let script = self.script;
        if script.mode != RunMode::Apply
            && output.contains("foreign key cascades may have been missed")
        {
            return true;
        }
        script.has_statement("not-logged")
            || (script.from == Kind::Sqlite && script.has_statement("column-made-again"))
    }

    async fn verify_and_repair(&self, tables: &str) {
        let file = |name: &str| self.dir.join(name).display().to_string();
        let (plan, urls) = (file("repair.json"), [&self.source.url, &self.target.url]);
        let verify = ["verify", urls[0], urls[1], "-t", tables];
        let repair = ["repair"];
        for (args, state) in [(&verify[..], "verified"), (&repair[..], "repaired")] {
            // If either command fails, the problem shows when the job resumes.
            Sterna::new(&self.dir, args)
                .args(&["--plan", &plan, "--state-dir", &file(state)])
                .named(state)
                .run()
                .await;
        }
    }
}

/// Returns the first error code in a command's output.
fn first_error_code(output: &str) -> Option<String> {
    let (_, rest) = output.split_once("error[")?;
    rest.split(']').next().map(str::to_owned)
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum WaitOutcome {
    Word,
    End,
    Nothing,
}

/// Waits until stderr contains one of `words`, the process exits or the timeout expires.
async fn wait_for_output(
    job: &mut SternaProcess,
    words: &[&str],
    timeout: Duration,
) -> WaitOutcome {
    let started = Instant::now();
    loop {
        let running = job.is_running();
        let stderr = job.err();
        if words.iter().any(|word| stderr.contains(word)) {
            return WaitOutcome::Word;
        }
        if !running {
            return WaitOutcome::End;
        }
        if started.elapsed() > timeout {
            return WaitOutcome::Nothing;
        }
        pause(Duration::from_millis(30)).await;
    }
}

async fn kill_hung_job(mut job: SternaProcess, what: &str) -> RunOutcome {
    let output = format!("{}\n{}", job.out(), job.err());
    job.kill().await;
    RunOutcome::Wrong("hang".to_owned(), format!("{what}:\n{output}"))
}

/// Waits for the process to exit and returns its exit status and output.
async fn wait_for_exit(mut job: SternaProcess) -> Result<(i32, String), RunOutcome> {
    match wait_for_output(&mut job, &[], HANG_TIMEOUT).await {
        WaitOutcome::End => {
            let finished = job.finish(HANG_TIMEOUT).await;
            Ok((
                finished.code,
                format!("{}\n{}", finished.stdout, finished.stderr),
            ))
        }
        _ => Err(kill_hung_job(job, "does not finish").await),
    }
}

/// Runs `sterna complete` with the coordinator address that the job printed.
async fn complete_job(job: &SternaProcess, dir: &Path) {
    let stderr = job.err();
    let Some((_, rest)) = stderr.split_once("-C ") else {
        return;
    };
    let words: Vec<&str> = rest.split_whitespace().take(4).collect();
    if let [address, _, _, name] = words[..] {
        let args = ["-C", address, "complete", "-j", name.trim_matches('`')];
        // A failed job rejects the command; the job's own output gives the reason.
        Sterna::new(dir, &args).named("complete").run().await;
    }
}

impl ScriptExecutor {
    /// Formats the executed statements and their errors.
    fn format_log(&self) -> String {
        let mut text = String::new();
        for (step, refused) in &self.log {
            let (when, session, what) = (step.when, step.session, &step.what);
            text += &format!("{when:?} {session} {what}: {}\n", step.sql);
            if let Some(why) = refused {
                text += &format!("    refused: {why}\n");
            }
        }
        text
    }
}
