//! Executes one randomized run: populates a source, starts a job, modifies the source before,
//! during and after the copy, and compares the databases. If the job stops with an error code, the
//! run follows a remedy from the error message and resumes the job.

mod backup;
mod snapshot;

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use super::advice::{Way as Out, ways_out};
use super::dump;
use super::environment::{Route, Source};
use super::notes::{names, told_by_now};
use super::place;
use super::play::Player;
use super::script::{Script, Way, When};
use super::servers::{self, Servers};
use super::tally::timed;
use crate::harness::accounts::{self, Profile};
use crate::harness::lab::{Database, Kind};
use crate::harness::oracle::values::{self, View};
use crate::harness::process::{Running, Sterna};
use crate::harness::wait::pause;

/// The time allowed for a job to finish or catch up. On an idle machine, either takes a few seconds
/// at most.
const HANGS: Duration = Duration::from_secs(300);
/// The time for which the fault point pauses the job.
const HELD: Duration = Duration::from_millis(700);
/// The time allowed for the job to reach the fault point. Some code paths never reach it.
const REACHED: Duration = Duration::from_millis(2_500);
/// The maximum number of times that a failed job is resumed.
const STOPS_MAX: usize = 8;
/// The exit status of `sterna verify` when it finds differences.
const DIFFERS: i32 = 10;

/// The outcome of a randomized run.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Verdict {
    /// The job succeeded and the databases match. Holds the error code and remedy of each
    /// intermediate failure.
    Equal(Vec<String>),
    /// No reliable comparison is possible. For example, a plain copy ended or failed while the
    /// source was still receiving writes, or a column with accepted data loss was later renamed.
    Unsure,
    /// A test failure, with a short category and the full details.
    Wrong(String, String),
}

struct Run<'a> {
    script: &'a Script,
    source: Database,
    /// The URL that the job reads: the source or its archive.
    url: String,
    target: Database,
    source_route: Route,
    target_route: Route,
    dir: PathBuf,
    /// Options that remedies have added for all later commands.
    more: Vec<String>,
    /// Options that a remedy has added for the next command only.
    once: Vec<String>,
    stops: Vec<String>,
    /// Remedy lines that were already followed.
    done: Vec<String>,
    count: u32,
    /// Whether the copy finished and CDC caught up.
    was_in_sync: bool,
}

/// Executes a script and returns its outcome, or `None` if a required engine is unavailable.
pub async fn run(script: &Script, servers: &Servers, dir: &Path, name: &str) -> Option<Verdict> {
    std::fs::create_dir_all(dir).expect("writable");
    script.write(&dir.join("script"));
    let environment = script.environment;
    let (stock_source, stock_target) = (
        environment.source == Source::Stock,
        environment.stock_target,
    );
    let has_log = environment.source == Source::Configured;
    choose_accounts(script, dir);
    let lending = async {
        tokio::join!(
            servers.lend(script.from, stock_source),
            servers.lend(script.to, stock_target)
        )
    };
    let (from, to) = timed("servers", lending).await;
    let (from, to) = (from?, to?);
    let source = servers::create(&from, name, dir).await;
    let target = servers::create(&to, &format!("{name}_copy"), dir).await;
    let standby_of = (environment.source == Source::Standby).then_some(&from);
    let source_route = Route::open(&source, standby_of, environment.latency_ms).await;
    let mut run = Run {
        script,
        url: source_route.url.clone(),
        source_route,
        target_route: Route::open(&target, None, environment.latency_ms).await,
        source,
        target,
        dir: dir.to_owned(),
        more: Vec::new(),
        once: Vec::new(),
        stops: Vec::new(),
        done: Vec::new(),
        count: 0,
        was_in_sync: false,
    };
    let mut player = Player::new(&run.source);
    timed("before", player.all(&script.steps, When::Before)).await;
    let verdict = match script.way {
        Way::Restore => Box::pin(run.restored(&mut player)).await,
        _ if has_log => Ok(run.judged(&mut player).await),
        _ => {
            let initial = servers::create(&from, &format!("{name}_initial"), dir).await;
            let verdict = Box::pin(run.snapshot_copied(&mut player, &initial)).await;
            servers::remove(&initial).await;
            verdict
        }
    };
    player.end().await;
    std::fs::write(dir.join("log"), player.told()).expect("writable");
    let giving_back = async {
        tokio::join!(
            servers.give_back(from, &run.source, stock_source),
            servers.give_back(to, &run.target, stock_target)
        )
    };
    timed("cleaning", Box::pin(giving_back)).await;
    Some(verdict.unwrap_or_else(|wrong| wrong))
}

