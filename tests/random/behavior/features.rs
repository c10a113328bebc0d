//! The column types and rules that a schema is drawn from, and the probes that they receive. Each
//! table combines one column type with one rule. To add a feature, add a row to one of the lists.
//!
//! The SQL has these placeholders:
//!
//! - `{t}` is the table, `{peer}` a second table, and `{name}` the prefix of other objects' names.
//!   A rule names its objects `{name}_rule`.
//! - `{id}`, `{v}` and `{n}` are the key, the column of the drawn `{type}` and an integer column.
//!   `{g}` is a generated column.
//! - The rows are `(1, {a}, 1)`, `(2, {b}, 2)` and `(3, {c}, 3)`. No row has the value `{d}`.
//! - `{insert}` starts an `INSERT` of all three columns, and `{long}` is 1,000 letters.
//! - A probe with `{value}`, `{variant}` or `{edge}` is sent once for each such literal.

use serde::Serialize;

use self::Class::{
    Constraint, Counter, DefaultValue, EdgeValue, ForeignKey, Generated, Lookup, Range, Sort,
    Trigger, UniqueKey, VariantInsert, VariantLookup,
};

/// The behavior that a probe examines.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Class {
    Sort,
    Range,
    Lookup,
    VariantLookup,
    VariantInsert,
    EdgeValue,
    UniqueKey,
    Constraint,
    ForeignKey,
    DefaultValue,
    Counter,
    Generated,
    Trigger,
}

type Texts = &'static [&'static str];
/// Each probe has statements that every engine understands, separated by `; `. The answer is the
/// first rejection, or else the integers that the last statement returns.
type Probes = &'static [(Class, &'static str)];

/// A column type or a rule.
#[derive(Clone, Copy)]
pub struct Feature {
    /// The feature's name, followed by its other labels.
    pub labels: &'static str,
    /// A condition on the labels of the engines and of the table's other feature.
    pub requirement: &'static str,
    /// The definitions of `{id}` and `{n}`, and this feature's part of the definition of `{v}`.
    pub id: &'static str,
    pub n: &'static str,
    pub v: &'static str,
    /// A further column or constraint of the table.
    pub element: Option<&'static str>,
    /// Statements that run before the table is created, and after its rows are inserted.
    pub before: Texts,
    pub after: Texts,
    /// Four distinct values of a type.
    pub values: Texts,
    /// Other spellings of the values, such as in another case.
    pub variants: Texts,
    /// Values at the limits of a type, or outside them. An overflow is not among them, because a
    /// column may become wider.
    pub edges: Texts,
    pub probes: Probes,
}

const fn rule(labels: &'static str, requirement: &'static str) -> Feature {
    Feature {
        labels,
        requirement,
        id: "INT NOT NULL PRIMARY KEY",
        n: "INT",
        v: "",
        element: None,
        before: &[],
        after: &[],
        values: &[],
        variants: &[],
        edges: &[],
        probes: &[],
    }
}

const fn column(
    labels: &'static str,
    requirement: &'static str,
    v: &'static str,
    values: Texts,
) -> Feature {
    Feature {
        v,
        values,
        ..rule(labels, requirement)
    }
}

impl Feature {
    pub fn name(&self) -> &'static str {
        self.labels.split(' ').next().unwrap_or_default()
    }

    const fn id(self, id: &'static str) -> Feature {
        Feature { id, ..self }
    }

    const fn n(self, n: &'static str) -> Feature {
        Feature { n, ..self }
    }

    const fn v(self, v: &'static str) -> Feature {
        Feature { v, ..self }
    }

    const fn element(mut self, element: &'static str) -> Feature {
        self.element = Some(element);
        self
    }

    const fn before(self, before: Texts) -> Feature {
        Feature { before, ..self }
    }

    const fn after(self, after: Texts) -> Feature {
        Feature { after, ..self }
    }

    const fn variants(self, variants: Texts) -> Feature {
        Feature { variants, ..self }
    }

    const fn edges(self, edges: Texts) -> Feature {
        Feature { edges, ..self }
    }

    const fn probes(self, probes: Probes) -> Feature {
        Feature { probes, ..self }
    }
}

