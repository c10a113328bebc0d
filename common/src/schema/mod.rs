//! The engine-independent description of a database: tables, columns, keys, the inspected catalog,
//! and the canonical types used between engines.

pub mod access_changes;
pub mod access_control;
pub mod access_limits;
pub mod counters;
pub mod difference;
pub mod history;
mod inspection_findings;
pub mod inventory;
pub mod locale;
pub mod log_gap;
pub mod object_dependencies;
pub mod object_owners;
mod omission;
pub mod partition_definitions;
pub mod policies;
pub mod ported_object;
pub mod restricted_objects;
mod schema_object;
pub mod server_identity;
pub(crate) mod stored_form;
pub mod table_hierarchy;
pub mod table_index;

use serde::{Deserialize, Serialize};

pub use self::inspection_findings::{CutoverKeys, InspectionFindings};
pub use self::omission::Omission;
pub use self::schema_object::{ObjectStage, SchemaObject};
pub use self::stored_form::StoredForm;
use crate::base::error_code::Failure;
pub use crate::row::key_range::{KeyBound, KeyRange, KeySample};
pub use crate::row::range_key::{RangeKey, RangeKind};

/// A supported database engine. `Dialect` describes the behavior of each.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Engine {
    Sqlite,
    /// MySQL and MariaDB, which share a dialect. The flavor is detected from the server.
    Mysql,
    Postgres,
}

impl Engine {
    pub const ALL: [Engine; 3] = [Engine::Sqlite, Engine::Mysql, Engine::Postgres];
}

/// An engine-independent column type. Each variant documents its **canonical text**, which readers
/// produce in [`CellForm::Canonical`] and from which digests are computed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", tag = "type")]
pub enum CanonicalType {
    /// A Boolean, written as `0` or `1`.
    Bool,
    /// An integer, written as decimal digits with an optional leading `-`.
    Int {
        bits: u8,
        unsigned: bool,
    },
    /// A fixed-point number, written as digits with an optional `-` and `.`. Digests ignore
    /// trailing fractional zeros.
    Decimal {
        precision: u16,
        scale: u16,
    },
    /// A decimal of unlimited precision, which may also be `NaN`, `Infinity` or `-Infinity`.
    Numeric,
    /// A floating-point number, written as any text that parses to it. Digests use the IEEE 754
    /// bits.
    Float32,
    Float64,
    /// UTF-8 text. The length is unlimited if `max_chars` is `None`.
    Text {
        max_chars: Option<u32>,
    },
    /// Raw bytes. The length is unlimited if `max_len` is `None`.
    Bytes {
        max_len: Option<u32>,
    },
    /// A date, written as `YYYY-MM-DD`.
    Date,
    /// A time, written as `[-]HH:MM:SS[.ffffff]`; hours may exceed 24. Digests ignore trailing
    /// fractional zeros.
    Time {
        fraction: u8,
    },
    /// A timestamp without time zone, written as `YYYY-MM-DD HH:MM:SS[.ffffff]`. Digests ignore
    /// trailing fractional zeros.
    DateTime {
        fraction: u8,
    },
    /// An instant, written like `DateTime` in UTC.
    Timestamp {
        fraction: u8,
    },
    /// A year, written as `YYYY`.
    Year,
    /// A JSON document as stored on the source. Digests ignore key order and white space.
    Json,
    /// A UUID, written as 32 lower-case hexadecimal digits in groups of 8-4-4-4-12.
    Uuid,
    /// An IP address or network in any common notation. Digests use `address[/prefix]` as Rust's
    /// `IpAddr` prints it, without a full-length prefix.
    Inet,
    /// An enum, written as the text of one of `values`.
    Enum {
        values: Vec<String>,
    },
    /// A subset of `values`, written as a comma-separated list.
    Set {
        values: Vec<String>,
    },
    /// A bit string, written as an unsigned decimal number.
    Bit {
        width: u8,
    },
    /// A dynamically typed SQLite value: a storage class byte (`i`, `r`, `t` or `b`), followed by
    /// decimal digits, eight big-endian IEEE 754 bytes, UTF-8 text or raw bytes.
    Any,
}

impl CanonicalType {
    /// Returns whether a cast to `other` only changes precision. Sterna then rounds the values
    /// itself, so the result can be verified. Returns false for equal types, where only a cast to
    /// an unknown native type can change values.
    pub(crate) fn rounds_to(&self, other: &CanonicalType) -> bool {
        use CanonicalType as T;
        let kind = |ty: &T| match ty {
            T::Int { .. } | T::Decimal { .. } | T::Numeric | T::Float32 | T::Float64 => 1,
            T::DateTime { .. } | T::Timestamp { .. } => 2,
            T::Time { .. } => 3,
            _ => 0,
        };
        self != other && kind(self) != 0 && kind(self) == kind(other)
    }

