//! Follows one table from its plan through the logged DDL, and builds its trace. Performs no I/O.
//!
//! A layout without columns covers rows that cannot be projected. The change stream reports drift if
//! it meets such a row.

use std::collections::BTreeSet;

use common::cdc::LogOrder;
use common::cdc::foreign_key_cascade::cascading_clause;
use common::plan::TablePlan;
use common::schema::difference::{Backfill, TableChange, TableDifference, origins_by_name};
use common::schema::history::{ColumnId, Layout, TableHistory, TableTrace};
use common::schema::{Engine, TableRef, TableSchema};
use common::spec::job::JobSpec;
use serde::{Deserialize, Serialize};

use super::column_replay::{ColumnReplay, next_id};
use super::ddl_scan::{LoggedDdl, SourceSettings, equals_ignoring_case};
use crate::catalog::table_options::{partition_name, split_partitions};
use crate::cdc::ddl_parser::TableOperation;
use crate::cdc::ddl_parser::alter_table::{AlterClause, REASON_PARTITION};
use crate::cdc::decode::layouts::{REASON_FAILOVER, is_lost_by_failover};
use crate::cdc::statement_classifier::REASON_DROPPED;
use crate::cdc::stream::transaction_buffer::MAX_STATEMENT_CHARS;

const REASON_MISMATCH: &str = "the statements in the binlog do not explain the table's definition";
pub(crate) const REASON_CASCADES: &str =
    "a foreign key changed whose cascades are not written to the binlog";
const REASON_UNIQUE_KEY: &str = "a unique key that may identify the rows was dropped";
/// Stands for every table partition in [`NativeHistory::redefined_partitions`].
const ALL_PARTITIONS: &str = "";

/// The contents of [`TableHistory::native`].
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
struct NativeHistory {
    last_column_id: ColumnId,
    /// The table partitions that may have other bounds than in the plan, in lower case.
    redefined_partitions: BTreeSet<String>,
}

pub(super) struct TableReplay<'a> {
    server: &'a SourceSettings,
    /// The settings within `schema`.
    source: SourceSettings,
    spec: &'a JobSpec,
    pub planned: &'a TableSchema,
    /// The table's name, or `None` once it has been dropped or moved out of the job's databases.
    pub name: Option<&'a str>,
    /// The table's database, if databases are the job's schemas.
    pub schema: Option<&'a String>,
    /// The statements on the table, and on other tables that took its planned name.
    pub statements: Vec<&'a LoggedDdl>,
    /// The position up to which the reader has passed or skips the table's changes.
    after: LogOrder,
    columns: ColumnReplay,
    layouts: Vec<Layout>,
    native: NativeHistory,
    dropped_partitions: Vec<(&'a LoggedDdl, &'a String)>,
    /// The statement of each added foreign key whose cascades are not logged.
    pub added_cascades: Vec<&'a LoggedDdl>,
    pub unlogged_rows: Option<&'static str>,
    /// Why the identities of the columns are unknown.
    lost_columns: Option<&'static str>,
}

impl<'a> TableReplay<'a> {
    pub(super) fn new(
        source: &'a SourceSettings,
        spec: &'a JobSpec,
        plan: &'a TablePlan,
        history: &TableHistory,
        after: LogOrder,
    ) -> Self {
        let native: NativeHistory = serde_json::from_str(&history.native).unwrap_or_default();
        let is_lost = is_lost_by_failover(history, after, source.generation);
        TableReplay {
            server: source,
            schema: plan.source.schema.as_ref(),
            source: source.within(plan.source.schema.as_ref()),
            spec,
            planned: &plan.source,
            name: Some(&plan.source.name),
            statements: Vec::new(),
            after,
            columns: ColumnReplay::new(plan, history, native.last_column_id),
            layouts: history.layouts.clone(),
            native,
            dropped_partitions: Vec::new(),
            added_cascades: Vec::new(),
            unlogged_rows: None,
            lost_columns: is_lost.then_some(REASON_FAILOVER),
        }
    }

