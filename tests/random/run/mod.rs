//! Plays one story on real servers: sets up both sides, runs the job beside the application,
//! performs the steps, and has the oracles judge. The run's directory receives a `log` of all steps.

mod backup;
mod events;
mod group;
pub mod job;
mod remedy_parser;
mod script_executor;
mod verdict;

use std::io::Write;
use std::path::Path;
use std::time::SystemTime;

use test_support::accounts::{self, Profile};
use test_support::oracle::active_record;
use test_support::processes::fault_hold::FaultHold;
use test_support::test_env::{Database, Kind};

use self::backup::Backups;
use self::job::Job;
use self::script_executor::ScriptExecutor;
use crate::oracle::application::Application;
use crate::oracle::application_model::{self, Shop};
use crate::oracle::bystanders::{self, Bystander};
use crate::oracle::{Checked, behavior, counters, masks};
use crate::site::{Side, Site};
use crate::story::{Event, Mode, Setup, Stage, Step, Story, label};

/// What happened in a run that no oracle rejected.
#[derive(Debug, Default)]
pub struct Passed {
    /// The events that took effect. Sterna may refuse one, such as a reload during the copy.
    pub events: Vec<Event>,
    /// The error code and the remedy of each stop.
    pub stops: Vec<String>,
    /// Why the random tables could not be compared, if so.
    pub inconclusive: Option<&'static str>,
}

struct Sites([Site; 2]);

impl Sites {
    fn site(&mut self, side: Side) -> &mut Site {
        &mut self.0[side as usize]
    }

    fn database(&self, side: Side) -> &Database {
        &self.0[side as usize].database
    }

    fn databases(&self) -> [&Database; 2] {
        self.0.each_ref().map(|site| &site.database)
    }
}

struct Run<'a> {
    story: &'a Story,
    dir: &'a Path,
    sites: Sites,
    active: Side,
    job: Job<'a>,
    is_paused: bool,
    /// Whether the schema has changed since the last cutover or failback.
    has_ddl_after_switch: bool,
    /// Whether the target has damaged rows, for which `repair.json` was written.
    needs_repair: bool,
    application: Application,
    /// The bystanders that exist, and how often their owners have written.
    bystanders: Vec<Bystander>,
    bystander_writes: usize,
    backups: Backups,
    passed: Passed,
}

pub async fn run_story(story: &Story, dir: &Path) -> Checked<Passed> {
    story.write(&dir.join("story.json"));
    log(dir, &story.outline());
    if story.has_several_databases() {
        return Box::pin(group::run_story(story, dir)).await;
    }
    accounts::use_profile(dir, account_profile(story));
    let source = Box::pin(Site::open(story, Side::Source, &dir.join("source.db"))).await;
    let target = Box::pin(Site::open(story, Side::Target, &dir.join("target.db"))).await;
    let shop = Box::pin(create_tables(story, &source.database, &target.database)).await;
    let mut target_url = target.url.clone();
    if story.has(Setup::KeepEngine) {
        target_url.push(if target.url.contains('?') { '&' } else { '?' });
        target_url.push_str("storage-engine=keep");
    }
    let mut run = Run {
        story,
        dir,
        job: Job::new(story, dir, [&source.url, &target_url]).configured(),
        application: Application::new(&source.database, shop, story.seed),
        sites: Sites([source, target]),
        active: Side::Source,
        is_paused: false,
        has_ddl_after_switch: false,
        needs_repair: false,
        bystanders: Vec::new(),
        bystander_writes: 0,
        backups: Backups::default(),
        passed: Passed::default(),
    };
    let verdict = Box::pin(run.play()).await;
    log(dir, "end");
    run.job.kill().await;
    let writes = run.application.stop().await;
    for site in run.sites.0 {
        Box::pin(site.close()).await;
    }
    run.passed.stops.extend(run.job.stops);
    verdict.and(writes).map(|()| run.passed)
}

fn log(dir: &Path, line: &str) {
    let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
    let file = std::fs::File::options()
        .append(true)
        .create(true)
        .open(dir.join("log"));
    let written = file.and_then(|mut file| writeln!(file, "{:.2} {line}", now.as_secs_f64()));
    written.expect("writable");
}