/// The probes of every table. Sorts leave out NULL, whose position is a property of the engine.
#[rustfmt::skip]
pub const COMMON_PROBES: Probes = &[
    (Sort, "SELECT {id} FROM {t} WHERE {v} IS NOT NULL ORDER BY {v}, {id}"),
    (Sort, "{insert} (9, {d}, 9); SELECT {id} FROM {t} WHERE {v} IS NOT NULL ORDER BY {v} DESC, {id}"),
    (Sort, "SELECT {id}, {n} FROM {t} ORDER BY {n} DESC, {id}"),
    (Range, "SELECT {id} FROM {t} WHERE {v} < {value} ORDER BY {id}"),
    (Range, "SELECT {id} FROM {t} WHERE {v} >= {value} ORDER BY {id}"),
    (Range, "SELECT {id} FROM {t} WHERE {id} > 1 AND {n} < 10 ORDER BY {id}"),
    (Lookup, "SELECT {id} FROM {t} WHERE {v} = {value} ORDER BY {id}"),
    (Lookup, "SELECT {id} FROM {t} WHERE {id} = 1 OR {n} = 2 ORDER BY {id}"),
    (VariantLookup, "SELECT {id} FROM {t} WHERE {v} = {variant} ORDER BY {id}"),
    (VariantInsert, "{insert} (9, {variant}, 1)"),
    (EdgeValue, "{insert} (9, {edge}, 9); SELECT {id} FROM {t} WHERE {v} = {edge} ORDER BY {id}"),
    (UniqueKey, "{insert} (1, {d}, 9)"),
    (UniqueKey, "{insert} (9, {value}, 1)"),
    (UniqueKey, "{insert} (9, {c}, 3)"),
    (UniqueKey, "{insert} (8, NULL, 1), (9, NULL, 1)"),
    (Constraint, "{insert} (9, NULL, 9)"),
    (Constraint, "{insert} (9, {d}, NULL)"),
    (Constraint, "{insert} (9, {d}, -1)"),
    (DefaultValue, "INSERT INTO {t} ({id}) VALUES (9); \
        SELECT CASE WHEN {v} IS NULL THEN 0 WHEN {v} = {d} THEN 1 ELSE 2 END, COALESCE({n}, -1) FROM {t} WHERE {id} = 9"),
];

/// The tables in which the column or its key ignores case on the source.
pub const IGNORES_CASE: &str = "string !binary-collation from-mysql|citext|nocase|unique-nocase";

const NAMES: Texts = &["'Ann'", "'bob'", "'Cy'", "'dee'"];
const OTHER_CASE: Texts = &["'ANN'", "'Bob'", "'cy'", "'DEE'"];
const PRIORITIES: Texts = &["'low'", "'medium'", "'high'", "'urgent'"];
#[rustfmt::skip]
const MOMENTS: Texts = &["'1999-12-31 23:59:59'", "'2024-02-29 00:00:00'", "'2024-02-29 09:30:00'", "'2024-10-01 12:00:00'"];
/// The values differ only after the longest prefix that MySQL can index.
const LONG_TEXT: Probes = &[(EdgeValue, "{insert} (8, '{long}a', 1), (9, '{long}b', 1)")];

