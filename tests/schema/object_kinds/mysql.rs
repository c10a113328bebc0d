//! Kinds of objects in a MySQL or MariaDB database. Catalogs are identified by their table names in
//! `information_schema`.

use mysql_async::prelude::Queryable;
use test_support::test_env::{self, Database, Kind, TestEnv};

use super::{
    CREATED, IgnoredCatalogs, ObjectHandling, ObjectKindCase, REPORTED, assert_catalogs_covered,
    assert_plans_handle_objects,
};

/// Created on both MySQL and MariaDB targets.
const SAME_ENGINE: [ObjectHandling; 4] = [REPORTED, CREATED, CREATED, REPORTED];
const SAME_FLAVOR: [ObjectHandling; 4] = [
    REPORTED,
    ObjectHandling::SameFlavor,
    ObjectHandling::SameFlavor,
    REPORTED,
];
const ALL_TARGETS: [ObjectHandling; 4] = [CREATED; 4];
const NO_TARGET: [ObjectHandling; 4] = [REPORTED; 4];

pub const OBJECTS: &[ObjectKindCase] = &[
    (
        "TABLES, COLUMNS, TABLE_CONSTRAINTS, KEY_COLUMN_USAGE",
        "table",
        "CREATE TABLE k_table (id INT PRIMARY KEY, a INT, t VARCHAR(99))",
        "k_table",
        ALL_TARGETS,
    ),
    (
        "STATISTICS",
        "index",
        "CREATE INDEX k_index ON k_table (a)",
        "k_index",
        ALL_TARGETS,
    ),
    (
        "STATISTICS",
        "index comment and visibility",
        "CREATE INDEX k_noted ON k_table (a, id) COMMENT 'x'",
        "k_noted",
        SAME_FLAVOR,
    ),
    (
        "STATISTICS",
        "full-text or spatial index",
        "CREATE FULLTEXT INDEX k_words ON k_table (t)",
        "k_words",
        SAME_ENGINE,
    ),
    (
        "CHECK_CONSTRAINTS",
        "portable CHECK constraint",
        "ALTER TABLE k_table ADD CONSTRAINT k_check CHECK (a > 0)",
        "k_check",
        ALL_TARGETS,
    ),
    (
        "CHECK_CONSTRAINTS",
        "engine-specific CHECK constraint",
        "ALTER TABLE k_table ADD CONSTRAINT k_own_check CHECK (t REGEXP 'x')",
        "k_own_check",
        SAME_FLAVOR,
    ),
    (
        "REFERENTIAL_CONSTRAINTS",
        "foreign key",
        "ALTER TABLE k_table ADD CONSTRAINT k_reference FOREIGN KEY (a) REFERENCES k_table (id)",
        "k_reference",
        ALL_TARGETS,
    ),
    (
        "COLUMNS",
        "constant or current-time default",
        "ALTER TABLE k_table ADD d VARCHAR(9) DEFAULT 'k_value'",
        "k_value",
        ALL_TARGETS,
    ),
    (
        "COLUMNS",
        "engine-specific default",
        "ALTER TABLE k_table ADD e BIGINT DEFAULT (crc32('k_length'))",
        "k_length",
        SAME_ENGINE,
    ),
    (
        "COLUMNS",
        "engine-specific generation expression",
        "ALTER TABLE k_table ADD k_generated BIGINT AS (crc32(a)) STORED",
        "k_generated",
        SAME_ENGINE,
    ),
    (
        "COLUMNS",
        "ON UPDATE CURRENT_TIMESTAMP",
        "CREATE TABLE k_moments (id INT PRIMARY KEY, k_moment DATETIME DEFAULT CURRENT_TIMESTAMP ON UPDATE \
         CURRENT_TIMESTAMP)",
        "k_moment",
        ALL_TARGETS,
    ),
    (
        "PARTITIONS",
        "table partitioning",
        "CREATE TABLE k_parts (id INT PRIMARY KEY) PARTITION BY HASH (id) PARTITIONS 2",
        "k_parts",
        SAME_FLAVOR,
    ),
    (
        "TABLES, COLUMNS",
        "table or column comment",
        "CREATE TABLE k_remark (id INT PRIMARY KEY) COMMENT 'on k_remark'",
        "on k_remark",
        [CREATED, CREATED, CREATED, REPORTED],
    ),
    (
        "VIEWS, VIEW_TABLE_USAGE, VIEW_ROUTINE_USAGE",
        "portable view",
        "CREATE VIEW k_view AS SELECT 1 AS a",
        "k_view",
        ALL_TARGETS,
    ),
    (
        "ROUTINES, PARAMETERS",
        "function or procedure",
        "CREATE PROCEDURE k_procedure() SELECT 1",
        "k_procedure",
        SAME_ENGINE,
    ),
    ("ROUTINES", "package (MariaDB)", "", "", SAME_FLAVOR),
    (
        "TRIGGERS, TRIGGERED_UPDATE_COLUMNS",
        "trigger",
        "CREATE TRIGGER k_trigger BEFORE INSERT ON k_table FOR EACH ROW SET NEW.a = NEW.a",
        "k_trigger",
        SAME_ENGINE,
    ),
    (
        "EVENTS",
        "event",
        "CREATE EVENT k_event ON SCHEDULE EVERY 1 YEAR DISABLE DO SELECT 1",
        "k_event",
        SAME_FLAVOR,
    ),
    ("SEQUENCES", "sequence (MariaDB)", "", "", SAME_FLAVOR),
    (
        "PERIODS, KEY_PERIOD_USAGE",
        "period (MariaDB)",
        "",
        "",
        SAME_FLAVOR,
    ),
    (
        "LIBRARIES, ROUTINE_LIBRARIES",
        "library (MySQL 9)",
        "",
        "",
        SAME_FLAVOR,
    ),
    (
        "JSON_DUALITY_VIEWS, JSON_DUALITY_VIEW_COLUMNS, JSON_DUALITY_VIEW_LINKS, JSON_DUALITY_VIEW_TABLES",
        "JSON duality view (MySQL 9)",
        "",
        "",
        NO_TARGET,
    ),
    ("COLUMN_STATISTICS", "histogram (MySQL)", "", "", NO_TARGET),
    (
        "USER_PRIVILEGES, SCHEMA_PRIVILEGES, TABLE_PRIVILEGES, COLUMN_PRIVILEGES, USER_ATTRIBUTES, \
         APPLICABLE_ROLES, ENABLED_ROLES, ADMINISTRABLE_ROLE_AUTHORIZATIONS, ROLE_COLUMN_GRANTS, \
         ROLE_ROUTINE_GRANTS, ROLE_TABLE_GRANTS, USERS",
        "accounts and privileges",
        "SET @a = 1",
        "privileges",
        NO_TARGET,
    ),
];

