//! Generates the triggers that log row changes. A row of `sterna_changes` is
//! `(id, job, tbl, op, at, c0, c1, …)`. IDs increase in commit order because SQLite has a single
//! writer.
//!
//! For a table with a key, the value columns start with the key, and the current row is fetched
//! when the entry is read. For a keyless table, `c0` is the rowid and the full old or new row
//! follows. An update of a key, or of a keyless table, is a delete and an insert with consecutive
//! IDs; see [`MOVED_AT`].

use common::plan::TablePlan;
use common::schema::TableSchema;
use connector_base::Result;

use super::replace_conflict_capture::{UniqueConflict, unique_conflicts};
use crate::catalog::rowid::rowid_name;
use crate::connection::session::{SqliteSession, quote};

pub(crate) const CHANGES_TABLE: &str = "sterna_changes";
pub(crate) const JOBS_TABLE: &str = "sterna_log";
/// An unindexed table with one high rowid per job. `VACUUM` renumbers the rows of such tables from
/// 1, which makes it detectable.
pub(crate) const VACUUM_SENTINEL: &str = "sterna_numbered";
pub(crate) const SENTINEL_ROWID_BASE: u32 = 1_000_000;

/// Operation code for an inserted row.
pub(crate) const OP_INSERT: i64 = 1;
/// Operation code for an update that left the key unchanged.
pub(crate) const OP_UPDATE: i64 = 2;
/// Operation code for a deleted row.
pub(crate) const OP_DELETE: i64 = 3;
/// Operation code for an existing row that conflicted with a new row and that `REPLACE` may have
/// deleted.
pub(crate) const OP_CONFLICT: i64 = 4;

/// The time of a delete entry whose row continues in the next entry.
pub(crate) const MOVED_AT: &str = "0";

/// An expression for the Unix time in milliseconds that works in every SQLite version.
const NOW_MS_SQL: &str = "CAST((julianday('now') - 2440587.5) * 86400000 AS INTEGER)";

/// The columns that identify a row in the change table. Their values are logged first.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum CaptureKey {
    /// The source names of the key columns.
    Columns(Vec<String>),
    /// The name under which the rowid is accessible.
    Rowid(String),
}

/// The columns that the CDC triggers log for one table.
#[derive(Clone, Debug)]
pub(super) struct TableCapture {
    pub table: TableSchema,
    pub ident: CaptureKey,
    /// Columns logged after the key: either all copied columns or none.
    pub row_image: Vec<String>,
}

impl TableCapture {
    /// Chooses the columns to log. Returns `None` if the table has neither a key nor an accessible
    /// rowid.
    pub(super) fn new(plan: &TablePlan) -> Option<TableCapture> {
        let table = plan.source.clone();
        let all_columns = || -> Vec<String> {
            let columns = table.copied_columns();
            columns.map(|column| column.name.clone()).collect()
        };
        let (ident, image) = match source_key(plan) {
            Some(key) if !key.is_empty() && plan.rule.is_none() => {
                (CaptureKey::Columns(key), Vec::new())
            }
            // Transformation rules must be evaluated on the old values of a deleted row, so log the
            // full row.
            Some(key) if !key.is_empty() => (CaptureKey::Columns(key), all_columns()),
            Some(_) => (CaptureKey::Rowid(rowid_name(&table)?), all_columns()),
            None if !table.primary_key.is_empty() => (
                CaptureKey::Columns(table.primary_key.clone()),
                all_columns(),
            ),
            None => (CaptureKey::Rowid(rowid_name(&table)?), all_columns()),
        };
        Some(TableCapture {
            table,
            ident,
            row_image: image,
        })
    }

    /// Returns the names of the logged columns, in change table order.
    pub(crate) fn logged_columns(&self) -> Vec<&str> {
        let ident: Vec<&str> = match &self.ident {
            CaptureKey::Columns(key) => key.iter().map(String::as_str).collect(),
            CaptureKey::Rowid(rowid) => vec![rowid],
        };
        let image = self.row_image.iter().map(String::as_str);
        ident.into_iter().chain(image).collect()
    }

    pub(crate) fn is_keyless(&self) -> bool {
        matches!(self.ident, CaptureKey::Rowid(_))
    }

