//! Performs a story's events with the commands that the manual describes.

use std::time::{Duration, Instant};

use serde_json::Value;
use test_support::test_env::{Database, Kind};
use test_support::wait::pause;
use test_support::workload::connection::DbSession;

use super::Run;
use super::job::{HANG_TIMEOUT, error_code, run_command};
use super::remedy_parser::{parse_remedies, parse_remedy};
use crate::oracle::application::last_transaction;
use crate::oracle::application_model::lost_index_sql;
use crate::oracle::{Checked, Oracle, query};
use crate::site::Side;
use crate::story::{Deployment, Event, Mode, Setup};

/// The exit status of a command that the job's present state does not allow.
pub const EXIT_WRONG_STATE: i32 = 7;
/// The exit status of a switch that was refused or rolled back.
const EXIT_NOT_SWITCHED: i32 = 13;
/// The time for which an idle job may refuse a switch because it has not yet noticed a failover.
const IDLE_DETECTION_MAX: Duration = Duration::from_secs(20);
/// Each poll starts processes and sessions, which compete with the job.
pub const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// The application writes once in each round for which a reader blocks a swap.
const READER_ROUNDS: u32 = 5;
const READER_ROUND: Duration = Duration::from_secs(2);

async fn open_reader(database: &Database) -> Result<DbSession, String> {
    let mut reader = DbSession::open(database).await?;
    reader.run("BEGIN").await?;
    reader.query_ints("SELECT count(*) FROM customer").await?;
    Ok(reader)
}