    pub(super) fn apply(&mut self, statement: &'a LoggedDdl) {
        let affects = |source: &SourceSettings, name: &str| {
            let mut operations = statement.operations.iter();
            operations.any(|operation| source.affects(operation, Some(name)))
        };
        let schema = self.planned.schema.as_ref();
        let former = (self.schema != schema).then(|| self.server.within(schema));
        if !self.name.is_some_and(|name| affects(&self.source, name))
            && !affects(former.as_ref().unwrap_or(&self.source), &self.planned.name)
        {
            return;
        }
        self.statements.push(statement);
        self.end_layout(statement.position);
        for operation in &statement.operations {
            let Some(name) = self
                .name
                .filter(|name| self.source.affects(operation, Some(name)))
            else {
                continue;
            };
            match operation {
                TableOperation::Alter(_, clauses) => self.alter(statement, clauses),
                TableOperation::Rename(from, to)
                    if self.source.is_table(from, name)
                        && self.server.is_database(&to.database) =>
                {
                    self.name = Some(&to.name);
                    if !self.source.is_database(&to.database) {
                        self.schema = Some(&to.database);
                        self.source = self.server.within(self.schema);
                    }
                }
                _ => self.name = None,
            }
        }
    }

    /// Even a statement on an index ends a layout, because MariaDB logs hidden columns for some.
    fn end_layout(&mut self, until: LogOrder) {
        let name = TableRef {
            schema: self.schema.cloned(),
            name: self.name.unwrap_or(&self.planned.name).to_owned(),
        };
        let columns = self.columns.layout();
        self.layouts
            .pop_if(|last| last.name == name && last.columns == columns);
        self.layouts.push(Layout::new(until, name, columns));
    }

    fn alter(&mut self, statement: &'a LoggedDdl, clauses: &'a [AlterClause]) {
        if self.columns.alter(clauses, &statement.session).is_none() {
            self.lost_columns
                .get_or_insert(AlterClause::Unknown.effect().1);
        }
        for clause in clauses {
            match clause {
                AlterClause::UnloggedRows(why) => self.unlogged_rows = Some(why),
                AlterClause::AddCascade if !self.source.logs_cascades => {
                    self.added_cascades.push(statement);
                }
                AlterClause::DropKey(name) if is_change_key(self.planned, name) => {
                    self.unlogged_rows = Some(REASON_UNIQUE_KEY);
                }
                AlterClause::Repartition(names) => {
                    let redefined = &mut self.native.redefined_partitions;
                    redefined.extend(names.iter().map(|name| name.to_lowercase()));
                    redefined.extend(names.is_empty().then(|| ALL_PARTITIONS.to_owned()));
                }
                AlterClause::DropPartitions(names) => {
                    self.dropped_partitions
                        .extend(names.iter().map(|name| (statement, name)));
                }
                _ => {}
            }
        }
    }

    /// Returns whether `table` is the followed table rather than a replacement.
    pub(crate) fn is_followed(&self, table: &TableSchema) -> bool {
        table
            .schema
            .iter()
            .all(|schema| self.source.is_database(schema))
            && self
                .name
                .is_some_and(|name| self.source.is_same_name(name, &table.name))
    }

    /// Returns whether the replay has determined other columns than the catalog shows.
    pub(crate) fn contradicts(&self, current: &TableSchema) -> bool {
        self.is_followed(current) && self.lost_columns.is_none() && !self.columns.matches(current)
    }

    pub(super) fn is_unchanged(&self, current: &TableSchema) -> bool {
        // Between engines, the plan has ordinary columns in place of generated ones.
        let is_real = |change: &TableChange| match change {
            TableChange::Generation(_) | TableChange::Default(_) => {
                self.planned.native_ddl != current.native_ddl
            }
            _ => true,
        };
        self.statements.is_empty()
            && self.lost_columns.is_none()
            && self.columns.matches(current)
            && !TableDifference::by_name(Engine::Mysql, self.planned, current).has(is_real)
    }

