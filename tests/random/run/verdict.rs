//! Applies the oracles to the databases after a job has ended, and states every difference that the
//! manual allows.

use test_support::oracle::row_diff::{self, CompareMode};
use test_support::test_env::Kind;

use super::Run;
use super::job::Job;
use crate::oracle::application::last_transaction;
use crate::oracle::dumps::{Dump, DumpDifferences};
use crate::oracle::report_notes::{mentions_object, unmigrated_object_names};
use crate::oracle::{
    Checked, Oracle, application_model, behavior, counters, masks, optional_tables, query,
};
use crate::site::Side;
use crate::story::{Deployment, Event, Mode, Setup, Story};

/// The differences between two dumps that are not yet explained.
pub struct Comparison {
    found: DumpDifferences,
    ignores_all_losses: bool,
}

impl Comparison {
    pub fn new(source: &Dump, target: &Dump, job: &Job) -> Comparison {
        let accepted = job.accepted_columns();
        Comparison {
            found: source.compare(target, &accepted),
            ignores_all_losses: accepted.iter().all(|column| source.can_ignore(column)),
        }
    }

    pub fn ignore_definitions(&mut self, texts: &[&str]) {
        self.found
            .definitions
            .retain(|line| !texts.iter().any(|text| line.contains(text)));
    }

    /// Ignores the objects of a backup chain or of a job that has not ended.
    pub fn ignore_sterna_objects(&mut self) {
        self.ignore_definitions(&["sterna", "REPLICA IDENTITY FULL"]);
        self.found.rows.retain(|line| !line.contains("sterna"));
    }

    /// Ignores the tables whose counters and masks differ by design. Their own oracles check them.
    pub fn ignore_counters_and_masks(&mut self, story: &Story) {
        let mut names = Vec::from_iter(story.has(Setup::Counters).then_some(counters::PREFIX));
        if story.has(Setup::MaskedKey) {
            names.extend(masks::tables(story.from));
        }
        self.ignore_definitions(&names);
        self.found
            .rows
            .retain(|line| !names.iter().any(|name| line.contains(name)));
    }

    /// Ignores the JSON documents if MySQL holds them, because it prints a decimal as 1.50 and loads
    /// that text as 1.5. The application checks their values.
    pub fn ignore_json_notation(&mut self, story: &Story) {
        if story.has(Setup::JsonDocuments) && [story.from, story.to].contains(&Kind::Mysql9) {
            self.found
                .rows
                .retain(|line| !mentions_object(line, "receipt"));
        }
    }

    /// Ignores the application's rows, which its own oracle has checked for an earlier moment.
    fn ignore_application(&mut self) {
        let tables = [
            &application_model::TABLES[..],
            &optional_tables::TABLES[..],
            &["coupon", "dba_region", "price", "offer", "booking"],
        ]
        .concat();
        self.found
            .rows
            .retain(|line| !tables.iter().any(|table| mentions_object(line, table)));
        self.ignore_definitions(&[
            "journal_id_seq",
            "blue_id_seq",
            "green_id_seq",
            optional_tables::SEQUENCE,
        ]);
    }

    /// Ignores what the story's features leave different on the two sides of a migration.
    fn ignore_for_story(&mut self, story: &Story) {
        self.ignore_json_notation(story);
        self.ignore_counters_and_masks(story);
        if story.has_event(Event::Backup) || story.has_event(Event::Adopt) {
            self.ignore_sterna_objects();
        }
        // A dropped sequence stays on the other side, as its tables do.
        if story.has_event(Event::Deploy(Deployment::DropSequence)) {
            self.ignore_definitions(&[optional_tables::SEQUENCE]);
        }
    }

    /// Ignores the definitions that the story's steps may have changed.
    fn ignore_schema_changes(&mut self, story: &Story) {
        if story.has(Setup::RandomTables) {
            let is_shop = |line: &String| {
                application_model::TABLES
                    .iter()
                    .any(|table| mentions_object(line, table))
            };
            self.found.definitions.retain(is_shop);
        }
        for event in story.events() {
            if let Event::Deploy(deployment) = event {
                self.ignore_definitions(application_model::changed_names(deployment));
            }
        }
    }

