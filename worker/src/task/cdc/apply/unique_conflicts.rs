//! Resolves unique conflicts during a resync, whose target keeps its unique indexes although its
//! rows are from different times.
//!
//! The table must have no row from before the resync's position. If a row to be written has the unique
//! value of another target row, the two never coexisted on the source. That other row therefore
//! changes in the log that is still to be replayed, and is written again then. It can be deleted now.
//!
//! This holds only for byte-equal values of an index that the source enforces too. Any other conflict
//! remains an error, because deleting the row could hide a difference between the two schemas.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use async_trait::async_trait;
use common::base::id::{Millis, TableNo};
use common::cdc::foreign_key_cascade::project_row;
use common::cdc::net_changes::{NetChanges, OwnedRow, TableChanges};
use common::cdc::{Position, StaleCause};
use common::plan::scope::RowPredicate;
use common::plan::{Plan, TablePlan};
use common::row::batch::RowBatch;
use common::schema::{Index, IndexColumn, TableSchema};
use connector_base::api::applier_tables::ApplierTables;
use connector_base::api::change_stream_and_applier::{
    ApplierDdl, BatchError, BatchResult, MissingRows, SpoolStore, StoredCheckpoints,
};
use connector_base::api::foreign_key_row_search::{RowSearch, SearchCondition, find_table_plan};
use connector_base::shared::row_spool::RowSpool;
use connector_base::{Result, TargetApplier};

use super::cascade_writer::{SEARCH_VALUES_MAX, to_batch, to_rows};
use super::target_session;
use crate::runtime::work_unit_context::TaskContext;
use crate::stored_tables::{TargetTables, unwritten_columns};
use crate::task::verify::repair::saved_rows::{self, RowSaver};

/// An applier that first deletes the rows whose unique values non-strict changes need.
pub(crate) struct DisplacingApplier {
    inner: Box<dyn TargetApplier>,
    tables: ApplierTables,
    /// The postponed rows of partial changes. They displace others only at the commit, because a
    /// later update may free the value and keep the holder's target-only columns.
    postponed: RowSpool,
    saved_tables: BTreeMap<TableNo, SavedTable>,
    /// The tables outside the sync, in which the replay might not write a displaced row again.
    unsynced_tables: BTreeSet<TableNo>,
}

/// A table whose displaced rows are saved, because a retry would lose their target-only values.
struct SavedTable {
    /// A plan with the target-only columns, and the number under which the applier can search it.
    wide_plan: TablePlan,
    wide_no: TableNo,
    saver: RowSaver,
}

/// The positions of a table's key and of its other unique indexes among the written columns.
struct UniqueColumns {
    key: Vec<usize>,
    indexes: Vec<Vec<usize>>,
}

impl UniqueColumns {
    /// Returns `None` if the table has no key, or if a rule or conversion could make distinct values
    /// equal.
    fn new(plan: &TablePlan) -> Option<UniqueColumns> {
        let position = |name: &String| {
            plan.source
                .copied_columns()
                .position(|column| column.name == *name)
        };
        let key: Vec<usize> = plan
            .change_key()
            .iter()
            .map(position)
            .collect::<Option<_>>()?;
        let is_exact = |index: &&Index| {
            !index
                .columns
                .iter()
                .any(|column| plan.rounds_column(&column.name))
        };
        let indexes = displacing_indexes(&plan.source)
            .filter(is_exact)
            .filter_map(|index| {
                let columns = index.columns.iter().map(|column| position(&column.name));
                columns.collect::<Option<Vec<usize>>>()
            });
        let indexes = indexes.filter(|columns| *columns != key).collect();
        let keeps_values = plan.rule.is_none() && plan.irreversible_columns().next().is_none();
        (keeps_values && !key.is_empty()).then_some(UniqueColumns { key, indexes })
    }
}

