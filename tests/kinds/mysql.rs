//! Kinds of objects in a MySQL or MariaDB database. Catalogs are identified by their table names in
//! `information_schema`.

use mysql_async::prelude::Queryable;

use super::{Fate, M, N, Object, Rest, check, complete};
use crate::harness::lab::{self, Database, Kind, Lab};

/// Created on both MySQL and MariaDB targets.
const OWN: [Fate; 4] = [N, M, M, N];
const LIKE: [Fate; 4] = [N, Fate::Like, Fate::Like, N];
const ALL: [Fate; 4] = [M; 4];
const NONE: [Fate; 4] = [N; 4];

pub const OBJECTS: &[Object] = &[
    (
        "TABLES, COLUMNS, TABLE_CONSTRAINTS, KEY_COLUMN_USAGE",
        "table",
        "CREATE TABLE k_table (id INT PRIMARY KEY, a INT, t VARCHAR(99))",
        "k_table",
        ALL,
    ),
    (
        "STATISTICS",
        "index",
        "CREATE INDEX k_index ON k_table (a)",
        "k_index",
        ALL,
    ),
    (
        "STATISTICS",
        "comment of an index, and its invisibility",
        "CREATE INDEX k_noted ON k_table (a, id) COMMENT 'x'",
        "k_noted",
        LIKE,
    ),
    (
        "STATISTICS",
        "full-text or spatial index",
        "CREATE FULLTEXT INDEX k_words ON k_table (t)",
        "k_words",
        OWN,
    ),
    (
        "CHECK_CONSTRAINTS",
        "CHECK that all engines mean the same by",
        "ALTER TABLE k_table ADD CONSTRAINT k_check CHECK (a > 0)",
        "k_check",
        ALL,
    ),
    (
        "CHECK_CONSTRAINTS",
        "any other CHECK",
        "ALTER TABLE k_table ADD CONSTRAINT k_own_check CHECK (t REGEXP 'x')",
        "k_own_check",
        LIKE,
    ),
    (
        "REFERENTIAL_CONSTRAINTS",
        "foreign key",
        "ALTER TABLE k_table ADD CONSTRAINT k_reference FOREIGN KEY (a) REFERENCES k_table (id)",
        "k_reference",
        ALL,
    ),
    (
        "COLUMNS",
        "default that is a value, or the present time",
        "ALTER TABLE k_table ADD d VARCHAR(9) DEFAULT 'k_value'",
        "k_value",
        ALL,
    ),
    (
        "COLUMNS",
        "any other default",
        "ALTER TABLE k_table ADD e INT DEFAULT (length('k_length'))",
        "k_length",
        OWN,
    ),
    (
        "COLUMNS",
        "generated column: elsewhere an ordinary one",
        "ALTER TABLE k_table ADD k_generated INT AS (a * 2) STORED",
        "k_generated",
        OWN,
    ),
    (
        "COLUMNS",
        "column that changes itself",
        "CREATE TABLE k_moments (id INT PRIMARY KEY, k_moment DATETIME DEFAULT CURRENT_TIMESTAMP ON UPDATE \
         CURRENT_TIMESTAMP)",
        "k_moment",
        OWN,
    ),
    (
        "PARTITIONS",
        "partitions",
        "CREATE TABLE k_parts (id INT PRIMARY KEY) PARTITION BY HASH (id) PARTITIONS 2",
        "k_parts",
        LIKE,
    ),
    (
        "TABLES, COLUMNS",
        "comment of a table or column",
        "CREATE TABLE k_remark (id INT PRIMARY KEY) COMMENT 'of k_remark'",
        "of k_remark",
        [M, M, M, N],
    ),
    (
        "VIEWS, VIEW_TABLE_USAGE, VIEW_ROUTINE_USAGE",
        "view",
        "CREATE VIEW k_view AS SELECT 1 AS a",
        "k_view",
        LIKE,
    ),
    (
        "ROUTINES, PARAMETERS",
        "function, procedure, or package of MariaDB",
        "CREATE PROCEDURE k_procedure() SELECT 1",
        "k_procedure",
        LIKE,
    ),
    (
        "TRIGGERS, TRIGGERED_UPDATE_COLUMNS",
        "trigger",
        "CREATE TRIGGER k_trigger BEFORE INSERT ON k_table FOR EACH ROW SET NEW.a = NEW.a",
        "k_trigger",
        LIKE,
    ),
    (
        "EVENTS",
        "event",
        "CREATE EVENT k_event ON SCHEDULE EVERY 1 YEAR DISABLE DO SELECT 1",
        "k_event",
        LIKE,
    ),
    ("SEQUENCES", "sequence of MariaDB", "", "", LIKE),
    (
        "PERIODS, KEY_PERIOD_USAGE",
        "period of MariaDB",
        "",
        "",
        LIKE,
    ),
    (
        "LIBRARIES, ROUTINE_LIBRARIES",
        "library of MySQL 9",
        "",
        "",
        LIKE,
    ),
    (
        "JSON_DUALITY_VIEWS, JSON_DUALITY_VIEW_COLUMNS, JSON_DUALITY_VIEW_LINKS, JSON_DUALITY_VIEW_TABLES",
        "JSON duality view of MySQL 9",
        "",
        "",
        NONE,
    ),
    ("COLUMN_STATISTICS", "histogram of MySQL", "", "", NONE),
    (
        "USER_PRIVILEGES, SCHEMA_PRIVILEGES, TABLE_PRIVILEGES, COLUMN_PRIVILEGES, USER_ATTRIBUTES, \
         APPLICABLE_ROLES, ENABLED_ROLES, ADMINISTRABLE_ROLE_AUTHORIZATIONS, ROLE_COLUMN_GRANTS, \
         ROLE_ROUTINE_GRANTS, ROLE_TABLE_GRANTS, USERS",
        "accounts and privileges",
        "SET @a = 1",
        "privileges",
        NONE,
    ),
];

pub const REST: &[Rest] = &[
    (
        "What the server says of itself, its sessions and its files",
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
        "What is said above in other words, or is the new database's own",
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

async fn of(kind: Kind) {
    let kinds = [Kind::Postgres, Kind::Mariadb, Kind::Mysql9];
    let lab = match Lab::new(&kinds).await {
        Some(lab) => lab,
        None if kind == Kind::Mysql9 => return,
        None => Lab::new(&kinds[..2]).await.expect("always there"),
    };
    let source: Database = lab.database(kind, "src").await;
    check(&lab, &source, OBJECTS).await;
    let mut conn = lab::mysql(&source.url).await;
    // Skip the tables that expose InnoDB and thread pool internals.
    let sql = "SELECT UPPER(table_name) FROM information_schema.tables WHERE table_schema = 'information_schema' \
               AND table_name NOT LIKE 'INNODB%' AND table_name NOT LIKE 'THREAD_POOL%' AND table_name NOT LIKE \
               'TP_THREAD%'";
    let found: Vec<String> = conn.query(sql).await.expect("a list");
    complete(found, OBJECTS, REST);
    let _ = conn.disconnect().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn of_mariadb() {
    of(Kind::Mariadb).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn of_mysql9() {
    of(Kind::Mysql9).await;
}
