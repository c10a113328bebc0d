//! Reads the current state of the target tables that an alteration names.

use std::collections::{BTreeMap, BTreeSet};

use common::schema::{CheckConstraint, TableRef};
use connector_base::Result;
use serde::Deserialize;

use crate::catalog::table_queries::{is_hypertable, query_as};
use crate::connection::quote::qualified;
use crate::ddl::{DdlSession, sql_builder};

#[derive(Deserialize)]
pub(super) struct ExistingTable {
    /// The position among the requested names.
    position: usize,
    pub oid: u32,
    /// The name as native DDL writes it.
    pub name: String,
    pub owner: String,
    pub is_partitioned: bool,
    pub has_children: bool,
    pub parents: Vec<String>,
    pub bounds: Option<String>,
    pub columns: Vec<ExistingColumn>,
    pub constraints: Vec<ExistingConstraint>,
    pub checks: Vec<CheckConstraint>,
    pub indexes: Vec<String>,
}

#[derive(Deserialize)]
pub(super) struct ExistingColumn {
    pub name: String,
    pub number: i16,
    pub r#type: String,
    pub collation: Option<String>,
    pub is_inherited: bool,
    pub is_identity: bool,
    pub is_generated: bool,
    pub not_null: bool,
    pub not_null_name: Option<String>,
    /// The unqualified name of the sequence that the column owns.
    pub sequence: Option<String>,
}

#[derive(Deserialize)]
pub(super) struct ExistingConstraint {
    pub name: String,
    /// `pg_constraint.contype`.
    pub kind: char,
    pub definition: String,
}

impl ExistingTable {
    pub(super) fn column(&self, name: &str) -> Option<&ExistingColumn> {
        self.columns.iter().find(|column| column.name == name)
    }

    /// Gives column types the names that they will have after `renames`.
    pub(crate) fn rename_types(&mut self, renames: &[(String, String)]) {
        for column in &mut self.columns {
            let element = column.r#type.trim_end_matches("[]");
            if let Some((from, to)) = renames.iter().find(|(from, _)| from == element) {
                column.r#type.replace_range(..from.len(), to);
            }
        }
    }

    /// Returns whether the table has a constraint with this name and one of the `kinds`.
    pub(crate) fn has_constraint(&self, name: &str, kinds: &str) -> bool {
        self.constraints
            .iter()
            .any(|constraint| constraint.name == name && kinds.contains(constraint.kind))
    }
}

const COLUMNS_QUERY: &str = "SELECT a.attname AS name, a.attnum AS number, format_type(a.atttypid, a.atttypmod) AS type, \
     CASE WHEN a.attcollation NOT IN (0, t.typcollation) THEN regcollation(a.attcollation)::text END AS collation, \
     a.attinhcount > 0 AS is_inherited, a.attidentity <> '' AS is_identity, a.attgenerated <> '' AS is_generated, \
     a.attnotnull AS not_null, (SELECT conname FROM pg_constraint WHERE conrelid = c.oid AND contype = 'n' AND \
     conkey[1] = a.attnum) AS not_null_name, (SELECT s.relname FROM pg_depend d JOIN pg_class s ON s.oid = d.objid \
     WHERE d.classid = s.tableoid AND d.refclassid = c.tableoid AND d.refobjid = c.oid AND d.refobjsubid = a.attnum \
     AND s.relkind = 'S' ORDER BY d.deptype DESC, s.oid LIMIT 1) AS sequence FROM pg_attribute a JOIN pg_type t ON \
     t.oid = a.atttypid WHERE a.attrelid = c.oid AND a.attnum > 0 AND NOT a.attisdropped ORDER BY a.attnum";

/// Reads those of `tables` that exist as relations of any kind, in one query.
pub(super) async fn read_tables(
    ddl: &mut DdlSession,
    tables: BTreeSet<TableRef>,
) -> Result<BTreeMap<TableRef, ExistingTable>> {
    let (tables, mut names) = (Vec::from_iter(tables), Vec::new());
    for table in &tables {
        names.push(qualified(
            table.schema.as_deref().unwrap_or(&ddl.schema),
            &table.name,
        ));
    }
    let is_hypertable = is_hypertable("c.oid");
    let sql = format!(
        "SELECT n.no - 1 AS position, c.oid::int8 AS oid, c.oid::regclass::text AS name, c.relowner::regrole::text \
         AS owner, c.relkind = 'p' AS is_partitioned, pg_get_expr(c.relpartbound, c.oid) AS bounds, \
         EXISTS (SELECT FROM pg_inherits WHERE inhparent = c.oid) AND NOT {is_hypertable} AS has_children, \
         ARRAY(SELECT inhparent::regclass::text FROM pg_inherits WHERE inhrelid = c.oid ORDER BY inhseqno) AS parents, \
         ARRAY(SELECT row_to_json(x) FROM ({COLUMNS_QUERY}) x) AS columns, \
         ARRAY(SELECT json_build_object('name', conname, 'kind', contype, 'definition', pg_get_constraintdef(k.oid)) \
         FROM pg_constraint k WHERE conrelid = c.oid) AS constraints, \
         ARRAY(SELECT json_build_object('name', conname, 'expression', pg_get_expr(conbin, conrelid)) \
         FROM pg_constraint WHERE conrelid = c.oid AND contype = 'c') AS checks, \
         ARRAY(SELECT i.relname FROM pg_index JOIN pg_class i ON i.oid = indexrelid WHERE indrelid = c.oid) AS indexes \
         FROM unnest({}) WITH ORDINALITY n(name, no) JOIN pg_class c ON c.oid = to_regclass(n.name)",
        sql_builder::text_array(&names)
    );
    let found: Vec<ExistingTable> = query_as(&mut ddl.session, &sql).await?;
    Ok(found
        .into_iter()
        .map(|table| (tables[table.position].clone(), table))
        .collect())
}
