//! What an endpoint holds: tables, columns, keys; and the canonical types between engines.

pub mod needs;
mod object;

use serde::{Deserialize, Serialize};

pub use self::object::{ObjectStage, SchemaObject};
pub use crate::bounds::{KeyBound, KeyRange, KeySample};
use crate::code::Failure;

/// The database systems Sterna knows. What each is stands in [`crate::engine`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Engine {
    Sqlite,
    /// MySQL and MariaDB: one dialect, the differences are asked of the server.
    Mysql,
    Postgres,
}

impl Engine {
    pub const ALL: [Engine; 3] = [Engine::Sqlite, Engine::Mysql, Engine::Postgres];
}

/// The type between engines. A cell's **canonical text** is given with each variant; it is what
/// readers yield in [`CellForm::Canonical`] and what digests are made of.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", tag = "type")]
pub enum CanonicalType {
    /// `0` or `1`.
    Bool,
    /// Decimal digits with an optional leading `-`.
    Int {
        bits: u8,
        unsigned: bool,
    },
    /// Digits with an optional `-` and `.`; canonical without trailing zeros after the point.
    Decimal {
        precision: u16,
        scale: u16,
    },
    /// As `Decimal` without a bound on its digits, and `NaN`, `Infinity`, `-Infinity`.
    Numeric,
    /// Any text that parses to the value; canonical is the IEEE bits.
    Float32,
    Float64,
    /// UTF-8. `max_chars` None = unbounded.
    Text {
        max_chars: Option<u32>,
    },
    /// Raw bytes. `max_len` None = unbounded.
    Bytes {
        max_len: Option<u32>,
    },
    /// `YYYY-MM-DD`.
    Date,
    /// `[-]HH:MM:SS[.ffffff]`, hours may exceed 24; canonical without trailing zeros.
    Time {
        fraction: u8,
    },
    /// `YYYY-MM-DD HH:MM:SS[.ffffff]`, no time zone; canonical without trailing zeros.
    DateTime {
        fraction: u8,
    },
    /// As `DateTime`, an instant in UTC.
    Timestamp {
        fraction: u8,
    },
    /// `YYYY`.
    Year,
    /// The document's text, as the source holds it; canonical is [`crate::json`]'s form, in which
    /// the order of keys and white space make no difference.
    Json,
    /// 32 hexadecimal digits, lower case, in groups of 8-4-4-4-12.
    Uuid,
    /// An IP address or network in any usual spelling; canonical is `address[/prefix]` as Rust's
    /// `IpAddr` prints it, without the prefix of a whole address.
    Inet,
    /// One of the values' text.
    Enum {
        values: Vec<String>,
    },
    /// The values' texts joined by commas.
    Set {
        values: Vec<String>,
    },
    /// The bits as an unsigned decimal number.
    Bit {
        width: u8,
    },
    /// SQLite's dynamic cell: one byte of storage class (`i`, `r`, `t`, `b`), then decimal digits,
    /// the eight big-endian IEEE bytes, the UTF-8 text, or the bytes.
    Any,
}

impl CanonicalType {
    /// Whether a cast to the other type changes no more than digits: that is done on the way and not left to
    /// the target's server, so what is written is known, and can be compared. Between equal types only a cast
    /// to one that isn't known here changes anything.
    pub fn rounds_to(&self, other: &CanonicalType) -> bool {
        use CanonicalType as T;
        let kind = |ty: &T| match ty {
            T::Int { .. } | T::Decimal { .. } | T::Numeric | T::Float32 | T::Float64 => 1,
            T::DateTime { .. } | T::Timestamp { .. } => 2,
            T::Time { .. } => 3,
            _ => 0,
        };
        self != other && kind(self) != 0 && kind(self) == kind(other)
    }

    /// Its values begin with a day.
    pub fn is_dated(&self) -> bool {
        matches!(
            self,
            CanonicalType::Date | CanonicalType::DateTime { .. } | CanonicalType::Timestamp { .. }
        )
    }
}

/// A column. `native_type` is the engine's own spelling, used when both ends are one engine.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Column {
    pub name: String,
    pub native_type: String,
    pub canonical: CanonicalType,
    pub nullable: bool,
    pub default: Option<ColumnDefault>,
    pub auto_increment: bool,
    /// MySQL's `ON UPDATE CURRENT_TIMESTAMP` beside another default than that. Only of a table that is made from its
    /// columns: a source's has it in its own definition.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub updates_itself: bool,
    /// MySQL: character set and collation of a text column.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub charset: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub collation: Option<String>,
    /// Expression of a generated column, in the engine's dialect; such a column isn't copied.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub generated: Option<Generated>,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub comment: String,
}

