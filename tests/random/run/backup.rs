//! Backups of the source during a story, and their restore to a moment or to the final state.

use std::ops::Range;
use std::time::{Duration, SystemTime};

use test_support::accounts;
use test_support::test_env::{Database, Kind};
use test_support::wait::pause;

use super::Run;
use super::job::{Job, error_code, run_command};
use super::verdict::Comparison;
use crate::oracle::application::last_transaction;
use crate::oracle::dumps::Dump;
use crate::oracle::report_notes::reported_copy_time;
use crate::oracle::{
    Checked, Oracle, application_model, bystanders, counters, masks, optional_tables, query,
};
use crate::site::{Side, Site};
use crate::story::{Event, Setup, satisfies};

/// Errors by which Sterna asks for a full backup: DDL, a lost or foreign log, and changes or tables
/// that the log does not cover.
const NEEDS_FULL_BACKUP: [&str; 5] = ["ST2005", "ST2012", "ST2013", "ST2014", "ST2015"];
/// The stories in which the manual allows periods that cannot be restored.
const HAS_GAPS: &str = "alter-table|add-table|drop-table|recreate-table|drop-sequence|random-ddl|\
    replace-key|source-failover|cutover";
/// The child of [`Setup::ExternalParent`]. MariaDB does not log its cascades, so every backup copies
/// the table, and a restore uses the last copy before the restore point.
const RECOPIED_TABLE: &str = "coupon";

#[derive(Default)]
pub struct Backups {
    has_chain: bool,
    /// Whether a backup could not continue its chain.
    has_gap: bool,
    restore_point: Option<(SystemTime, SourceState)>,
    /// When the last backup that copied [`RECOPIED_TABLE`] ran, and the source's dump at its end.
    last_copy: Option<(Range<SystemTime>, Dump)>,
}

struct SourceState {
    dump: Dump,
    transactions: usize,
    /// The period of the backup that supplies the rows of [`RECOPIED_TABLE`].
    copy_period: Option<Range<SystemTime>>,
}

