//! The report of a verification, in text, JSON and HTML. Derives the overall outcome, exit status
//! and next steps from the differences that the job found.

mod html_page;
mod json;
mod progress;
mod text;

use std::path::Path;
use std::time::Duration;

use common::base::error_code::{Code, Failure};
use common::schema::inventory::Inventory;
use common::verify::SchemaDifference;
use common::verify::{DifferenceCounts, RowDifference};
use control::status::{DifferingRangeStatus, JobStatus, VerifyStatus};

pub use self::html_page::render_html;
pub use self::json::render_json;
pub use self::progress::{percent_compared, progress_fields, rows_compared};
pub use self::text::{render_outcome, render_tables, render_text, status_lines};
use super::error::Result;
use super::plural;
use crate::config::endpoint_url;
use crate::output;

/// The results of a finished verification, and the path of its repair plan if one was written.
pub struct VerifyReport<'a> {
    pub status: &'a JobStatus,
    pub verify: &'a VerifyStatus,
    pub plan: Option<&'a Path>,
    /// Its omitted items were not compared.
    pub inventory: Inventory,
    /// False if applications write to both sides.
    pub is_repairable: bool,
}

/// The overall result of a verification.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum VerifyOutcome {
    Equal,
    /// Rows differ. The schema may differ as well.
    RowsDiffer,
    SchemaDiffers,
    /// No difference was found, but some rows kept changing or some key ranges were not compared.
    Inconclusive,
}