    /// Returns the `CREATE TRIGGER` statements for table number `no` and job number `job`.
    pub(crate) async fn trigger_sql(
        &self,
        session: &mut SqliteSession,
        uid: &str,
        job: i64,
        no: u32,
    ) -> Result<Vec<String>> {
        let rivals = unique_conflicts(session, &self.table).await?;
        let table = quote(&self.table.name);
        let put = |op: i64, row: &str| self.log_change_sql(job, no, op, NOW_MS_SQL, row);
        let same = self.same_key_sql();
        let mut bodies = vec![
            ("i", "AFTER INSERT", String::new(), put(OP_INSERT, "NEW")),
            ("d", "AFTER DELETE", String::new(), put(OP_DELETE, "OLD")),
        ];
        let old = self.log_change_sql(job, no, OP_DELETE, MOVED_AT, "OLD");
        let moved = format!("{old} {}", put(OP_INSERT, "NEW"));
        if self.is_keyless() {
            bodies.push(("u", "AFTER UPDATE", String::new(), moved));
        } else {
            let when = format!("WHEN {same} ");
            bodies.push(("u", "AFTER UPDATE", when, put(OP_UPDATE, "OLD")));
            let when = format!("WHEN NOT ({same}) ");
            bodies.push(("m", "AFTER UPDATE", when, moved));
        }
        if !rivals.is_empty() {
            let seen = |rival: &UniqueConflict| self.log_conflicts_sql(job, no, &rival.condition);
            let all: Vec<String> = rivals.iter().map(seen).collect();
            bodies.push(("r", "BEFORE INSERT", String::new(), all.join(" ")));
            let changed: Vec<String> = { rivals.iter() }
                .map(|rival| format!("({})", rival.changed))
                .collect();
            let other = self.other_row_sql();
            let seen = |rival: &UniqueConflict| {
                let condition = format!("{} AND ({}) AND {other}", rival.condition, rival.changed);
                self.log_conflicts_sql(job, no, &condition)
            };
            let all: Vec<String> = rivals.iter().map(seen).collect();
            let when = format!("WHEN {} ", changed.join(" OR "));
            bodies.push(("s", "BEFORE UPDATE", when, all.join(" ")));
        }
        Ok(bodies
            .into_iter()
            .map(|(letter, event, when, body)| {
                let name = quote(&format!("{}{no}_{letter}", trigger_prefix(uid)));
                format!(
                    "CREATE TRIGGER {name} {event} ON {table} FOR EACH ROW {when}BEGIN {body} END"
                )
            })
            .collect())
    }

    fn insert_prefix(&self) -> String {
        let cells: Vec<String> = (0..self.logged_columns().len())
            .map(|n| format!(", c{n}"))
            .collect();
        format!(
            "INSERT INTO {CHANGES_TABLE} (job, tbl, op, at{})",
            cells.concat()
        )
    }

    fn value_list(&self, row: &str) -> String {
        let cell = |name: &&str| format!(", {row}.{}", quote(name));
        self.logged_columns().iter().map(cell).collect()
    }

    fn log_change_sql(&self, job: i64, no: u32, op: i64, at: &str, row: &str) -> String {
        let (head, cells) = (self.insert_prefix(), self.value_list(row));
        format!("{head} VALUES ({job}, {no}, {op}, {at}{cells});")
    }

    fn log_conflicts_sql(&self, job: i64, no: u32, condition: &str) -> String {
        let (head, cells) = (self.insert_prefix(), self.value_list("x"));
        let table = quote(&self.table.name);
        format!(
            "{head} SELECT {job}, {no}, {OP_CONFLICT}, {NOW_MS_SQL}{cells} FROM {table} AS x WHERE {condition};"
        )
    }

    /// Builds a condition that an update left the key exactly unchanged. `'a'` differs from `'A'`
    /// and `1` from `1.0`, regardless of collation.
    fn same_key_sql(&self) -> String {
        let CaptureKey::Columns(key) = &self.ident else {
            return "1".to_owned();
        };
        let terms: Vec<String> = { key.iter() }
            .map(|name| {
                let name = quote(name);
                format!(
                    "OLD.{name} COLLATE BINARY IS NEW.{name} AND typeof(OLD.{name}) = typeof(NEW.{name})"
                )
            })
            .collect();
        terms.join(" AND ")
    }

    /// Builds a condition that row `x` is not the row being updated.
    fn other_row_sql(&self) -> String {
        if let Some(rowid) = rowid_name(&self.table) {
            let rowid = quote(&rowid);
            return format!("x.{rowid} <> OLD.{rowid}");
        }
        let terms: Vec<String> = { self.table.primary_key.iter() }
            .map(|name| format!("x.{0} IS OLD.{0}", quote(name)))
            .collect();
        if terms.is_empty() {
            "1".to_owned()
        } else {
            format!("NOT ({})", terms.join(" AND "))
        }
    }
}

/// Returns the name prefix of a job's capture triggers.
pub(crate) fn trigger_prefix(uid: &str) -> String {
    format!("sterna_{uid}_")
}

/// Returns the change key as source column names. The list is empty for a keyless table, and `None`
/// if the key includes a column that the source lacks.
fn source_key(plan: &TablePlan) -> Option<Vec<String>> {
    let key = plan.change_key();
    let Some(rule) = &plan.rule else {
        return Some(key);
    };
    let source_name = |name: &String| {
        let renamed = { rule.columns.iter() }
            .find(|column| column.rename.as_ref() == Some(name) && !column.drop);
        let source = renamed.map_or(name, |column| &column.column);
        plan.source.column(source).map(|column| column.name.clone())
    };
    key.iter().map(source_name).collect()
}
