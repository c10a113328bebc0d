//! Mutation test of verification, within and across engines. After an equal copy, mutations of
//! every kind are applied to the target. Verification must report exactly their rows and columns,
//! with small ranges and with whole tables. All mutations are applied together, on separate rows;
//! `STERNA_PROVE=alone` also applies each one separately.

mod dataset;
mod mutations;

use std::collections::BTreeSet;

use serde_json::Value as Json;
use test_support::processes::sterna_command::CommandOutput;
use test_support::test_env::{Database, Kind, TestEnv};

use self::dataset::MANY;
use self::mutations::RowMutation;
use super::assertions::{assert_no_differences, verify_command};
use super::report_matching::{ExpectedDifference, TestValue, report_mismatches};

/// Options for comparing in small ranges.
const SMALL_RANGES: &[&str] = &["--partition-size", "12KiB"];
const WHOLE_TABLES: &[&str] = &[];
/// Options for small ranges with server-side checksums, where supported.
const FAST: &[&str] = &["--partition-size", "12KiB", "--fast"];

/// Losses that these column types allow for some engine pair. No test value is affected.
const ACCEPTED_LOSSES: &[&str] = &[
    "number-range",
    "negative-zero",
    "storage-class",
    "text-length",
    "row-identity",
];

struct MutationFixture {
    lab: TestEnv,
    source: Database,
    target: Database,
}

impl MutationFixture {
    async fn new(from: Kind, to: Kind) -> Option<MutationFixture> {
        let lab = TestEnv::new(&[from, to]).await?;
        let source = lab.database(from, "true").await;
        source.exec(&dataset::statements(from)).await;
        let target = lab.database(to, "copy").await;
        let accept: Vec<String> = { ACCEPTED_LOSSES.iter() }
            .flat_map(|loss| ["--accept".to_owned(), format!("{loss}:*")])
            .collect();
        let mut accept: Vec<&str> = accept.iter().map(String::as_str).collect();
        accept.extend_from_slice(crate::types::casts_keeping_digits(from, to));
        lab.copy(&source, &target, &accept).await;
        let save = |table: &&str| format!("CREATE TABLE saved_{table} AS SELECT * FROM {table}");
        let save: Vec<String> = dataset::TABLES.iter().map(save).collect();
        target.exec(&save).await;
        Some(MutationFixture {
            lab,
            source,
            target,
        })
    }

    async fn verify(&self, args: &[&str]) -> CommandOutput {
        verify_command(&self.lab, &self.source, &self.target, args)
            .run()
            .await
    }

    /// Restores the target tables to their state before any mutation.
    async fn undo(&self) {
        let back = |table: &&str| {
            let insert = format!("INSERT INTO {table} SELECT * FROM saved_{table}");
            [format!("DELETE FROM {table}"), insert]
        };
        let back: Vec<String> = dataset::TABLES.iter().flat_map(back).collect();
        self.target.exec(&back).await;
    }

    async fn assert_equal(&self, args: &[&str]) -> Json {
        let finished = self.verify(args).await;
        assert_eq!(finished.code, 0, "{}: {finished}", self.pair());
        assert_no_differences(&finished);
        finished.json()
    }

    /// Runs verification and returns the mismatches between its report and `expected`.
    async fn mismatches(
        &self,
        name: &str,
        expected: &[ExpectedDifference],
        args: &[&str],
    ) -> Vec<String> {
        let finished = self.verify(args).await;
        let code = if expected.is_empty() { 0 } else { 10 };
        if finished.code != code {
            return vec![format!("{name}: {code} was expected: {finished}")];
        }
        let wrongs = report_mismatches(&finished.json(), expected);
        let wrongs = { wrongs.into_iter() }.map(|wrong| format!("{name} {args:?}: {wrong}"));
        wrongs.collect()
    }

    fn pair(&self) -> String {
        format!("{:?} to {:?}", self.source.kind, self.target.kind)
    }
}

async fn found(from: Kind, to: Kind) {
    let Some(fixture) = MutationFixture::new(from, to).await else {
        return;
    };
    let report = fixture.assert_equal(SMALL_RANGES).await;
    assert!(range_count(&report, "many") > 4, "{report:#}");
    let faults = mutations::all_mutations(from, to);
    if has_server_checksums(from, to) {
        let fast = fixture.assert_equal(FAST).await;
        let digest = |report: &Json| table(report, "many")["digest_source"].clone();
        assert_ne!(
            digest(&fast),
            digest(&report),
            "--fast did not use server-side checksums"
        );
    }
    let mut mismatches = check_all_mutations(&fixture, &faults).await;
    if std::env::var("STERNA_PROVE").is_ok_and(|text| text == "alone") {
        mismatches.extend(check_each_mutation(&fixture, &faults).await);
    }
    mismatches.extend(check_range_coverage(&fixture).await);
    assert!(
        mismatches.is_empty(),
        "{}:\n{}",
        fixture.pair(),
        mismatches.join("\n")
    );
    fixture.lab.no_leftovers(&fixture.target).await;
}

/// Returns whether both sides are servers of the same engine and flavor, so that their checksums
/// are comparable.
fn has_server_checksums(from: Kind, to: Kind) -> bool {
    from == to && from != Kind::Sqlite
}

fn range_count(report: &Json, name: &str) -> u64 {
    table(report, name)["ranges"].as_u64().expect("a number")
}