    /// Returns whether the type's values start with a date.
    pub fn is_dated(&self) -> bool {
        matches!(
            self,
            CanonicalType::Date | CanonicalType::DateTime { .. } | CanonicalType::Timestamp { .. }
        )
    }
}

/// A column definition. `native_type` is the engine's own type name, which is reused when source
/// and target have the same engine.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Column {
    pub name: String,
    pub native_type: String,
    pub canonical: CanonicalType,
    pub nullable: bool,
    pub default: Option<ColumnDefault>,
    pub auto_increment: bool,
    /// Whether the column has MySQL's `ON UPDATE CURRENT_TIMESTAMP` with a different default. Set
    /// only for tables created from column metadata; otherwise the native DDL has the clause.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub updates_itself: bool,
    /// SQLite: every sampled timestamp is written with a fraction, even `.000`. SQLite compares
    /// timestamps as text, so this decides whether a bound in a view is inclusive.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub always_has_fraction: bool,
    /// The user did not declare the column, and `SELECT *` omits it. It stands for SQLite's rowid, or on
    /// MariaDB for the predicate of another engine's partial index.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_implicit: bool,
    /// MySQL: character set and collation of a text column.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub charset: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub collation: Option<String>,
    /// The expression of a generated column, in the engine's dialect. Generated columns are not
    /// copied.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub generated: Option<GeneratedExpression>,
    /// The form of a source column's values where its type does not imply it, as inferred from the
    /// values or stated by the job.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stored_as: Option<StoredForm>,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub comment: String,
}

impl Column {
    /// Returns whether the column stands for the predicate of a partial index.
    pub fn is_index_selector(&self) -> bool {
        self.is_implicit && self.generated.is_some()
    }

    /// Returns D for a floating-point type that is declared with `(M,D)`.
    pub(crate) fn float_scale(&self) -> Option<u8> {
        let is_float = matches!(
            self.canonical,
            CanonicalType::Float32 | CanonicalType::Float64
        );
        let (_, rest) = self.native_type.split_once(',').filter(|_| is_float)?;
        rest.split_once(')')?.0.trim().parse().ok()
    }

    /// Creates a nullable column without a default or any other attribute.
    pub fn new(name: &str, native_type: &str, canonical: CanonicalType) -> Column {
        Column {
            always_has_fraction: false,
            is_implicit: false,
            name: name.to_owned(),
            native_type: native_type.to_owned(),
            canonical,
            nullable: true,
            default: None,
            auto_increment: false,
            charset: None,
            collation: None,
            updates_itself: false,
            stored_as: None,
            generated: None,
            comment: String::new(),
        }
    }
}

/// A generated column's expression.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GeneratedExpression {
    pub expression: String,
    pub stored: bool,
}

/// A column's default value.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ColumnDefault {
    /// A literal, as canonical text.
    Literal(String),
    /// A binary literal, as hexadecimal digits.
    Bytes(String),
    /// `CURRENT_TIMESTAMP`. `on_update` stands for MySQL's `ON UPDATE CURRENT_TIMESTAMP`.
    CurrentTimestamp { fraction: u8, on_update: bool },
    /// Any other expression, verbatim in the source's dialect.
    Expression(String),
}

/// A unique or secondary index. The primary key is stored separately, in
/// [`TableSchema::primary_key`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Index {
    pub name: String,
    pub unique: bool,
    pub columns: Vec<IndexColumn>,
    /// The native index definition, usable only on the same engine, as for FULLTEXT, partial and
    /// expression indexes. `None` if the column list suffices.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub native: Option<String>,
    /// The keys and predicate of a partial or expression index. If this is set, `columns` is empty.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub partial: Option<PartialIndex>,
}

impl Index {
    /// Returns whether the index makes its columns unique across the whole table, apart from NULLs.
    /// Partial and expression indexes do not, and have an empty column list.
    pub fn names_rows(&self) -> bool {
        self.unique && !self.columns.is_empty()
    }

    /// Formats the parenthesized keys and the WHERE clause. Returns `None` if only `native` describes
    /// the index.
    pub fn key_clause(&self, column_sql: impl Fn(&IndexColumn) -> String) -> Option<String> {
        let partial = self.partial.as_ref();
        let columns = partial.map_or(&self.columns, |partial| &partial.columns);
        let key = |column: &IndexColumn| {
            column_sql(column) + if column.descending { " DESC" } else { "" }
        };
        let expressions = partial.into_iter().flat_map(|partial| partial.keys.clone());
        let keys: Vec<String> = columns.iter().map(key).chain(expressions).collect();
        let predicate = partial.filter(|partial| !partial.condition.is_empty());
        let predicate = predicate.map(|partial| format!(" WHERE {}", partial.condition));
        (!keys.is_empty())
            .then(|| format!("({}){}", keys.join(", "), predicate.unwrap_or_default()))
    }
}

