//! Round-trip tests for every data type and engine pair on real servers. One wide table has a
//! column of each type, with edge values and seeded random values. The real binary copies it to the
//! target and back, and the test oracle compares every value. The coercion tests cover values that
//! a target rejects.

mod coercion;
mod mariadb;
mod mysql9;
mod postgres;
mod sqlite;
mod sqlite_numbers;

use test_support::data::sql_literal;
use test_support::oracle::row_diff::{self, CompareMode};
use test_support::test_env::{Database, Kind, TestEnv};

use crate::backup::restore::round_trip::local_archive;
use crate::verify::assertions;
use test_support::data::random_values::{Random, ValueGenerator};

/// A column of the wide table.
struct TypeColumn {
    /// The column type in the source engine's syntax.
    declared: &'static str,
    values: ValueGenerator,
    /// Literals that are always among the values.
    edges: &'static [&'static str],
    /// Targets for which the column is omitted, because they cannot represent all of its values.
    except: &'static [Kind],
}

const fn column(
    declared: &'static str,
    values: ValueGenerator,
    edges: &'static [&'static str],
) -> TypeColumn {
    TypeColumn {
        declared,
        values,
        edges,
        except: &[],
    }
}

impl TypeColumn {
    const fn except(self, except: &'static [Kind]) -> TypeColumn {
        TypeColumn { except, ..self }
    }
}

const ROWS: usize = 120;
const ROWS_PER_INSERT: usize = 20;

/// Returns `STERNA_TEST_SEED`, or a fixed default seed.
fn seed() -> u64 {
    let given = std::env::var("STERNA_TEST_SEED").ok();
    given
        .and_then(|seed| seed.parse().ok())
        .unwrap_or(20_261_122)
}

async fn create_wide_table(database: &Database, columns: &[&TypeColumn]) {
    let kind = database.kind;
    let name =
        |i: usize| sql_literal::identifier(kind, &format!("c{i:02} {}", columns[i].declared));
    let declared: Vec<String> = { 0..columns.len() }
        .map(|i| {
            let null = if kind.is_mysql() { " NULL" } else { "" };
            format!("{} {}{null}", name(i), columns[i].declared)
        })
        .collect();
    let create = format!(
        "CREATE TABLE wide (id INTEGER PRIMARY KEY, {})",
        declared.join(", ")
    );
    let mut statements = vec![create];
    let mut random = Random(seed());
    let mut rows = Vec::new();
    for row in 0..ROWS {
        let mut cells = vec![row.to_string()];
        for column in columns {
            cells.push(match column.edges.get(row) {
                Some(edge) => (*edge).to_owned(),
                None if random.below(8) == 0 => "NULL".to_owned(),
                None => column.values.literal(kind, &mut random),
            });
        }
        rows.push(format!("({})", cells.join(", ")));
    }
    for rows in rows.chunks(ROWS_PER_INSERT) {
        statements.push(format!("INSERT INTO wide VALUES {}", rows.join(", ")));
    }
    database.exec(&statements).await;
}

/// Returns the options with which SQLite keeps numbers that have more digits than a double.
pub(crate) fn casts_keeping_digits(from: Kind, to: Kind) -> &'static [&'static str] {
    match (from, to) {
        (Kind::Postgres, Kind::Sqlite) => &[
            "--cast=numeric=NUMERIC_TEXT",
            "--cast=numeric(20,5)=DECIMAL_TEXT(20,5)",
            "--cast=numeric(38,20)=DECIMAL_TEXT(38,20)",
            "--cast=numeric(60,30)=DECIMAL_TEXT(60,30)",
            "--cast=numeric(65,30)=DECIMAL_TEXT(65,30)",
            "--cast=numeric(1000,500)=DECIMAL_TEXT(1000,500)",
        ],
        (Kind::Mariadb | Kind::Mysql9, Kind::Sqlite) => &[
            "--cast=bigint*unsigned=DECIMAL_TEXT(20,0)",
            "--cast=decimal(38,20)=DECIMAL_TEXT(38,20)",
            "--cast=decimal(65,30)=DECIMAL_TEXT(65,30)",
        ],
        _ => &[],
    }
}

/// Copies a table of `from`'s types to `to`, both directly and through an archive, then copies it
/// back. Compares the values after each copy.
async fn round_trip(from: Kind, to: Kind, before: &[&str], columns: &[&[TypeColumn]]) {
    let Some(lab) = TestEnv::new(&[from, to]).await else {
        return;
    };
    println!("STERNA_TEST_SEED={}", seed());
    let all = columns.iter().copied().flatten();
    let columns: Vec<&TypeColumn> = all.filter(|column| !column.except.contains(&to)).collect();
    let source = lab.database(from, "types").await;
    source.exec(before).await;
    create_wide_table(&source, &columns).await;
    let target = lab.database(to, "copy").await;
    let casts = casts_keeping_digits(from, to);
    let enum_order = [
        "--accept=changed-results:wide.c* ENUM*",
        "--accept=changed-results:wide.c* SET*",
        "--accept=changed-results:wide.c* mood",
    ];
    let flags = [casts, &enum_order].concat();
    lab.copy(&source, &target, &flags).await;
    assertions::assert_verifies_equal(&lab, &source, &target, casts).await;
    row_diff::assert_same(&source, &target, &[]).await;
    let (archive, restored) = (
        local_archive(&lab, from),
        lab.database(to, "restored").await,
    );
    lab.clone(&source, &archive, &[]).ok().await;
    lab.copy(&archive, &restored, &flags).await;
    row_diff::assert_same(&source, &restored, &[]).await;
    let back = lab.database(from, "back").await;
    let lost: &[&str] = match to {
        // The CHECK of an unsigned number that is stored as text is not translated.
        Kind::Sqlite if from.is_mysql() => &["--accept=omitted-integrity:on wide"],
        _ => &enum_order,
    };
    lab.copy(&target, &back, lost).await;
    let mode = if from.same_engine(to) {
        CompareMode::Exact
    } else {
        CompareMode::Meaning
    };
    let found = row_diff::compare(&source, &back, &[], mode).await;
    assert!(
        found.is_empty(),
        "{from:?}, {to:?} and back:\n{}",
        found.join("\n")
    );
}
