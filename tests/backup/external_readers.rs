//! The manual's recipes for reading an archive without Sterna: DuckDB returns the same aggregates
//! as the source, and together with `psql` restores the database.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::OnceLock;

use test_support::oracle::schema_dumps;
use test_support::python::python_with;
use test_support::servers::postgres::bin_dir;
use test_support::skip::report_skip;
use test_support::test_env::{Kind, TestEnv};

use super::BackupFixture;
use super::restore::round_trip::local_archive;

/// A PostgreSQL schema with values that the types of other Parquet readers cannot represent.
const POSTGRES_EDGE_CASES: &[&str] = &[
    "CREATE SCHEMA sales",
    "CREATE TYPE mood AS ENUM ('sad', 'ok')",
    "CREATE TABLE customer (id int GENERATED ALWAYS AS IDENTITY PRIMARY KEY, name text NOT NULL, born date, \
     score numeric, raw bytea, tags text[], m mood, at timestamptz, doc jsonb, ref uuid, span interval, t time, \
     f float8, b bit(5), upper_name text GENERATED ALWAYS AS (upper(name)) STORED)",
    "CREATE TABLE sales.orders (id bigserial PRIMARY KEY, customer int REFERENCES customer (id), \
     price numeric(10,2), note varchar(50), UNIQUE (customer, price))",
    "CREATE INDEX ON sales.orders (price) WHERE price > 5",
    "INSERT INTO customer (name, born, score, raw, tags, m, at, doc, ref, span, t, f, b) VALUES \
     (E'Köln \"1\"\\n\\\\N,', 'infinity', 'NaN', '\\x00ff', '{a,\"b\\\"c\",NULL}', 'ok', '-infinity', \
     '{\"a\": [1, 2.50]}', 'a0eebc99-9c0b-4ef8-bb6d-6bb9bd380a11', '1 mon -2 days 03:04:05.6', '24:00', '-0', \
     '01010'), ('', '0044-03-15 BC', 1.10, '', '{}', NULL, '2026-12-18 17:00:00.123456+01', 'null', NULL, NULL, \
     '01:02:03.4', 'NaN', NULL)",
    "INSERT INTO sales.orders (customer, price, note) SELECT 1 + i % 2, i / 4.0, nullif(i % 3, 0) FROM \
     generate_series(1, 500) i",
    "CREATE VIEW cheap AS SELECT * FROM sales.orders WHERE price < 10",
];

/// Returns the code block that follows the text `after` on the manual's archive page.
pub fn manual_code_block(after: &str) -> String {
    let page = include_str!("../../docs/reference/archive-format.md");
    let (_, rest) = page.split_once(after).expect("the page contains the text");
    let block = rest.split("```").nth(1).expect("a block follows");
    block
        .split_once('\n')
        .expect("the code block has a language line")
        .1
        .to_owned()
}

/// Returns a Python interpreter that has DuckDB, or `None` if installation fails. The result is
/// cached so that two tests do not install at the same time.
pub fn duckdb_python() -> Option<PathBuf> {
    static PYTHON: OnceLock<Option<PathBuf>> = OnceLock::new();
    PYTHON
        .get_or_init(|| python_with("duckdb", &["duckdb"]))
        .clone()
}

#[tokio::test(flavor = "multi_thread")]
async fn duckdb_reads_an_archive() {
    let Some(python) = duckdb_python() else {
        report_skip(
            "pip cannot install DuckDB, so reading an archive without Sterna was not tested",
        );
        return;
    };
    let fixture = BackupFixture::new().await;
    fixture.back_up().await;
    let query =
        manual_code_block("### Query a backup").replace("ARCHIVE", &fixture.dir.file("archive"));
    let script = "import duckdb, sys; print(*duckdb.sql(sys.argv[1]).fetchall()[0])";
    let output = Command::new(python).args(["-c", script, &query]).output();
    let output = output.expect("it runs");
    let stdout = String::from_utf8_lossy(&output.stdout).into_owned();
    assert!(
        output.status.success(),
        "{}",
        String::from_utf8_lossy(&output.stderr)
    );
    assert_eq!(stdout.trim(), "3000 1125375.00 2400 2026-12-18 17:00:00");
}

#[tokio::test(flavor = "multi_thread")]
async fn duckdb_and_psql_restore_an_archive() {
    let Some(python) = duckdb_python() else {
        report_skip("pip cannot install DuckDB, so manual restore was not tested");
        return;
    };
    let lab = TestEnv::new(&[Kind::Postgres]).await.expect("always there");
    let source = lab.database(Kind::Postgres, "src").await;
    let target = lab.database(Kind::Postgres, "tgt").await;
    source.exec(POSTGRES_EDGE_CASES).await;
    let archive = local_archive(&lab, Kind::Postgres);
    lab.clone(&source, &archive, &[]).ok().await;
    let mut backups = std::fs::read_dir(&archive.name).expect("the archive exists");
    let backup = backups
        .next()
        .expect("the archive has a backup")
        .expect("readable")
        .path();
    let folder = |program: &Path| {
        program
            .parent()
            .expect("the program has a parent directory")
            .display()
            .to_string()
    };
    let path = std::env::var("PATH").expect("PATH is set");
    let path = format!("{}:{}:{path}", folder(&python), bin_dir().display());
    let ran = Command::new("bash")
        .args([
            "-euo",
            "pipefail",
            "-c",
            &manual_code_block("### Restore into PostgreSQL"),
        ])
        .env("db", &target.url)
        .env("PATH", path)
        .current_dir(backup)
        .output()
        .expect("bash runs");
    assert!(
        ran.status.success(),
        "{}",
        String::from_utf8_lossy(&ran.stderr)
    );
    schema_dumps::assert_same(&source, &target, &[]).await;
}