/// The keys and predicate of a partial or translated expression index, in the engine's dialect.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PartialIndex {
    pub columns: Vec<IndexColumn>,
    /// Empty for an expression index on all rows.
    pub condition: String,
    /// The SQL of each key of an expression index that was translated from another engine. If there
    /// are any, `columns` is empty.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub keys: Vec<String>,
}

/// A CHECK constraint of a table. It also appears in the table's `native_ddl`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CheckConstraint {
    /// The constraint name; empty if the engine should generate one.
    pub name: String,
    /// The condition, in the engine's dialect.
    pub expression: String,
}

impl CheckConstraint {
    /// Formats the constraint as a clause of CREATE TABLE.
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
    /// The referential action: `NO ACTION`, `CASCADE`, `SET NULL`, `RESTRICT` or `SET DEFAULT`.
    pub on_delete: String,
    pub on_update: String,
    /// Whether the constraint is checked at the end of the transaction.
    #[serde(default)]
    pub deferred: bool,
    /// The native definition that follows `ADD CONSTRAINT name`, with options such as DEFERRABLE,
    /// NOT VALID and MATCH FULL. Usable only on the same engine.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub native: Option<String>,
}

/// The definition and size estimates of a table.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TableSchema {
    pub name: String,
    /// The PostgreSQL schema or MySQL database. `None` is the endpoint's default: `?schema=` or
    /// `public` in PostgreSQL, and the URL's database in MySQL.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub schema: Option<String>,
    /// The table's role in PostgreSQL's declarative partitioning. Always `None` in MySQL, where
    /// partitioning is a table option.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub member: Option<PartitionRole>,
    pub columns: Vec<Column>,
    /// The primary key columns in key order; empty if there is no primary key.
    pub primary_key: Vec<String>,
    pub indexes: Vec<Index>,
    pub foreign_keys: Vec<ForeignKey>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub checks: Vec<CheckConstraint>,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub comment: String,
    /// The next AUTO_INCREMENT value, if the engine stores one.
    #[serde(default)]
    pub auto_increment: Option<u64>,
    /// Native table options, such as MySQL's `ENGINE=… DEFAULT CHARSET=…` or SQLite's `STRICT` and
    /// `WITHOUT ROWID`.
    #[serde(default)]
    pub native_options: String,
    /// The native CREATE TABLE statement, usable only on the same engine.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(deserialize_with = "crate::engine::deserialize_native_ddl")]
    pub native_ddl: Option<String>,
    /// In PostgreSQL, the statement that adds the primary key after loading, if `native_ddl` omits
    /// it. For a non-transactional table, the options that restore its storage engine after loading.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub native_key: Option<String>,
    /// The source keeps the table in a storage engine that its snapshots and change marker do not cover.
    /// `native_options` do not show this: they name the engine that the target gets.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub non_transactional: bool,
    /// A target table takes the source's rows even if they violate its translated CHECK constraints.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub admits_violations: bool,
    /// The idempotent statements that create the sequences of a target table's translated defaults.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub sequence_ddl: Vec<String>,
    /// The estimated row count. Estimates affect only partition sizes and progress display, never
    /// correctness.
    pub rows_estimate: u64,
    pub bytes_estimate: u64,
}

/// The schema and name of a table.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct TableRef {
    /// The schema, or `None` for the endpoint's default schema.
    pub schema: Option<String>,
    pub name: String,
}

/// A table's role in a partition hierarchy.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum PartitionRole {
    /// The top-level partitioned table, which has no rows of its own. In native form it is read
    /// with `ONLY` and its table partitions are copied separately; in canonical form all rows are
    /// read through it.
    Root,
    /// A table partition, possibly partitioned itself. It is copied separately within one engine,
    /// and through its root across engines.
    Leaf,
}

impl TableSchema {
    /// Returns whether a target table may have a non-transactional storage engine after loading.
    pub fn keeps_storage_engine(&self) -> bool {
        self.non_transactional && self.native_key.is_some()
    }

    /// Returns whether the table is a TimescaleDB hypertable. Its chunks are not tables of a job, so
    /// all rows are read and written through it.
    pub fn is_hypertable(&self) -> bool {
        self.native_options.starts_with(log_gap::HYPERTABLE)
    }

