//! Decides which rows a write block covers, and reports whose writes it rejects.
//!
//! The old side blocks at least the job's rows, because a later write there would be lost. The first
//! cutover blocks at most the job's rows on the target, because others may be writing there. The
//! shards of a group switch together, so they block whole tables.

use std::collections::BTreeMap;

use super::reverse_replication_plan::abbreviate_list;
use super::{Side, WriteBlockMethod};
use crate::base::error_code::Code;
use crate::plan::preflight_result::Check;
use crate::plan::scope::{RowPredicate, RowScope};
use crate::plan::{Plan, TablePlan};
use crate::schema::{SchemaObject, TableRef, TableSchema};
use crate::spec::job::JobSpec;

const CHECK_NAME: &str = "write-stop-scope";

/// The rows that a write block covers on one side. The default is all rows of the job's tables.
#[derive(Clone, Debug, Default)]
pub struct BlockScope {
    /// The tables in which others keep writing. One without a predicate is not blocked at all.
    shared: BTreeMap<TableRef, Option<RowPredicate>>,
    /// Whether other members of the job's group advance the same counters.
    pub has_siblings: bool,
    /// Whether sequences must keep their offsets, which set the merged databases apart.
    pub keeps_series: bool,
    /// The planned databases, if databases are the job's schemas.
    pub databases: Vec<String>,
}

impl BlockScope {
    /// `is_first` tells that the target has never been the active side.
    pub fn from_plan(plan: &Plan, spec: &JobSpec, side: Side, is_first: bool) -> BlockScope {
        if !plan.strategy.scopes_write_blocks {
            return BlockScope::default();
        }
        let group = plan.strategy.group.as_ref();
        let shared_side = group.and_then(|group| group.shared_side());
        let owns_tables = group.is_some_and(|group| group.has_shards());
        let shared = plan
            .tables
            .iter()
            .filter(|_| !owns_tables)
            .filter_map(|table| {
                let scope = plan.scope(spec, table);
                let rows = match side {
                    Side::Source => scope.source,
                    Side::Target => scope.target,
                };
                let predicate = match rows {
                    RowScope::Matching(predicate) => Some(predicate),
                    RowScope::Unknown | RowScope::Evaluated if side == Side::Target && is_first => {
                        None
                    }
                    _ => return None,
                };
                Some((table_on_side(table, side).place(), predicate))
            });
        BlockScope {
            shared: shared.collect(),
            has_siblings: shared_side == Some(side),
            keeps_series: shared_side == Some(Side::Target),
            databases: planned_databases(plan, spec),
        }
    }

    /// Returns whether others keep writing to some of the job's tables while the block is enabled.
    pub fn is_shared(&self) -> bool {
        !self.shared.is_empty()
    }

    /// Returns whether others keep writing to one of the job's tables.
    pub fn shares(&self, table: &TableSchema) -> bool {
        self.shared.contains_key(&table.place())
    }

    /// Returns whether any row of one of the job's tables is blocked.
    pub fn blocks(&self, table: &TableSchema) -> bool {
        self.shared.get(&table.place()).is_none_or(Option::is_some)
    }

    /// Returns the condition for the blocked rows, if only some rows of the table are blocked.
    pub fn predicate(&self, table: &TableSchema) -> Option<&RowPredicate> {
        self.shared.get(&table.place())?.as_ref()
    }

    /// Returns queries that return a row if another job's `INSERT` triggers cover one of the job's rows.
    /// `find_trigger` returns a table's name in SQL and its trigger's definition, whose condition lies
    /// between the two `marks`. A trigger without them covers all rows.
    pub fn overlap_queries(
        &self,
        tables: &[TableSchema],
        marks: [&str; 2],
        find_trigger: impl Fn(&TableSchema) -> Option<(String, String)>,
    ) -> Vec<String> {
        const TABLES_PER_QUERY: usize = 50;
        let probes = Vec::from_iter(tables.iter().filter_map(|table| {
            let (name, definition) = find_trigger(table)?;
            let other = definition
                .split_once(marks[0])
                .and_then(|(_, rest)| rest.rsplit_once(marks[1]));
            let other = other.map_or("TRUE", |(condition, _)| condition);
            let own = self
                .predicate(table)
                .map_or("TRUE".to_owned(), |own| own.sql(None));
            Some(format!(
                "EXISTS (SELECT 1 FROM {name} AS NEW WHERE {own} AND {other})"
            ))
        }));
        let query = |some: &[String]| {
            format!(
                "SELECT 'found' FROM (SELECT 1) t WHERE {}",
                some.join(" OR ")
            )
        };
        probes.chunks(TABLES_PER_QUERY).map(query).collect()
    }
}