fn choose_accounts(script: &Script, dir: &Path) {
    if script.environment.source != Source::Configured {
        accounts::use_profile(dir, Profile::ReadOnlySource);
    } else if script
        .steps
        .iter()
        .any(|step| step.when != When::Before && step.sql.contains("binlog_format"))
    {
        accounts::use_superuser(
            dir,
            "statements in the binlog need TRIGGER on all databases",
        );
    }
}

impl Run<'_> {
    fn command(&mut self, complete: bool) -> Sterna {
        self.count += 1;
        let state = self.dir.join("state").display().to_string();
        let urls = [self.url.as_str(), self.target_route.url.as_str()];
        let mut command = Sterna::new(&self.dir, &["clone", urls[0], urls[1]])
            .args(&["--state-dir", &state, "--progress", "plain"])
            .args(&["--partition-size", "16KiB"])
            .env("NO_COLOR", "1")
            .named(&format!("clone-{}", self.count));
        if self.script.way.follows() {
            command = command.args(&["--follow"]);
        }
        if self.script.way == Way::Apply && !self.more.iter().any(|arg| arg == "--drift") {
            command = command.args(&["--drift", "apply"]);
        }
        if self.drops() {
            command = command.args(&["--dropped", "drop"]);
        }
        if complete {
            command = command.args(&["--complete"]);
        }
        let once = std::mem::take(&mut self.once);
        let more: Vec<&str> = self.more.iter().chain(&once).map(String::as_str).collect();
        command.args(&more)
    }

    async fn judged(&mut self, player: &mut Player) -> Verdict {
        let stall = format!("{}=stall:{}", self.script.point, HELD.as_millis());
        let command = self.command(false).env("STERNA_FAULT", &stall);
        let mut job = command.env("STERNA_LOG", "warn").spawn();
        let words = ["fault point stalls", "in sync:"];
        timed("beginning", until(&mut job, &words, REACHED)).await;
        timed("live", player.all(&self.script.steps, When::Copying)).await;
        if self.source.kind == Kind::Sqlite {
            // A transaction whose BEGIN or COMMIT was rejected could hold SQLite's write lock
            // indefinitely.
            player.end().await;
        }
        let last = place::end(&self.source).await;
        // Unlogged changes have no log position, so only the job's output shows that they may have
        // followed verification.
        let was_proving = |word: &&str| job.err().contains(word);
        let is_late =
            self.script.has("not-logged") && ["Verifying", "Completed"].iter().any(was_proving);
        if self.script.way.follows() {
            let there = timed("copying", until(&mut job, &["in sync:"], HANGS)).await;
            if there == Seen::Nothing {
                return hang(job, "never in sync").await;
            }
            self.was_in_sync = there == Seen::Word;
            timed("live", player.all(&self.script.steps, When::Following)).await;
            player.end().await;
            timed("completing", complete(&job, &self.dir)).await;
        }
        player.end().await;
        let said = match self.see_through(job).await {
            Ok(said) => said,
            Err(verdict) => return verdict,
        };
        // A plain copy is consistent as of one position, which it reports.
        let shown = said.split_once("source as of ");
        let shown = shown.and_then(|(_, rest)| place::read(rest));
        if self.script.way == Way::Copy
            && (shown < last || is_late)
            && (self.stops.is_empty() || said.contains("NOT verified"))
        {
            return Verdict::Unsure;
        }
        timed("judging", self.compared(&said)).await
    }

    /// Waits for the job, following remedies and resuming it after each failure. Returns the output
    /// of the successful attempt.
    async fn see_through(&mut self, job: Running) -> Result<String, Verdict> {
        let mut said = timed("ending", ended(job)).await?;
        while said.0 != 0 {
            self.advised(&said).await?;
            let job = self.command(self.script.way.follows()).spawn();
            said = timed("again", ended(job)).await?;
        }
        Ok(said.1)
    }

    async fn compared(&mut self, said: &str) -> Verdict {
        self.drop_what_was_kept(said).await;
        let accepted = self.accepted();
        let mut found = dump::compare(&self.source, &self.target, &accepted, &self.dir).await;
        let told = told_by_now(said, self.script.way == Way::Apply);
        let is_told = |line: &String| told.iter().any(|name| names(line, name));
        found.definitions.retain(|line| !is_told(line));
        if !found.rows.is_empty() && !self.are_left_out(&accepted).await {
            return Verdict::Unsure;
        }
        let differs = !found.rows.is_empty() || !found.definitions.is_empty();
        if differs && self.is_told_by_verify().await {
            return Verdict::Unsure;
        }
        if !found.rows.is_empty() {
            return Verdict::Wrong("rows".to_owned(), found.rows.join("\n"));
        }
        if !found.definitions.is_empty() {
            let told = found.definitions.join("\n");
            return Verdict::Wrong("definitions".to_owned(), format!("{told}\n{said}"));
        }
        Verdict::Equal(self.stops.clone())
    }

    /// Returns whether the last remedy recopied only some tables and `sterna verify` finds
    /// differences. That remedy tells the user to check the other tables with `sterna verify`.
    async fn is_told_by_verify(&self) -> bool {
        if !self.stops.last().is_some_and(|stop| stop.contains(" -t ")) {
            return false;
        }
        let state = self.dir.join("others").display().to_string();
        let verify = Sterna::new(&self.dir, &["verify", &self.url, &self.target.url]);
        let said = verify.args(&["--state-dir", &state]).named("others");
        said.run().await.code == DIFFERS
    }

    /// Returns the columns (`table.column`) for which data loss was accepted.
    fn accepted(&self) -> Vec<String> {
        let pairs = self.more.windows(2).filter(|pair| pair[0] == "--accept");
        let columns = pairs.filter_map(|pair| pair[1].split_once(':'));
        columns.map(|(_, column)| column.to_owned()).collect()
    }

    /// Returns whether the comparison could exclude all accepted columns. It cannot exclude a
    /// column that was renamed.
    async fn are_left_out(&self, accepted: &[String]) -> bool {
        let mut known = Vec::new();
        for table in values::tables(&self.source, View::Meaning).await {
            let columns = table.columns.iter();
            known.extend(columns.map(|column| format!("{}.{}", table.name, column.name)));
        }
        let between_engines = self.source.kind != self.target.kind;
        accepted.is_empty() || between_engines && accepted.iter().all(|one| known.contains(one))
    }

    /// Returns whether the run uses `--dropped drop`, as half of the `--drift apply` runs do.
    fn drops(&self) -> bool {
        let seed = self.script.seed;
        self.script.way == Way::Apply && (seed / 48 + seed / 4).is_multiple_of(2)
    }

    /// Drops the target tables that Sterna retained after they were dropped on the source.
    async fn drop_what_was_kept(&self, said: &str) {
        let here = values::tables(&self.source, View::Meaning).await;
        // A restarted job has no record of the tables that the previous job created.
        let anew = self.stops.iter().any(|stop| stop.contains("recreate"));
        for table in values::tables(&self.target, View::Meaning).await {
            let is_kept = !here.iter().any(|own| own.name == table.name);
            let is_told = if self.drops() && !anew {
                said.contains(&format!("{} stays at the target", table.name))
            } else {
                said.contains(&table.name) || !self.stops.is_empty()
            };
            if is_kept && is_told {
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
    async fn advised(&mut self, (code, said): &(i32, String)) -> Result<(), Verdict> {
        let wrong = |what: &str| Err(Verdict::Wrong(what.to_owned(), said.clone()));
        let name = match code_in(said) {
            _ if *code > 128 && *code != 130 => return wrong("crash"),
            _ if said.contains("panicked") => return wrong("panic"),
            None => return wrong("no-code"),
            Some(name) if name == "ST9999" => return wrong(&name),
            // A verification failure is a bug in Sterna, unless only verification could detect the
            // change.
            Some(name) if name == "ST6001" && !self.has_unseen_changes(said) => {
                return wrong(&name);
            }
            Some(name) => name,
        };
        if self.stops.len() >= STOPS_MAX {
            return wrong("stops-for-ever");
        }
        let mut ways = ways_out(said);
        ways.retain(|(line, _)| !self.done.contains(line));
        // A problem with one table must not require copying all tables again.
        if self.was_in_sync {
            ways.retain(|(_, way)| !way.name().contains("recreate"));
        }
        if ways.is_empty() {
            return wrong(&format!("{name}-for-ever"));
        }
        // The seed selects the remedy, so that every remedy gets tested.
        let (line, mut way) = ways.swap_remove(self.script.seed as usize % ways.len());
        // The statements for several tables form one remedy.
        if let (Out::AtSource(sql), Kind::Postgres) = (&mut way, self.source.kind) {
            for (_, other) in &ways {
                if let Out::AtSource(more) = other {
                    sql.push_str(&format!("; {more}"));
                }
            }
        }
        self.stops.push(format!("{name} {}", way.name()));
        self.done.push(line);
        match way {
            // The source may have changed since the job stopped.
            Out::AtSource(sql) if self.source.kind == Kind::Postgres => {
                let sql = sql.replace("ALTER TABLE ", "ALTER TABLE IF EXISTS ");
                self.source.exec(&[sql]).await;
            }
            Out::AtSource(sql) if self.source.kind.is_mysql() => {
                if let Err(said) = self.source.says(&sql).await {
                    // The table, or the table that its foreign key references, has since been
                    // renamed.
                    let gone = ["doesn't exist", "errno: 150", "open the referenced table"];
                    assert!(gone.iter().any(|gone| said.contains(gone)), "{sql}: {said}");
                }
            }
            Out::AtSource(sql) => self.source.exec(&[sql]).await,
            Out::AtTarget(sql) => self.target.exec(&[sql]).await,
            Out::Repair(tables) => self.repaired(&tables).await,
            Out::With(options) => self.more.extend(options),
            Out::Once(options) => self.once = options,
            Out::Again => {}
        }
        Ok(())
    }
}

impl Run<'_> {
    /// Returns whether the run has changes that CDC cannot detect: those listed in
    /// docs/reference/ddl-statements.md, and cascades during a reload, which only `--drift apply`
    /// repairs automatically.
    fn has_unseen_changes(&self, said: &str) -> bool {
        let script = self.script;
        if script.way != Way::Apply && said.contains("no log has what foreign keys did") {
            return true;
        }
        script.has("not-logged") || (script.from == Kind::Sqlite && script.has("column-made-again"))
    }

    async fn repaired(&self, tables: &str) {
        let file = |name: &str| self.dir.join(name).display().to_string();
        let (plan, ends) = (file("repair.json"), [&self.source.url, &self.target.url]);
        let verify = ["verify", ends[0], ends[1], "-t", tables];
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
fn code_in(said: &str) -> Option<String> {
    let (_, rest) = said.split_once("error[")?;
    rest.split(']').next().map(str::to_owned)
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Seen {
    Word,
    End,
    Nothing,
}

/// Waits until stderr contains one of `words`, the process exits or the timeout expires.
async fn until(job: &mut Running, words: &[&str], most: Duration) -> Seen {
    let started = Instant::now();
    loop {
        let running = job.is_running();
        let said = job.err();
        if words.iter().any(|word| said.contains(word)) {
            return Seen::Word;
        }
        if !running {
            return Seen::End;
        }
        if started.elapsed() > most {
            return Seen::Nothing;
        }
        pause(Duration::from_millis(30)).await;
    }
}

async fn hang(mut job: Running, what: &str) -> Verdict {
    let said = format!("{}\n{}", job.out(), job.err());
    job.kill().await;
    Verdict::Wrong("hang".to_owned(), format!("{what}:\n{said}"))
}

/// Waits for the process to exit and returns its exit status and output.
async fn ended(mut job: Running) -> Result<(i32, String), Verdict> {
    match until(&mut job, &[], HANGS).await {
        Seen::End => {
            let finished = job.finish(HANGS).await;
            Ok((
                finished.code,
                format!("{}\n{}", finished.stdout, finished.stderr),
            ))
        }
        _ => Err(hang(job, "doesn't end").await),
    }
}

/// Runs `sterna complete` with the coordinator address that the job printed.
async fn complete(job: &Running, dir: &Path) {
    let said = job.err();
    let Some((_, rest)) = said.split_once("-C ") else {
        return;
    };
    let words: Vec<&str> = rest.split_whitespace().take(4).collect();
    if let [address, _, _, name] = words[..] {
        let args = ["-C", address, "complete", "-j", name.trim_matches('`')];
        // A failed job rejects the command; the job's own output gives the reason.
        Sterna::new(dir, &args).named("complete").run().await;
    }
}

impl Player {
    /// Formats the executed statements and their errors.
    fn told(&self) -> String {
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