#[rustfmt::skip]
pub const COLUMN_TYPES: &[Feature] = &[
    column("int integer", "", "INT", &["-3", "2", "10", "100"]).edges(&["2147483647", "-2147483648"]),
    column("bigint integer", "", "BIGINT", &["-1", "10", "9007199254740992", "9007199254740993"]).edges(&["9223372036854775807"]),
    column("int-unsigned integer", "from-mysql", "INT UNSIGNED", &["0", "9", "10", "4294967295"]).edges(&["-1"]),
    column("bigint-unsigned integer", "from-mysql", "BIGINT UNSIGNED", &["0", "9", "10", "100"]).edges(&["-1", "9223372036854775807"]),
    // SQLite has no such numbers, so a job stops at them.
    column("huge-unsigned", "from-mysql !to-sqlite", "BIGINT UNSIGNED", &["9", "10", "18446744073709551614", "18446744073709551615"]),
    column("decimal-unsigned", "from-mysql", "DECIMAL(8,2) UNSIGNED", &["0", "9.99", "10.5", "100"]).edges(&["-0.01"]),
    column("decimal-10", "", "DECIMAL(10,2)", &["-1.50", "9.99", "10.00", "100.25"]).variants(&["10", "-1.5"]).edges(&["99999999.99"]),
    column("decimal-18", "!from-sqlite", "DECIMAL(18,4)", &["-2.5", "9.75", "10", "100.125"]).variants(&["10.0000", "-2.50"]),
    column("decimal-38", "!from-sqlite", "DECIMAL(38,10)", &["-2.5", "9.75", "12345678901234567890.1", "22345678901234567890.2"]),
    column("numeric", "!from-mysql", "NUMERIC", &["-2.5", "9.75", "10", "100.125"]).variants(&["10.0"]),
    column("double", "", "DOUBLE PRECISION", &["-0.5", "2.25", "10", "1e20"]),
    column("varchar string", "", "VARCHAR(40)", NAMES).variants(OTHER_CASE),
    column("binary-collation string", "from-mysql", "VARCHAR(40) COLLATE utf8mb4_bin", NAMES).variants(OTHER_CASE),
    column("latin1 string", "from-mysql", "VARCHAR(40) CHARACTER SET latin1", NAMES).variants(OTHER_CASE).edges(&["'Zoë'"]),
    column("utf8-in-latin1 string", "from-mysql", "VARCHAR(40) CHARACTER SET latin1", NAMES).variants(OTHER_CASE).edges(&["'ZoÃ«'"]),
    column("c-collation string", "from-postgres", "VARCHAR(40) COLLATE \"C\"", NAMES).variants(OTHER_CASE),
    column("citext string", "from-postgres", "citext", NAMES).variants(OTHER_CASE).before(&["CREATE EXTENSION IF NOT EXISTS citext"]),
    column("nocase string", "from-sqlite", "VARCHAR(40) COLLATE NOCASE", NAMES).variants(OTHER_CASE),
    column("long-varchar string long", "", "VARCHAR(2048)", NAMES).edges(&["'{long}{long}'"]).probes(LONG_TEXT),
    column("text string long", "", "TEXT", NAMES).edges(&["'{long}{long}'"]).probes(LONG_TEXT),
    column("date", "", "DATE", &["'1999-12-31'", "'2024-02-29'", "'2024-03-01'", "'2024-10-01'"]),
    column("datetime moment", "!from-postgres", "DATETIME", MOMENTS),
    column("timestamp moment", "", "TIMESTAMP", MOMENTS),
    column("timestamptz moment", "from-postgres", "timestamptz", MOMENTS),
    column("mysql-enum", "from-mysql", "ENUM('low','medium','high','urgent')", PRIORITIES).variants(&["'LOW'"]).edges(&["'other'"]),
    column("postgres-enum", "from-postgres", "{name}_type", PRIORITIES).edges(&["'other'", "'LOW'"])
        .before(&["CREATE TYPE {name}_type AS ENUM ('low', 'medium', 'high', 'urgent')"]),
    column("set", "from-mysql", "SET('read','write','admin')", &["'read'", "'write'", "'admin'", "'read,admin'"])
        .edges(&["''", "'read,write,admin'", "'other'", "'read,other'"]),
    column("int-domain integer", "from-postgres", "{name}_type", &["2", "9", "10", "100"]).edges(&["0", "1"])
        .before(&["CREATE DOMAIN {name}_type AS int NOT NULL DEFAULT {d} CHECK (VALUE > 0)"]),
    column("nested-domain", "from-postgres", "{name}_type", &["0.5", "9.99", "10", "100"]).edges(&["-1", "1000"])
        .before(&["CREATE DOMAIN {name}_base AS numeric(8,2) CHECK (VALUE >= 0)", "CREATE DOMAIN {name}_type AS {name}_base CHECK (VALUE < 1000)"]),
    column("pattern-domain", "from-postgres", "{name}_type", NAMES).edges(&["'4x4'"])
        .before(&["CREATE DOMAIN {name}_type AS varchar(40) CHECK (VALUE ~ '^[A-Za-z]+$')"]),
];