impl<'a> VerifyReport<'a> {
    /// Creates the report. Fails if the job's status contains no verification results.
    pub fn from_status(status: &'a JobStatus, plan: Option<&'a Path>) -> Result<VerifyReport<'a>> {
        let Some(verify) = &status.verify else {
            let what = format!(
                "the coordinator returned no verification results for job {}",
                status.job
            );
            return Err(Failure::new(Code::NotVerified, what));
        };
        Ok(VerifyReport {
            status,
            verify,
            plan,
            inventory: Inventory::default(),
            is_repairable: true,
        })
    }

    pub fn outcome(&self) -> VerifyOutcome {
        let counts = self.counts();
        // A confirmed difference takes precedence over inconclusive rows.
        match (counts.differing(), self.verify.schema.len()) {
            (1.., _) => VerifyOutcome::RowsDiffer,
            (0, 1..) => VerifyOutcome::SchemaDiffers,
            (0, 0) if counts.in_flight > 0 || !self.is_complete() => VerifyOutcome::Inconclusive,
            (0, 0) => VerifyOutcome::Equal,
        }
    }

    /// Returns the job's exit status, but never 0 unless source and target were found equal.
    pub fn exit_code(&self) -> u8 {
        match (self.status.exit_code, self.outcome()) {
            (0, VerifyOutcome::Equal) => 0,
            (0, VerifyOutcome::RowsDiffer | VerifyOutcome::SchemaDiffers) => {
                Code::Differences.exit()
            }
            (0, VerifyOutcome::Inconclusive) => Code::Inconclusive.exit(),
            (code, _) => code,
        }
    }

    pub fn counts(&self) -> DifferenceCounts {
        total_counts(self.verify)
    }

    /// Returns the numbers of rows read from the source and from the target.
    pub fn row_counts(&self) -> (u64, u64) {
        let tables = || self.verify.tables.iter();
        (
            tables().map(|table| table.at_source.rows).sum(),
            tables().map(|table| table.at_target.rows).sum(),
        )
    }

    fn is_complete(&self) -> bool {
        let mut tables = self.verify.tables.iter();
        tables.all(|table| table.ranges_done >= table.ranges)
    }

    fn elapsed(&self) -> Duration {
        let end = self.status.ended_at_ms.unwrap_or(self.status.now_ms);
        Duration::from_millis(end.since(self.status.submitted_at_ms))
    }

    /// Returns every listed row difference with its table name.
    fn differences(&self) -> impl Iterator<Item = (&'a str, &'a RowDifference)> + use<'a> {
        let of_range = |range: &'a DifferingRangeStatus| {
            let table = range.range.table.as_str();
            range.listed.iter().map(move |one| (table, one))
        };
        self.verify.differing.iter().flat_map(of_range)
    }

    /// Returns the error that corresponds to the outcome, or `None` if source and target are equal.
    pub fn failure(&self) -> Option<Failure> {
        let code = match self.outcome() {
            VerifyOutcome::Equal => return None,
            VerifyOutcome::RowsDiffer => Code::Differences,
            VerifyOutcome::SchemaDiffers => Code::SchemaDiffers,
            VerifyOutcome::Inconclusive => Code::Inconclusive,
        };
        let failure = Failure::new(code, self.summary());
        Some(self.next_steps().into_iter().fold(failure, Failure::fix))
    }

    /// Summarizes the outcome in one sentence.
    pub fn summary(&self) -> String {
        let counts = self.counts();
        let (rows, tables) = (plural(self.row_counts().0, "row"), self.verify.tables.len());
        let scope = if self.verify.sampled {
            " of the sample"
        } else {
            ""
        };
        let left_out = super::migration_report::describe_uncompared(self.status);
        let mut limit = left_out.map_or_else(String::new, |left_out| {
            format!(" in the compared columns; {left_out}")
        });
        let omitted = self.inventory.omitted().count() as u64;
        if omitted > 0 {
            limit += &format!("; {} not covered", plural(omitted, "omitted item"));
        }
        match self.outcome() {
            VerifyOutcome::Equal => format!(
                "equal: {rows}{scope} in {} {} on source and target{limit}",
                plural(tables as u64, "table"),
                if self.row_counts().0 == 1 {
                    "matches"
                } else {
                    "match"
                }
            ),
            VerifyOutcome::RowsDiffer | VerifyOutcome::SchemaDiffers => {
                let rows = [
                    (counts.missing, "missing"),
                    (counts.extra, "extra"),
                    (counts.different, "different"),
                    (counts.in_flight, "in flight"),
                ];
                let nonzero = { rows.into_iter() }.filter(|(number, _)| *number > 0);
                let mut parts: Vec<String> = nonzero
                    .map(|(number, word)| format!("{} {word}", output::format_count(number)))
                    .collect();
                if let [first, ..] = parts.as_mut_slice() {
                    *first = format!("rows{scope}: {first}");
                }
                let schema = self.verify.schema.len() as u64;
                if schema > 0 {
                    parts.push(format!("schema: {}", plural(schema, "difference")));
                }
                format!("different: {}", parts.join(", "))
            }
            VerifyOutcome::Inconclusive if counts.in_flight > 0 => format!(
                "inconclusive: {} kept changing during the comparison; all other rows{scope} are \
                 equal{limit}",
                plural(counts.in_flight, "row")
            ),
            VerifyOutcome::Inconclusive => {
                "inconclusive: not every key range was compared".to_owned()
            }
        }
    }

    /// Returns the recommended next steps, as commands where possible.
    pub fn next_steps(&self) -> Vec<String> {
        let mut steps = Vec::new();
        let outcome = self.outcome();
        if !self.verify.schema.is_empty() {
            let what = "fix the listed schema differences on the target (`sterna plan --ddl \
                 --target-mode recreate` prints the expected DDL without running it; repair with \
                 --schema to create missing keys and indexes)";
            steps.push(what.to_owned());
            if !self
                .verify
                .schema
                .iter()
                .all(SchemaDifference::leaves_values_uncompared)
            {
                let what =
                    "or, if the application created the target's tables, compare with --rows-only";
                steps.push(what.to_owned());
            }
        }
        match (outcome, self.plan) {
            (VerifyOutcome::RowsDiffer, _) if !self.is_repairable => {
                steps.push(
                    "make these rows equal on all shards; the source above is the first shard"
                        .to_owned(),
                );
            }
            (VerifyOutcome::RowsDiffer, Some(plan)) => {
                let plan = endpoint_url::quote(&plan.to_string_lossy());
                steps.push(format!("sterna repair --plan {plan} --dry-run"));
                steps.push(format!("sterna repair --plan {plan}"));
            }
            (VerifyOutcome::RowsDiffer, None) => {
                steps.push(format!("{} --plan repair.json", self.rerun_command()));
                steps.push("sterna repair --plan repair.json".to_owned());
            }
            (VerifyOutcome::Inconclusive, _) => {
                let what = "stop writes to the databases and run the same command again, or verify a \
                     running CDC job with `sterna verify -j JOB`";
                steps.push(what.to_owned());
            }
            (VerifyOutcome::Equal | VerifyOutcome::SchemaDiffers, _) => {}
        }
        steps
    }

    /// Returns a command that repeats this report: the current command line if it is
    /// `sterna verify`, otherwise `sterna verify -j JOB`.
    fn rerun_command(&self) -> String {
        let verify = std::env::args().any(|word| word == "verify");
        if verify {
            endpoint_url::command_line()
        } else {
            format!("sterna verify -j {}", endpoint_url::quote(&self.status.job))
        }
    }
}

