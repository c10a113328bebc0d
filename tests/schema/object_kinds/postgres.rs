//! Kinds of objects in a PostgreSQL database. Each is identified by its system catalog, followed by
//! the kind code if the catalog holds several kinds.

use test_support::processes::sterna_command::{Sterna, TestDir};
use test_support::servers::postgres::PgServer;
use test_support::test_env::{Kind, TestEnv};

use super::{
    CREATED, IgnoredCatalogs, ObjectHandling, ObjectKindCase, REPORTED,
    assert_all_kinds_classified, assert_catalogs_covered, assert_plans_handle_objects,
};

const SAME_ENGINE: [ObjectHandling; 4] = [CREATED, REPORTED, REPORTED, REPORTED];
const ALL_TARGETS: [ObjectHandling; 4] = [CREATED; 4];
const NO_TARGET: [ObjectHandling; 4] = [REPORTED; 4];

pub const EXTENSION_TABLE: &str = "CREATE TABLE k_setting (a int); INSERT INTO k_setting VALUES (1); \
    ALTER EXTENSION plpgsql ADD TABLE k_setting; UPDATE pg_extension SET extconfig = \
    ARRAY['k_setting'::regclass::oid], extcondition = ARRAY['WHERE a > 0'] WHERE extname = 'plpgsql'";