/// MySQL can neither index a whole long column nor give `TEXT` a constant default.
const NOT_LONG_IN_MYSQL9: &str = "!long|!from-mysql9";
const NOT_LONG_IN_MYSQL: &str = "!long|!from-mysql";
const UNIQUE: &str = "CONSTRAINT {name}_key UNIQUE ({v})";
const POSITIVE: &str = "CONSTRAINT {name}_rule CHECK ({n} > 0)";
const VIOLATING_ROW: &str = "{insert} (4, {a}, -5)";
const CHILD_ROW: &str = "INSERT INTO {peer} VALUES (1, {a})";
const ORPHAN: &str = "INSERT INTO {peer} VALUES (1, {a}), (2, {d})";
const CHILD_TABLE: &str = "CREATE TABLE {peer} ({id} INT NOT NULL PRIMARY KEY, {v} {type}, \
    CONSTRAINT {name}_rule FOREIGN KEY ({v}) REFERENCES {t} ({v}))";
const LOG_TABLE: &str = "CREATE TABLE {peer} ({id} INT NOT NULL PRIMARY KEY)";
const SEQUENCE: &str = "CREATE SEQUENCE {name}_rule START WITH 901";
const NEXTVAL_KEY: &str = "BIGINT PRIMARY KEY DEFAULT nextval('{name}_rule')";
/// Issues the keys up to 900.
const DELETED_KEY: Texts = &["{insert} (900, {d}, 9)", "DELETE FROM {t} WHERE {id} = 900"];

/// The update avoids the orphan's value, because SQLite lets a statement create one orphan if it
/// also gives another a parent.
#[rustfmt::skip]
const REFERENCES: Probes = &[
    (ForeignKey, "INSERT INTO {peer} VALUES (9, {value})"),
    (VariantInsert, "INSERT INTO {peer} VALUES (9, {variant})"),
    (ForeignKey, "DELETE FROM {t} WHERE {id} = 1; SELECT {id} FROM {peer} ORDER BY {id}"),
    (ForeignKey, "DELETE FROM {t} WHERE {id} = 2; UPDATE {t} SET {v} = {b} WHERE {id} = 1; \
        SELECT {id} FROM {peer} WHERE {v} = {b} ORDER BY {id}"),
];
/// A counter may skip keys, but must not issue one again.
#[rustfmt::skip]
const NEXT_KEY: Probes = &[(Counter, "INSERT INTO {t} ({v}, {n}) VALUES ({d}, 9); SELECT COUNT(*) FROM {t} WHERE {id} > 900")];
#[rustfmt::skip]
const COMPUTED: Probes = &[
    (Generated, "{insert} (9, {d}, 7); SELECT COALESCE({g}, -1) FROM {t} ORDER BY {id}"),
    (Generated, "UPDATE {t} SET {n} = 7 WHERE {id} = 1; SELECT {id} FROM {t} WHERE {g} > 0 ORDER BY {g}, {id}"),
];
const LOGGED: Probes = &[(Trigger, "{insert} (9, {d}, 9); SELECT {id} FROM {peer}")];