    /// Returns `schema.name`, or just the name in the default schema. Patterns, reports and errors
    /// use this form.
    pub fn full_name(&self) -> String {
        match &self.schema {
            Some(schema) => format!("{schema}.{}", self.name),
            None => self.name.clone(),
        }
    }

    /// Returns the table's schema and name.
    pub fn place(&self) -> TableRef {
        TableRef {
            schema: self.schema.clone(),
            name: self.name.clone(),
        }
    }

    pub fn column(&self, name: &str) -> Option<&Column> {
        self.columns.iter().find(|column| column.name == name)
    }

    /// Returns the columns whose values are copied: all except generated columns.
    pub fn copied_columns(&self) -> impl Iterator<Item = &Column> {
        self.columns
            .iter()
            .filter(|column| column.generated.is_none())
    }

    /// Returns the columns that identify the row of a change: the primary key if all its columns
    /// are copied, otherwise the first unique key on NOT NULL columns. Returns an empty list if
    /// there is no such key.
    pub fn change_key(&self) -> Vec<String> {
        // A generated column is not copied, because the target computes it.
        let is_copied = |name: &String| {
            let column = self.column(name);
            column.is_none_or(|column| column.generated.is_none())
        };
        if !self.primary_key.is_empty() && self.primary_key.iter().all(is_copied) {
            return self.primary_key.clone();
        }
        let is_usable = |index: &&Index| {
            let is_key_part = |column: &IndexColumn| {
                let known = self.column(&column.name);
                column.prefix.is_none()
                    && known.is_some_and(|c| !c.nullable && c.generated.is_none())
            };
            index.names_rows() && index.columns.iter().all(is_key_part)
        };
        let unique = self.indexes.iter().find(is_usable);
        let columns = unique.into_iter().flat_map(|index| &index.columns);
        columns.map(|column| column.name.clone()).collect()
    }
}

/// An opaque reading of the source server's write counters. Two equal readings mean that no rows
/// changed in between. It is independent of the change log and of Sterna's own state.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct WriteCounters(pub String);

/// The availability of CDC on a source, as found during inspection.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum CdcAvailability {
    Usable,
    /// CDC needs triggers on the source, so it is used only if the user requests it.
    OnRequest,
    /// CDC is unavailable. The failure gives the reason and the statements that fix it.
    Unusable(Failure),
}

/// The result of inspecting a job's source and target.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Catalog {
    pub source: EndpointFacts,
    pub target: EndpointFacts,
    pub tables: Vec<InspectedTable>,
    /// The source's non-table objects in dependency order.
    #[serde(default)]
    pub objects: Vec<SchemaObject>,
    /// The source's write counters before any row was read; `None` if it has no usable ones.
    pub mark: Option<WriteCounters>,
    /// The availability of CDC on the source; `None` if it was not checked.
    #[serde(default)]
    pub log: Option<CdcAvailability>,
    /// The tables and objects that already exist on the target, if the job needs them, as for
    /// verification and repair.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub there: Option<Box<ExistingObjects>>,
    /// Informational notes for the user, such as views and triggers that are not copied.
    pub notes: Vec<String>,
    /// The server instances that answered. None outside a job.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub servers: Option<server_identity::JobServers>,
    #[serde(default)]
    pub findings: InspectionFindings,
}

/// The tables and other objects that already exist on the target.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExistingObjects {
    pub tables: Vec<TableSchema>,
    pub objects: Vec<SchemaObject>,
}

/// A table's definition with its sampled key bounds.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct InspectedTable {
    pub schema: TableSchema,
    pub key: KeySample,
}

/// The engine, version and capabilities of a job's source or target.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EndpointFacts {
    pub engine: Engine,
    /// The version string reported by the server, such as `10.11.19-MariaDB`.
    pub version: String,
    /// Whether a prepared transaction survives its session, as with XA. If false, the transaction
    /// is held open until the commit decision.
    pub durable_prepare: bool,
    /// Maximum number of concurrent loading transactions; 1 for SQLite.
    pub writers_max: u32,
    /// Whether the database stores text as bytes of no defined encoding, as with `SQL_ASCII`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_unknown_encoding: bool,
    /// Whether table names are case-insensitive.
    #[serde(default)]
    pub folds_names: bool,
    /// If the endpoint is an archive, the backup in the text form of `BackupRef`; empty until one
    /// is chosen.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub archive: Option<String>,
    /// For an archive, the default schema of the database that was backed up. Otherwise `None`, and
    /// the URL determines it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub schema: Option<String>,
}

/// The representation in which cells are transferred.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum CellForm {
    /// The engine's own lossless text or binary format, passed through unchanged. Source and target
    /// must use the same engine.
    Native,
    /// The canonical text of [`CanonicalType`].
    Canonical,
}
