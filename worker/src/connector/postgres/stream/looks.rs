//! Polls the source catalog for schema changes to the job's tables. Logical decoding reveals a
//! change only with the table's next row, and many changes not at all: ALTER TYPE … USING, a
//! re-added column, a dropped partition or a renamed enum value.
//!
//! A catalog row is new if its `xmin` is not visible in the previous poll's snapshot. That snapshot
//! is stored in the stream's positions, so changes made while CDC is stopped are also found.
//!
//! A change is reported at the end of the WAL as of the poll, which is certain to follow the DDL.
//! Changes that affect neither rows nor their meaning are ignored: defaults, NOT NULL, statistics,
//! indexes, privileges, VACUUM FULL, CLUSTER, new empty partitions and added enum values.

mod sql;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use common::change::{LogOrder, Position};
use common::id::TableNo;
use common::plan::TablePlan;
use common::schema::{CanonicalType, CellForm, Member};
use serde::Deserialize;
use tokio::time::Instant;

use super::super::inspect_sql::ask;
use super::super::session::Host;
use super::catalog::Catalog;
use super::end::log_end;
use super::place::{self, Known};
use super::table::columns_are_now;
use crate::connector::Result;
use crate::connector::changes::{Drift, Effect};

/// Minimum interval between polls. The interval is also at least [`REST`] times the duration of the
/// last poll.
const EVERY: Duration = Duration::from_secs(2);
const REST: u32 = 30;

/// The state of schema change polling for one change stream.
pub struct Looks {
    host: Host,
    /// The job's own publication, if it has one. Membership is by OID, so it identifies a table
    /// across renames.
    publication: Option<String>,
    /// Suspended tables, which are not polled because they will be reloaded.
    aside: BTreeSet<TableNo>,
    known: Known,
    next: Instant,
    found: Option<Sighting>,
}

struct Sighting {
    /// The end of the WAL after the poll.
    at: u64,
    known: Known,
    told: Vec<Told>,
}

/// A schema change detected on one table.
struct Told {
    no: TableNo,
    name: String,
    effect: Effect,
    statement: String,
    why: &'static str,
}

#[derive(Debug, Deserialize)]
struct Answer {
    seen: String,
    objects: String,
    tables: Vec<Seen>,
}

/// The poll result for a table that may have changed.
#[derive(Debug, Deserialize)]
struct Seen {
    no: u32,
    found: bool,
    /// True if the table's `pg_class` row has changed for any reason.
    is_touched: bool,
    is_renamed: bool,
    is_made: bool,
    is_partition: bool,
    is_published: bool,
    /// True if a column was added after another was dropped. Like the next field, which reports a
    /// table rewrite, it is `None` unless column entries have changed.
    made_again: Option<bool>,
    rewritten: Option<bool>,
    /// The current columns as (name, type, is generated).
    columns: Option<Vec<(String, String, bool)>>,
    /// The user-defined column types whose catalog entries have changed.
    types: Option<Vec<Type>>,
    /// Hash of the leaf partitions that already existed at the previous poll. The next field is the
    /// hash of all current ones.
    before: Option<String>,
    now: Option<String>,
    came: Option<Vec<Partition>>,
}

#[derive(Debug, Deserialize)]
struct Type {
    name: String,
    /// The enum values, or `None` for a composite type.
    labels: Option<Vec<String>>,
    /// True if an existing enum value was renamed. A rename of the newest value cannot be
    /// distinguished from an addition.
    is_renamed: bool,
}

/// A newly attached table partition, with the transaction and command that attached it.
#[derive(Debug, Deserialize)]
struct Partition {
    name: String,
    xid: String,
    command: i64,
}

impl Looks {
    pub fn new(host: &Host, publication: Option<String>, after: &Position) -> Looks {
        Looks {
            host: host.clone(),
            publication,
            aside: BTreeSet::new(),
            known: place::known(&after.text),
            next: Instant::now(),
            found: None,
        }
    }