fn account_profile(story: &Story) -> Profile {
    let mut live = story
        .statements()
        .filter(|(stage, _)| *stage != Stage::Before);
    if story.has(Setup::Superuser) {
        Profile::Superuser("the story has drawn it")
    } else if story.has_any(&[Setup::StockSource, Setup::StandbySource]) {
        Profile::ReadOnlySource
    } else if live.any(|(_, statement)| statement.sql.contains("binlog_format")) {
        Profile::Superuser("statements in the binlog need TRIGGER on all databases")
    } else if story.has_event(Event::Cutover) {
        Profile::Cutover
    } else {
        Profile::Migration
    }
}

/// Creates the application's tables on the source and, for a target mode, on the target.
async fn create_tables(story: &Story, source: &Database, target: &Database) -> Shop {
    let (shop, rows) = Shop::initial(story);
    let mut sql = application_model::schema(story, story.from);
    sql.extend(rows);
    sql.extend(
        application_model::objects(story)
            .into_iter()
            .map(String::from),
    );
    source.exec(&sql).await;
    if story.has_any(&[Setup::Recreate, Setup::Truncate, Setup::Append]) {
        let mut sql = application_model::schema(story, story.to);
        if story.has(Setup::RenameRule) {
            sql.push("ALTER TABLE orders RENAME COLUMN note TO remark".to_owned());
        }
        if !story.has(Setup::Append) {
            sql.push("INSERT INTO customer (id, code, balance) VALUES (-1, -1, 0)".to_owned());
        }
        target.exec(&sql).await;
        if story.has(Setup::Counters) {
            Box::pin(counters::create_on_target(target)).await;
        }
    }
    if story.has(Setup::Counters) {
        Box::pin(counters::create_on_source(source)).await;
    }
    Box::pin(behavior::create(story, source, target)).await;
    if story.has(Setup::MaskedKey) {
        Box::pin(masks::create(source)).await;
    }
    shop
}