pub const IGNORED_CATALOGS: &[IgnoredCatalogs] = &[
    (
        "Server, session and file status",
        &[
            "ALL_PLUGINS",
            "CHARACTER_SETS",
            "CLIENT_STATISTICS",
            "COLLATIONS",
            "COLLATION_CHARACTER_SET_APPLICABILITY",
            "ENGINES",
            "FILES",
            "GLOBAL_STATUS",
            "GLOBAL_VARIABLES",
            "INDEX_STATISTICS",
            "KEYWORDS",
            "KEY_CACHES",
            "OPTIMIZER_COSTS",
            "OPTIMIZER_TRACE",
            "PLUGINS",
            "PROCESSLIST",
            "PROFILING",
            "RESOURCE_GROUPS",
            "SESSION_STATUS",
            "SESSION_VARIABLES",
            "SLAVE_STATUS",
            "SPATIAL_REF_SYS",
            "SQL_FUNCTIONS",
            "ST_SPATIAL_REFERENCE_SYSTEMS",
            "ST_UNITS_OF_MEASURE",
            "SYSTEM_VARIABLES",
            "TABLESPACES",
            "TABLESPACES_EXTENSIONS",
            "TABLE_STATISTICS",
            "USER_STATISTICS",
            "USER_VARIABLES",
        ],
    ),
    (
        "Other views of the listed objects, and database-level settings",
        &[
            "COLUMNS_EXTENSIONS",
            "GEOMETRY_COLUMNS",
            "SCHEMATA",
            "SCHEMATA_EXTENSIONS",
            "ST_GEOMETRY_COLUMNS",
            "TABLES_EXTENSIONS",
            "TABLE_CONSTRAINTS_EXTENSIONS",
        ],
    ),
];

async fn check_object_kinds(kind: Kind) {
    let kinds = [Kind::Postgres, Kind::Mariadb, Kind::Mysql9];
    let env = match TestEnv::new(&kinds).await {
        Some(env) => env,
        None if kind == Kind::Mysql9 => return,
        None => TestEnv::new(&kinds[..2])
            .await
            .expect("PostgreSQL and MariaDB are installed"),
    };
    let source: Database = env.database(kind, "src").await;
    assert_plans_handle_objects(&env, &source, OBJECTS).await;
    let mut conn = test_env::connect_mysql(&source.url).await;
    // Skip the tables that expose InnoDB and thread pool internals.
    let sql = "SELECT UPPER(table_name) FROM information_schema.tables WHERE table_schema = 'information_schema' \
               AND table_name NOT LIKE 'INNODB%' AND table_name NOT LIKE 'THREAD_POOL%' AND table_name NOT LIKE \
               'TP_THREAD%'";
    let found: Vec<String> = conn.query(sql).await.expect("the catalog query succeeds");
    assert_catalogs_covered(found, OBJECTS, IGNORED_CATALOGS);
    let _ = conn.disconnect().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn mariadb_objects_are_created_or_reported() {
    check_object_kinds(Kind::Mariadb).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn mysql9_objects_are_created_or_reported() {
    check_object_kinds(Kind::Mysql9).await;
}
