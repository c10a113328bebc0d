//! Reads the recently written catalog rows, and tells which part of a definition each one holds.

use std::collections::BTreeMap;

use common::cdc::Position;
use connector_base::Result;
use serde::Deserialize;

use super::catalog_history::{Catalog, RowVersion};
use crate::catalog::table_queries::{CatalogQueries, USER_SCHEMAS, not_in_extension};
use crate::cdc::position::{XidSnapshot, parse_catalog_state};
use crate::connection::quote::quote_literal;
use crate::connection::session::PgSession;

/// The columns of a table that use the type `t`, also through an array or a domain.
const TYPED_COLUMNS: &str = "JOIN pg_type u ON t.oid IN (u.oid, u.typelem, u.typbasetype) JOIN \
    pg_attribute a ON a.atttypid = u.oid";

#[derive(Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum RowRole {
    /// A system column, which is written when its table is created.
    Creation,
    /// A row type, which is renamed with its table.
    Name,
    Options,
    /// A part of a column, or with number 0, of the table.
    Column,
    /// An object that the column's definition names, or with number 0, the table's.
    Dependency,
    Key,
    /// An object that is not a relation. Its name is its title.
    Object,
}

#[derive(Deserialize)]
pub(super) struct CatalogRow {
    pub catalog: Catalog,
    block: u32,
    item: u16,
    pub xid: u32,
    pub role: RowRole,
    pub relation: u32,
    pub name: String,
    pub number: u32,
}

impl CatalogRow {
    pub(super) fn version(&self) -> RowVersion {
        ((self.catalog, self.block, self.item), self.xid)
    }
}

pub(super) struct CurrentCatalog {
    pub rows: Vec<CatalogRow>,
    /// The full names of tables, the titles of other relations, and what precedes a name in each
    /// schema, all by OID.
    pub tables: BTreeMap<u32, String>,
    pub other_relations: BTreeMap<u32, String>,
    pub schema_prefixes: BTreeMap<u32, String>,
    /// The full names of all relations with rows, including those of extensions.
    pub all_names: BTreeMap<u32, String>,
}

#[derive(Deserialize)]
struct NamedOid {
    oid: u32,
    name: String,
}

impl CurrentCatalog {
    /// Returns the rows of user objects that the catalog snapshot of `position` does not include.
    pub(super) fn written_since(&self, position: &Position) -> Vec<&CatalogRow> {
        let state = parse_catalog_state(&position.text);
        // A catalog poll can be ahead of the stream.
        let snapshot = XidSnapshot::parse(&state.snapshot)
            .ok()
            .filter(|_| state.lsn <= position.order.1);
        Vec::from_iter(self.rows.iter().filter(|row| {
            let is_listed = self.tables.contains_key(&row.relation)
                || self.other_relations.contains_key(&row.relation);
            (is_listed || row.role == RowRole::Object)
                && !snapshot
                    .as_ref()
                    .is_some_and(|snapshot| snapshot.is_visible(row.xid))
        }))
    }

    /// Reads the rows that were written since the horizon of the quoted `slot`.
    pub(super) async fn read(
        session: &mut PgSession,
        default_schema: &str,
        slot: &str,
    ) -> Result<Self> {
        let prefix = format!(
            "nullif(n.nspname::text, {}) || '.'",
            quote_literal(default_schema)
        );
        let relations = format!(
            "FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace WHERE {USER_SCHEMAS} AND {}",
            not_in_extension("pg_class", "c.oid")
        );
        let mut queries = CatalogQueries::new([
            rows_query(slot),
            format!(
                "SELECT c.oid::int8, concat({prefix}, c.relname) AS name {relations} AND c.relkind IN ('r', 'p')"
            ),
            format!(
                "SELECT c.oid::int8, CASE c.relkind WHEN 'S' THEN 'sequence ' WHEN 'v' THEN 'view ' WHEN \
                 'm' THEN 'materialized view ' ELSE 'type ' END || c.oid::regclass AS name {relations} \
                 AND c.relkind IN ('S', 'v', 'm', 'c')"
            ),
            format!("SELECT n.oid::int8, concat({prefix}) AS name FROM pg_namespace n"),
            format!(
                "SELECT c.oid::int8, concat({prefix}, c.relname) AS name FROM pg_class c JOIN \
                 pg_namespace n ON n.oid = c.relnamespace WHERE c.relkind IN ('r', 'p', 'm')"
            ),
        ]);
        let by_oid = |rows: Vec<NamedOid>| {
            BTreeMap::from_iter(rows.into_iter().map(|row| (row.oid, row.name)))
        };
        Ok(Self {
            rows: queries.next_as(session).await?,
            tables: by_oid(queries.next_as(session).await?),
            other_relations: by_oid(queries.next_as(session).await?),
            schema_prefixes: by_oid(queries.next_as(session).await?),
            all_names: by_oid(queries.next_as(session).await?),
        })
    }
}

