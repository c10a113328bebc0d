//! Values that a server would silently truncate, clamp, round or zero. Each is either copied
//! exactly or stops the job with an error that names the table, the column and the `--accept`
//! option. Once the loss is accepted, only that value changes, in the documented way.

mod lossy_values;

use std::collections::BTreeSet;

use test_support::data::sql_literal;
use test_support::oracle::canonical_values::canonical;
use test_support::oracle::row_diff::{self, CompareMode};
use test_support::processes::sterna_command::CommandOutput;
use test_support::test_env::{Database, Kind, TestEnv};

use self::lossy_values::AcceptedResult::{Null, Refused, Value};
use self::lossy_values::*;

/// A source table that holds one lossy test value.
struct CaseTable<'a> {
    case: &'a LossyValue,
    table: String,
    source: &'a Database,
}

/// Checks that each value is rejected on its own, then copies all acceptable values in one job.
async fn check_lossy_values(from: Kind, to: Kind, cases: &[&[LossyValue]]) {
    let Some(lab) = TestEnv::new(&[from, to]).await else {
        return;
    };
    let source = lab.database(from, "planted").await;
    // MySQL 9 accepts and rejects the same values as MariaDB, so one value per loss suffices.
    let mut losses = BTreeSet::new();
    let is_selected =
        |case: &&LossyValue| losses.insert(case.loss) || ![from, to].contains(&Kind::Mysql9);
    let cases = cases
        .iter()
        .copied()
        .flatten()
        .filter(is_selected)
        .enumerate();
    let table = |(no, case)| CaseTable {
        case,
        table: format!("planted_{no}"),
        source: &source,
    };
    let tables: Vec<CaseTable> = cases.map(table).collect();
    let statements: Vec<String> = tables
        .iter()
        .flat_map(|table| table.statements(from))
        .collect();
    source.exec(&statements).await;
    let (mut found, mut accepted) = (Vec::new(), Vec::new());
    for table in &tables {
        match table.check_without_accept(&lab, to).await {
            Ok(true) => accepted.push(table),
            Ok(false) => {}
            Err(what) => found.push(table.describe_failure(to, &what)),
        }
    }
    found.extend(copy_with_losses_accepted(&lab, to, &source, &accepted).await);
    assert!(
        found.is_empty(),
        "{} values:\n{}",
        found.len(),
        found.join("\n\n")
    );
}