/// Returns the unique indexes whose conflicts can be resolved. A foreign key's `SET NULL` frees a value
/// without logging the row on InnoDB, so the replay could not write that row again.
fn displacing_indexes(table: &TableSchema) -> impl Iterator<Item = &Index> {
    let is_cleared = |column: &IndexColumn| {
        table.foreign_keys.iter().any(|key| {
            let mut actions = [&key.on_delete, &key.on_update].into_iter();
            actions.any(|action| action.starts_with("SET "))
                && key
                    .columns
                    .iter()
                    .any(|name| name.eq_ignore_ascii_case(&column.name))
        })
    };
    let unique = table.indexes.iter().filter(|index| index.names_rows());
    unique.filter(move |index| !index.columns.iter().any(is_cleared))
}

/// Returns the non-NULL values that `changes` write to `columns`, each with the key of its row.
fn written_values(
    changes: &NetChanges,
    key: &[usize],
    columns: &[usize],
) -> BTreeMap<OwnedRow, OwnedRow> {
    let inserts =
        to_rows(&changes.inserts).map(|row| (project_row(&row, columns), project_row(&row, key)));
    let patches = changes.patches.iter().map(|patch| {
        let cell = |column: &usize| {
            let (_, cell) = patch.cells.iter().find(|(at, _)| *at as usize == *column)?;
            cell.as_deref().map(Box::from)
        };
        let key = patch.key.iter().map(|cell| Some(Box::from(&cell[..])));
        (columns.iter().map(cell).collect(), key.collect())
    });
    let is_complete = |(values, _): &(OwnedRow, OwnedRow)| values.iter().all(Option::is_some);
    inserts.chain(patches).filter(is_complete).collect()
}

impl DisplacingApplier {
    pub(crate) fn new(inner: Box<dyn TargetApplier>, tables: ApplierTables) -> DisplacingApplier {
        DisplacingApplier {
            inner,
            tables,
            postponed: RowSpool::default(),
            saved_tables: BTreeMap::new(),
            unsynced_tables: BTreeSet::new(),
        }
    }

    /// Returns whether rows can be displaced from every unique index of a table besides its key.
    pub(crate) fn resolves_all_conflicts(table: &TablePlan) -> bool {
        let key = table.change_key();
        let is_key = |index: &Index| index.columns.iter().map(|column| &column.name).eq(&key);
        let unique = table
            .source
            .indexes
            .iter()
            .filter(|index| index.unique && !is_key(index));
        unique.count() <= UniqueColumns::new(table).map_or(0, |unique| unique.indexes.len())
    }

    /// Wraps the applier of a replay. Connects again if displaced rows may have to be saved.
    pub(crate) async fn for_replay(
        ctx: &TaskContext,
        mut inner: Box<dyn TargetApplier>,
        plan: &Arc<Plan>,
    ) -> Result<DisplacingApplier> {
        let (target, mut saved_tables) = (ctx.target()?, BTreeMap::new());
        let stored = TargetTables::read(&*target, &ctx.job.spec).await?;
        let mut unsynced_tables = BTreeSet::new();
        let sync = ctx.job.sync.clone().unwrap_or_default();
        for (no, table) in (0..).map(TableNo).zip(&plan.tables) {
            let Some(cause) = sync.cause(no) else {
                unsynced_tables.insert(no);
                continue;
            };
            let columns = stored
                .find(table)
                .map(|stored| unwritten_columns(table, stored))
                .unwrap_or_default();
            // A wrong row outside the requested ranges is not written again.
            if (!columns.is_empty() || cause == StaleCause::Requested)
                && !ctx.job.spec.overrides.no_save_rows
                && UniqueColumns::new(table).is_some_and(|unique| !unique.indexes.is_empty())
            {
                let saved = SavedTable {
                    wide_plan: saved_rows::with_columns(table, &columns),
                    wide_no: TableNo((plan.tables.len() + saved_tables.len()) as u32),
                    saver: RowSaver::new(ctx),
                };
                saved_tables.insert(no, saved);
            }
        }
        if !saved_tables.is_empty() {
            let mut tables = ApplierTables::Shared(Arc::clone(plan)).into_vec();
            tables.extend(saved_tables.values().map(|table| table.wide_plan.clone()));
            drop(inner);
            (inner, _) = target_session::connect(ctx, 0, ApplierTables::Owned(tables)).await?;
        }
        let mut applier = DisplacingApplier::new(inner, ApplierTables::Shared(Arc::clone(plan)));
        applier.saved_tables = saved_tables;
        applier.unsynced_tables = unsynced_tables;
        Ok(applier)
    }