#[rustfmt::skip]
pub const RULES: &[Feature] = &[
    rule("plain", ""),
    rule("not-null", "").v("NOT NULL").n("INT NOT NULL"),

    rule("primary-key", NOT_LONG_IN_MYSQL).id("INT NOT NULL").v("NOT NULL").element("PRIMARY KEY ({v})"),
    rule("unique", NOT_LONG_IN_MYSQL9).element(UNIQUE),
    rule("unique-composite", NOT_LONG_IN_MYSQL9).after(&["CREATE UNIQUE INDEX {name}_rule ON {t} ({n} DESC, {v})"]),
    rule("unique-include", "from-postgres").element("CONSTRAINT {name}_rule UNIQUE ({v}) INCLUDE ({n})"),
    rule("unique-options", "from-postgres").after(&["CREATE UNIQUE INDEX {name}_rule ON {t} ({v} DESC NULLS LAST) WITH (fillfactor = 70)"]),
    rule("unique-deferrable", "from-postgres").element("CONSTRAINT {name}_rule UNIQUE ({v}) DEFERRABLE"),
    rule("unique-pattern", "from-postgres varchar|text").after(&["CREATE UNIQUE INDEX {name}_rule ON {t} ({v} COLLATE \"C\" text_pattern_ops)"]),
    rule("unique-partial", "!from-mysql").after(&["CREATE UNIQUE INDEX {name}_rule ON {t} ({v}) WHERE {n} < 3"]),
    rule("unique-unless-null", "!from-mysql").after(&["CREATE UNIQUE INDEX {name}_rule ON {t} ({v}) WHERE {v} IS NOT NULL"]),
    rule("unique-lower", "string !long !from-mariadb").after(&["CREATE UNIQUE INDEX {name}_rule ON {t} ((lower({v})))"]),
    // With that setting, the manual lets plain lookups ignore case too.
    rule("unique-nocase", "string from-sqlite !case-insensitive").after(&["CREATE UNIQUE INDEX {name}_rule ON {t} ({v} COLLATE NOCASE)"]),
    rule("unique-prefix", "string from-mysql").element("UNIQUE KEY {name}_rule ({v}(3))")
        .probes(&[(UniqueKey, "{insert} (8, 'Evan', 8), (9, 'Evaline', 9)")]),

    rule("check-number", "").element(POSITIVE),
    rule("check-list", "").element("CONSTRAINT {name}_rule CHECK ({v} IN ({a}, {b}, {c}))"),
    rule("check-columns", "").element("CONSTRAINT {name}_rule CHECK ({v} <> {d} OR {n} > 5)"),
    rule("check-not-valid", "from-postgres")
        .after(&[VIOLATING_ROW, "ALTER TABLE {t} ADD CONSTRAINT {name}_rule CHECK ({n} > 0) NOT VALID"]),
    rule("check-disabled", "from-mariadb").element(POSITIVE).after(&["SET check_constraint_checks = 0", VIOLATING_ROW]),
    rule("check-ignored", "from-sqlite").element(POSITIVE).after(&["PRAGMA ignore_check_constraints = 1", VIOLATING_ROW]),
    rule("check-not-enforced", "from-mysql9").element("CONSTRAINT {name}_rule CHECK ({n} > 0) NOT ENFORCED").after(&[VIOLATING_ROW]),

    rule("foreign-key", NOT_LONG_IN_MYSQL).element(UNIQUE).after(&[CHILD_TABLE, CHILD_ROW]).probes(REFERENCES),
    rule("cascade", NOT_LONG_IN_MYSQL).element(UNIQUE).probes(REFERENCES).after(&[
        "CREATE TABLE {peer} ({id} INT NOT NULL PRIMARY KEY, {v} {type}, \
         CONSTRAINT {name}_rule FOREIGN KEY ({v}) REFERENCES {t} ({v}) ON DELETE CASCADE ON UPDATE CASCADE)",
        CHILD_ROW,
    ]),
    rule("postgres-orphan", "from-postgres").element(UNIQUE).probes(REFERENCES).after(&[
        "CREATE TABLE {peer} ({id} INT PRIMARY KEY, {v} {type})",
        ORPHAN,
        "ALTER TABLE {peer} ADD CONSTRAINT {name}_rule FOREIGN KEY ({v}) REFERENCES {t} ({v}) NOT VALID",
    ]),
    rule("mysql-orphan", "from-mysql !long").element(UNIQUE).after(&[CHILD_TABLE, "SET foreign_key_checks = 0", ORPHAN]).probes(REFERENCES),
    rule("sqlite-orphan", "from-sqlite").element(UNIQUE).after(&[CHILD_TABLE, "PRAGMA foreign_keys = 0", ORPHAN]).probes(REFERENCES),

    rule("default-constant", NOT_LONG_IN_MYSQL9).v("DEFAULT {d}").n("INT NOT NULL DEFAULT (6 * 7)"),
    rule("default-clock", "moment").v("DEFAULT CURRENT_TIMESTAMP"),
    rule("on-update-clock", "moment from-mysql").v("DEFAULT CURRENT_TIMESTAMP ON UPDATE CURRENT_TIMESTAMP")
        .probes(&[(DefaultValue, "UPDATE {t} SET {n} = 7 WHERE {id} = 1; SELECT {id} FROM {t} WHERE {v} = {a}")]),
    rule("postgres-default", "from-postgres").n("INT DEFAULT {name}_rule()")
        .before(&["CREATE FUNCTION {name}_rule() RETURNS int LANGUAGE sql AS 'SELECT 42'"]),
    rule("mysql-default", "from-mysql").n("INT DEFAULT (CRC32('a') % 100)"),
    rule("sqlite-default", "from-sqlite").n("INT DEFAULT (unicode('a'))"),

    rule("generated-stored", "").element("{g} INT GENERATED ALWAYS AS ({n} * 2 + 1) STORED").probes(COMPUTED),
    rule("generated-virtual", "!from-postgres").element("{g} INT GENERATED ALWAYS AS (COALESCE({n}, 0) + 10) VIRTUAL").probes(COMPUTED),
    rule("postgres-generated", "from-postgres").element("{g} INT GENERATED ALWAYS AS (ascii(md5({n}::text))) STORED").probes(COMPUTED),
    rule("mysql-generated", "from-mysql").element("{g} BIGINT GENERATED ALWAYS AS (CRC32({n})) STORED").probes(COMPUTED),
    rule("sqlite-generated", "from-sqlite").element("{g} INT GENERATED ALWAYS AS (unicode({n})) STORED").probes(COMPUTED),

    rule("postgres-trigger", "from-postgres").probes(LOGGED).after(&[
        LOG_TABLE,
        "CREATE FUNCTION {name}_rule() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN INSERT INTO {peer} VALUES (NEW.{id}); RETURN NEW; END'",
        "CREATE TRIGGER {name}_rule AFTER INSERT ON {t} FOR EACH ROW EXECUTE FUNCTION {name}_rule()",
    ]),
    rule("row-trigger", "!from-postgres").probes(LOGGED).after(&[
        LOG_TABLE,
        "CREATE TRIGGER {name}_rule AFTER INSERT ON {t} FOR EACH ROW BEGIN INSERT INTO {peer} VALUES (NEW.{id}); END",
    ]),

    rule("serial", "from-postgres").id("SERIAL PRIMARY KEY").probes(NEXT_KEY)
        .after(&["SELECT setval(pg_get_serial_sequence('{t}', 'Id'), 900)"]),
    rule("identity", "from-postgres").id("INT GENERATED BY DEFAULT AS IDENTITY (START WITH 901) PRIMARY KEY").probes(NEXT_KEY),
    rule("auto-increment", "from-mysql").id("INT AUTO_INCREMENT PRIMARY KEY").after(DELETED_KEY).probes(NEXT_KEY),
    rule("autoincrement", "from-sqlite").id("INTEGER PRIMARY KEY AUTOINCREMENT").after(DELETED_KEY).probes(NEXT_KEY),
    rule("rowid", "from-sqlite").id("INTEGER PRIMARY KEY").after(&["{insert} (900, {a}, 9)"]).probes(NEXT_KEY),
    rule("untied-sequence", "from-postgres").before(&[SEQUENCE]).id(NEXTVAL_KEY).probes(NEXT_KEY),
    rule("mariadb-sequence", "from-mariadb").before(&[SEQUENCE]).id("BIGINT PRIMARY KEY DEFAULT nextval({name}_rule)").probes(NEXT_KEY),
    rule("sequence-outside-key", "from-postgres").before(&[SEQUENCE]).n("INT DEFAULT nextval('{name}_rule')"),
    rule("shared-sequence", "from-postgres").before(&[SEQUENCE]).id(NEXTVAL_KEY)
        .after(&["CREATE TABLE {peer} ({id} BIGINT PRIMARY KEY DEFAULT nextval('{name}_rule'), {n} INT)"])
        .probes(&[(Counter, "INSERT INTO {t} ({v}, {n}) VALUES ({d}, 9); INSERT INTO {peer} ({n}) VALUES (9); \
            SELECT COUNT(*) FROM {t} JOIN {peer} USING ({id})")]),
];