    pub fn without(mut self, since: &BTreeMap<TableNo, LogOrder>) -> Looks {
        let always = since.iter().filter(|(_, order)| order.0 == u64::MAX);
        self.aside = always.map(|(no, _)| *no).collect();
        self
    }

    /// Returns the position for `lsn`, including the catalog state of the last poll.
    pub fn position(&self, lsn: u64) -> Position {
        place::with_known(lsn, &self.known)
    }

    pub fn is_due(&self) -> bool {
        self.found.is_none() && Instant::now() >= self.next
    }

    pub async fn look(&mut self, catalog: &mut Catalog, plans: &[TablePlan]) -> Result<()> {
        let began = Instant::now();
        let followed = (0u32..).zip(plans);
        let followed = followed.filter(|(no, _)| !self.aside.contains(&TableNo(*no)));
        let publication = self.publication.as_deref();
        let sql = sql::of(&self.host, followed, &self.known, publication);
        let answers: Vec<Answer> = ask(catalog.session().await?, &sql).await?;
        let mut known = Known::default();
        let mut told = Vec::new();
        for answer in answers {
            let others = ![String::new(), answer.objects.clone()].contains(&self.known.objects);
            (known.seen, known.objects) = (answer.seen, answer.objects);
            for seen in answer.tables {
                let Some(plan) = plans.get(seen.no as usize) else {
                    continue;
                };
                let before = self.known.partitions.get(&seen.no);
                let mut found = judge(plan, &seen, others, before);
                if found.is_none() {
                    found = retyped(plans, &seen);
                }
                if found.is_none() {
                    found = filled(catalog, &seen).await?;
                }
                told.extend(found.map(|(effect, statement, why)| Told {
                    no: TableNo(seen.no),
                    name: plan.source.full_name(),
                    effect,
                    statement,
                    why,
                }));
                known.partitions.extend(seen.now.map(|now| (seen.no, now)));
            }
        }
        told.sort_by_key(|told| told.no);
        if told.is_empty() {
            self.known = known;
        } else {
            let at = log_end(&self.host).await?.order.1;
            self.found = Some(Sighting { at, known, told });
        }
        self.next = Instant::now() + EVERY.max(began.elapsed() * REST);
        Ok(())
    }

    /// Polls immediately, and returns the number and name of the first changed table with a
    /// description of the change.
    pub async fn changed(
        &mut self,
        catalog: &mut Catalog,
        plans: &[TablePlan],
    ) -> Result<Option<(TableNo, String, String)>> {
        self.found = None;
        self.look(catalog, plans).await?;
        let told = self.found.as_ref().and_then(|found| found.told.first());
        Ok(told.map(|told| (told.no, told.name.clone(), told.statement.clone())))
    }

    /// Returns the detected schema changes once the stream has reached their LSN. `place` is the
    /// stream's current LSN, and `position` is the end of the changes delivered so far.
    pub fn told(&self, place: u64, position: u64) -> Option<Drift> {
        let found = self.found.as_ref().filter(|found| place >= found.at)?;
        let all = |part: fn(&Told) -> &str| {
            let mut parts: Vec<&str> = found.told.iter().map(part).collect();
            let mut said = std::collections::BTreeSet::new();
            parts.retain(|part| said.insert(*part));
            parts.join(", ")
        };
        Some(Drift {
            position: place::with_known(position.max(found.at), &found.known),
            tables: found.told.iter().map(|told| told.no).collect(),
            new: Vec::new(),
            effect: found.told.iter().map(|told| told.effect).max()?,
            added: None,
            name: all(|told| &told.name),
            statement: all(|told| &told.statement),
            why: all(|told| told.why),
        })
    }
}