    /// Builds the trace to the table's `current` definition, which is valid at position `end`.
    /// Returns `None` if the table must wait until the reader reaches its next statement.
    pub(super) fn finish(
        mut self,
        current: Option<&TableSchema>,
        end: LogOrder,
    ) -> Option<TableTrace> {
        let mut trace = TableTrace {
            definition: current.cloned(),
            ..TableTrace::default()
        };
        trace.history.traced_to = end;
        let is_unexplained = current.is_some_and(|table| self.contradicts(table));
        match (
            current.filter(|table| self.is_followed(table)),
            self.lost_columns,
        ) {
            (None, _) => self.match_by_name(&mut trace, REASON_DROPPED),
            (_, Some(why)) => self.match_by_name(&mut trace, why),
            _ if is_unexplained => self.match_by_name(&mut trace, REASON_MISMATCH),
            (Some(current), None) => self.match_by_identity(&mut trace, current),
        }
        match (self.postponed_drop(), &mut trace.definition) {
            (Some(position), Some(definition)) if trace.unlogged_rows.is_none() => {
                self.statements
                    .retain(|statement| statement.position < position);
                trace.history.traced_to = self.statements.last()?.position;
                self.layouts.last_mut()?.until = position;
                definition.native_options = self.with_added_partitions(definition);
            }
            _ => self.drop_partitions(&mut trace),
        }
        if !is_unexplained {
            trace.changed_at = self
                .statements
                .iter()
                .map(|statement| (statement.position, statement.at))
                .collect();
        }
        let texts = Vec::from_iter(
            self.statements
                .iter()
                .map(|statement| statement.text.as_str()),
        );
        trace.statement = texts.join("; ").chars().take(MAX_STATEMENT_CHARS).collect();
        if texts.is_empty() {
            trace.statement = "the table's definition changed".to_owned();
        }
        self.native.last_column_id = self.columns.last_id;
        trace.history.native = serde_json::to_string(&self.native).unwrap_or_default();
        trace.history.layouts = self.layouts;
        Some(trace)
    }

    fn match_by_name(&mut self, trace: &mut TableTrace, why: &str) {
        let is_explained = !trace.definition.iter().any(|table| self.contradicts(table));
        let last = self.statements.last().filter(|_| is_explained);
        let until = last.map_or(trace.history.traced_to, |statement| statement.position);
        self.layouts = vec![Layout::new(until, self.planned.place(), Vec::new())];
        trace.unlogged_rows = Some(why.to_owned());
        if let Some(current) = &trace.definition {
            trace.origins = origins_by_name(self.planned, current);
            let names = current.columns.iter().map(|column| column.name.clone());
            trace.history.column_ids = names
                .map(|name| (name, next_id(&mut self.columns.last_id)))
                .collect();
        }
    }

    fn match_by_identity(&self, trace: &mut TableTrace, current: &TableSchema) {
        // The plan may omit keys to tables outside the job, whose children are synced anyway.
        let cascades = |table: &TableSchema| {
            table
                .foreign_keys
                .iter()
                .filter(|key| self.spec.chooses_parent(key))
                .filter_map(cascading_clause)
                .count()
        };
        let has_other_cascades = !self.source.logs_cascades
            && cascades(self.planned) + self.added_cascades.len() != cascades(current);
        let why = self
            .unlogged_rows
            .or(has_other_cascades.then_some(REASON_CASCADES));
        trace.unlogged_rows = why
            .or(self
                .may_drop_other_rows(current)
                .then_some(REASON_PARTITION))
            .map(str::to_owned);
        for (traced, column) in self.columns.columns.iter().zip(&current.columns) {
            let name = &column.name;
            trace.origins.insert(name.clone(), traced.origin());
            trace.history.column_ids.insert(name.clone(), traced.id);
            if traced.backfill != Backfill::Unknown {
                trace
                    .history
                    .backfills
                    .insert(traced.id, traced.backfill.clone());
            }
            if traced.is_converted {
                trace.unlogged_rows = Some(format!("the values of column {name} may have changed"));
            }
        }
    }

