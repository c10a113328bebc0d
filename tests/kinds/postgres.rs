//! Kinds of objects in a PostgreSQL database. Each is identified by its system catalog, followed by
//! the kind code if the catalog holds several kinds.

use super::{Fate, M, N, Object, Rest, check, complete};
use crate::harness::lab::{Kind, Lab};

const OWN: [Fate; 4] = [M, N, N, N];
const ALL: [Fate; 4] = [M; 4];
const NONE: [Fate; 4] = [N; 4];

pub const OBJECTS: &[Object] = &[
    (
        "pg_class r, pg_attribute, pg_constraint p, pg_constraint n",
        "table",
        "CREATE TABLE k_table (id int PRIMARY KEY, a int, t text)",
        "k_table",
        ALL,
    ),
    (
        "pg_class p, pg_class I, pg_partitioned_table, pg_inherits",
        "partitions",
        "CREATE TABLE k_root (id int) PARTITION BY RANGE (id); CREATE TABLE k_part PARTITION OF k_root FOR VALUES \
         FROM (0) TO (9)",
        "k_root",
        OWN,
    ),
    (
        "pg_inherits",
        "inheritance",
        "CREATE TABLE k_heir () INHERITS (k_table)",
        "k_heir",
        OWN,
    ),
    (
        "pg_class i, pg_index",
        "index",
        "CREATE INDEX k_index ON k_table (a)",
        "k_index",
        ALL,
    ),
    (
        "pg_index",
        "index on an expression, or of another kind than a B-tree",
        "CREATE INDEX k_expression ON k_table (lower(t))",
        "k_expression",
        OWN,
    ),
    (
        "pg_index",
        "index over some rows",
        "CREATE INDEX k_partial ON k_table (a) WHERE a > 0",
        "k_partial",
        ALL,
    ),
    (
        "pg_constraint u",
        "unique key",
        "ALTER TABLE k_table ADD CONSTRAINT k_unique UNIQUE (a)",
        "k_unique",
        ALL,
    ),
    (
        "pg_constraint c",
        "CHECK that all engines mean the same by",
        "ALTER TABLE k_table ADD CONSTRAINT k_check CHECK (a > 0)",
        "k_check",
        ALL,
    ),
    (
        "pg_constraint c",
        "any other CHECK",
        "ALTER TABLE k_table ADD CONSTRAINT k_own_check CHECK (t ~ 'x')",
        "k_own_check",
        OWN,
    ),
    (
        "pg_constraint f",
        "foreign key",
        "ALTER TABLE k_table ADD CONSTRAINT k_reference FOREIGN KEY (a) REFERENCES k_table",
        "k_reference",
        ALL,
    ),
    (
        "pg_constraint x",
        "exclusion constraint",
        "CREATE TABLE k_slots (id int PRIMARY KEY, at int4range, CONSTRAINT k_exclusion EXCLUDE USING gist (at WITH &&))",
        "k_exclusion",
        OWN,
    ),
    (
        "pg_attrdef",
        "default that is a value, or the present time",
        "ALTER TABLE k_table ADD d text DEFAULT 'k_value'",
        "k_value",
        ALL,
    ),
    (
        "pg_attrdef",
        "any other default",
        "ALTER TABLE k_table ADD e int DEFAULT length('k_length')",
        "k_length",
        OWN,
    ),
    (
        "pg_attrdef",
        "generated column: elsewhere an ordinary one",
        "ALTER TABLE k_table ADD k_generated int GENERATED ALWAYS AS (a * 2) STORED",
        "k_generated",
        OWN,
    ),
    (
        "pg_sequence",
        "column that counts in steps",
        "CREATE TABLE k_steps (id int GENERATED ALWAYS AS IDENTITY (INCREMENT BY 3) PRIMARY KEY)",
        "k_steps",
        OWN,
    ),
    (
        "pg_class S, pg_sequence",
        "sequence",
        "CREATE SEQUENCE k_sequence",
        "k_sequence",
        OWN,
    ),
    (
        "pg_description",
        "comment of a table or column",
        "CREATE TABLE k_remark (id int PRIMARY KEY); COMMENT ON TABLE k_remark IS 'of k_remark'",
        "of k_remark",
        [M, M, M, N],
    ),
    (
        "pg_description",
        "other comment",
        "COMMENT ON INDEX k_index IS 'x'",
        "comment on index k_index",
        OWN,
    ),
    (
        "pg_class v, pg_rewrite",
        "view",
        "CREATE VIEW k_view AS SELECT 1 AS a",
        "k_view",
        OWN,
    ),
    (
        "pg_class m",
        "materialized view",
        "CREATE MATERIALIZED VIEW k_kept AS SELECT 1 AS a",
        "k_kept",
        OWN,
    ),
    (
        "pg_rewrite",
        "rule",
        "CREATE RULE k_rule AS ON UPDATE TO k_view DO INSTEAD NOTHING",
        "k_rule",
        OWN,
    ),
    (
        "pg_proc f, pg_proc w",
        "function",
        "CREATE FUNCTION k_function() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN NEW; END'",
        "k_function",
        OWN,
    ),
    (
        "pg_proc p",
        "procedure",
        "CREATE PROCEDURE k_procedure() LANGUAGE sql AS ''",
        "k_procedure",
        OWN,
    ),
    (
        "pg_proc a, pg_aggregate",
        "aggregate",
        "CREATE AGGREGATE k_aggregate(int) (SFUNC = int4pl, STYPE = int)",
        "k_aggregate",
        OWN,
    ),
    (
        "pg_trigger, pg_constraint t",
        "trigger",
        "CREATE TRIGGER k_trigger BEFORE INSERT ON k_table FOR EACH ROW EXECUTE FUNCTION k_function()",
        "k_trigger",
        OWN,
    ),
    (
        "pg_policy",
        "row security",
        "CREATE POLICY k_policy ON k_table USING (true)",
        "k_policy",
        OWN,
    ),
    (
        "pg_statistic_ext",
        "extended statistics",
        "CREATE STATISTICS k_statistics ON a, t FROM k_table",
        "k_statistics",
        OWN,
    ),
    (
        "pg_type e, pg_enum",
        "enumeration; a column of it is carried",
        "CREATE TYPE k_enum AS ENUM ('a')",
        "k_enum",
        OWN,
    ),
    (
        "pg_type d",
        "domain; a column of it is carried",
        "CREATE DOMAIN k_domain AS int CHECK (VALUE > 0)",
        "k_domain",
        OWN,
    ),
    (
        "pg_type c, pg_class c",
        "composite type",
        "CREATE TYPE k_composite AS (a int)",
        "k_composite",
        OWN,
    ),
    (
        "pg_type r, pg_type m, pg_range",
        "range type",
        "CREATE TYPE k_range AS RANGE (SUBTYPE = date)",
        "k_range",
        OWN,
    ),
    (
        "pg_type b, pg_type p",
        "base type, written in C",
        "",
        "",
        NONE,
    ),
    (
        "pg_collation",
        "collation",
        "CREATE COLLATION k_collation (PROVIDER = libc, LOCALE = 'C')",
        "k_collation",
        OWN,
    ),
    (
        "pg_namespace",
        "schema",
        "CREATE SCHEMA k_schema",
        "k_schema",
        OWN,
    ),
    ("pg_extension", "extension", "", "", OWN),
    (
        "pg_extension",
        "rows that an extension keeps for its users",
        "CREATE TABLE k_setting (a int); INSERT INTO k_setting VALUES (1); ALTER EXTENSION plpgsql ADD TABLE k_setting; \
         UPDATE pg_extension SET extconfig = ARRAY['k_setting'::regclass::oid], extcondition = ARRAY['WHERE a > 0'] \
         WHERE extname = 'plpgsql'",
        "k_setting of plpgsql",
        NONE,
    ),
    (
        "pg_ts_config, pg_ts_config_map",
        "text search configuration",
        "CREATE TEXT SEARCH CONFIGURATION k_search (COPY = simple)",
        "k_search",
        OWN,
    ),
    (
        "pg_ts_dict",
        "text search dictionary",
        "CREATE TEXT SEARCH DICTIONARY k_dictionary (TEMPLATE = simple)",
        "k_dictionary",
        OWN,
    ),
    (
        "pg_ts_parser, pg_ts_template",
        "text search parser or template",
        "CREATE TEXT SEARCH TEMPLATE k_template (INIT = dsimple_init, LEXIZE = dsimple_lexize)",
        "k_template",
        NONE,
    ),
    (
        "pg_operator",
        "operator",
        "CREATE OPERATOR #<># (FUNCTION = int4pl, LEFTARG = int, RIGHTARG = int)",
        "#<>#",
        OWN,
    ),
    (
        "pg_opclass, pg_opfamily, pg_amop, pg_amproc",
        "operator class or family",
        "CREATE OPERATOR FAMILY k_family USING btree",
        "k_family",
        NONE,
    ),
    (
        "pg_cast",
        "cast from or to a type of your own",
        "CREATE CAST (k_composite AS int) WITH INOUT",
        "k_composite AS integer",
        OWN,
    ),
    (
        "pg_cast, pg_transform",
        "other cast, or transform",
        "CREATE CAST (point AS date) WITH INOUT",
        "point AS date",
        NONE,
    ),
    (
        "pg_conversion",
        "conversion",
        "CREATE CONVERSION k_conversion FOR 'UTF8' TO 'LATIN1' FROM utf8_to_iso8859_1",
        "k_conversion",
        NONE,
    ),
    (
        "pg_language",
        "language",
        "CREATE LANGUAGE k_language HANDLER plpgsql_call_handler",
        "k_language",
        NONE,
    ),
    (
        "pg_am",
        "access method",
        "CREATE ACCESS METHOD k_method TYPE TABLE HANDLER heap_tableam_handler",
        "k_method",
        NONE,
    ),
    (
        "pg_foreign_data_wrapper, pg_foreign_server, pg_user_mapping",
        "foreign server, with its wrapper and users",
        "CREATE FOREIGN DATA WRAPPER k_wrapper; CREATE SERVER k_server FOREIGN DATA WRAPPER k_wrapper",
        "k_server",
        NONE,
    ),
    (
        "pg_class f, pg_foreign_table",
        "foreign table",
        "CREATE FOREIGN TABLE k_foreign (a int) SERVER k_server",
        "k_foreign",
        NONE,
    ),
    (
        "pg_publication, pg_publication_rel, pg_publication_namespace",
        "publication",
        "CREATE PUBLICATION k_publication",
        "k_publication",
        NONE,
    ),
    (
        "pg_subscription, pg_subscription_rel",
        "subscription",
        "",
        "",
        NONE,
    ),
    (
        "pg_event_trigger",
        "event trigger",
        "CREATE FUNCTION k_happens() RETURNS event_trigger LANGUAGE plpgsql AS 'BEGIN END'; CREATE EVENT TRIGGER \
         k_event ON sql_drop EXECUTE FUNCTION k_happens()",
        "k_event",
        NONE,
    ),
    (
        "pg_largeobject, pg_largeobject_metadata",
        "large objects: with `--large-objects` they are copied",
        "SELECT lo_create(0)",
        "large objects",
        NONE,
    ),
    (
        "pg_authid, pg_auth_members, pg_default_acl, pg_init_privs, pg_parameter_acl",
        "roles, owners and privileges",
        "GRANT SELECT ON k_table TO PUBLIC",
        "privileges",
        NONE,
    ),
    (
        "pg_tablespace, pg_db_role_setting, pg_database, pg_shdescription, pg_seclabel, pg_shseclabel",
        "tablespaces, security labels, the database's own settings",
        "GRANT SELECT ON k_table TO PUBLIC",
        "security labels",
        NONE,
    ),
];

pub const REST: &[Rest] = &[(
    "What the server makes of the above by itself, or keeps for itself",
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
async fn of_postgres() {
    let kinds = [Kind::Postgres, Kind::Mariadb, Kind::Mysql9];
    let lab = match Lab::new(&kinds).await {
        Some(lab) => lab,
        None => Lab::new(&kinds[..2]).await.expect("always there"),
    };
    let source = lab.database(Kind::Postgres, "src").await;
    check(&lab, &source, OBJECTS).await;
    let server = lab.postgres.expect("asked for");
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
    for (catalogue, code) in several {
        sql.push_str(&format!(
            " UNION SELECT DISTINCT '{catalogue} ' || {code}::text FROM {catalogue}"
        ));
    }
    let found = server.sql(&source.name, &sql);
    complete(found.lines().map(str::to_owned), OBJECTS, REST);
}