impl Column {
    /// One that may be NULL, and of which there is nothing else to say.
    pub fn new(name: &str, native_type: &str, canonical: CanonicalType) -> Column {
        Column {
            name: name.to_owned(),
            native_type: native_type.to_owned(),
            canonical,
            nullable: true,
            default: None,
            auto_increment: false,
            charset: None,
            collation: None,
            updates_itself: false,
            generated: None,
            comment: String::new(),
        }
    }
}

/// A generated column's expression.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Generated {
    pub expression: String,
    pub stored: bool,
}

/// A default value.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ColumnDefault {
    /// A plain value, as canonical text.
    Literal(String),
    /// A value of bytes, as hexadecimal digits.
    Bytes(String),
    /// `CURRENT_TIMESTAMP`; MySQL's `ON UPDATE CURRENT_TIMESTAMP` in `on_update`.
    CurrentTimestamp { fraction: u8, on_update: bool },
    /// Anything else, verbatim in the source's dialect: same engine only.
    Expression(String),
}

/// A unique or secondary index; the primary key stands apart in [`TableSchema::primary_key`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Index {
    pub name: String,
    pub unique: bool,
    pub columns: Vec<IndexColumn>,
    /// The engine's own CREATE INDEX / key definition, same engine only (e.g. FULLTEXT, partial
    /// or expression indexes); None when the columns say everything.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub native: Option<String>,
    /// An index over some rows only. It has no `columns`: they don't say everything.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub partial: Option<Partial>,
}

impl Index {
    /// No two rows have the same values in its columns (NULL apart). The connectors give no columns where
    /// those don't say everything, whatever `native` adds.
    pub fn names_rows(&self) -> bool {
        self.unique && !self.columns.is_empty()
    }
}

/// The columns of an index, and the condition of the rows that are in it, in the engine's dialect.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Partial {
    pub columns: Vec<IndexColumn>,
    pub condition: String,
}

/// A CHECK constraint of a table; `native_ddl` has it too.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CheckConstraint {
    /// Empty = the engine names it.
    pub name: String,
    /// In the engine's dialect.
    pub expression: String,
}

impl CheckConstraint {
    /// As it stands in CREATE TABLE.
    pub fn clause(&self, quote: fn(&str) -> String) -> String {
        let name = match self.name.as_str() {
            "" => String::new(),
            name => format!("CONSTRAINT {} ", quote(name)),
        };
        format!("{name}CHECK ({})", self.expression)
    }
}

/// One column of an index.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct IndexColumn {
    pub name: String,
    /// MySQL prefix length, in characters.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub prefix: Option<u32>,
    #[serde(default)]
    pub descending: bool,
}

/// A foreign key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ForeignKey {
    pub name: String,
    pub columns: Vec<String>,
    /// The schema of the referenced table, as in [`TableSchema::schema`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub references_schema: Option<String>,
    pub references_table: String,
    pub references_columns: Vec<String>,
    /// `NO ACTION`, `CASCADE`, `SET NULL`, `RESTRICT`, `SET DEFAULT`.
    pub on_delete: String,
    pub on_update: String,
    /// It is checked at the end of a transaction, not at once.
    #[serde(default)]
    pub deferred: bool,
    /// The engine's own constraint definition, what follows `ADD CONSTRAINT name`; same engine
    /// only (deferrable, NOT VALID, MATCH FULL, …).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub native: Option<String>,
}

/// A table as inspected at the source.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TableSchema {
    pub name: String,
    /// PostgreSQL's schema, MySQL's database; None = the endpoint's default one (its URL's
    /// `?schema=`, else `public`; its URL's database).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub schema: Option<String>,
    /// PostgreSQL's declarative partitioning. None for MySQL, whose partitions are options of a table.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub member: Option<Member>,
    pub columns: Vec<Column>,
    /// Column names in key order; empty = no primary key.
    pub primary_key: Vec<String>,
    pub indexes: Vec<Index>,
    pub foreign_keys: Vec<ForeignKey>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub checks: Vec<CheckConstraint>,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub comment: String,
    /// Next value, where the engine keeps one.
    #[serde(default)]
    pub auto_increment: Option<u64>,
    /// MySQL: `ENGINE=… DEFAULT CHARSET=… COLLATE=…`; SQLite: `STRICT`, `WITHOUT ROWID`.
    #[serde(default)]
    pub native_options: String,
    /// The engine's own CREATE TABLE (SQLite's sqlite_master text), same engine only.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub native_ddl: Option<String>,
    /// PostgreSQL: what makes its primary key, where `native_ddl` leaves that to later.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub native_key: Option<String>,
    /// The source keeps the table in a storage engine that its snapshots and change marker do not cover.
    /// `native_options` do not show this: they name the engine that the target gets.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub non_transactional: bool,
    /// Estimates: they size partitions and drive progress, nothing depends on them.
    pub rows_estimate: u64,
    pub bytes_estimate: u64,
}