impl Run<'_> {
    fn archive_url(&self) -> String {
        format!("file://{}", self.dir.join("archive").display())
    }

    /// Continues the chain, or else starts one, or else takes a backup without a chain. A schedule
    /// that has started must continue by itself.
    pub(super) async fn back_up(&mut self) -> Checked {
        let story = self.story;
        let attempts: &[&[&str]] = match (story.has(Setup::ScheduledBackup), self.backups.has_chain)
        {
            _ if !story.has_log() || !story.has_event(Event::Backup) => &[&[]],
            (true, true) => &[&["--full-every=7d"]],
            (true, false) => &[&["--full-every=7d"], &[]],
            (false, true) => &[&["--since=latest"], &["--keep-log"], &[]],
            (false, false) => &[&["--keep-log"], &[]],
        };
        // SQLite can be backed up only while it is idle.
        let _idle = match story.from {
            Kind::Sqlite => Some(self.application.suspend().await),
            _ => None,
        };
        let (archive, source) = (self.archive_url(), self.sites.site(Side::Source));
        source.catch_up_standby().await;
        let mut failure = String::new();
        for options in attempts {
            let mut create = vec!["backup", "create", &source.url, &archive];
            create.extend(*options);
            create.extend(
                story
                    .has(Setup::SmallPartitions)
                    .then_some("--partition-size=16KiB"),
            );
            let began = SystemTime::now();
            let backup = run_command(self.job.command(&create)).await?;
            if backup.code == 0 {
                self.backups.has_chain = !options.is_empty();
                let is_recopied = story.has(Setup::ExternalParent) && story.from == Kind::Mariadb;
                if is_recopied && story.has_event(Event::RestorePoint) {
                    let period = began..SystemTime::now();
                    // The table changes only between events.
                    let dump = self.dump_source("backup.dump").await;
                    self.backups.last_copy = Some((period, dump));
                }
                return Ok(());
            }
            failure = backup.stderr;
            if !error_code(&failure).is_some_and(|code| NEEDS_FULL_BACKUP.contains(&code)) {
                break;
            }
            self.backups.has_gap = true;
        }
        let code = error_code(&failure).unwrap_or_default();
        Oracle::Remedies.reject(format!("backup {code}"), &failure)
    }

    /// Replaces a primary key and takes a backup. The application waits meanwhile, because the manual
    /// allows PostgreSQL to reject its updates until that backup.
    pub(super) async fn replace_key(&mut self) -> Checked {
        let _idle = self.application.suspend().await;
        let source = self.sites.database(Side::Source);
        source.exec(&[optional_tables::REPLACE_KEY]).await;
        Box::pin(self.back_up()).await
    }

    async fn source_state(&self, file: &str) -> SourceState {
        let transactions = last_transaction(self.sites.database(Side::Source)).await;
        SourceState {
            dump: self.dump_source(file).await,
            transactions: transactions.expect("the source has a journal"),
            copy_period: None,
        }
    }

    /// Records the source's state at a whole second in which nothing is written, because the binlog
    /// has no finer timestamps.
    pub(super) async fn mark_restore_point(&mut self) -> Checked<bool> {
        if !self.backups.has_chain || self.active != Side::Source {
            return Ok(false);
        }
        let _idle = self.application.suspend().await;
        let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
        let time = SystemTime::UNIX_EPOCH + Duration::from_secs(now.as_secs() + 1);
        let mut state = self.source_state("moment.dump").await;
        if let Some((period, dump)) = &self.backups.last_copy {
            state.dump.replace_rows(RECOPIED_TABLE, dump);
            state.copy_period = Some(period.clone());
        }
        self.backups.restore_point = Some((time, state));
        let end = time + Duration::from_millis(1_050);
        pause(end.duration_since(SystemTime::now()).unwrap_or_default()).await;
        Ok(true)
    }

    /// Takes a last backup, and restores the restore point and the final state.
    pub(super) async fn restore_and_judge(&mut self) -> Checked {
        self.back_up().await?;
        if let Some((time, state)) = self.backups.restore_point.take() {
            let url = format!(
                "{}?to-time={}",
                self.archive_url(),
                humantime::format_rfc3339(time)
            );
            let may_refuse = self.backups.has_gap || satisfies(&self.story.labels(), HAS_GAPS);
            match Box::pin(self.restore("moment", &url, &state)).await {
                Err(refusal) if may_refuse && refusal.symptom == "ST5003 dead end" => {
                    self.passed
                        .events
                        .retain(|event| *event != Event::RestorePoint);
                }
                result => result?,
            }
        }
        let state = self.source_state("latest.dump").await;
        Box::pin(self.restore("latest", &self.archive_url(), &state)).await?;
        if self.story.has(Setup::RestoreBeside) {
            Box::pin(self.restore_beside_source(state.transactions)).await?;
        }
        Ok(())
    }

    /// Restores the last backup, which has that many transactions, into other schemas of the source
    /// database. The original tables have newer rows by then, and must not change.
    async fn restore_beside_source(&self, transactions: usize) -> Checked {
        let source = self.sites.database(Side::Source);
        let mut writer = self.application.suspend().await;
        Box::pin(writer.write(5)).await?;
        source.exec(&["INSERT INTO season VALUES (2)"]).await;
        let before = self.dump_source("original-before.dump").await;
        source.exec(&["CREATE SCHEMA past"]).await;
        let (archive, url) = (self.archive_url(), format!("{}?schema=past", source.url));
        let new_job = |name: &str| {
            let dir = self.dir.join(name);
            std::fs::create_dir(&dir).expect("writable");
            Job::new(self.story, &dir, [archive.as_str(), url.as_str()])
        };
        // A user forgets to map the schema of the partition. Sterna may refuse, but must do no harm.
        let recreate = "--target-mode=recreate";
        let unmapped = ["clone", archive.as_str(), url.as_str(), recreate];
        let unmapped = new_job("unmapped").command(&unmapped);
        Box::pin(run_command(unmapped)).await?;
        let mut job = new_job("beside");
        job.options = vec![
            recreate.to_owned(),
            "--map-schema=cold=past_cold".to_owned(),
        ];
        let output = Box::pin(job.run_to_end([source, source])).await?;
        let sql = "SELECT (SELECT COUNT(*) FROM past.journal), (SELECT COUNT(*) FROM past.season)";
        let found = query(source, sql).await;
        if found != Ok(vec![vec![transactions as i64, 1]]) {
            return Oracle::Dumps.reject("restored rows", format!("{sql}: {found:?}\n{output}"));
        }
        source.exec(&["DROP SCHEMA past, past_cold CASCADE"]).await;
        let after = self.dump_source("original-after.dump").await;
        let mut comparison = Comparison::new(&before, &after, &job);
        comparison.ignore_sterna_objects();
        comparison.judge("original ", &output, false).map(drop)
    }

    /// Prepares what a restore must not harm on its server, and gives `job` the story's options.
    async fn prepare_restore(&self, job: &mut Job<'_>, target: &Database) -> Checked {
        for bystander in bystanders::of_restore(self.story) {
            bystander.create(target).await?;
        }
        if self.story.has(Setup::ExistingRoles) {
            job.options.push("--grants".to_owned());
        }
        if self.story.has(Setup::Counters) {
            counters::create_on_target(target).await;
            job.options.push("--target-mode=recreate".to_owned());
        }
        if self.story.has(Setup::MaskedKey) {
            job.use_job_file("", "");
        }
        Ok(())
    }

    /// Requires that a restore has exposed nothing, started nothing and reset no counter.
    async fn check_restore_is_harmless(&self, target: &Database) -> Checked {
        for bystander in bystanders::of_restore(self.story) {
            bystander.check(target).await?;
        }
        if self.story.has(Setup::MaskedKey) {
            masks::check([self.sites.database(Side::Source), target]).await?;
        }
        if self.story.has(Setup::Counters) {
            counters::check(target, true).await?;
        }
        Ok(())
    }

    async fn restore(&mut self, name: &str, url: &str, expected: &SourceState) -> Checked {
        let dir = self.dir.join(name);
        std::fs::create_dir(&dir).expect("writable");
        if self.story.has(Setup::Superuser) {
            accounts::use_superuser(&dir, "the story has drawn it");
        }
        let site = Site::open(self.story, Side::Target, &dir.join("restored.db")).await;
        let mut job = Job::new(self.story, &dir, [url, &site.url]);
        let judged = async {
            Box::pin(self.prepare_restore(&mut job, &site.database)).await?;
            let output = job
                .run_to_end([self.sites.database(Side::Source), &site.database])
                .await?;
            Box::pin(self.check_restore_is_harmless(&site.database)).await?;
            let writer = self.application.suspend().await;
            writer.check(&site.database, expected.transactions).await?;
            // Restored tables use InnoDB.
            let (from, to) = (self.story.from, self.story.to);
            if self.story.has(Setup::DeferredTable) && from.is_mysql() && from == to {
                let engine = application_model::basket_engine(self.story);
                let alter = format!("ALTER TABLE basket {engine}");
                site.database.exec(&[alter]).await;
            }
            let restored = Dump::take(&site.database, from, &dir.join("dump")).await;
            if self.story.has(Setup::WriteAfterRestore) {
                Box::pin(writer.continue_on_copy(&site.database, expected.transactions)).await?;
            }
            let mut comparison = Comparison::new(&expected.dump, &restored, &job);
            comparison.ignore_json_notation(self.story);
            comparison.ignore_counters_and_masks(self.story);
            // Most restores have no `--grants`, and all omit keys to absent databases.
            comparison.ignore_definitions(&["GRANT ", "dba_crm"]);
            if let Some(period) = &expected.copy_period
                && !reported_copy_time(&output, RECOPIED_TABLE)
                    .is_some_and(|time| period.contains(&time))
            {
                return Oracle::Dumps.reject(
                    "restored copy time",
                    format!("expected {period:?}: {output}"),
                );
            }
            comparison.ignore_sterna_objects();
            // A sequence's value is not in the log, so it need only be past its column's values.
            if self.story.has_event(Event::Backup) {
                comparison.ignore_definitions(&["SEQUENCE SET"]);
            }
            comparison.judge("restored ", &output, false)
        };
        let inconclusive = Box::pin(judged).await;
        site.close().await;
        self.passed.stops.extend(job.stops);
        self.passed.inconclusive = self.passed.inconclusive.or(inconclusive?);
        Ok(())
    }
}
