//! Copies each edge-case database to the other engines. Tables that the target engine cannot
//! represent are listed here with the reason; every value of every other table must be preserved.

use Kind::{Mariadb, Mysql9, Postgres, Sqlite};
use mysql_async::prelude::Queryable;
use test_support::oracle::row_diff::{self, CompareMode};
use test_support::test_env::{self, Database, Kind, TestEnv};

use crate::copy::torture;
use crate::verify::assertions;

/// The name of a table that is not copied, and the reason.
type ExcludedTable = (&'static str, &'static str);

const FROM_MYSQL: &[ExcludedTable] = &[
    ("casetable", "collides with CaseTable in SQLite"),
    ("CaseTable", "collides with casetable in SQLite"),
];
const MYSQL_TO_SQLITE: &[ExcludedTable] = &[("pk_ubig", "keys above 2^63")];
/// Excluded only if the server returns negative zero. MySQL 9 and MariaDB 10.11.14 do; MariaDB
/// 10.11.19 does not.
const NEGATIVE_ZERO: ExcludedTable = ("t_num", "-0, whose sign SQLite drops");
/// Additional exclusions for a PostgreSQL target.
const MYSQL_TO_POSTGRES: &[ExcludedTable] = &[
    ("t_time", "zero and impossible dates"),
    ("pk_ts", "a zero date in the key"),
    ("pk_dt", "zero and impossible dates in the key"),
    ("defaults", "a zero date"),
    ("t_str", "a NUL byte in text"),
    ("pk_bin", "a NUL byte in a key"),
    ("t_enumset", "an invalid ENUM value"),
    ("pk_enum", "an invalid ENUM value in the key"),
    (
        "t234567890123456789012345678901234567890123456789012345678901234",
        "a name of 64 bytes",
    ),
];
const FROM_SQLITE: &[ExcludedTable] = &[
    ("affinity", "every storage class in every column"),
    ("dates", "dates in three forms in one column"),
    ("texty", "text that isn't UTF-8"),
    ("mixedkey", "a key of several storage classes"),
    ("wr", "a NUL byte in a key"),
    ("wr_comp", "a key of several storage classes"),
    ("nullpk", "NULL in a primary key"),
    ("nullpk_comp", "NULL in a primary key"),
    ("intpk_notrowid", "NULL in a primary key"),
    ("intpk_desc", "text in an integer key"),
    ("gen", "text in an integer column"),
    (
        "strict_t",
        "several storage classes in a column of type ANY",
    ),
    (
        "we\"ird 't' [x]; DROP TABLE digits; --",
        "a column without a name",
    ),
];
const FROM_POSTGRES: &[ExcludedTable] = &[
    ("t_num", "NaN, infinite numbers, 131072 digits"),
    ("t_time", "infinite dates and years before Christ"),
    ("pk_numeric", "NaN in the key"),
    ("pk_float", "NaN in the key"),
    ("pk_ts", "infinite instants in the key"),
    ("keyless", "NaN"),
    ("zero_cols", "no column"),
    ("CaseTable", "collides with casetable in SQLite"),
    ("casetable", "collides with CaseTable in SQLite"),
    (
        "we\"ird 't' `x`; DROP TABLE t_num; --",
        "columns that differ by case only",
    ),
];

fn excluded_tables(from: Kind, to: Kind) -> Vec<&'static str> {
    let lists: &[&[ExcludedTable]] = match (from, to) {
        (Mariadb | Mysql9, Postgres) => &[FROM_MYSQL, MYSQL_TO_POSTGRES],
        (Mariadb | Mysql9, _) => &[FROM_MYSQL, MYSQL_TO_SQLITE],
        (Sqlite, _) => &[FROM_SQLITE],
        (Postgres, _) => &[FROM_POSTGRES],
    };
    let all = lists.iter().copied().flatten();
    all.map(|(name, _)| *name).collect()
}

/// Returns the options that accept the loss of constraints that the target engine cannot express.
fn lost_constraints(from: Kind, to: Kind) -> Vec<&'static str> {
    let mut options = Vec::new();
    if from == Postgres {
        options.extend([
            "--accept=omitted-integrity:fk_notvalid_id_check on fk_notvalid",
            "--accept=omitted-integrity:multi_unique_u1_key on multi_unique",
            "--accept=omitted-integrity:pk_range_k_excl on pk_range",
            "--accept=omitted-integrity:t_comp_ad_arrdom_check on t_comp",
            "--accept=omitted-integrity:t_comp_em_email_check on t_comp",
            "--accept=omitted-integrity:uniq_defer_pos_key on uniq_defer",
            "--accept=omitted-integrity:uniq_nnd_a_key on uniq_nnd",
        ]);
    }
    options.extend(match (from, to) {
        (Postgres, Mariadb) => {
            Some("--accept=omitted-integrity:uniq_partial_lower_idx on uniq_partial")
        }
        (Sqlite, Mariadb) => Some("--accept=omitted-integrity:uniq_part on uniq"),
        _ => None,
    });
    options
}

/// Returns a glob pattern for a table name, with each special character replaced by `?`.
fn glob_for_name(name: &str) -> String {
    let special = |c: char| "*?[]{}!\\".contains(c);
    name.chars()
        .map(|c| if special(c) { '?' } else { c })
        .collect()
}