/// Where a table is.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct TableRef {
    /// None = the endpoint's default.
    pub schema: Option<String>,
    pub name: String,
}

/// What a table is in a partitioned family.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Member {
    /// Holds no rows of its own. Read alone (`ONLY`) in native form, where its leaves are tables of
    /// the job; with all its rows in canonical form, where they aren't.
    Root,
    /// A partition, or a sub-partitioned one: copied by itself on the same engine, as a part of its
    /// root to another.
    Leaf,
}

impl TableSchema {
    /// `schema.name`, or the name alone in the default schema: what globs, reports and errors use.
    pub fn full_name(&self) -> String {
        match &self.schema {
            Some(schema) => format!("{schema}.{}", self.name),
            None => self.name.clone(),
        }
    }

    /// Where it is, by name.
    pub fn place(&self) -> TableRef {
        TableRef {
            schema: self.schema.clone(),
            name: self.name.clone(),
        }
    }

    pub fn column(&self, name: &str) -> Option<&Column> {
        self.columns.iter().find(|column| column.name == name)
    }

    /// The columns whose values are copied: all but generated ones.
    pub fn copied_columns(&self) -> impl Iterator<Item = &Column> {
        self.columns
            .iter()
            .filter(|column| column.generated.is_none())
    }

    /// The columns that say which row a change is about: the primary key if all of it is copied, else the
    /// first unique key none of whose columns may be NULL; empty for a table without.
    pub fn change_key(&self) -> Vec<String> {
        // A generated column isn't copied: the target makes its value.
        let travels = |name: &String| {
            let column = self.column(name);
            column.is_none_or(|column| column.generated.is_none())
        };
        if !self.primary_key.is_empty() && self.primary_key.iter().all(travels) {
            return self.primary_key.clone();
        }
        let whole = |index: &&Index| {
            let column_is_whole = |column: &IndexColumn| {
                let known = self.column(&column.name);
                column.prefix.is_none()
                    && known.is_some_and(|c| !c.nullable && c.generated.is_none())
            };
            index.names_rows() && index.columns.iter().all(column_is_whole)
        };
        let unique = self.indexes.iter().find(whole);
        let columns = unique.into_iter().flat_map(|index| &index.columns);
        columns.map(|column| column.name.clone()).collect()
    }
}

/// What a source's server itself says of being written to, comparable for equality only: equal marks
/// mean that its rows are as they were. It comes neither from the log that is followed nor from us.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct SourceMark(pub String);

/// Whether a source's log can be followed, as inspection found it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum LogFacts {
    Usable,
    /// Following needs more of the source than the user may want for a plain copy (triggers):
    /// done when asked for, not by itself.
    OnRequest,
    /// What is in the way, with the statements that change it.
    Unusable(Failure),
}

/// Everything the inspect task learnt.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Catalog {
    pub source: EndpointFacts,
    pub target: EndpointFacts,
    pub tables: Vec<InspectedTable>,
    /// What else the source's schemas hold, with the statements that make it, in an order that
    /// works; carried on the same engine, named as not carried to another.
    #[serde(default)]
    pub objects: Vec<SchemaObject>,
    /// Where the source stood before anything was read; None = it keeps no usable mark.
    pub mark: Option<SourceMark>,
    /// Whether the source's log can be followed; None = nobody looked.
    #[serde(default)]
    pub log: Option<LogFacts>,
    /// The target's own tables and objects, whole: of a job that compares or repairs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub there: Option<Box<There>>,
    /// Things a user should know that stop nothing: views not copied, triggers, …
    pub notes: Vec<String>,
    /// The server instances that answered. None outside a job, and from a version that did not record them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub servers: Option<crate::instance::Servers>,
}

/// See [`Catalog::there`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct There {
    pub tables: Vec<TableSchema>,
    pub objects: Vec<SchemaObject>,
}

/// A table with its cuts.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct InspectedTable {
    pub schema: TableSchema,
    pub key: KeySample,
}

/// What is known of one end.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EndpointFacts {
    pub engine: Engine,
    /// As the server says it: `10.11.19-MariaDB`, `3.50.2`.
    pub version: String,
    /// A prepared transaction survives its session (XA); false = held open until the decision.
    pub durable_prepare: bool,
    /// Transactions that can load at the same time: 1 for SQLite.
    pub writers_max: u32,
    /// Names of tables that differ in case alone are one.
    #[serde(default)]
    pub folds_names: bool,
    /// It is an archive of such a database, or one that takes its tables: the backup, see
    /// [`crate::engine::archive::Named`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub archive: Option<String>,
    /// What the default schema was called where that backup was made; None = the URL says it, or nothing does.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub schema: Option<String>,
}

/// In which form cells travel.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum CellForm {
    /// One engine on both ends: its own lossless text or bytes, passed through unchanged.
    Native,
    /// The canonical text of [`CanonicalType`].
    Canonical,
}