/// Sums the row counts of each class of difference over all tables.
pub fn total_counts(verify: &VerifyStatus) -> DifferenceCounts {
    let mut sum = DifferenceCounts::default();
    for table in &verify.tables {
        sum.merge(&table.counts);
    }
    sum
}

#[cfg(test)]
mod tests {
    use common::base::id::{JobId, Millis};
    use common::row::digest::Digest;
    use common::verify::{
        ColumnDifference, DifferenceKind, SchemaDifference, TableRange, TableVerdict,
    };
    use control::state::{CopyConsistency, Intent, Phase};
    use control::status::{PartitionCounts, TableStatus, TaskCounts};

    use super::*;

    const UNSAFE_TEXT: &str = "<img src=x onerror=alert(1)>\u{1b}[2J";

    fn difference(
        class: DifferenceKind,
        id: &str,
        columns: &[(&str, Option<&str>, Option<&str>)],
    ) -> RowDifference {
        let owned = |text: Option<&str>| text.map(str::to_owned);
        let columns = columns
            .iter()
            .map(|(name, source, target)| ColumnDifference {
                column: (*name).to_owned(),
                source: owned(*source),
                target: owned(*target),
            });
        RowDifference {
            class,
            key_hash: "0".repeat(32),
            key: vec![("id".to_owned(), Some(id.to_owned()))],
            columns: columns.collect(),
            copies: 1,
        }
    }

    fn verdict(rows: u64, counts: DifferenceCounts) -> TableVerdict {
        TableVerdict {
            ranges: 4,
            ranges_done: 4,
            at_source: Digest {
                rows,
                ..Digest::default()
            },
            at_target: Digest {
                rows: rows - 1,
                ..Digest::default()
            },
            counts,
            ..TableVerdict::default()
        }
    }

    fn verify(counts: DifferenceCounts, listed: Vec<RowDifference>) -> VerifyStatus {
        let range = DifferingRangeStatus {
            range: TableRange {
                table: "orders".into(),
                key: common::schema::RangeKey::values(vec!["id".into()]),
                ranges: Vec::new(),
                keys: Vec::new(),
                target_key: Vec::new(),
            },
            counts,
            listed,
        };
        VerifyStatus {
            tables: vec![verdict(1_000_000, counts)],
            schema: Vec::new(),
            differing: if counts == DifferenceCounts::default() {
                Vec::new()
            } else {
                vec![range]
            },
            untold: 0,
            sampled: false,
            dry_run: false,
            selected_columns: Vec::new(),
        }
    }