    /// Rejects the remaining differences, except in objects that the job's `output` reports. Returns
    /// the reason if the comparison is inconclusive.
    pub fn judge(
        mut self,
        prefix: &str,
        output: &str,
        applies_drift: bool,
    ) -> Checked<Option<&'static str>> {
        let reported = unmigrated_object_names(output, applies_drift);
        let found = &mut self.found;
        found
            .definitions
            .retain(|line| !reported.iter().any(|name| mentions_object(line, name)));
        if !found.rows.is_empty() && !self.ignores_all_losses {
            return Ok(Some("a column with an accepted loss was renamed"));
        }
        for (what, lines) in [
            ("rows", &mut found.rows),
            ("definitions", &mut found.definitions),
        ] {
            if !lines.is_empty() {
                lines.truncate(12);
                let details = format!("{}\n{output}", lines.join("\n"));
                return Oracle::Dumps.reject(format!("{prefix}{what}"), details);
            }
        }
        Ok(None)
    }
}

impl Run<'_> {
    pub(super) async fn dump_source(&self, file: &str) -> Dump {
        let source = self.sites.database(Side::Source);
        Box::pin(Dump::take(source, self.story.to, &self.dir.join(file))).await
    }

    /// Judges the end of the migration. With `initial`, the source's dump from before the job, the
    /// target may show any one moment since then.
    pub(super) async fn judge(&mut self, output: &str, initial: Option<Dump>) -> Checked {
        let story = self.story;
        let may_be_behind = initial.is_some() || !self.job.has_reverse;
        if self
            .job
            .stops
            .last()
            .is_some_and(|stop| stop.contains("--table"))
        {
            // This remedy copies single tables again, and tells the user to verify the others.
            let options = ["--overwrite-active-target"];
            self.job.verify_and_repair("*", &options).await?;
        }
        self.check_application(may_be_behind).await?;
        self.check_bystanders().await?;
        Box::pin(self.check_features(may_be_behind)).await?;
        Box::pin(self.remove_expected_differences(output)).await?;
        let target = self.sites.database(Side::Target);
        let target = Dump::take(target, story.from, &self.dir.join("target.dump")).await;
        let source = self.dump_source("source.dump").await;
        let compare = |source: &Dump| {
            let mut comparison = Comparison::new(source, &target, &self.job);
            if may_be_behind {
                comparison.ignore_application();
            }
            comparison.ignore_for_story(story);
            // Sequences are advanced at a switch, but not on the inactive side at the end.
            if self.has_switched() {
                comparison.ignore_definitions(&["SEQUENCE SET"]);
            }
            // Indexes and other objects reach the inactive side only with the next switch.
            if self.has_ddl_after_switch {
                comparison.ignore_definitions(&["FK CONSTRAINT"]);
                comparison.ignore_schema_changes(story);
            }
            comparison
        };
        let mut comparison = compare(&source);
        if let Some(initial) = initial {
            comparison.ignore_schema_changes(story);
            if !comparison.found.rows.is_empty() {
                comparison.found.rows = compare(&initial).found.rows;
            }
            if !comparison.found.rows.is_empty() && self.has_intermediate_states() {
                comparison.found.rows.clear();
                self.passed.inconclusive = Some("the snapshot's moment is unknown");
            }
        }
        let inconclusive = comparison.judge("", output, story.mode == Mode::Apply)?;
        self.passed.inconclusive = self.passed.inconclusive.or(inconclusive);
        Ok(())
    }

    /// Applies the oracles of the set-ups that have one.
    async fn check_features(&mut self, may_be_behind: bool) -> Checked {
        let (story, databases) = (self.story, self.sites.databases());
        if story.has(Setup::Conversions) {
            Box::pin(behavior::check_conversions(databases, may_be_behind)).await?;
        }
        if story.has(Setup::MaskedKey) {
            Box::pin(masks::check(databases)).await?;
        }
        if story.has(Setup::OwnObjects) {
            let target = self.sites.database(Side::Target);
            Box::pin(behavior::check_own_objects(target, self.has_switched())).await?;
        }
        if story.has(Setup::Counters) {
            Box::pin(self.check_counters()).await?;
        }
        Ok(())
    }

    /// Checks the target's counters. After a plain copy, checks them again after a repair.
    async fn check_counters(&mut self) -> Checked {
        let had_tables = self.story.has_any(&[Setup::Recreate, Setup::Truncate]);
        counters::check(self.sites.database(Side::Target), had_tables).await?;
        if self.story.mode != Mode::Copy {
            return Ok(());
        }
        counters::sell_more(self.sites.database(Side::Source)).await;
        self.sites.site(Side::Source).catch_up_standby().await;
        self.job.verify_and_repair(counters::SOLD, &[]).await?;
        counters::check_repaired(self.sites.database(Side::Target)).await
    }

    pub(super) async fn check_application(&self, may_be_behind: bool) -> Checked {
        let writer = self.application.suspend().await;
        let mut count = writer.acknowledged();
        writer
            .check(self.sites.database(self.active), count)
            .await?;
        // The dumps do not cover the application's text if one side is behind.
        let note = if self.story.has(Setup::RenameRule) {
            "remark"
        } else {
            "note"
        };
        let address = if self.story.has(Setup::MaskRule) {
            "unknown"
        } else {
            "private"
        };
        let text = format!(
            "SELECT id FROM orders WHERE id = 2 AND {note} = 'it''s paid' AND address = '{address}'"
        );
        if query(self.sites.database(Side::Target), &text).await != Ok(vec![vec![2]]) {
            return Oracle::Application.reject("text", text);
        }
        let inactive = self.sites.database(self.active.other());
        if may_be_behind {
            count = last_transaction(inactive).await.unwrap_or(count);
        }
        writer.check(inactive, count).await
    }

    /// Returns whether a snapshot can fall between two steps: if it is taken while the target's
    /// tables are created, on a standby, or after DDL has invalidated the first snapshot.
    fn has_intermediate_states(&self) -> bool {
        let story = self.story;
        let is_late = story.fault_point.starts_with("create-") || story.has(Setup::StandbySource);
        story
            .events()
            .any(|event| matches!(event, Event::Deploy(_)))
            || story.has(Setup::RandomDdl)
            || story.has(Setup::RandomTables) && (is_late || story.has_statement("truncate"))
    }

    /// Removes the bystanders, and applies the rules to the source with the server's own SQL.
    async fn remove_expected_differences(&self, output: &str) -> Checked {
        for bystander in self.bystanders.iter().rev() {
            bystander
                .remove(self.sites.database(bystander.side))
                .await?;
            // A job for the whole database migrates the active side's publications.
            if matches!(
                bystander.setup,
                Setup::SourcePublication | Setup::TargetPublication
            ) && self.story.from == self.story.to
            {
                for database in self.sites.databases() {
                    bystander.remove(database).await?;
                }
            }
        }
        // After a switch, a deferred table reaches the inactive side only with the next one.
        let omits_cascades = self.sites.database(self.active).kind == Kind::Mariadb;
        for (is_deferred, sql) in [
            (self.story.has(Setup::DeferredTable), "DELETE FROM basket"),
            (
                self.story.has(Setup::DecimalCascade) && omits_cascades,
                "DELETE FROM offer",
            ),
        ] {
            for database in self.sites.databases() {
                if is_deferred && self.has_switched() {
                    database.exec(&[sql]).await;
                }
            }
        }
        let source = self.sites.database(Side::Source);
        if self.story.has(Setup::DefaultPrivileges)
            && self.story.has(Setup::Grants)
            && self.story.has_event(Event::Failback)
        {
            // A failback with --grants migrates the target's default privileges, unless it is refused.
            let remove = "DO $$ BEGIN IF to_regrole('dba_anon') IS NOT NULL THEN \
                          DROP OWNED BY dba_anon; END IF; END $$";
            source.exec(&[remove]).await;
        }
        self.align_definitions().await;
        self.pass_explicit_keys().await;
        if self.story.has(Setup::RenameRule) {
            source
                .exec(&["ALTER TABLE orders RENAME COLUMN note TO remark"])
                .await;
        }
        if self.story.has(Setup::MaskRule) {
            source
                .exec(&["UPDATE orders SET address = 'unknown' WHERE address IS NOT NULL"])
                .await;
        }
        self.drop_retained_tables(Side::Target, output).await;
        if self.has_switched() {
            self.drop_retained_tables(Side::Source, output).await;
        }
        Ok(())
    }

    /// Evens out the definitions that differ by design within one engine.
    async fn align_definitions(&self) {
        let (story, [source, target]) = (self.story, self.sites.databases());
        if story.from != story.to {
            return;
        }
        // A sync or switch creates the indexes that the inactive side lacks.
        let events = self.passed.events.iter();
        let mut later = events.skip_while(|event| **event != Event::Cutover);
        let is_mirrored = self.replicates_ddl()
            && later.any(|event| {
                matches!(
                    event,
                    Event::Resync | Event::SourceFailover | Event::TargetFailover | Event::Failback
                )
            });
        for bystander in &self.bystanders {
            if bystander.setup == Setup::TargetIndex && is_mirrored {
                let _ = bystander.remove(source).await;
            }
        }
        if story.has(Setup::CastRule) {
            let retype = match story.from {
                Kind::Postgres => "ALTER TABLE tax ALTER rate TYPE SMALLINT",
                _ => "ALTER TABLE tax MODIFY rate SMALLINT",
            };
            // Only the cast's type can hold this value.
            let probe = "INSERT INTO tax VALUES (2, 5000000000); DELETE FROM tax WHERE id = 2";
            target.exec(&[probe, retype]).await;
        }
        if !matches!(story.from, Kind::Mariadb | Kind::Mysql9) {
            return;
        }
        if story.has(Setup::MaskRule) && !story.keeps_target_tables() {
            let retype = "ALTER TABLE orders MODIFY address VARCHAR(7) COLLATE utf8mb4_bin";
            source.exec(&[retype]).await;
        }
        // Target tables use InnoDB. The source must still have its original engine.
        if story.has(Setup::DeferredTable) && !story.has(Setup::KeepEngine) {
            let engine = application_model::basket_engine(story);
            target.exec(&[format!("ALTER TABLE basket {engine}")]).await;
        }
    }

    /// Moves the source's identity sequences past the explicit keys of random transactions, as Sterna
    /// does on the target.
    async fn pass_explicit_keys(&self) {
        const ADVANCE: &str = "DO $$ DECLARE c record; BEGIN \
            FOR c IN SELECT attrelid::regclass AS t, pg_get_serial_sequence(attrelid::regclass::text, 'n') AS s \
            FROM pg_attribute JOIN pg_class ON oid = attrelid \
            WHERE attname = 'n' AND attidentity <> '' AND NOT relispartition LOOP \
            EXECUTE format('SELECT setval(%L, max(n)) FROM %s HAVING max(n) > \
            (SELECT last_value - (NOT is_called)::int FROM %s)', c.s, c.t, c.s); \
            END LOOP; END $$";
        let story = self.story;
        if story.has(Setup::RandomTables) && [story.from, story.to] == [Kind::Postgres; 2] {
            self.sites.database(Side::Source).exec(&[ADVANCE]).await;
        }
    }

    /// Drops the tables that Sterna has kept on `side` after they were dropped on the other side.
    async fn drop_retained_tables(&self, side: Side, output: &str) {
        let (database, stops) = (self.sites.database(side), &self.job.stops);
        let others =
            row_diff::tables(self.sites.database(side.other()), CompareMode::Meaning).await;
        // A new job has no record of the tables that the previous job created.
        let is_new_job = stops.iter().any(|stop| stop.contains("recreate"))
            || self.story.has_event(Event::Adopt);
        for table in row_diff::tables(database, CompareMode::Meaning).await {
            let name = &table.name;
            let may_stay = if self.has_switched() || is_new_job {
                name == "tag"
                    || optional_tables::DROPPABLE_TABLES.contains(&name.as_str())
                    || self.story.has(Setup::RandomDdl)
            } else if self.story.has(Setup::DropDropped) {
                output.contains(&format!(
                    "table {name} was dropped on the source but is kept"
                ))
            } else {
                output.contains(name) || !stops.is_empty()
            };
            if may_stay && !others.iter().any(|other| other.name == *name) {
                let drop = format!(
                    "DROP TABLE IF EXISTS {}",
                    table.from.trim_start_matches("ONLY ")
                );
                let drop = match database.kind {
                    Kind::Postgres => format!("{drop} CASCADE"),
                    Kind::Sqlite => drop,
                    _ => format!("SET foreign_key_checks = 0; {drop}"),
                };
                database.exec(&[drop]).await;
            }
        }
    }
}