impl Run<'_> {
    async fn play(&mut self) -> Checked {
        let story = self.story;
        self.create_bystanders(false).await?;
        Box::pin(self.play_stage(Stage::Before)).await?;
        self.sites.site(Side::Source).catch_up_standby().await;
        match story.mode {
            Mode::Copy => Box::pin(self.play_copy()).await,
            Mode::Follow | Mode::Apply => Box::pin(self.play_cdc()).await,
            Mode::Restore => {
                self.application.start();
                Box::pin(self.play_stage(Stage::Copying)).await?;
                Box::pin(self.play_stage(Stage::Following)).await?;
                self.application.stop().await?;
                Box::pin(self.restore_and_judge()).await?;
                self.check_bystanders().await
            }
        }
    }

    /// Starts the job and plays the steps for which it waits at its fault point.
    async fn play_copying_stage(&mut self) -> Checked {
        self.job.hold = Some(FaultHold::new());
        self.job.start();
        // Some jobs never reach their fault point.
        self.job
            .wait_for(&["fault point stalls", "in sync:"])
            .await?;
        if self.story.has(Setup::LaggingReplica) && self.story.has_event(Event::TargetFailover) {
            self.sites.site(Side::Target).stop_replica().await;
        }
        Box::pin(self.play_stage(Stage::Copying)).await
    }

    /// Plays the steps that follow the first catch-up. An idle application resumes after the last.
    async fn play_following_stage(&mut self) -> Checked {
        let is_idle = self.story.has(Setup::Idle);
        if is_idle {
            self.application.stop().await?;
            Box::pin(self.catch_up()).await?;
        }
        Box::pin(self.play_stage(Stage::Following)).await?;
        if is_idle {
            self.application.start();
            Box::pin(self.keep_writing()).await?;
        }
        Ok(())
    }

    async fn play_copy(&mut self) -> Checked {
        let initial = self.dump_source("initial.dump").await;
        if self.story.from != Kind::Sqlite {
            self.application.start();
        }
        self.play_copying_stage().await?;
        self.keep_writing().await?;
        self.application.stop().await?;
        // A job that can replay the log must include the writes that ended while it was held.
        let is_final = self.job.hold.take().is_some() && self.story.has_log();
        let output = self.job.run_to_end(self.sites.databases()).await?;
        let is_final = is_final && !output.contains("snapshot");
        Box::pin(self.judge(&output, (!is_final).then_some(initial))).await
    }

    async fn play_cdc(&mut self) -> Checked {
        self.application.start();
        self.play_copying_stage().await?;
        self.catch_up().await?;
        self.create_bystanders(true).await?;
        self.keep_writing().await?;
        Box::pin(self.play_following_stage()).await?;
        self.repair().await?;
        self.application.stop().await?;
        self.catch_up().await?;
        let complete: &[&str] = if self.has_switched() {
            self.drain_reverse_replication().await?;
            &["complete", "--lift"]
        } else {
            &["complete"]
        };
        self.insist(complete).await?;
        self.job.options.push("--complete".to_owned());
        let output = self.job.run_to_end(self.sites.databases()).await?;
        let has_failed_back = self.has_switched() && self.active == Side::Source;
        if !has_failed_back {
            self.job.repeat_command().await?;
        }
        let active = if has_failed_back {
            Side::Source
        } else {
            Side::Target
        };
        active_record::remove(self.sites.database(active)).await;
        if self.story.has_event(Event::Backup) {
            Box::pin(self.restore_and_judge()).await?;
        }
        Box::pin(self.judge(&output, None)).await
    }

    async fn play_stage(&mut self, stage: Stage) -> Checked {
        let steps = self.story.steps.iter().filter(|step| step.0 == stage);
        let mut executor = ScriptExecutor::new(self.sites.database(self.active));
        for (_, step) in steps {
            match step {
                Step::Sql(statement) if self.replicates_ddl() => {
                    // Schema changes run in session 0.
                    self.has_ddl_after_switch |= self.has_switched() && statement.session == 0;
                    let result = Box::pin(executor.run(statement)).await;
                    let (session, sql) = (statement.session, &statement.sql);
                    log(self.dir, &format!("session {session}: {sql}: {result:?}"));
                }
                Step::Sql(_) => {}
                Step::Event(event) => {
                    executor.close_sessions().await;
                    log(self.dir, &label(event));
                    if Box::pin(self.perform(*event)).await? {
                        self.passed.events.push(*event);
                    }
                    self.keep_writing().await?;
                    executor = ScriptExecutor::new(self.sites.database(self.active));
                }
            }
        }
        executor.close_sessions().await;
        Ok(())
    }

    fn has_switched(&self) -> bool {
        self.passed.events.contains(&Event::Cutover)
    }

    /// Returns whether the manual allows the application's deployments on the active side.
    fn replicates_deployments(&self) -> bool {
        let translates_ddl = "apply !same-engine !from-sqlite !to-sqlite !rules !truncate";
        self.replicates_ddl() || crate::story::satisfies(&self.story.labels(), translates_ddl)
    }

    /// Returns whether any DDL of the source's engine may run on the active side. After a cutover,
    /// that needs one engine and no rule but renames.
    fn replicates_ddl(&self) -> bool {
        let story = self.story;
        !self.has_switched()
            || story.from == story.to
                && !story.has_any(&[Setup::RowFilter, Setup::MaskRule])
                && self.job.has_reverse
    }

    /// Makes sure that every event is followed by writes, however fast the story proceeds.
    async fn keep_writing(&mut self) -> Checked {
        if !self.application.is_running() {
            return Ok(());
        }
        self.application.suspend().await.write(5).await?;
        // At its fault point, the job may hold locks that it otherwise releases at once.
        if self.job.hold.is_none() {
            self.bystander_writes += 1;
            if self.story.has(Setup::DeferredTable) {
                let write = application_model::basket_write(self.bystander_writes);
                self.sites.database(self.active).exec(&write).await;
            }
            if self.story.has(Setup::Conversions) {
                behavior::write(self.sites.database(self.active), self.bystander_writes).await;
            }
            if self.story.has(Setup::MaskedKey) {
                masks::write(self.sites.database(self.active), self.bystander_writes).await;
            }
            if self.story.has(Setup::DecimalCascade) {
                let write = application_model::offer_write(self.bystander_writes);
                self.sites.database(self.active).exec(&write).await;
            }
            for bystander in &self.bystanders {
                let database = self.sites.database(bystander.side);
                bystander.write(database, self.bystander_writes).await?;
            }
        }
        Ok(())
    }

    async fn create_bystanders(&mut self, after_copy: bool) -> Checked {
        let all = bystanders::of_story(self.story).into_iter();
        for bystander in all.filter(|bystander| bystander.needs_copy == after_copy) {
            bystander
                .create(self.sites.database(bystander.side))
                .await?;
            self.bystanders.push(bystander);
        }
        Ok(())
    }

    async fn check_bystanders(&self) -> Checked {
        for bystander in &self.bystanders {
            bystander.check(self.sites.database(bystander.side)).await?;
        }
        Ok(())
    }
}