    fn status(verify: VerifyStatus) -> JobStatus {
        let table = TableStatus {
            name: "orders".into(),
            target: "public.orders".into(),
            cut: None,
            accepted: Vec::new(),
            rows_estimated: 2_000_000,
            bytes_estimated: 1,
            rows_copied: 0,
            bytes_copied: 0,
            rows_in_flight: 0,
            partitions: 0,
            partitions_committed: 0,
            indexed: false,
            verified: false,
            written_since: false,
            proof: control::status::VerificationBasis::None,
            gone: false,
            goes: false,
            digest: String::new(),
            uncompared_columns: Vec::new(),
        };
        JobStatus {
            api_version: "v1".into(),
            job: "shop".into(),
            id: JobId(1),
            uid: "1".repeat(32),
            phase: Phase::Completed,
            intent: Intent::Run,
            source: "mysql://me@db1/shop".into(),
            target: "postgres://me@db2/shop".into(),
            submitted_at_ms: Millis(1_000),
            phase_since_ms: Millis(0),
            ended_at_ms: Some(Millis(11_000)),
            now_ms: Millis(11_000),
            tables: vec![table],
            partitions: PartitionCounts::default(),
            tasks: TaskCounts::default(),
            rows_copied: 0,
            bytes_copied: 0,
            rows_in_flight: 0,
            rows_estimated: 2_000_000,
            bytes_estimated: 0,
            verified: false,
            source_proof: CopyConsistency::Open,
            follow: None,
            authority: None,
            cutover: None,
            verify: Some(Box::new(verify)),
            limited_by: None,
            throttle: None,
            waits_for: None,
            stalled: None,
            objects: Vec::new(),
            notes: Vec::new(),
            failure: None,
            exit_code: 0,
            ..JobStatus::default()
        }
    }

    fn status_with_all_differences() -> JobStatus {
        let counts = DifferenceCounts {
            missing: 2,
            extra: 1,
            different: 3,
            representation: 4,
            in_flight: 5,
        };
        let long = "a very long text ".repeat(20);
        let columns = [
            ("note", Some(UNSAFE_TEXT), None),
            ("text", Some(long.as_str()), Some("")),
            ("word", Some("NULL"), Some("0x00ff")),
        ];
        let listed = vec![
            difference(DifferenceKind::Missing, "7", &[]),
            difference(DifferenceKind::Extra, "8", &[]),
            difference(DifferenceKind::Different, UNSAFE_TEXT, &columns),
        ];
        let mut verify = verify(counts, listed);
        verify.untold = 3;
        verify.schema = vec![SchemaDifference {
            object: "orders".into(),
            kind: "index".into(),
            name: "orders_by_day".into(),
            expected: Some("(placed)".into()),
            found: None,
            is_target_only: false,
        }];
        status(verify)
    }