pub const OBJECTS: &[ObjectKindCase] = &[
    (
        "pg_class r, pg_attribute, pg_constraint p, pg_constraint n",
        "table",
        "CREATE TABLE k_table (id int PRIMARY KEY, a int, t text)",
        "k_table",
        ALL_TARGETS,
    ),
    (
        "pg_class p, pg_class I, pg_partitioned_table, pg_inherits",
        "table partitioning",
        "CREATE TABLE k_root (id int) PARTITION BY RANGE (id); CREATE TABLE k_part PARTITION OF k_root FOR VALUES \
         FROM (0) TO (9)",
        "k_root",
        SAME_ENGINE,
    ),
    (
        "pg_inherits",
        "inheritance",
        "CREATE TABLE k_child () INHERITS (k_table)",
        "k_child",
        SAME_ENGINE,
    ),
    (
        "pg_class i, pg_index",
        "index",
        "CREATE INDEX k_index ON k_table (a)",
        "k_index",
        ALL_TARGETS,
    ),
    (
        "pg_index",
        "engine-specific expression index or non-B-tree index",
        "CREATE INDEX k_expression ON k_table (hashtext(t))",
        "k_expression",
        SAME_ENGINE,
    ),
    (
        "pg_index",
        "partial index",
        "CREATE INDEX k_partial ON k_table (a) WHERE a > 0",
        "k_partial",
        ALL_TARGETS,
    ),
    (
        "pg_constraint u",
        "unique key",
        "ALTER TABLE k_table ADD CONSTRAINT k_unique UNIQUE (a)",
        "k_unique",
        ALL_TARGETS,
    ),
    (
        "pg_constraint c",
        "portable CHECK constraint",
        "ALTER TABLE k_table ADD CONSTRAINT k_check CHECK (a > 0)",
        "k_check",
        ALL_TARGETS,
    ),
    (
        "pg_constraint c",
        "engine-specific CHECK constraint",
        "ALTER TABLE k_table ADD CONSTRAINT k_own_check CHECK (t ~ 'x')",
        "k_own_check",
        SAME_ENGINE,
    ),
    (
        "pg_constraint f",
        "foreign key",
        "ALTER TABLE k_table ADD CONSTRAINT k_reference FOREIGN KEY (a) REFERENCES k_table",
        "k_reference",
        ALL_TARGETS,
    ),
    (
        "pg_constraint x",
        "exclusion constraint",
        "CREATE TABLE k_slots (id int PRIMARY KEY, at int4range, CONSTRAINT k_exclusion EXCLUDE USING gist (at WITH &&))",
        "k_exclusion",
        SAME_ENGINE,
    ),
    (
        "pg_attrdef",
        "constant or current-time default",
        "ALTER TABLE k_table ADD d text DEFAULT 'k_value'",
        "k_value",
        ALL_TARGETS,
    ),
    (
        "pg_attrdef",
        "engine-specific default",
        "ALTER TABLE k_table ADD e int DEFAULT hashtext('k_length')",
        "k_length",
        SAME_ENGINE,
    ),
    (
        "pg_attrdef",
        "engine-specific generation expression",
        "ALTER TABLE k_table ADD k_generated int GENERATED ALWAYS AS (hashint4(a)) STORED",
        "k_generated",
        SAME_ENGINE,
    ),
    (
        "pg_sequence",
        "identity column with a custom increment",
        "CREATE TABLE k_steps (id int GENERATED ALWAYS AS IDENTITY (INCREMENT BY 3) PRIMARY KEY)",
        "k_steps",
        SAME_ENGINE,
    ),
    (
        "pg_class S, pg_sequence",
        "sequence",
        "CREATE SEQUENCE k_sequence",
        "k_sequence",
        SAME_ENGINE,
    ),
    (
        "pg_description",
        "table or column comment",
        "CREATE TABLE k_remark (id int PRIMARY KEY); COMMENT ON TABLE k_remark IS 'on k_remark'",
        "on k_remark",
        [CREATED, CREATED, CREATED, REPORTED],
    ),
    (
        "pg_description",
        "other comment",
        "COMMENT ON INDEX k_index IS 'x'",
        "comment on index k_index",
        SAME_ENGINE,
    ),
    (
        "pg_class v, pg_rewrite",
        "portable view",
        "CREATE VIEW k_view AS SELECT 1 AS a",
        "k_view",
        ALL_TARGETS,
    ),
    (
        "pg_class m",
        "materialized view",
        "CREATE MATERIALIZED VIEW k_kept AS SELECT 1 AS a",
        "k_kept",
        SAME_ENGINE,
    ),
    (
        "pg_rewrite",
        "rule",
        "CREATE RULE k_rule AS ON UPDATE TO k_view DO INSTEAD NOTHING",
        "k_rule",
        SAME_ENGINE,
    ),
    (
        "pg_proc f, pg_proc w",
        "function",
        "CREATE FUNCTION k_function() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN NEW; END'",
        "k_function",
        SAME_ENGINE,
    ),
    (
        "pg_proc p",
        "procedure",
        "CREATE PROCEDURE k_procedure() LANGUAGE sql AS ''",
        "k_procedure",
        SAME_ENGINE,
    ),
    (
        "pg_proc a, pg_aggregate",
        "aggregate",
        "CREATE AGGREGATE k_aggregate(int) (SFUNC = int4pl, STYPE = int)",
        "k_aggregate",
        SAME_ENGINE,
    ),
    (
        "pg_trigger, pg_constraint t",
        "trigger",
        "CREATE TRIGGER k_trigger BEFORE INSERT ON k_table FOR EACH ROW EXECUTE FUNCTION k_function()",
        "k_trigger",
        SAME_ENGINE,
    ),
    (
        "pg_policy",
        "row-level security policy",
        "CREATE POLICY k_policy ON k_table USING (true)",
        "k_policy",
        SAME_ENGINE,
    ),
    (
        "pg_statistic_ext",
        "extended statistics",
        "CREATE STATISTICS k_statistics ON a, t FROM k_table",
        "k_statistics",
        SAME_ENGINE,
    ),
    (
        "pg_type e, pg_enum",
        "enum type",
        "CREATE TYPE k_enum AS ENUM ('a')",
        "k_enum",
        SAME_ENGINE,
    ),
    (
        "pg_type d",
        "domain",
        "CREATE DOMAIN k_domain AS int CHECK (VALUE > 0)",
        "k_domain",
        SAME_ENGINE,
    ),
    (
        "pg_type c, pg_class c",
        "composite type",
        "CREATE TYPE k_composite AS (a int)",
        "k_composite",
        SAME_ENGINE,
    ),
    (
        "pg_type r, pg_type m, pg_range",
        "range type",
        "CREATE TYPE k_range AS RANGE (SUBTYPE = date)",
        "k_range",
        SAME_ENGINE,
    ),
    (
        "pg_type b, pg_type p",
        "base type, written in C",
        "",
        "",
        SAME_ENGINE,
    ),
    (
        "pg_collation",
        "collation",
        "CREATE COLLATION k_collation (PROVIDER = libc, LOCALE = 'C')",
        "k_collation",
        SAME_ENGINE,
    ),
    (
        "pg_namespace",
        "schema",
        "CREATE SCHEMA k_schema",
        "k_schema",
        SAME_ENGINE,
    ),
    ("pg_extension", "extension", "", "", SAME_ENGINE),
    (
        "pg_extension",
        "rows of an extension's configuration tables",
        EXTENSION_TABLE,
        "k_setting of plpgsql",
        SAME_ENGINE,
    ),
    (
        "pg_ts_config, pg_ts_config_map",
        "text search configuration",
        "CREATE TEXT SEARCH CONFIGURATION k_search (COPY = simple)",
        "k_search",
        SAME_ENGINE,
    ),
    (
        "pg_ts_dict",
        "text search dictionary",
        "CREATE TEXT SEARCH DICTIONARY k_dictionary (TEMPLATE = simple)",
        "k_dictionary",
        SAME_ENGINE,
    ),
    (
        "pg_ts_parser, pg_ts_template",
        "text search parser or template",
        "CREATE TEXT SEARCH TEMPLATE k_template (INIT = dsimple_init, LEXIZE = dsimple_lexize)",
        "k_template",
        SAME_ENGINE,
    ),
    (
        "pg_operator",
        "operator",
        "CREATE OPERATOR #<># (FUNCTION = int4pl, LEFTARG = int, RIGHTARG = int)",
        "#<>#",
        SAME_ENGINE,
    ),
    (
        "pg_opclass, pg_opfamily, pg_amop, pg_amproc",
        "operator class or family",
        "CREATE OPERATOR FAMILY k_family USING btree",
        "k_family",
        SAME_ENGINE,
    ),
    (
        "pg_cast",
        "cast from or to a user-defined type",
        "CREATE CAST (k_composite AS int) WITH INOUT",
        "k_composite AS integer",
        SAME_ENGINE,
    ),
    (
        "pg_cast, pg_transform",
        "other cast, or transform",
        "CREATE CAST (point AS date) WITH INOUT",
        "point AS date",
        SAME_ENGINE,
    ),
    (
        "pg_conversion",
        "conversion",
        "CREATE CONVERSION k_conversion FOR 'UTF8' TO 'LATIN1' FROM utf8_to_iso8859_1",
        "k_conversion",
        SAME_ENGINE,
    ),
    (
        "pg_language",
        "language",
        "CREATE LANGUAGE k_language HANDLER plpgsql_call_handler",
        "k_language",
        SAME_ENGINE,
    ),
    (
        "pg_am",
        "access method",
        "CREATE ACCESS METHOD k_method TYPE TABLE HANDLER heap_tableam_handler",
        "k_method",
        SAME_ENGINE,
    ),
    (
        "pg_foreign_data_wrapper, pg_foreign_server, pg_user_mapping",
        "foreign server, foreign-data wrapper, user mapping",
        "CREATE FOREIGN DATA WRAPPER k_wrapper; CREATE SERVER k_server FOREIGN DATA WRAPPER k_wrapper",
        "k_server",
        SAME_ENGINE,
    ),
    (
        "pg_class f, pg_foreign_table",
        "foreign table",
        "CREATE FOREIGN TABLE k_foreign (a int) SERVER k_server",
        "k_foreign",
        SAME_ENGINE,
    ),
    (
        "pg_publication, pg_publication_rel, pg_publication_namespace",
        "publication",
        "CREATE PUBLICATION k_publication",
        "k_publication",
        SAME_ENGINE,
    ),
    (
        "pg_subscription, pg_subscription_rel",
        "subscription",
        "",
        "",
        SAME_ENGINE,
    ),
    (
        "pg_event_trigger",
        "event trigger",
        "CREATE FUNCTION k_happens() RETURNS event_trigger LANGUAGE plpgsql AS 'BEGIN END'; CREATE EVENT TRIGGER \
         k_event ON sql_drop EXECUTE FUNCTION k_happens()",
        "k_event",
        SAME_ENGINE,
    ),
    (
        "pg_largeobject, pg_largeobject_metadata",
        "large object",
        "SELECT lo_create(0)",
        "large objects",
        SAME_ENGINE,
    ),
    (
        "pg_authid, pg_auth_members, pg_default_acl, pg_init_privs, pg_parameter_acl",
        "roles, owners and privileges",
        "GRANT SELECT ON k_table TO PUBLIC",
        "privileges",
        NO_TARGET,
    ),
    (
        "pg_tablespace, pg_db_role_setting, pg_database, pg_shdescription, pg_seclabel, pg_shseclabel",
        "database-level settings",
        "DO $$BEGIN EXECUTE format('ALTER DATABASE %I SET work_mem = 8192', current_database()); END$$",
        "database setting work_mem",
        NO_TARGET,
    ),
];