/// Returns the condition under which a row trigger rejects an `INSERT`, `UPDATE` or `DELETE`.
pub fn trigger_condition(predicate: &RowPredicate, event: &str) -> String {
    let [old, new] = ["OLD", "NEW"].map(|row| predicate.sql(Some(row)));
    match event {
        "INSERT" => new,
        "DELETE" => old,
        _ => format!("({old} OR {new})"),
    }
}

pub fn table_on_side(table: &TablePlan, side: Side) -> &TableSchema {
    match side {
        Side::Source => &table.source,
        Side::Target => &table.target,
    }
}

/// Reports whose writes the block on `side` rejects. Returns `None` if the job owns whole tables.
pub fn check_block_scope(
    plan: &Plan,
    spec: &JobSpec,
    side: Side,
    scope: &BlockScope,
) -> Option<Check> {
    if plan.strategy.group.iter().any(|group| group.has_shards()) {
        let found = "the group blocks whole tables, whatever their row filters";
        return Some(Check::passed(CHECK_NAME, side.end(), found));
    }
    let has_filter = plan.tables.iter().any(TablePlan::has_filter);
    if !has_filter && (side == Side::Source || !spec.shares_tables()) {
        return None;
    }
    let warning = |found: String| Check::warning(CHECK_NAME, side.end(), Code::CheckFound, found);
    match (side, &spec.cutover.stop) {
        (Side::Source, WriteBlockMethod::ReadOnly) => {
            let found = "read-only mode ignores the row filters";
            return Some(
                warning(found.to_owned())
                    .means("no client can write to the source while the target is the active side")
                    .fix(
                        "-- to block only the job's rows, set stop = \"triggers\" under [cutover]",
                    ),
            );
        }
        (Side::Source, WriteBlockMethod::ByHand | WriteBlockMethod::Hook(_)) => {
            let found = "only the writers of rows that match the row filters must be stopped";
            return Some(Check::passed(CHECK_NAME, side.end(), found));
        }
        _ => {}
    }
    let (mut whole, mut unblocked) = (Vec::new(), Vec::new());
    for planned in &plan.tables {
        let table = table_on_side(planned, side);
        if !scope.blocks(table) {
            unblocked.push(table.full_name());
        } else if scope.predicate(table).is_none() {
            let why = if planned.has_filter() {
                "a trigger cannot apply its row filter"
            } else {
                "no row filter"
            };
            whole.push(format!("{} ({why})", table.full_name()));
        }
    }
    if let Some(names) = abbreviate_list(&whole) {
        return Some(warning(format!("all rows are blocked in {names}"))
            .means(format!("no client can write to these tables while the {side} is the inactive side"))
            .fix("-- if other tenants write to these tables, exclude the tables from the job, or \
                  filter them by comparing a column with constants"));
    }
    let found = match abbreviate_list(&unblocked) {
        Some(names) => format!("writes are not blocked in the shared tables {names}"),
        None => "only rows that match the row filters are blocked and replicated".to_owned(),
    };
    Some(Check::passed(CHECK_NAME, side.end(), found))
}

fn planned_databases(plan: &Plan, spec: &JobSpec) -> Vec<String> {
    if spec.source.databases().is_none() {
        return Vec::new();
    }
    let objects = plan
        .objects
        .iter()
        .chain(plan.ported.iter().map(|ported| &ported.source));
    let defined = objects
        .filter(|object| object.kind == SchemaObject::DATABASE)
        .map(|object| object.name.clone());
    let mut names = Vec::from_iter(
        defined.chain(
            plan.tables
                .iter()
                .filter_map(|table| table.source.schema.clone()),
        ),
    );
    names.sort();
    names.dedup();
    names.retain(|name| !spec.excludes_database(name));
    names
}