    fn report_for(status: &JobStatus) -> VerifyReport<'_> {
        VerifyReport::from_status(status, Some(Path::new("my plan.json"))).expect("compared")
    }

    #[test]
    fn differences_take_precedence_over_inconclusive_rows() {
        let outcome = |counts: DifferenceCounts| {
            let status = status(verify(counts, Vec::new()));
            let report = report_for(&status);
            (
                report.outcome(),
                report.exit_code(),
                report.failure().map(|f| f.code),
            )
        };
        let none = DifferenceCounts::default();
        assert_eq!(outcome(none), (VerifyOutcome::Equal, 0, None));
        let reformatted = DifferenceCounts {
            representation: 9,
            ..none
        };
        assert_eq!(
            outcome(reformatted).1,
            0,
            "a different representation is not a difference"
        );
        let open = DifferenceCounts {
            in_flight: 1,
            ..reformatted
        };
        assert_eq!(
            outcome(open),
            (VerifyOutcome::Inconclusive, 11, Some(Code::Inconclusive))
        );
        let rows = DifferenceCounts { extra: 1, ..open };
        assert_eq!(
            outcome(rows),
            (VerifyOutcome::RowsDiffer, 10, Some(Code::Differences))
        );
        let mut both = verify(open, Vec::new());
        both.schema = status_with_all_differences()
            .verify
            .map(|v| v.schema)
            .unwrap_or_default();
        let status_both = status(both);
        assert_eq!(report_for(&status_both).exit_code(), 10);
        let mut part = verify(none, Vec::new());
        part.tables[0].ranges_done = 3;
        let status_part = status(part);
        assert_eq!(
            report_for(&status_part).exit_code(),
            11,
            "an incomplete comparison is inconclusive"
        );
    }

    #[test]
    fn text_report_shows_tables_schema_rows_and_outcome() {
        let status = status_with_all_differences();
        let text = render_text(&report_for(&status));
        for part in [
            "1 000 000",
            "999 999",
            "orders_by_day",
            "absent",
            "3 more differences counted but not listed",
            "NULL",
            "'NULL'",
            "''",
            "0x3c696d67",
            "different: rows: 2 missing, 1 extra, 3 different, 5 in flight, schema: 1 difference",
        ] {
            assert!(text.contains(part), "{part}:\n{text}");
        }
        assert!(
            !text.contains('\u{1b}'),
            "the report must not contain escape sequences:\n{text}"
        );
        let longest = text.lines().map(|line| line.chars().count()).max();
        assert!(longest < Some(260), "{text}");
    }

    #[test]
    fn next_steps_are_runnable_commands() {
        let status = status_with_all_differences();
        let next = report_for(&status).next_steps();
        assert!(
            next.contains(&"sterna repair --plan 'my plan.json'".to_owned()),
            "{next:?}"
        );
        assert!(
            next[0].contains("schema"),
            "the schema fix must come first: {next:?}"
        );
    }

    #[test]
    fn json_report_has_the_documented_fields() {
        let status = status_with_all_differences();
        let json = render_json(&report_for(&status));
        assert_eq!(json["api_version"], "v1");
        assert_eq!(json["kind"], "verify-report");
        assert_eq!(
            (&json["outcome"], &json["exit_code"]),
            (&"different".into(), &10.into())
        );
        assert_eq!(json["error"]["code"], "ST6001");
        assert_eq!(json["counts"]["missing"], 2);
        assert_eq!(json["tables"][0]["rows_source"], 1_000_000);
        assert_eq!(json["differences"][2]["columns"][0]["source"], UNSAFE_TEXT);
        assert_eq!(json["differences"][0]["key"][0]["column"], "id");
        assert_eq!(
            json["schema_differences"][0]["found"],
            serde_json::Value::Null
        );
        assert_eq!(json["next_steps"].as_array().map(Vec::len), Some(4));
        // Every field must be documented.
        let docs = include_str!("../../../../docs/reference/json-output.md");
        for field in json.as_object().expect("an object").keys() {
            assert!(
                docs.contains(&format!("`{field}`")),
                "docs/reference/json-output.md: {field}"
            );
        }
    }

    #[test]
    fn html_report_is_self_contained_and_escaped() {
        let status = status_with_all_differences();
        let page = render_html(&report_for(&status));
        if let Ok(path) = std::env::var("STERNA_TEST_PAGE") {
            std::fs::write(path, &page).expect("written");
        }
        for foreign in [
            "<script", "<img", "<link", "src=\"", "http://", "https://", "@import", "url(",
        ] {
            assert!(!page.contains(foreign), "{foreign}");
        }
        for part in [
            "lang=\"en\"",
            "<title>",
            "scope=\"col\"",
            "scope=\"row\"",
            "prefers-color-scheme",
        ] {
            assert!(page.contains(part), "{part}");
        }
        assert!(
            page.contains("&lt;img src=x onerror=alert(1)&gt;"),
            "{page}"
        );
    }

    #[test]
    fn progress_counts_ranges_and_rows() {
        let mut status = status_with_all_differences();
        assert_eq!(
            rows_compared(&status),
            Some(1_000_000),
            "a completed job reports its compared rows"
        );
        status.phase = Phase::Planning;
        assert_eq!(rows_compared(&status), None, "verification has not started");
        status.phase = Phase::Verifying;
        assert_eq!(rows_compared(&status), Some(1_000_000));
        assert_eq!(percent_compared(&status), Some(100));
        let parts = progress_fields(&status).expect("runs").join(" · ");
        assert_eq!(parts, "4 of 4 ranges · 6 differing rows · 5 in flight");
    }
}
