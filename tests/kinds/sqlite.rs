//! Kinds of objects in an SQLite database. Each is identified by its schema object type, file
//! header setting or virtual table module.

use sqlx::Connection;

use super::{Fate, M, N, Object, Rest, check, complete};
use crate::harness::lab::{Kind, Lab};
use crate::harness::oracle;

const OWN: [Fate; 4] = [N, N, N, M];
const ALL: [Fate; 4] = [M; 4];

pub const OBJECTS: &[Object] = &[
    (
        "table",
        "table",
        "CREATE TABLE k_table (id INTEGER PRIMARY KEY, a int, t text)",
        "k_table",
        ALL,
    ),
    (
        "index",
        "index",
        "CREATE INDEX k_index ON k_table (a)",
        "k_index",
        ALL,
    ),
    (
        "index",
        "index on an expression",
        "CREATE INDEX k_expression ON k_table (lower(t))",
        "k_expression",
        OWN,
    ),
    (
        "index",
        "unique index over some rows",
        "CREATE UNIQUE INDEX k_partial ON k_table (a) WHERE a > 0",
        "k_partial",
        [M, N, N, M],
    ),
    (
        "table",
        "CHECK that all engines mean the same by",
        "CREATE TABLE k_checked (id INTEGER PRIMARY KEY, a int, CONSTRAINT k_check CHECK (a > 0), CONSTRAINT \
         k_own_check CHECK (a GLOB '[0-9]'))",
        "k_check",
        ALL,
    ),
    (
        "table",
        "any other CHECK",
        "INSERT INTO k_checked VALUES (1, 1)",
        "k_own_check",
        OWN,
    ),
    (
        "table",
        "generated column: elsewhere an ordinary one",
        "CREATE TABLE k_computes (id INTEGER PRIMARY KEY, k_generated int AS (id * 2))",
        "k_generated",
        OWN,
    ),
    (
        "table",
        "default that is an expression",
        "CREATE TABLE k_defaults (id INTEGER PRIMARY KEY, a int DEFAULT (length('k_length')))",
        "k_length",
        OWN,
    ),
    (
        "table",
        "text that is compared without case",
        "CREATE TABLE k_folds (id INTEGER PRIMARY KEY, k_folded text COLLATE NOCASE)",
        "k_folded",
        OWN,
    ),
    (
        "view",
        "view",
        "CREATE VIEW k_view AS SELECT 1 AS a",
        "k_view",
        OWN,
    ),
    (
        "trigger",
        "trigger",
        "CREATE TRIGGER k_trigger AFTER INSERT ON k_table BEGIN SELECT 1; END",
        "k_trigger",
        OWN,
    ),
    (
        "virtual, shadow, fts3, fts4, fts5, rtree, rtree_i32",
        "full-text or R*Tree table with rows of its own",
        "CREATE VIRTUAL TABLE k_found USING fts5(body)",
        "k_found",
        ALL,
    ),
    (
        "fts3, fts4, fts5",
        "full-text index of another table",
        "CREATE VIRTUAL TABLE k_search USING fts5(t, content='k_table', content_rowid='id')",
        "k_search",
        OWN,
    ),
    (
        "fts3tokenize, fts4aux, fts5vocab, dbstat",
        "virtual table that computes its rows",
        "CREATE VIRTUAL TABLE k_words USING fts5vocab(k_found, 'row')",
        "k_words",
        OWN,
    ),
    (
        "user_version, application_id",
        "numbers of the application",
        "PRAGMA user_version = 7",
        "user_version = 7",
        OWN,
    ),
];

pub const REST: &[Rest] = &[
    (
        "Settings of a file that are the new one's own",
        &["auto_vacuum", "encoding", "journal_mode", "page_size"],
    ),
    (
        "Modules whose tables are there without being made",
        &["bytecode", "json_each", "json_tree", "tables_used"],
    ),
];

#[tokio::test(flavor = "multi_thread")]
async fn of_sqlite() {
    let kinds = [Kind::Postgres, Kind::Mariadb, Kind::Mysql9];
    let lab = match Lab::new(&kinds).await {
        Some(lab) => lab,
        None => Lab::new(&kinds[..2]).await.expect("always there"),
    };
    let source = lab.database(Kind::Sqlite, "src").await;
    check(&lab, &source, OBJECTS).await;
    let mut conn = oracle::sqlite(&source.name).await;
    let sql = "SELECT type FROM pragma_table_list UNION SELECT type FROM sqlite_schema UNION SELECT name FROM \
               pragma_module_list WHERE name NOT LIKE 'pragma%'";
    let found = sqlx::query_scalar::<_, String>(sql).fetch_all(&mut conn);
    complete(found.await.expect("a list"), OBJECTS, REST);
    let _ = conn.close().await;
}