fn table<'a>(report: &'a Json, name: &str) -> &'a Json {
    let tables = report["tables"].as_array().expect("a list");
    let has_name = |table: &&Json| {
        let full = table["table"].as_str().unwrap_or_default();
        full.rsplit('.').next() == Some(name)
    };
    tables
        .iter()
        .find(has_name)
        .expect("the table is in the report")
}

async fn check_all_mutations(fixture: &MutationFixture, faults: &[RowMutation]) -> Vec<String> {
    let statements: Vec<&str> = { faults.iter() }
        .flat_map(|fault| fault.statements.iter().map(String::as_str))
        .collect();
    let expected: Vec<ExpectedDifference> = { faults.iter() }
        .flat_map(|fault| fault.expected.iter().cloned())
        .collect();
    fixture.target.exec(&statements).await;
    let mut mismatches = fixture
        .mismatches("together", &expected, SMALL_RANGES)
        .await;
    mismatches.extend(
        fixture
            .mismatches("together", &expected, WHOLE_TABLES)
            .await,
    );
    if has_server_checksums(fixture.source.kind, fixture.target.kind) {
        mismatches.extend(fixture.mismatches("together", &expected, FAST).await);
    }
    // An incomplete undo would show up in the next verification, which expects an exact result.
    fixture.undo().await;
    mismatches
}

async fn check_each_mutation(fixture: &MutationFixture, faults: &[RowMutation]) -> Vec<String> {
    let mut mismatches = Vec::new();
    for fault in faults {
        fixture.target.exec(&fault.statements).await;
        for args in [SMALL_RANGES, WHOLE_TABLES] {
            mismatches.extend(fixture.mismatches(fault.name, &fault.expected, args).await);
        }
        fixture.undo().await;
        fixture.assert_equal(WHOLE_TABLES).await;
    }
    mismatches
}

/// Changes every row of the split table and checks that each is counted once. Then changes only the
/// rows at range boundaries.
async fn check_range_coverage(fixture: &MutationFixture) -> Vec<String> {
    let plan = fixture.lab.dir.file("borders.json");
    let mut args = SMALL_RANGES.to_vec();
    args.extend(["--plan", plan.as_str()]);
    fixture
        .target
        .exec(&["UPDATE many SET v = 'every one'"])
        .await;
    let report = fixture.verify(&args).await.json();
    fixture.undo().await;
    let mut mismatches = Vec::new();
    let counts = &report["counts"];
    if counts["different"] != MANY || counts["missing"] != 0 || counts["extra"] != 0 {
        mismatches.push(format!("of {MANY} rows that differ: {counts}"));
    }
    let bounds = range_boundaries(&plan);
    assert!(bounds.len() > 4, "{bounds:?}");
    let rows: BTreeSet<u32> = { bounds.iter().take(20) }
        // A boundary need not be the key of a row.
        .map(|bound| bound / 3 * 3)
        .flat_map(|row| [row.saturating_sub(3), row, row + 3])
        .filter(|id| (1..=MANY).contains(&(id / 3)))
        .collect();
    let planted = |id: &u32| format!("UPDATE many SET v = 'at a border' WHERE id = {id}");
    fixture
        .target
        .exec(&rows.iter().map(planted).collect::<Vec<_>>())
        .await;
    let expected = rows.iter().map(|id| {
        let source = dataset::many_row(*id)[1].clone();
        let found = ExpectedDifference::new("different", "many", &[TestValue::number(id)]);
        found.columns(&[("v", source, TestValue::text("at a border"))])
    });
    let expected: Vec<ExpectedDifference> = expected.collect();
    mismatches.extend(
        fixture
            .mismatches("at the borders", &expected, SMALL_RANGES)
            .await,
    );
    mismatches
}

/// Returns the lower bounds of the ranges in a repair plan.
fn range_boundaries(plan: &str) -> BTreeSet<u32> {
    let text = std::fs::read_to_string(plan).expect("verify wrote the plan");
    let plan: Json = serde_json::from_str(&text).expect("JSON");
    let list = |value: &Json| value.as_array().cloned().unwrap_or_default();
    let ranges = list(&plan["ranges"])
        .into_iter()
        .flat_map(|entry| list(&entry["ranges"]));
    let from = ranges.filter_map(|range| range["from"][0].as_str().map(str::to_owned));
    // Bounds use the source's format: SQLite's start with the storage class, and PostgreSQL's are
    // quoted.
    let digits = |text: String| {
        text.trim_matches(|c: char| !c.is_ascii_digit())
            .parse()
            .ok()
    };
    from.filter_map(digits).collect()
}

macro_rules! pairs {
    ($($name:ident: $from:ident, $to:ident;)*) => {
        $(#[tokio::test(flavor = "multi_thread")]
        async fn $name() {
            found(Kind::$from, Kind::$to).await;
        })*
    };
}

pairs! {
    sqlite_to_sqlite: Sqlite, Sqlite;
    mariadb_to_mariadb: Mariadb, Mariadb;
    mysql9_to_mysql9: Mysql9, Mysql9;
    postgres_to_postgres: Postgres, Postgres;
    sqlite_to_mariadb: Sqlite, Mariadb;
    mariadb_to_mysql9: Mariadb, Mysql9;
    mariadb_to_postgres: Mariadb, Postgres;
    mysql9_to_postgres: Mysql9, Postgres;
    postgres_to_sqlite: Postgres, Sqlite;
}
