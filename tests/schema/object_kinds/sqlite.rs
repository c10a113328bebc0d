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
        "engine-specific expression index",
        "CREATE INDEX k_expression ON k_table (typeof(t))",
        "k_expression",
        SAME_ENGINE,
    ),
    (
        "index",
        "partial unique index",
        "CREATE UNIQUE INDEX k_partial ON k_table (a) WHERE a > 0",
        "k_partial",
        [CREATED, REPORTED, REPORTED, CREATED],
    ),
    (
        "table",
        "portable CHECK constraint",
        "CREATE TABLE k_checked (id INTEGER PRIMARY KEY, a int, CONSTRAINT k_check CHECK (a > 0), CONSTRAINT \
         k_own_check CHECK (a GLOB '[0-9]'))",
        "k_check",
        ALL_TARGETS,
    ),
    (
        "table",
        "engine-specific CHECK constraint",
        "INSERT INTO k_checked VALUES (1, 1)",
        "k_own_check",
        SAME_ENGINE,
    ),
    (
        "table",
        "engine-specific generation expression",
        "CREATE TABLE k_computes (id INTEGER PRIMARY KEY, k_generated int AS (length(typeof(id))))",
        "k_generated",
        SAME_ENGINE,
    ),
    (
        "table",
        "engine-specific default",
        "CREATE TABLE k_defaults (id INTEGER PRIMARY KEY, a int DEFAULT (length(typeof('k_length'))))",
        "k_length",
        SAME_ENGINE,
    ),
    (
        "table",
        "case-insensitive collation (NOCASE)",
        "CREATE TABLE k_folds (id INTEGER PRIMARY KEY, k_folded text COLLATE NOCASE)",
        "k_folded",
        ALL_TARGETS,
    ),
    (
        "view",
        "portable view",
        "CREATE VIEW k_view AS SELECT 1 AS a",
        "k_view",
        ALL_TARGETS,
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
        "full-text or R*Tree table that stores its rows",
        "CREATE VIRTUAL TABLE k_found USING fts5(body)",
        "k_found",
        ALL_TARGETS,
    ),
    (
        "fts3, fts4, fts5",
        "external-content full-text index",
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
        "`user_version` and `application_id`",
        "PRAGMA user_version = 7",
        "user_version = 7",
        SAME_ENGINE,
    ),
];

pub const IGNORED_CATALOGS: &[IgnoredCatalogs] = &[
    (
        "File settings that the target keeps",
        &["auto_vacuum", "encoding", "journal_mode", "page_size"],
    ),
    (
        "Eponymous virtual tables, which always exist",
        &["bytecode", "json_each", "json_tree", "tables_used"],
    ),
];

#[tokio::test(flavor = "multi_thread")]
async fn sqlite_objects_are_created_or_reported() {
    let kinds = [Kind::Postgres, Kind::Mariadb, Kind::Mysql9];
    let env = match TestEnv::new(&kinds).await {
        Some(env) => env,
        None => TestEnv::new(&kinds[..2])
            .await
            .expect("PostgreSQL and MariaDB are installed"),
    };
    let source = env.database(Kind::Sqlite, "src").await;
    assert_plans_handle_objects(&env, &source, OBJECTS).await;
    let mut conn = oracle::open_sqlite(&source.name).await;
    let sql = "SELECT type FROM pragma_table_list UNION SELECT type FROM sqlite_schema UNION SELECT name FROM \
               pragma_module_list WHERE name NOT LIKE 'pragma%'";
    let found = sqlx::query_scalar::<_, String>(sql).fetch_all(&mut conn);
    assert_catalogs_covered(
        found.await.expect("the catalog query succeeds"),
        OBJECTS,
        IGNORED_CATALOGS,
    );
    let _ = conn.close().await;
}