impl Run<'_> {
    /// Performs an event, and returns whether it took effect.
    pub(super) async fn perform(&mut self, event: Event) -> Checked<bool> {
        match event {
            Event::Backup => Box::pin(self.back_up()).await?,
            Event::RestorePoint => return Box::pin(self.mark_restore_point()).await,
            Event::ReplaceKey => Box::pin(self.replace_key()).await?,
            Event::Kill => self.job.kill().await,
            // After a cutover without reverse replication, nothing is left to operate.
            _ if !self.job.has_reverse => return Ok(false),
            Event::Deploy(_) if !self.replicates_deployments() => return Ok(false),
            Event::Deploy(deployment) => self.deploy(deployment).await?,
            Event::CatchUp => self.catch_up().await?,
            Event::Pause => {
                self.is_paused |= self.request(&["pause"]).await?;
                return Ok(self.is_paused);
            }
            Event::Reload => return Box::pin(self.reload()).await,
            Event::Resync => return self.request(&["resync"]).await,
            Event::Verify | Event::Repair if self.has_switched() => {
                // The write block protects the inactive side from damage.
                self.catch_up().await?;
                let verified = self.job.control(&["verify"]).await?;
                return match verified {
                    Some(output) if error_code(&output.stderr) == Some("ST6001") => {
                        Oracle::Dumps.reject("ST6001", output.to_string())
                    }
                    _ if event == Event::Repair && self.repairs_schema() => {
                        self.plan_repair().await?;
                        Box::pin(self.drop_index_and_repair()).await.map(|()| true)
                    }
                    _ => {
                        Ok(event == Event::Verify
                            && verified.is_some_and(|output| output.code == 0))
                    }
                };
            }
            Event::Verify => self.damage_and_verify().await?,
            Event::Repair => {
                self.damage_and_verify().await?;
                if self.repairs_schema() {
                    Box::pin(self.drop_index_and_repair()).await?;
                } else {
                    self.repair().await?;
                }
            }
            Event::Adopt => self.adopt().await?,
            Event::SourceFailover => Box::pin(self.fail_over(Side::Source)).await?,
            Event::TargetFailover => Box::pin(self.fail_over(Side::Target)).await?,
            Event::Cutover => return Box::pin(self.switch_to(Side::Target)).await,
            Event::Failback => return Box::pin(self.switch_to(Side::Source)).await,
        }
        Ok(true)
    }

    /// Runs a command that the job may refuse with an error code. Returns whether it succeeded.
    async fn request(&mut self, args: &[&str]) -> Checked<bool> {
        self.job.keep_running(self.sites.databases()).await?;
        Ok(self
            .job
            .control(args)
            .await?
            .is_some_and(|output| output.code == 0))
    }

    /// Repeats a command until it succeeds or the job exits, following the remedy of each refusal.
    /// Returns whether it succeeded.
    pub(super) async fn insist(&mut self, args: &[&str]) -> Checked<bool> {
        let started = Instant::now();
        loop {
            let mut args = args.to_vec();
            args.extend((args[0] == "cutover" && !self.job.has_reverse).then_some("--no-reverse"));
            let Some(output) = self.job.control(&args).await? else {
                return Ok(false);
            };
            let waits =
                started.elapsed() < HANG_TIMEOUT && parse_remedies(&output.stderr).is_empty();
            let may_lag = self.is_idle_after_failover() && started.elapsed() < IDLE_DETECTION_MAX;
            // The switch may be the first to notice that a retained table has changed, or that two
            // tables have exchanged their names.
            let exchange = Event::Deploy(Deployment::ExchangeTables);
            let has_found_table = (self.has_ddl_after_switch
                || self.passed.events.contains(&exchange))
                && output.stderr.contains("since the cutover began")
                && started.elapsed() < HANG_TIMEOUT;
            match output.code {
                0 => return Ok(true),
                EXIT_WRONG_STATE if waits => pause(POLL_INTERVAL).await,
                EXIT_NOT_SWITCHED if may_lag || has_found_table => pause(POLL_INTERVAL).await,
                _ => self.job.recover(&output, self.sites.databases()).await?,
            }
            Box::pin(self.wait_for_replication()).await?;
        }
    }

    fn is_idle_after_failover(&self) -> bool {
        let is_failover =
            |event: &Event| matches!(event, Event::SourceFailover | Event::TargetFailover);
        self.story.has(Setup::Idle) && self.passed.events.iter().any(is_failover)
    }

    /// Lets the job run until the inactive side has the application's writes so far.
    pub(super) async fn catch_up(&mut self) -> Checked {
        self.job.hold = None;
        if std::mem::take(&mut self.is_paused) {
            self.request(&["resume"]).await?;
        }
        Box::pin(self.wait_for_replication()).await?;
        self.job.record_in_sync();
        self.check_bystanders().await
    }

    /// Waits until every table of the inactive side is current. After a switch, `complete` does not
    /// wait for that, and a new table may not have been noticed yet.
    pub(super) async fn drain_reverse_replication(&mut self) -> Checked {
        let started = Instant::now();
        loop {
            let checked = self.check_application(!self.job.has_reverse).await;
            if checked.is_ok() || started.elapsed() > HANG_TIMEOUT {
                return checked;
            }
            pause(POLL_INTERVAL).await;
            self.catch_up().await?;
        }
    }

    async fn wait_for_replication(&mut self) -> Checked {
        let started = Instant::now();
        let written = self.application.suspend().await.acknowledged();
        loop {
            self.job.keep_running(self.sites.databases()).await?;
            if self.active == Side::Target && !self.job.has_reverse {
                return Ok(());
            }
            let mut status = self.job.status(None).await?;
            // After a switch, a job of its own replicates to the inactive side.
            let reverse = status["cutover"]["reverse"].clone();
            if let Some(name) = reverse["job"].as_str() {
                status = self.job.status(Some(name)).await?;
            }
            let inactive = self.sites.database(self.active.other());
            let warning = status["follow"]["warning"].as_str().unwrap_or_default();
            super::job::run_awaited_ddl(inactive, warning).await;
            if !reverse["failure"].is_null() {
                self.recover_reverse_replication(&reverse["failure"])
                    .await?;
            } else if (status["follow"]["in_sync"] == true || self.awaits_manual_reload(&status))
                && last_transaction(inactive)
                    .await
                    .is_ok_and(|count| count >= written)
                && !self.job.is_reloading(&status).await?
            {
                return Ok(());
            }
            if started.elapsed() > HANG_TIMEOUT {
                return Oracle::Remedies.reject("never in sync", format!("{status:#}"));
            }
            pause(POLL_INTERVAL + started.elapsed() / 10).await;
        }
    }

    /// Returns whether only tables that the user must reload keep the job from being in sync. The
    /// next switch or the completion prints that remedy.
    fn awaits_manual_reload(&self, status: &Value) -> bool {
        let tables = status["table_states"].as_object().into_iter().flatten();
        let mut unsynced = tables
            .filter(|(_, table)| table["in_sync"] == false)
            .peekable();
        unsynced.peek().is_some()
            && unsynced.all(|(_, table)| {
                // With `--drift apply`, a table is left to the user only after its reload has failed.
                (table["state"] == "new" || table["state"] == "suspended")
                    && (self.story.mode == Mode::Follow || table["reason"].is_string())
            })
    }

    /// Follows a remedy from the status, because `sterna clone` outlives its reverse replication.
    async fn recover_reverse_replication(&mut self, failure: &Value) -> Checked {
        let fixes = failure["fixes"].as_array().into_iter().flatten();
        let remedies = fixes
            .filter_map(Value::as_str)
            .filter_map(|line| Some((line.to_owned(), parse_remedy(line)?)));
        let code = format!("reverse {}", failure["code"].as_str().unwrap_or_default());
        let databases = [self.active, self.active.other()].map(|side| self.sites.database(side));
        self.job
            .follow_remedy(&code, remedies.collect(), &failure.to_string(), databases)
            .await
    }

    async fn deploy(&mut self, deployment: Deployment) -> Checked {
        self.has_ddl_after_switch |= self.has_switched();
        let mut writer = self.application.suspend().await;
        Box::pin(writer.deploy(self.story, deployment)).await
    }

    /// Damages target rows that the application never changes, and has `verify` plan their repair.
    async fn damage_and_verify(&mut self) -> Checked {
        if self.needs_repair {
            return Ok(());
        }
        let was_paused = self.is_paused;
        self.catch_up().await?;
        let target = self.sites.database(Side::Target).clone();
        let mut damage = vec!["UPDATE orders SET amount = 99 WHERE id = 1"];
        // During CDC, `repair` refuses a table that has no key and unknown ownership.
        if self.story.has(Setup::KeylessTable) && !self.story.has(Setup::Append) {
            damage.push("DELETE FROM visit WHERE page = -1");
        }
        target.exec(&damage).await;
        self.needs_repair = true;
        self.plan_repair().await?;
        self.is_paused = was_paused && self.request(&["pause"]).await?;
        self.keep_writing().await
    }

    /// Reloads a table. In every other story, a reader of the old copy blocks the first attempts of the swap.
    async fn reload(&mut self) -> Checked<bool> {
        self.has_ddl_after_switch |= self.has_switched();
        let table = format!("{}customer", self.story.table_prefix());
        let inactive = self.sites.database(self.active.other()).clone();
        let mut reader = None;
        if self.story.seed.is_multiple_of(2) && inactive.kind != Kind::Sqlite {
            // The copy may not have created the table yet.
            reader = open_reader(&inactive).await.ok();
        }
        let is_requested = self.request(&["reload", "-t", &table]).await?;
        if let Some(reader) = reader {
            for _ in 0..READER_ROUNDS {
                self.keep_writing().await?;
                pause(READER_ROUND).await;
            }
            reader.close().await;
        }
        Ok(is_requested)
    }

    async fn plan_repair(&mut self) -> Checked {
        let _ = std::fs::remove_file(self.dir.join("repair.json"));
        let verified = self
            .job
            .control(&["verify", "--plan", "repair.json"])
            .await?;
        match verified {
            Some(output) if output.code == 0 && self.is_damaged().await => {
                Oracle::Dumps.reject("damage not found", output.to_string())
            }
            _ => Ok(()),
        }
    }

    async fn is_damaged(&self) -> bool {
        let mut sql = "SELECT COUNT(*) FROM orders WHERE id = 1 AND amount = 0".to_owned();
        if self.story.has(Setup::KeylessTable) {
            sql += " AND -1 IN (SELECT page FROM visit)";
        }
        query(self.sites.database(Side::Target), &sql).await != Ok(vec![vec![1]])
    }

    /// Returns whether a `Repair` includes the schema. Reverse replication creates indexes only if it
    /// replicates schema changes, which a column that only the target has prevents.
    fn repairs_schema(&self) -> bool {
        let compares_only_rows =
            self.story.keeps_target_tables() && self.story.from != self.story.to;
        self.story.has(Setup::LostIndex)
            && !compares_only_rows
            && self.replicates_ddl()
            && !(self.has_switched() && self.story.has(Setup::TargetColumn))
    }

    async fn lacks_index(&self) -> bool {
        let inactive = self.sites.database(self.active.other());
        let [count, _] = lost_index_sql(inactive.kind);
        query(inactive, count).await != Ok(vec![vec![1]])
    }

    async fn drop_index_and_repair(&mut self) -> Checked {
        // A failover since the verification may already have lost the index.
        if !self.lacks_index().await {
            let inactive = self.sites.database(self.active.other());
            let [_, drop_index] = lost_index_sql(inactive.kind);
            inactive.exec(&[drop_index]).await;
        }
        self.needs_repair = false;
        self.run_repair_plan(true).await
    }

    /// Runs the pending repair plan, if any.
    pub(super) async fn repair(&mut self) -> Checked {
        if !std::mem::take(&mut self.needs_repair) {
            return Ok(());
        }
        self.run_repair_plan(false).await
    }

    /// Runs `repair.json`. If later events have outdated it, `verify` writes a new plan.
    async fn run_repair_plan(&mut self, with_schema: bool) -> Checked {
        let mut args = vec!["repair", "--plan", "repair.json"];
        args.extend(with_schema.then_some("--schema"));
        let mut output = String::new();
        for _ in 0..3 {
            let repair = self.job.command(&args);
            // The repair meets the backlog of a job that resumes after a pause or a kill.
            let (repaired, caught_up) =
                tokio::join!(Box::pin(run_command(repair)), Box::pin(self.catch_up()));
            let repaired = caught_up.and(repaired)?;
            output = repaired.to_string();
            let lacks_index = with_schema && self.lacks_index().await;
            if lacks_index && repaired.code == 0 {
                return Oracle::Dumps.reject("index not restored", output);
            }
            if !lacks_index && !self.is_damaged().await {
                return self.check_bystanders().await;
            }
            if repaired.stderr.contains("its reload failed") {
                Box::pin(self.job.recover(&repaired, self.sites.databases())).await?;
            }
            self.catch_up().await?;
            self.plan_repair().await?;
        }
        Oracle::Remedies.reject("repair fails", output)
    }

    async fn adopt(&mut self) -> Checked {
        self.catch_up().await?;
        self.job.kill().await;
        std::fs::remove_dir_all(self.dir.join("state")).expect("the job has a state directory");
        let drop_metadata = match self.story.to {
            Kind::Postgres => "DROP SCHEMA sterna CASCADE",
            Kind::Mariadb | Kind::Mysql9 => "DROP DATABASE sterna",
            Kind::Sqlite => "",
        };
        self.sites
            .database(Side::Target)
            .exec(&[drop_metadata])
            .await;
        self.job.adopt_on_next_start();
        self.job.start();
        self.job.wait_for(&["to control this job"]).await.map(drop)
    }

    async fn fail_over(&mut self, side: Side) -> Checked {
        let mut writer = self.application.suspend().await;
        let kept = writer.acknowledged();
        if self.story.has(Setup::LaggingReplica) {
            self.sites.site(side).stop_replica().await;
            writer.write(5).await?;
        }
        writer.disconnect().await;
        let site = self.sites.site(side);
        site.fail_over().await;
        // What the failover itself loses is not Sterna's fault.
        if side == self.active {
            writer.move_to(&site.database, kept).await?;
        }
        for bystander in std::mem::take(&mut self.bystanders) {
            let may_be_lost = bystander.side == side
                && bystander.needs_copy
                && self.story.has(Setup::LaggingReplica);
            if !may_be_lost || bystander.check(&site.database).await.is_ok() {
                self.bystanders.push(bystander);
            }
        }
        site.reconnect();
        if !self.application.is_running() {
            return Ok(());
        }
        // The new server's transactions must outnumber the lost ones, which the other side may have.
        writer.write(6).await
    }

    async fn check_deferred_table(&self, setup: Setup, sql: &str) -> Checked {
        if !self.story.has(setup) {
            return Ok(());
        }
        let [source, target] = self.sites.databases();
        let (source, target) = (query(source, sql).await, query(target, sql).await);
        if source.is_err() || source != target {
            return Oracle::Application.reject("rows", format!("{sql}: {source:?}, {target:?}"));
        }
        Ok(())
    }

    /// Cuts over or fails back, and moves the application.
    async fn switch_to(&mut self, side: Side) -> Checked<bool> {
        if self.active == side || (side == Side::Source && !self.job.has_reverse) {
            return Ok(false);
        }
        self.repair().await?;
        self.catch_up().await?;
        self.sites.site(side).discard_replica().await;
        self.application.suspend().await.is_switching = true;
        let (verb, name) = if side == Side::Target {
            ("cutover", "target")
        } else {
            ("reverse", "source")
        };
        while !self.insist(&[verb, "--wait"]).await? {
            self.wait_for_replication().await?;
        }
        for (setup, sql) in [
            (
                Setup::DeferredTable,
                "SELECT id, items FROM basket ORDER BY id",
            ),
            (Setup::DecimalCascade, "SELECT id FROM offer ORDER BY id"),
        ] {
            self.check_deferred_table(setup, sql).await?;
        }
        self.job.check_hook_calls(name)?;
        self.active = side;
        self.has_ddl_after_switch = false;
        let mut writer = self.application.suspend().await;
        // If the old side still accepts this write, the new side lacks it.
        writer.write(1).await?;
        writer.is_switching = false;
        let acknowledged = writer.acknowledged();
        writer
            .move_to(self.sites.database(side), acknowledged)
            .await?;
        Ok(true)
    }
}
