//! The raw result rows of the catalog queries for tables, columns and constraints.

use serde::Deserialize;

/// A catalog row that describes a table.
#[derive(Debug, Deserialize)]
pub(crate) struct RelationRow {
    pub oid: u32,
    pub schema: String,
    pub name: String,
    /// The quoted table name, schema-qualified unless it is on the search path.
    pub sql: String,
    pub root: bool,
    pub partition: bool,
    pub unlogged: bool,
    pub is_hypertable: bool,
    pub rows: u64,
    pub leaf_rows: u64,
    pub bytes: u64,
    /// The replica identity (`relreplident`): `d` default, `n` nothing, `f` full or `i` index.
    pub identity: String,
    pub method: Option<String>,
    pub key: Option<String>,
    pub bound: Option<String>,
    pub parents: Vec<u32>,
    pub of_type: Option<String>,
    pub options: String,
    pub comment: Option<String>,
}

/// A catalog row that describes a column.
#[derive(Debug, Deserialize)]
pub(crate) struct ColumnRow {
    pub relation: u32,
    pub name: String,
    pub r#type: String,
    pub not_null: bool,
    /// The name of the NOT NULL constraint, if it differs from the name that the server would
    /// generate.
    pub not_null_name: Option<String>,
    /// True if NOT NULL is only inherited, and is therefore dropped with the parent's constraint
    /// (PostgreSQL 18 and newer).
    pub not_null_inherited: bool,
    /// Whether child tables may have NULLs in the column (PostgreSQL 18).
    pub not_null_no_inherit: bool,
    pub expression: Option<String>,
    pub identity: String,
    pub generated: String,
    pub collation: Option<String>,
    pub local: bool,
    pub comment: Option<String>,
    pub storage: Option<String>,
    pub compression: Option<String>,
    pub statistics: Option<i64>,
    pub options: Option<String>,
    pub base: u32,
    pub base_name: String,
    pub base_type: String,
    pub builtin: bool,
    pub typmod: i64,
    /// OID of the sequence that the column owns.
    pub sequence: Option<u32>,
    pub sequence_sql: Option<String>,
    pub seq_start: Option<String>,
    pub seq_increment: Option<String>,
    pub seq_min: Option<String>,
    pub seq_max: Option<String>,
    pub seq_cache: Option<String>,
    pub seq_cycle: Option<bool>,
}

impl ColumnRow {
    pub(crate) fn is_money(&self) -> bool {
        self.builtin && self.base_name == "money"
    }
}

/// A catalog row that describes a primary key, CHECK constraint or foreign key.
#[derive(Debug, Deserialize)]
pub(crate) struct ConstraintRow {
    pub relation: u32,
    pub name: String,
    /// The constraint type (`contype`): `p` primary key, `c` check or `f` foreign key.
    pub r#type: String,
    pub definition: String,
    pub valid: bool,
    pub local: bool,
    pub columns: Option<Vec<String>>,
    pub references_schema: Option<String>,
    pub references_table: Option<String>,
    pub references_columns: Option<Vec<String>>,
    pub on_delete: String,
    pub on_update: String,
    pub options: Option<String>,
}

impl ConstraintRow {
    /// Returns the qualified name of the constraint's index, which is in the table's schema.
    pub(crate) fn index_sql(&self, relation: &RelationRow) -> String {
        crate::connection::quote::qualified(&relation.schema, &self.name)
    }
}
