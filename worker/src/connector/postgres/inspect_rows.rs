//! What the catalogue answers about tables, row by row, before anything is made of it.

use serde::Deserialize;

/// A table, as the server answers.
#[derive(Debug, Deserialize)]
pub struct RelationRow {
    pub oid: u32,
    pub schema: String,
    pub name: String,
    /// Its name as SQL, relative to the search path.
    pub sql: String,
    pub root: bool,
    pub partition: bool,
    pub unlogged: bool,
    pub rows: u64,
    pub leaf_rows: u64,
    pub bytes: u64,
    /// `relreplident`: d, n, f, i.
    pub identity: String,
    pub method: Option<String>,
    pub key: Option<String>,
    pub bound: Option<String>,
    pub parents: Vec<u32>,
    pub of_type: Option<String>,
    pub options: String,
    pub comment: Option<String>,
}

/// A column, as the server answers.
#[derive(Debug, Deserialize)]
pub struct ColumnRow {
    pub relation: u32,
    pub name: String,
    pub r#type: String,
    pub not_null: bool,
    /// What the server wouldn't call it by itself.
    pub not_null_name: Option<String>,
    /// From PostgreSQL 18 on: only a parent says NOT NULL, and it goes when the parent's does.
    pub not_null_inherited: bool,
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
    /// The sequence that belongs to it.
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
    pub fn is_money(&self) -> bool {
        self.builtin && self.base_name == "money"
    }
}

/// A primary key, check or foreign key, as the server answers.
#[derive(Debug, Deserialize)]
pub struct ConstraintRow {
    pub relation: u32,
    pub name: String,
    /// `contype`: p, c, f.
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
    /// Its index as SQL: it is in its table's schema.
    pub fn index_sql(&self, relation: &RelationRow) -> String {
        super::quote::qualified(&relation.schema, &self.name)
    }
}
