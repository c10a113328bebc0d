//! Kinds of objects in an SQLite database. Each is identified by its schema object type, file
//! header setting or virtual table module.

use sqlx::Connection;
use test_support::oracle;
use test_support::test_env::{Kind, TestEnv};

use super::{
    CREATED, IgnoredCatalogs, ObjectHandling, ObjectKindCase, REPORTED, assert_catalogs_covered,
    assert_plans_handle_objects,
};

const SAME_ENGINE: [ObjectHandling; 4] = [REPORTED, REPORTED, REPORTED, CREATED];
const ALL_TARGETS: [ObjectHandling; 4] = [CREATED; 4];

pub const OBJECTS: &[ObjectKindCase] = &[
    (
        "table",
        "table",
        "CREATE TABLE k_table (id INTEGER PRIMARY KEY, a int, t text)",
        "k_table",
        ALL_TARGETS,
    ),
    (
        "index",
        "index",
        "CREATE INDEX k_index ON k_table (a)",
        "k_index",
        ALL_TARGETS,
    ),
    (
        "index",
        "index on an expression",
        "CREATE INDEX k_expression ON k_table (lower(t))",
        "k_expression",
        SAME_ENGINE,
    ),
    (
        "index",
        "unique index over some rows",
        "CREATE UNIQUE INDEX k_partial ON k_table (a) WHERE a > 0",
        "k_partial",
        [CREATED, REPORTED, REPORTED, CREATED],
    ),
    (
        "table",
        "CHECK that all engines mean the same by",
        "CREATE TABLE k_checked (id INTEGER PRIMARY KEY, a int, CONSTRAINT k_check CHECK (a > 0), CONSTRAINT \
         k_own_check CHECK (a GLOB '[0-9]'))",
        "k_check",
        ALL_TARGETS,
    ),
    (
        "table",
        "any other CHECK",
        "INSERT INTO k_checked VALUES (1, 1)",
        "k_own_check",
        SAME_ENGINE,
    ),
    (
        "table",
        "generated column: elsewhere an ordinary one",
        "CREATE TABLE k_computes (id INTEGER PRIMARY KEY, k_generated int AS (id * 2))",
        "k_generated",
        SAME_ENGINE,
    ),
    (
        "table",
        "default that is an expression",
        "CREATE TABLE k_defaults (id INTEGER PRIMARY KEY, a int DEFAULT (length('k_length')))",
        "k_length",
        SAME_ENGINE,
    ),
    (
        "table",
        "text that is compared without case",
        "CREATE TABLE k_folds (id INTEGER PRIMARY KEY, k_folded text COLLATE NOCASE)",
        "k_folded",
        SAME_ENGINE,
    ),
    (
        "view",
        "view",
        "CREATE VIEW k_view AS SELECT 1 AS a",
        "k_view",
        SAME_ENGINE,
    ),
    (
        "trigger",
        "trigger",
        "CREATE TRIGGER k_trigger AFTER INSERT ON k_table BEGIN SELECT 1; END",
        "k_trigger",
        SAME_ENGINE,
    ),
    (
        "virtual, shadow, fts3, fts4, fts5, rtree, rtree_i32",
        "full-text or R*Tree table with rows of its own",
        "CREATE VIRTUAL TABLE k_found USING fts5(body)",
        "k_found",
        ALL_TARGETS,
    ),
    (
        "fts3, fts4, fts5",
        "full-text index of another table",
        "CREATE VIRTUAL TABLE k_search USING fts5(t, content='k_table', content_rowid='id')",
        "k_search",
        SAME_ENGINE,
    ),
    (
        "fts3tokenize, fts4aux, fts5vocab, dbstat",
        "virtual table that computes its rows",
        "CREATE VIRTUAL TABLE k_words USING fts5vocab(k_found, 'row')",
        "k_words",
        SAME_ENGINE,
    ),
    (
        "user_version, application_id",
        "numbers of the application",
        "PRAGMA user_version = 7",
        "user_version = 7",
        SAME_ENGINE,
    ),
];

pub const IGNORED_CATALOGS: &[IgnoredCatalogs] = &[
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
async fn sqlite_objects_are_created_or_reported() {
    let kinds = [Kind::Postgres, Kind::Mariadb, Kind::Mysql9];
    let lab = match TestEnv::new(&kinds).await {
        Some(lab) => lab,
        None => TestEnv::new(&kinds[..2]).await.expect("always there"),
    };
    let source = lab.database(Kind::Sqlite, "src").await;
    assert_plans_handle_objects(&lab, &source, OBJECTS).await;
    let mut conn = oracle::open_sqlite(&source.name).await;
    let sql = "SELECT type FROM pragma_table_list UNION SELECT type FROM sqlite_schema UNION SELECT name FROM \
               pragma_module_list WHERE name NOT LIKE 'pragma%'";
    let found = sqlx::query_scalar::<_, String>(sql).fetch_all(&mut conn);
    assert_catalogs_covered(found.await.expect("a list"), OBJECTS, IGNORED_CATALOGS);
    let _ = conn.close().await;
}