    async fn save(
        &mut self,
        table: TableNo,
        key: &[usize],
        keys: &BTreeSet<OwnedRow>,
    ) -> Result<()> {
        let Some(saved) = self.saved_tables.get(&table) else {
            return Ok(());
        };
        let width = saved.wide_plan.written().count();
        for keys in Vec::from_iter(keys).chunks(SEARCH_VALUES_MAX) {
            let search = RowSearch {
                table: saved.wide_no,
                wanted: (0..width).collect(),
                by: key.to_vec(),
                among: SearchCondition::Values(to_batch(key.len(), keys.iter().copied())),
                limit: keys.len(),
            };
            let rows = self.inner.search(&search).await?;
            saved.saver.save_displaced(&saved.wide_plan, &rows).await?;
        }
        Ok(())
    }

    async fn displace_for_postponed_rows(&mut self) -> Result<()> {
        let mut batches = BTreeMap::new();
        while let Some((table, row)) = self.postponed.pop()? {
            let empty = || TableChanges::new(table, 0, row.len(), false).net;
            let changes = batches.entry(table).or_insert_with(empty);
            changes.inserts.push_cells(&row);
            if changes.inserts.is_full() || self.postponed.is_empty() {
                for changes in std::mem::take(&mut batches).into_values() {
                    self.displace(&changes).await?;
                }
            }
        }
        Ok(())
    }

    async fn displace(&mut self, changes: &NetChanges) -> Result<()> {
        if self.unsynced_tables.contains(&changes.table) {
            return Ok(());
        }
        let plan = find_table_plan(&self.tables, changes.table)?;
        let unique = UniqueColumns::new(plan).filter(|_| !changes.strict && !changes.truncate);
        let Some(UniqueColumns { key, indexes }) = unique else {
            return Ok(());
        };
        let mut displaced = BTreeSet::new();
        for columns in &indexes {
            let written = written_values(changes, &key, columns);
            for values in Vec::from_iter(written.keys()).chunks(SEARCH_VALUES_MAX) {
                let holders = self
                    .find_holders(changes.table, &key, columns, values)
                    .await?;
                displaced.extend(holders.into_iter().filter_map(|(values, holder)| {
                    (*written.get(&values)? != holder).then_some(holder)
                }));
            }
        }
        for deleted in to_rows(&changes.deletes) {
            displaced.remove(&deleted);
        }
        if !displaced.is_empty() {
            self.save(changes.table, &key, &displaced).await?;
            let mut deletion =
                TableChanges::new(changes.table, key.len(), changes.inserts.columns(), false);
            deletion.net.deletes = to_batch(key.len(), &displaced);
            deletion.is_displacement = true;
            self.inner.apply_changes(vec![deletion], None).await?;
        }
        Ok(())
    }

    /// Returns the stored values and the key of each target row that has one of `values` in `columns`.
    async fn find_holders(
        &mut self,
        table: TableNo,
        key: &[usize],
        columns: &[usize],
        values: &[&OwnedRow],
    ) -> Result<Vec<(OwnedRow, OwnedRow)>> {
        let wanted: BTreeSet<usize> = key.iter().chain(columns).copied().collect();
        let among_wanted = |columns: &[usize]| -> Vec<usize> {
            columns
                .iter()
                .map(|column| wanted.range(..column).count())
                .collect()
        };
        let search = RowSearch {
            table,
            wanted: wanted.iter().copied().collect(),
            by: columns.to_vec(),
            among: SearchCondition::Values(to_batch(columns.len(), values.iter().copied())),
            limit: values.len(),
        };
        let (columns, key) = (among_wanted(columns), among_wanted(key));
        let found = self.inner.search(&search).await?;
        Ok(to_rows(&found)
            .map(|row| (project_row(&row, &columns), project_row(&row, &key)))
            .collect())
    }
}