    /// Returns whether a dropped table partition may have other bounds in the plan. The plan can also
    /// lack a statement that the reader has passed.
    fn may_drop_other_rows(&self, current: &TableSchema) -> bool {
        let dropped = BTreeSet::from_iter(
            self.dropped_partitions
                .iter()
                .map(|(_, name)| name.to_lowercase()),
        );
        let redefined = &self.native.redefined_partitions;
        let [old, new] = [self.planned, current].map(partition_names);
        let mut differing = old.symmetric_difference(&new);
        let is_explained = !redefined.contains(ALL_PARTITIONS)
            && dropped.is_disjoint(redefined)
            && dropped.is_subset(&old)
            && differing.all(|name| dropped.contains(name) || redefined.contains(name));
        !dropped.is_empty() && !is_explained
    }

    /// Returns the position of the first `DROP PARTITION` if the reader has rows to apply before it,
    /// and the table's name and columns have stayed the same since.
    ///
    /// The next range takes over a dropped one. An early drop would therefore keep rows that the
    /// source has dropped, and a late one would drop rows that the source has kept.
    fn postponed_drop(&self) -> Option<LogOrder> {
        let (statement, _) = self.dropped_partitions.first()?;
        let mut later = self
            .statements
            .iter()
            .filter(|other| other.position > statement.position)
            .flat_map(|statement| &statement.operations);
        let changes_columns = |clause: &AlterClause| {
            matches!(
                clause,
                AlterClause::AddColumn { .. } | AlterClause::ChangeColumn { .. }
            )
        };
        let changes_layout = later.any(|operation| {
            operation.clauses().is_empty() || operation.clauses().iter().any(changes_columns)
        });
        (statement.last_row > self.after && !changes_layout).then_some(statement.position)
    }

    /// Returns the planned options with those `current` table partitions that the statements have
    /// appended. No planned one gets other bounds, because a later drop depends on them.
    fn with_added_partitions(&self, current: &TableSchema) -> String {
        let (planned, mut added) = (partition_names(self.planned), BTreeSet::new());
        let operations = self
            .statements
            .iter()
            .flat_map(|statement| &statement.operations);
        for clause in operations.flat_map(TableOperation::clauses) {
            if let AlterClause::Repartition(names) = clause {
                let names = BTreeSet::from_iter(names.iter().map(|name| name.to_lowercase()));
                if !names.is_disjoint(&planned) {
                    break;
                }
                added.extend(names);
            }
        }
        let options = &self.planned.native_options;
        let Some(last) = split_partitions(self.planned).1.pop() else {
            return options.clone();
        };
        let mut definitions = split_partitions(current).1;
        definitions.retain(|definition| added.contains(&partition_name(definition).to_lowercase()));
        definitions.insert(0, last);
        options.replacen(last, &definitions.join(",\n "), 1)
    }

    fn drop_partitions(&mut self, trace: &mut TableTrace) {
        self.native.redefined_partitions.clear();
        let Some((last, _)) = self.dropped_partitions.last() else {
            return;
        };
        let names = self
            .dropped_partitions
            .iter()
            .map(|(_, name)| name.to_string());
        trace.dropped_partitions = names.collect();
        // No earlier row can be applied, because it may belong to a dropped range.
        let earlier = self
            .layouts
            .partition_point(|layout| layout.until < last.position);
        self.layouts[..earlier]
            .iter_mut()
            .for_each(|layout| layout.columns.clear());
        if let Some(name) = self.layouts.get(earlier).map(|layout| layout.name.clone()) {
            self.layouts
                .insert(earlier, Layout::new(last.position, name, Vec::new()));
        }
    }
}

/// Returns whether the named unique index identifies the table's rows in place of a primary key.
fn is_change_key(table: &TableSchema, index_name: &str) -> bool {
    let key = table.change_key();
    key != table.primary_key
        && table.indexes.iter().any(|index| {
            index.unique
                && equals_ignoring_case(&index.name, index_name)
                && index.columns.iter().map(|column| &column.name).eq(&key)
        })
}

/// Returns the lower-case names of the table's `RANGE` or `LIST` partitions.
fn partition_names(table: &TableSchema) -> BTreeSet<String> {
    let definitions = split_partitions(table).1.into_iter();
    definitions
        .map(|definition| partition_name(definition).to_lowercase())
        .collect()
}