async fn has_negative_zero(kind: Kind, source: &Database) -> bool {
    if !matches!(kind, Mariadb | Mysql9) {
        return false;
    }
    let mut conn = test_env::connect_mysql(&source.url).await;
    let sql = "SELECT count(*) FROM t_num WHERE f = 0 AND CAST(f AS CHAR) LIKE '-%'";
    let found: Option<u64> = conn.query_first(sql).await.expect("counted");
    found > Some(0)
}

/// An edge-case source database and its tables that the target engine cannot represent.
pub struct EdgeCaseSource {
    pub source: Database,
    pub excluded: Vec<String>,
    /// Glob patterns that match the excluded tables.
    globs: Vec<String>,
    target_kind: Kind,
}

impl EdgeCaseSource {
    pub async fn new(lab: &TestEnv, from: Kind, to: Kind) -> EdgeCaseSource {
        let source = torture::create_torture_database(lab, from).await;
        let source = Database {
            url: match from {
                Postgres => format!("{}?schema=torture", source.url),
                _ => source.url.clone(),
            },
            ..source
        };
        let mut out = excluded_tables(from, to);
        if to == Sqlite && has_negative_zero(from, &source).await {
            out.push(NEGATIVE_ZERO.0);
        }
        let mut left_out: Vec<String> = out.into_iter().map(str::to_owned).collect();
        let tables = row_diff::tables(&source, CompareMode::Meaning).await;
        // Exclude PostgreSQL tables outside the source's default schema.
        let others = tables.into_iter().map(|table| table.name);
        left_out.extend(others.filter(|name| name.starts_with("We ird\"S'; --.")));
        EdgeCaseSource {
            source,
            globs: left_out.iter().map(|name| glob_for_name(name)).collect(),
            excluded: left_out,
            target_kind: to,
        }
    }

    /// Returns the `-x` arguments for the excluded tables, and accepts the known omissions.
    pub fn exclude_args(&self) -> Vec<&str> {
        let globs = self.globs.iter();
        let mut args = Vec::from_iter(globs.flat_map(|glob| ["-x", glob.as_str()]));
        args.extend(self.accept_args());
        if self.source.kind.is_mysql() && self.target_kind == Sqlite {
            // Only text holds all digits of these numbers.
            args.extend([
                "--cast=bigint*unsigned=DECIMAL_TEXT(20,0)",
                "--cast=decimal(30,30)=DECIMAL_TEXT(30,30)",
                "--cast=decimal(38,10)=DECIMAL_TEXT(38,10)",
                "--cast=decimal(65,0)=DECIMAL_TEXT(65,0)",
                "--cast=decimal(65,30)=DECIMAL_TEXT(65,30)",
            ]);
        }
        args
    }

    pub fn accept_args(&self) -> Vec<&str> {
        let mut args = lost_constraints(self.source.kind, self.target_kind);
        if self.source.kind == Postgres {
            args.extend(["--accept", "omitted-protection:rls"]);
            args.extend(["--accept", "omitted-rows:contents"]);
        }
        if self.source.kind.is_mysql() {
            // One value is UTF-8 in a latin1 column, and is compared as the server decodes it.
            args.extend(["--accept", "changed-results:t_cs"]);
        }
        if !self.source.kind.same_engine(self.target_kind) {
            // The scripts have triggers, rules, defaults and expressions that only their engine runs.
            args.extend(["--accept", "changed-results:*"]);
        }
        if self.source.kind == Sqlite && self.target_kind != Sqlite {
            // One NOCASE key has both É and é, which the servers' case-insensitive text equates.
            args.push("--case-insensitive=off");
        }
        args.extend(torture::accepted_omissions(self.source.kind));
        args
    }

    /// Asserts that every table that is not excluded has the same values in `target`.
    pub async fn assert_copied(&self, target: &Database) {
        let out: Vec<&str> = self.excluded.iter().map(String::as_str).collect();
        row_diff::assert_same(&self.source, target, &out).await;
    }
}

async fn representable(from: Kind, to: Kind) {
    let Some(lab) = TestEnv::new(&[from, to]).await else {
        return;
    };
    let hostile = EdgeCaseSource::new(&lab, from, to).await;
    let target = lab.database(to, "copy").await;
    let args = hostile.exclude_args();
    lab.copy(&hostile.source, &target, &args).await;
    assertions::assert_verifies_equal(&lab, &hostile.source, &target, &args).await;
    hostile.assert_copied(&target).await;
}

macro_rules! representable {
    ($($name:ident: $from:ident, $to:ident;)*) => {
        $(#[tokio::test(flavor = "multi_thread")]
        async fn $name() {
            representable($from, $to).await;
        })*
    };
}

representable! {
    sqlite_to_mariadb: Sqlite, Mariadb;
    sqlite_to_postgres: Sqlite, Postgres;
    mariadb_to_sqlite: Mariadb, Sqlite;
    mariadb_to_postgres: Mariadb, Postgres;
    mysql9_to_sqlite: Mysql9, Sqlite;
    mysql9_to_postgres: Mysql9, Postgres;
    postgres_to_sqlite: Postgres, Sqlite;
    postgres_to_mariadb: Postgres, Mariadb;
}