#[async_trait]
impl TargetApplier for DisplacingApplier {
    async fn apply_changes(
        &mut self,
        batch: Vec<TableChanges>,
        checkpoints: Option<&[(u32, String)]>,
    ) -> BatchResult<MissingRows> {
        let mut partial = Vec::new();
        for changes in &batch {
            let net = changes.clone().into_net();
            if changes.is_partial {
                partial.push(net);
            } else {
                let displaced = self.displace(&net).await;
                displaced.map_err(|error| BatchError::in_table(net.table, error))?;
            }
        }
        let checkpoints = checkpoints.filter(|_| partial.is_empty() && self.postponed.is_empty());
        let missing = self.inner.apply_changes(batch, checkpoints).await?;
        for net in partial {
            if !net.strict && self.inner.has_postponed_rows() {
                to_rows(&net.inserts).try_for_each(|row| self.postponed.push(net.table, &row))?;
            }
        }
        Ok(missing)
    }

    fn has_postponed_rows(&self) -> bool {
        self.inner.has_postponed_rows()
    }

    fn restrict(&mut self, table: TableNo, scope: RowPredicate) {
        self.inner.restrict(table, scope);
    }

    async fn begin(&mut self) -> Result<StoredCheckpoints> {
        self.inner.begin().await
    }

    async fn search(&mut self, search: &RowSearch) -> Result<RowBatch> {
        self.inner.search(search).await
    }

    async fn commit(&mut self, checkpoints: &[(u32, String)]) -> Result<()> {
        self.displace_for_postponed_rows().await?;
        self.inner.commit(checkpoints).await
    }

    async fn rollback(&mut self) -> Result<()> {
        self.postponed = RowSpool::default();
        self.inner.rollback().await
    }

    async fn check_writable(&mut self) -> Result<()> {
        self.inner.check_writable().await
    }

    fn end_source_transaction(&mut self, position: &Position, at: Millis) {
        self.inner.end_source_transaction(position, at);
    }

    fn spool(&mut self) -> Option<&mut dyn SpoolStore> {
        self.inner.spool()
    }

    fn ddl(&mut self) -> &mut dyn ApplierDdl {
        self.inner.ddl()
    }
}

#[cfg(test)]
mod tests {
    use common::schema::ForeignKey;

    use super::*;

    #[test]
    fn a_value_that_a_cascade_clears_displaces_no_row() {
        let index = |name: &str| Index {
            name: name.to_owned(),
            unique: true,
            columns: vec![IndexColumn {
                name: name.to_owned(),
                prefix: None,
                descending: false,
            }],
            native: None,
            partial: None,
        };
        let key = |column: &str, on_delete: &str| ForeignKey {
            name: column.to_owned(),
            columns: vec![column.to_uppercase()],
            references_schema: None,
            references_table: "parent".to_owned(),
            references_columns: vec!["id".to_owned()],
            on_delete: on_delete.to_owned(),
            on_update: "CASCADE".to_owned(),
            deferred: false,
            native: None,
        };
        let table = TableSchema {
            indexes: ["plain", "deleted", "cleared"].map(index).to_vec(),
            foreign_keys: vec![key("deleted", "CASCADE"), key("cleared", "SET NULL")],
            ..TableSchema::default()
        };
        let names = Vec::from_iter(displacing_indexes(&table).map(|index| &index.name));
        assert_eq!(names, ["plain", "deleted"]);
    }
}