/// Copies all tables with their losses accepted and returns the unexpected results.
async fn copy_with_losses_accepted(
    lab: &TestEnv,
    to: Kind,
    source: &Database,
    beds: &[&CaseTable<'_>],
) -> Vec<String> {
    if beds.is_empty() {
        return Vec::new();
    }
    let target = lab.database(to, "accepting").await;
    let mut args = Vec::new();
    for bed in beds {
        args.extend(["-t".to_owned(), bed.table.clone()]);
        args.extend(["--accept".to_owned(), bed.acceptance()]);
    }
    let args: Vec<&str> = args.iter().map(String::as_str).collect();
    let accepted = lab.clone(source, &target, &args).run().await;
    if accepted.code != 0 {
        return vec![format!("accepted, and yet: {accepted}")];
    }
    let mut found = Vec::new();
    for bed in beds {
        if let Err(what) = bed.check_converted(&target).await {
            found.push(bed.describe_failure(to, &what));
        }
    }
    found
}

impl CaseTable<'_> {
    fn describe_failure(&self, to: Kind, what: &str) -> String {
        let (from, case) = (self.source.kind, self.case);
        format!("{from:?} {} {} to {to:?}: {what}", case.declared, case.bad)
    }

    fn statements(&self, kind: Kind) -> Vec<String> {
        let (table, case) = (&self.table, self.case);
        let (good, bad) = (case.good, case.bad);
        let declared = case.declared;
        let create = format!("CREATE TABLE {table} (id INTEGER PRIMARY KEY, v {declared})");
        let plain = format!("INSERT INTO {table} VALUES (1, {good})");
        if !kind.is_mysql() {
            let planted = format!("INSERT INTO {table} VALUES (2, {bad})");
            return vec![create, plain, planted];
        }
        // A session in strict mode would reject the test value.
        vec![
            create,
            "SET sql_mode = 'STRICT_ALL_TABLES'".to_owned(),
            plain,
            "SET sql_mode = 'ALLOW_INVALID_DATES'".to_owned(),
            format!("INSERT IGNORE INTO {table} VALUES (2, {bad})"),
        ]
    }

    fn acceptance(&self) -> String {
        format!("{}:{}.v", self.case.loss, self.table)
    }

    /// Copies this table without `--accept` and checks the outcome. Returns whether the copy failed
    /// and accepting the loss would let it succeed.
    async fn check_without_accept(&self, lab: &TestEnv, to: Kind) -> Result<bool, String> {
        let target = lab.database(to, "strict").await;
        let only = ["-t", self.table.as_str()];
        let refused = lab.clone(self.source, &target, &only).run().await;
        if refused.code == 0 {
            // The copy succeeded, so the value must be unchanged.
            let tables = row_diff::tables(self.source, CompareMode::Meaning).await;
            let others = tables.iter().map(|table| table.name.as_str());
            let others: Vec<&str> = others.filter(|name| *name != self.table).collect();
            let found = row_diff::differences(self.source, &target, &others).await;
            return if found.is_empty() {
                Ok(false)
            } else {
                Err(format!("changed silently: {}", found.join("; ")))
            };
        }
        let is_final = matches!(self.case.becomes, Refused);
        if is_final {
            // The error need not suggest `--accept` if that would not help.
            self.check_names_column(&refused)?;
        } else {
            self.check_suggests_accept(&refused)?;
        }
        self.check_no_altered_rows(&target).await?;
        if !is_final {
            return Ok(true);
        }
        let accept = self.acceptance();
        let target = lab.database(to, "refusing").await;
        let args = ["-t", self.table.as_str(), "--accept", &accept];
        let accepted = lab.clone(self.source, &target, &args).run().await;
        if accepted.code == 0 {
            return Err("the copy succeeded with --accept but must fail".to_owned());
        }
        let named = self.check_suggests_accept(&accepted);
        named
            .or_else(|_| self.check_names_column(&accepted))
            .map(|()| false)
    }

    /// Checks for a single error with exit status 1 or 8 that names the column and the `--accept`
    /// option.
    fn check_suggests_accept(&self, finished: &CommandOutput) -> Result<(), String> {
        self.check_names_column(finished)?;
        let stderr = finished.stderr.replace('\'', "");
        let expected = format!("--accept {}", self.acceptance());
        if stderr.contains(&expected) {
            Ok(())
        } else {
            Err(format!("it doesn't say {expected}: {}", finished.stderr))
        }
    }

    fn check_names_column(&self, finished: &CommandOutput) -> Result<(), String> {
        let errors = finished.stderr.matches("error[ST").count();
        let is_named = finished.stderr.contains(&format!("{}.v", self.table));
        if [1, 8].contains(&finished.code) && errors == 1 && is_named {
            Ok(())
        } else {
            Err(format!(
                "expected one error that names the column: {finished}"
            ))
        }
    }

    /// Checks that every row that a failed copy left on the target equals a source row.
    async fn check_no_altered_rows(&self, target: &Database) -> Result<(), String> {
        let at_source = self.canonical_rows(self.source).await;
        for row in self.canonical_rows(target).await {
            if !at_source.contains(&row) {
                return Err(format!("the refused copy left {row:?}"));
            }
        }
        Ok(())
    }

    /// Checks that the lossy value was converted as documented and that no other value changed.
    async fn check_converted(&self, target: &Database) -> Result<(), String> {
        let converted = match self.case.becomes {
            Value(text) => Some(text),
            Null | Refused => None,
        };
        let mut expected_rows = self.canonical_rows(self.source).await;
        for row in &mut expected_rows {
            if row.first().is_some_and(|id| id.as_deref() == Some("2")) {
                row[1] = converted.map(str::to_owned);
            }
        }
        let mut got = self.canonical_rows(target).await;
        // The canonical text of a float includes its bits, while the expected value is a plain
        // number.
        for row in got.iter_mut().chain(&mut expected_rows) {
            if let Some(Some(text)) = row.get_mut(1)
                && let Some((_, plain)) = text.split_once(" (")
            {
                *text = plain
                    .trim_end_matches(")")
                    .trim_end_matches("e0")
                    .to_owned();
            }
        }
        expected_rows.sort();
        got.sort();
        if expected_rows == got {
            Ok(())
        } else {
            Err(format!("accepted, expected {expected_rows:?}, got {got:?}"))
        }
    }

    /// Returns the table's rows in canonical form, or no rows if the table does not exist.
    async fn canonical_rows(&self, database: &Database) -> Vec<Vec<Option<String>>> {
        if database.kind == Kind::Sqlite && !std::path::Path::new(&database.name).exists() {
            return Vec::new();
        }
        let tables = row_diff::tables(database, CompareMode::Meaning).await;
        let Some(table) = tables.iter().find(|table| table.name == self.table) else {
            return Vec::new();
        };
        let rows = row_diff::rows(database, table, CompareMode::Meaning).await;
        let plain = rows.into_iter().map(|row| {
            let cells = row.into_iter().zip(&table.columns);
            let cells =
                cells.map(|(cell, column)| cell.map(|cell| canonical(column.logical_type, &cell)));
            cells.collect()
        });
        plain.collect()
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn mariadb_to_postgres() {
    check_lossy_values(Kind::Mariadb, Kind::Postgres, &[MYSQL_TO_POSTGRES]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn mysql9_to_postgres() {
    check_lossy_values(Kind::Mysql9, Kind::Postgres, &[MYSQL_TO_POSTGRES]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn postgres_to_mariadb() {
    let cases = [POSTGRES_TO_MYSQL, POSTGRES_TO_MARIADB];
    check_lossy_values(Kind::Postgres, Kind::Mariadb, &cases).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn postgres_to_mysql9() {
    let cases = [POSTGRES_TO_MYSQL, POSTGRES_TO_MARIADB];
    check_lossy_values(Kind::Postgres, Kind::Mysql9, &cases).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn sqlite_to_mariadb() {
    check_lossy_values(Kind::Sqlite, Kind::Mariadb, &[SQLITE_TO_MYSQL]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn sqlite_to_mysql9() {
    check_lossy_values(Kind::Sqlite, Kind::Mysql9, &[SQLITE_TO_MYSQL]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn sqlite_to_postgres() {
    check_lossy_values(Kind::Sqlite, Kind::Postgres, &[SQLITE_TO_POSTGRES]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn postgres_to_sqlite() {
    check_lossy_values(Kind::Postgres, Kind::Sqlite, &[POSTGRES_TO_SQLITE]).await;
}

/// Checks that all values are copied exactly between databases of the same engine.
async fn same_engine(kind: Kind, cases: &[&[LossyValue]]) {
    let Some(lab) = TestEnv::new(&[kind]).await else {
        return;
    };
    let source = lab.database(kind, "planted").await;
    let mut statements = Vec::new();
    if kind.is_mysql() {
        statements.push("SET sql_mode = 'ALLOW_INVALID_DATES'".to_owned());
    }
    let ignore = if kind.is_mysql() {
        "INSERT IGNORE"
    } else {
        "INSERT"
    };
    for (i, case) in cases.iter().copied().flatten().enumerate() {
        let table = sql_literal::identifier(kind, &format!("planted {i}"));
        let (declared, good, bad) = (case.declared, case.good, case.bad);
        statements.push(format!(
            "CREATE TABLE {table} (id INTEGER PRIMARY KEY, v {declared})"
        ));
        statements.push(format!(
            "{ignore} INTO {table} VALUES (1, {good}), (2, {bad}), (3, NULL)"
        ));
    }
    source.exec(&statements).await;
    let target = lab.database(kind, "copy").await;
    lab.copy(&source, &target, &[]).await;
    row_diff::assert_same(&source, &target, &[]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn on_one_engine_every_value_arrives_as_it_is() {
    same_engine(Kind::Sqlite, &[SQLITE_TO_MYSQL, SQLITE_TO_POSTGRES]).await;
    same_engine(Kind::Mariadb, &[MYSQL_TO_POSTGRES]).await;
    same_engine(Kind::Postgres, &[POSTGRES_TO_MYSQL, POSTGRES_TO_MARIADB]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn on_mysql9_every_value_arrives_as_it_is() {
    same_engine(Kind::Mysql9, &[MYSQL_TO_POSTGRES]).await;
}
