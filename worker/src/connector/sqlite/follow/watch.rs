//! Generates the triggers that log row changes. A row of `sterna_changes` is
//! `(id, job, tbl, op, at, c0, c1, …)`. IDs increase in commit order because SQLite has a single
//! writer.
//!
//! For a table with a key, the value columns start with the key, and the current row is fetched
//! when the entry is read. For a keyless table, `c0` is the rowid and the full old or new row
//! follows.

use common::plan::TablePlan;
use common::schema::TableSchema;

use super::unique::{Rival, rivals};
use crate::connector::Result;
use crate::connector::sqlite::rowid::rowid_name;
use crate::connector::sqlite::session::{Session, quote};

pub const CHANGES: &str = "sterna_changes";
pub const LOG: &str = "sterna_log";
/// An unindexed table with one high rowid per job. `VACUUM` renumbers the rows of such tables from
/// 1, which makes it detectable.
pub const NUMBERED: &str = "sterna_numbered";
pub const NUMBERS_FROM: u32 = 1_000_000;

/// Operation code for an inserted row.
pub const INSERTED: i64 = 1;
/// Operation code for an update that left the key unchanged.
pub const UPDATED: i64 = 2;
/// Operation code for a deleted row.
pub const DELETED: i64 = 3;
/// Operation code for an existing row that conflicted with a new row and that `REPLACE` may have
/// deleted.
pub const SEEN: i64 = 4;

/// An expression for the Unix time in milliseconds that works in every SQLite version.
const NOW: &str = "CAST((julianday('now') - 2440587.5) * 86400000 AS INTEGER)";

/// The columns that identify a row in the change table. Their values are logged first.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Ident {
    /// The source names of the key columns.
    Key(Vec<String>),
    /// The name under which the rowid is accessible.
    Rowid(String),
}

/// The columns that the CDC triggers log for one table.
#[derive(Clone, Debug)]
pub struct Watch {
    pub table: TableSchema,
    pub ident: Ident,
    /// Columns logged after the key: either all copied columns or none.
    pub image: Vec<String>,
}

impl Watch {
    /// Chooses the columns to log. Returns `None` if the table has neither a key nor an accessible
    /// rowid.
    pub fn new(plan: &TablePlan) -> Option<Watch> {
        let table = plan.source.clone();
        let whole = || -> Vec<String> {
            let columns = table.copied_columns();
            columns.map(|column| column.name.clone()).collect()
        };
        let (ident, image) = match source_key(plan) {
            Some(key) if !key.is_empty() && plan.rule.is_none() => (Ident::Key(key), Vec::new()),
            // Transformation rules must be evaluated on the old values of a deleted row, so log the
            // full row.
            Some(key) if !key.is_empty() => (Ident::Key(key), whole()),
            Some(_) => (Ident::Rowid(rowid_name(&table)?), whole()),
            None if !table.primary_key.is_empty() => {
                (Ident::Key(table.primary_key.clone()), whole())
            }
            None => (Ident::Rowid(rowid_name(&table)?), whole()),
        };
        Some(Watch {
            table,
            ident,
            image,
        })
    }

    /// Returns the names of the logged columns, in change table order.
    pub fn logged(&self) -> Vec<&str> {
        let ident: Vec<&str> = match &self.ident {
            Ident::Key(key) => key.iter().map(String::as_str).collect(),
            Ident::Rowid(rowid) => vec![rowid],
        };
        let image = self.image.iter().map(String::as_str);
        ident.into_iter().chain(image).collect()
    }

    pub fn is_keyless(&self) -> bool {
        matches!(self.ident, Ident::Rowid(_))
    }

    /// Returns the `CREATE TRIGGER` statements for table number `no` and job number `job`.
    pub async fn triggers(
        &self,
        session: &mut Session,
        uid: &str,
        job: i64,
        no: u32,
    ) -> Result<Vec<String>> {
        let rivals = rivals(session, &self.table).await?;
        let table = quote(&self.table.name);
        let put = |op: i64, row: &str| self.put(job, no, op, row);
        let same = self.same();
        let mut bodies = vec![
            ("i", "AFTER INSERT", String::new(), put(INSERTED, "NEW")),
            ("d", "AFTER DELETE", String::new(), put(DELETED, "OLD")),
        ];
        let moved = format!("{} {}", put(DELETED, "OLD"), put(INSERTED, "NEW"));
        if self.is_keyless() {
            bodies.push(("u", "AFTER UPDATE", String::new(), moved));
        } else {
            let when = format!("WHEN {same} ");
            bodies.push(("u", "AFTER UPDATE", when, put(UPDATED, "OLD")));
            let when = format!("WHEN NOT ({same}) ");
            bodies.push(("m", "AFTER UPDATE", when, moved));
        }
        if !rivals.is_empty() {
            let seen = |rival: &Rival| self.seen(job, no, &rival.condition);
            let all: Vec<String> = rivals.iter().map(seen).collect();
            bodies.push(("r", "BEFORE INSERT", String::new(), all.join(" ")));
            let changed: Vec<String> = { rivals.iter() }
                .map(|rival| format!("({})", rival.changed))
                .collect();
            let other = self.other();
            let seen = |rival: &Rival| {
                let condition = format!("{} AND ({}) AND {other}", rival.condition, rival.changed);
                self.seen(job, no, &condition)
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

    fn head(&self) -> String {
        let cells: Vec<String> = (0..self.logged().len())
            .map(|n| format!(", c{n}"))
            .collect();
        format!("INSERT INTO {CHANGES} (job, tbl, op, at{})", cells.concat())
    }

    fn cells(&self, row: &str) -> String {
        let cell = |name: &&str| format!(", {row}.{}", quote(name));
        self.logged().iter().map(cell).collect()
    }

    fn put(&self, job: i64, no: u32, op: i64, row: &str) -> String {
        let (head, cells) = (self.head(), self.cells(row));
        format!("{head} VALUES ({job}, {no}, {op}, {NOW}{cells});")
    }

    fn seen(&self, job: i64, no: u32, condition: &str) -> String {
        let (head, cells) = (self.head(), self.cells("x"));
        let table = quote(&self.table.name);
        format!(
            "{head} SELECT {job}, {no}, {SEEN}, {NOW}{cells} FROM {table} AS x WHERE {condition};"
        )
    }

    /// Builds a condition that an update left the key exactly unchanged. `'a'` differs from `'A'`
    /// and `1` from `1.0`, regardless of collation.
    fn same(&self) -> String {
        let Ident::Key(key) = &self.ident else {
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
    fn other(&self) -> String {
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
pub fn trigger_prefix(uid: &str) -> String {
    format!("sterna_{uid}_")
}

/// Returns the change key as source column names. The list is empty for a keyless table, and `None`
/// if the key includes a column that the source lacks.
fn source_key(plan: &TablePlan) -> Option<Vec<String>> {
    let key = plan.change_key();
    let Some(rule) = &plan.rule else {
        return Some(key);
    };
    let of = |name: &String| {
        let renamed = { rule.columns.iter() }
            .find(|column| column.rename.as_ref() == Some(name) && !column.drop);
        let source = renamed.map_or(name, |column| &column.column);
        plan.source.column(source).map(|column| column.name.clone())
    };
    key.iter().map(of).collect()
}