type Judged = Option<(Effect, String, &'static str)>;

const NOT_LOGGED: &str = "logical replication does not report how this change affected existing rows";

/// Compares a polled table with its plan, and returns the change, if any. `others` is true if the
/// OID of any job table has changed since the previous poll.
fn judge(plan: &TablePlan, seen: &Seen, others: bool, partitions: Option<&String>) -> Judged {
    let rows = |statement: &str| Some((Effect::Rows, statement.to_owned(), NOT_LOGGED));
    if !seen.found {
        return rows("the table was dropped or renamed");
    }
    if seen.is_made || (seen.is_renamed && (others || !seen.is_published)) {
        return rows("the table was replaced by another table with the same name");
    }
    if !seen.is_published {
        return rows("the table was removed from the job's publication");
    }
    if let Some(columns) = &seen.columns {
        let planned: Vec<(&str, &str)> = { plan.source.copied_columns() }
            .map(|column| (&*column.name, &*column.native_type))
            .collect();
        // Generated columns count only if they are copied, as they are to another engine.
        let is_named = |name: &str| planned.iter().any(|(known, _)| *known == name);
        let columns = { columns.iter() }.filter(|(name, _, made)| !made || is_named(name));
        let columns = columns.map(|(name, native, _)| (name.as_str(), native.as_str()));
        let columns: Vec<(&str, &str)> = columns.collect();
        let kept = { columns.iter().copied() }.filter(|column| planned.contains(column));
        let kept: Vec<(&str, &str)> = kept.collect();
        let now = columns_are_now(columns.iter().copied());
        if kept != planned {
            return rows(&now);
        }
        if seen.made_again == Some(true) {
            return rows("a column was dropped and added again");
        }
        if seen.rewritten == Some(true) {
            return rows("the table was rewritten with different values or columns");
        }
        if columns.len() > kept.len() {
            return Some((Effect::Columns, now, "columns were added"));
        }
    }
    let is_leaf = plan.source.member == Some(Member::Leaf);
    if seen.is_touched && is_leaf != seen.is_partition {
        return rows(if is_leaf {
            "the table was detached from its partitioned table"
        } else {
            "the table was attached as a partition"
        });
    }
    if partitions.is_some_and(|before| seen.before.as_ref() != Some(before)) {
        return rows("a table partition was dropped or detached");
    }
    None
}

/// Returns a change if a column's enum or composite type was altered in a way that affects existing
/// values.
fn retyped(plans: &[TablePlan], seen: &Seen) -> Judged {
    let now = seen
        .types
        .iter()
        .flatten()
        .find(|now| is_other(plans, now))?;
    let has = match &now.labels {
        Some(labels) => format!("the enum values {}", labels.join(", ")),
        None => "different attributes".to_owned(),
    };
    let statement = format!("type {} now has {has}", now.name);
    Some((Effect::Columns, statement, NOT_LOGGED))
}

/// Returns whether a type change affects existing rows. Adding enum values does not.
fn is_other(plans: &[TablePlan], now: &Type) -> bool {
    let mut columns = plans.iter().flat_map(|plan| &plan.source.columns);
    let column = columns.find(|column| column.native_type == now.name);
    match (column.map(|column| &column.canonical), &now.labels) {
        (Some(CanonicalType::Enum { values }), Some(labels)) => {
            let mut left = labels.iter();
            !values.iter().all(|value| left.any(|label| label == value))
        }
        (_, Some(_)) => now.is_renamed,
        (_, None) => true,
    }
}

/// Returns a change if a table partition was attached with existing rows, which logical decoding
/// does not deliver.
async fn filled(catalog: &mut Catalog, seen: &Seen) -> Result<Judged> {
    for partition in seen.came.iter().flatten() {
        let Partition { name, xid, command } = partition;
        let sql = format!(
            "SELECT 1::text FROM ONLY {name} WHERE age(xmin) > age('{xid}'::xid) OR (xmin = \
             '{xid}'::xid AND cmin::text::int8 < {command}) LIMIT 1"
        );
        if catalog.session().await?.cell(&sql).await?.is_some() {
            let statement = format!("table {name} was attached as a partition while it already contained rows");
            return Ok(Some((Effect::Rows, statement, NOT_LOGGED)));
        }
    }
    Ok(None)
}

/// Returns whether a partitioned table is copied as one table, so that its partitions are not
/// separate job tables.
fn is_whole(plan: &TablePlan) -> bool {
    plan.form == CellForm::Canonical && plan.source.member == Some(Member::Root)
}