fn rows_query(slot: &str) -> String {
    let column = "a.attrelid, a.attname::text, a.attnum";
    // Each source has a row `r`, and selects its role, relation, name and attribute number.
    let sources = format!(
        "'creation', attrelid, ''::text, 0 FROM pg_attribute r WHERE attnum = -1;\
         'column', attrelid, attname::text, attnum FROM pg_attribute r WHERE attnum > 0;\
         'name', typrelid, '', 0 FROM pg_type r WHERE typrelid <> 0;\
         'options', oid, '', 0 FROM pg_class r;\
         'options', seqrelid, '', 0 FROM pg_sequence r;\
         'options', ev_class, '', 0 FROM pg_rewrite r WHERE rulename = '_RETURN';\
         'column', objoid, concat(a.attname), objsubid FROM pg_description r LEFT JOIN pg_attribute a \
         ON (a.attrelid, a.attnum) = (objoid, objsubid) WHERE classoid = 'pg_class'::regclass;\
         'column', {column} FROM pg_enum r JOIN pg_type t ON t.oid = enumtypid AND NOT t.xmin = r.xmin \
         {TYPED_COLUMNS};\
         'dependency', {column} FROM pg_type r JOIN pg_type t ON t.oid = r.oid AND t.typtype IN ('e', \
         'd', 'r') {TYPED_COLUMNS};\
         'dependency', inhrelid, '', 0 FROM pg_type r JOIN pg_inherits ON inhparent = typrelid;\
         'dependency', {column} FROM pg_class r JOIN pg_depend d ON r.relkind = 'S' AND d.objid = \
         r.oid {OWNING_COLUMN};\
         'dependency', {column} FROM pg_sequence r JOIN pg_depend d ON d.deptype = 'i' AND d.objid = \
         seqrelid {OWNING_COLUMN};\
         'key', conrelid, conname::text, 0 FROM pg_constraint r WHERE contype <> 'n';\
         'key', indrelid, relname::text, 0 FROM pg_index r JOIN pg_class c ON c.oid = indexrelid;\
         'key', indrelid, relname::text, 0 FROM pg_class r JOIN pg_index ON r.oid = indexrelid;\
         {OBJECT_SOURCES}"
    );
    let selects = sources
        .split(';')
        .map(|source| format!("SELECT r.tableoid, r.ctid, r.xmin, {source}"));
    format!(
        "SELECT substr(class::regclass::text, 4) AS catalog, (tid::text::point)[0]::int8 AS block, \
         (tid::text::point)[1]::int8 AS item, x::text::int8 AS xid, role, relation::int8, concat(name) \
         AS name, number FROM ({}) e(class, tid, x, role, relation, name, number) WHERE age(x) <= \
         (SELECT age(catalog_xmin) FROM pg_replication_slots WHERE slot_name = {slot})",
        Vec::from_iter(selects).join(" UNION ALL ")
    )
}

const OWNING_COLUMN: &str = "AND d.classid = 'pg_class'::regclass JOIN pg_attribute a ON (a.attrelid, \
    a.attnum) = (d.refobjid, d.refobjsubid)";

const OBJECT_SOURCES: &str = "\
    'object', 0, CASE typtype WHEN 'd' THEN 'domain ' ELSE 'type ' END || format_type(oid, NULL), 0 \
    FROM pg_type r WHERE typtype IN ('e', 'd', 'r');\
    'object', 0, 'type ' || format_type(enumtypid, NULL), 0 FROM pg_enum r;\
    'object', 0, 'domain ' || format_type(contypid, NULL), 0 FROM pg_constraint r WHERE contypid <> 0;\
    'object', 0, format('check %I on %s', conname, conrelid::regclass), 0 FROM pg_constraint r WHERE \
    contype = 'c' AND conrelid <> 0;\
    'object', 0, (pg_identify_object(tableoid, oid, 0)).type || ' ' || oid::regprocedure, 0 FROM \
    pg_proc r WHERE oid >= 16384;\
    'object', 0, 'schema ' || quote_ident(nspname), 0 FROM pg_namespace r WHERE nspname !~ '^pg_';\
    'object', 0, 'extension ' || extname, 0 FROM pg_extension r;\
    'object', 0, 'statistics ' || quote_ident(stxname), 0 FROM pg_statistic_ext r;\
    'object', 0, format('policy %I on %s', polname, polrelid::regclass), 0 FROM pg_policy r;\
    'object', 0, format('rule %I on %s', rulename, ev_class::regclass), 0 FROM pg_rewrite r WHERE \
    rulename <> '_RETURN';\
    'object', 0, format('trigger %I on %s', tgname, tgrelid::regclass), 0 FROM pg_trigger r WHERE NOT \
    tgisinternal";