pub const IGNORED_CATALOGS: &[IgnoredCatalogs] = &[(
    "Derived or internal data that the server maintains",
    &[
        "pg_class t",
        "pg_depend",
        "pg_replication_origin",
        "pg_shdepend",
        "pg_statistic",
        "pg_statistic_ext_data",
    ],
)];

#[tokio::test(flavor = "multi_thread")]
async fn postgres_objects_are_created_or_reported() {
    let kinds = [Kind::Postgres, Kind::Mariadb, Kind::Mysql9];
    let env = match TestEnv::new(&kinds).await {
        Some(env) => env,
        None => TestEnv::new(&kinds[..2])
            .await
            .expect("PostgreSQL and MariaDB are installed"),
    };
    let source = env.database(Kind::Postgres, "src").await;
    assert_plans_handle_objects(&env, &source, OBJECTS).await;
    let server = env.postgres.expect("PostgreSQL was requested");
    // For catalogs that hold several kinds of objects, each kind must be listed.
    let several = [
        ("pg_class", "relkind"),
        ("pg_type", "typtype"),
        ("pg_proc", "prokind"),
        ("pg_constraint", "contype"),
    ];
    let mut sql = "SELECT relname FROM pg_class WHERE relnamespace = 'pg_catalog'::regnamespace AND relkind = 'r' \
                   AND relname NOT IN ('pg_class', 'pg_type', 'pg_proc', 'pg_constraint')"
        .to_owned();
    for (catalog, code) in several {
        sql.push_str(&format!(
            " UNION SELECT DISTINCT '{catalog} ' || {code}::text FROM {catalog}"
        ));
    }
    let found = server.sql(&source.name, &sql);
    assert_catalogs_covered(found.lines().map(str::to_owned), OBJECTS, IGNORED_CATALOGS);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_inventory_classifies_every_kind_of_postgres_18() {
    let Some(server) = PgServer::start_with_extensions(&[]) else {
        return;
    };
    server.create("src");
    server.sql("postgres", EXTENSION_TABLE);
    server.sql(
        "src",
        &Vec::from_iter(OBJECTS.iter().map(|object| object.2)).join(";\n"),
    );
    let (dir, source, target) = (TestDir::new(), server.url("src"), server.url("postgres"));
    let plan = Sterna::new(dir.path(), &["plan", &source, &target, "-o", "json"]);
    assert_all_kinds_classified(&plan.ok().await.json());
}

#[tokio::test(flavor = "multi_thread")]
async fn an_extension_table_without_a_key_gets_the_rows_of_its_condition() {
    let env = TestEnv::new(&[Kind::Postgres]).await.expect("available");
    let source = env.database(Kind::Postgres, "src").await;
    let target = env.database(Kind::Postgres, "tgt").await;
    for (side, rows) in [(&source, "(-1), (2), (2)"), (&target, "(9)")] {
        side.script(&format!(
            "{EXTENSION_TABLE}; INSERT INTO k_setting VALUES {rows}"
        ))
        .await;
    }
    source.exec(&["CREATE TABLE t (id int PRIMARY KEY)"]).await;
    env.copy(&source, &target, &[]).await;
    let is_merged = "SELECT array_agg(a ORDER BY a) = '{1,2,2,9}' FROM k_setting";
    assert_eq!(target.query_bool(is_merged).await, Ok(true));
}
