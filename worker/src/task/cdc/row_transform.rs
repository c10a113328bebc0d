//! Applies the job's transformation rules and value checks to the row images of CDC changes, as the
//! copy does for its rows.
//!
//! An update that moves a row out of the job's filter becomes a delete, and one that moves a row
//! into it becomes an insert. If only the old key is logged, a change of any other row becomes a
//! delete too, which the applier limits to the job's scope.

use std::collections::BTreeMap;
use std::ops::Deref;
use std::sync::Arc;

use common::base::error_code::{Code, Failure};
use common::base::id::TableNo;
use common::cdc::net_changes::{NetChangeBuilder, OwnedRow, RowPatch, iter_changes};
use common::cdc::{ChangeBatch, ChangeCounts, ChangeOp};
use common::plan::scope::RowScope;
use common::plan::{Plan, TablePlan};
use common::row::batch::RowBatch;
use common::schema::TableSchema;
use common::transform::Transform;
use connector_base::{Error, Result};

use super::merged_shard::MergedShard;
use crate::runtime::work_unit_context::TaskContext;
use crate::task::copy::transforming_reader;

/// The plan of a table. It is shared where possible, because the plans of 20,000 tables take hundreds
/// of megabytes.
pub(crate) enum TablePlanRef {
    Shared(Arc<Plan>, TableNo),
    Owned(Box<TablePlan>),
}

impl From<TablePlan> for TablePlanRef {
    fn from(plan: TablePlan) -> TablePlanRef {
        TablePlanRef::Owned(Box::new(plan))
    }
}

impl Deref for TablePlanRef {
    type Target = TablePlan;

    fn deref(&self) -> &TablePlan {
        match self {
            TablePlanRef::Shared(plan, no) => plan.table(*no),
            TablePlanRef::Owned(plan) => plan,
        }
    }
}

/// A replicated table, with its key columns and compiled transformation rules.
pub(crate) struct ReplicatedTable {
    pub plan: TablePlanRef,
    pub no: TableNo,
    /// Indexes of the key columns in the rows that are written. Empty for a keyless table.
    pub key: Vec<usize>,
    /// The source enforces the key only at the end of a statement or transaction.
    pub has_deferrable_key: bool,
    /// A source transaction lists each changed row once, in no particular order, so a part of it may
    /// violate unique indexes.
    pub is_unordered: bool,
    /// Number of columns in the rows that are written.
    pub columns: usize,
    pub transform: Option<Transform>,
    /// The target rows that the job owns.
    pub scope: RowScope,
    /// Whether the filter reads only the key, which every change includes.
    filters_by_key: bool,
    /// Whether the job was planned before old rows were required, and relies on the applier to skip
    /// the target rows that fail the filter.
    relies_on_filter: bool,
    /// Whether a change has not shown if its old row passed the filter.
    lacks_old_rows: bool,
    shard: Option<Box<MergedShard>>,
    pub is_archived: bool,
    /// Whether the batches that arrive are results of [`ReplicatedTable::pretransform`].
    pub is_pretransformed: bool,
}

/// One transformed row change, with its before and after images.
pub(crate) struct RowChange {
    pub op: ChangeOp,
    pub old: Option<OwnedRow>,
    pub new: Option<OwnedRow>,
    pub unchanged: Vec<u32>,
    /// The columns in `unchanged` whose values were not logged but may nevertheless have changed.
    pub unknown: Vec<u32>,
}

impl ReplicatedTable {
    pub(crate) fn new(
        ctx: &TaskContext,
        plan: impl Into<TablePlanRef>,
        no: TableNo,
    ) -> Result<ReplicatedTable> {
        let plan: TablePlanRef = plan.into();
        let transform = transforming_reader::compile_transform(ctx, &plan)?;
        let rows = plan.rows();
        let names: Vec<&str> = rows.copied_columns().map(|c| c.name.as_str()).collect();
        let key = plan.change_key();
        let indexes = key
            .iter()
            .map(|name| names.iter().position(|known| known == name));
        let key: Option<Vec<usize>> = indexes.collect();
        let missing = || {
            let what = format!(
                "the key of table {} includes a column that is not copied",
                rows.full_name()
            );
            Error::permanent(Code::Internal, what)
        };
        let job_plan = ctx.plan()?;
        let dialect = job_plan.source.engine.dialect();
        let scope = job_plan.scope(&ctx.job.spec, &plan);
        Ok(ReplicatedTable {
            scope: scope.target,
            filters_by_key: plan.filters_by_key(),
            relies_on_filter: scope.target_bound.is_some()
                && !job_plan.strategy.scopes_write_blocks,
            lacks_old_rows: false,
            shard: MergedShard::of_table(ctx, &plan)?.map(Box::new),
            is_pretransformed: false,
            is_archived: ctx.job.spec.target.is_archive(),
            is_unordered: dialect.logs_net_changes()
                && !plan.source.change_key().is_empty()
                && !plan.change_key().is_empty(),
            has_deferrable_key: dialect.has_deferrable_key(&plan.source),
            key: key.ok_or_else(missing)?,
            columns: names.len(),
            transform,
            plan,
            no,
        })
    }

    /// Returns whether strict mode, if `requested`, is used. A filtered table avoids it: if only keys
    /// are logged, it is unknown whether the old row passed the filter. With an unknown scope, though,
    /// only strict mode tells the job's row from another with the same key.
    pub(crate) fn is_strict(&self, requested: bool) -> bool {
        requested && (!self.plan.has_filter() || (self.scope.is_unknown() && !self.lacks_old_rows))
    }

    pub(crate) fn new_accumulator(&self, strict: bool, in_order: bool) -> NetChangeBuilder {
        let net = NetChangeBuilder::new(self.no, self.columns, self.key.clone(), strict);
        if in_order { net.in_order() } else { net }
    }

    /// Transforms a batch into the row changes to apply, in order, and adds them to `counts`.
    pub(crate) fn row_changes(
        &mut self,
        batch: &ChangeBatch,
        counts: &mut ChangeCounts,
    ) -> Result<Vec<RowChange>> {
        if batch.old_is_key && !self.filters_by_key {
            if self.scope.is_unknown() && !self.relies_on_filter {
                let why = "omits the old row, so it is unknown whether the job owns the target row";
                return Err(Error::refused(self.full_rows_required(why)));
            }
            self.lacks_old_rows = true;
        }
        let mut images = Vec::with_capacity(batch.ops.len());
        let mut rows = 0;
        let mut unknown = batch.unknown.iter().peekable();
        for (op, old, new, unchanged) in iter_changes(batch) {
            rows += op.rows() as u32;
            let own = std::iter::from_fn(|| unknown.next_if(|(row, _)| *row < rows));
            let own = own.map(|(_, column)| *column).collect();
            counts.count(op);
            if self.key.is_empty() && (batch.old_is_key || !unchanged.is_empty()) {
                return Err(self.incomplete_row_error());
            }
            let image = RowChange {
                op,
                old,
                new,
                unchanged,
                unknown: own,
            };
            match self.transform.take_if(|_| !self.is_pretransformed) {
                None => images.push(image),
                Some(mut transform) => {
                    let shaped = self.transform_change(&mut transform, image, batch.old_is_key);
                    self.transform = Some(transform);
                    images.extend(shaped.map_err(Error::refused)?);
                }
            }
        }
        Ok(images)
    }

    /// Returns the changes of a batch as the target receives them, without any hidden data.
    pub(crate) fn pretransform(&mut self, batch: &ChangeBatch) -> Result<ChangeBatch> {
        let mut shaped = ChangeBatch {
            table: batch.table,
            ops: Vec::new(),
            rows: RowBatch::new(self.columns),
            old_is_key: batch.old_is_key,
            unchanged: Vec::new(),
            unknown: Vec::new(),
            unchecked: batch.unchecked,
        };
        let mut rows = 0;
        for change in self.row_changes(batch, &mut ChangeCounts::default())? {
            shaped.ops.push(change.op);
            rows += change.op.rows() as u32;
            for cell in change.old.iter().chain(&change.new).flatten() {
                match cell {
                    Some(cell) => shaped.rows.push(cell),
                    None => shaped.rows.push_null(),
                }
            }
            if change.new.is_some() {
                let locate = |column: &u32| (rows - 1, *column);
                shaped.unchanged.extend(change.unchanged.iter().map(locate));
                shaped.unknown.extend(change.unknown.iter().map(locate));
            }
        }
        Ok(shaped)
    }

    /// Returns whether rows of `batch` may be read again, which their target keys do not allow.
    pub(crate) fn needs_source_keys(&self, batch: &ChangeBatch) -> bool {
        !batch.unchanged.is_empty() && !self.is_pretransformed && self.plan.changes_key_values()
    }

    /// Records whether the next batches come from the spool.
    pub(crate) fn set_spooled(&mut self, is_spooled: bool) {
        self.is_pretransformed = is_spooled && self.plan.hides_data();
    }

    fn incomplete_row_error(&self) -> Error {
        let table = self.plan.source.full_name();
        let what = format!(
            "table {table} has no primary or unique key, and the source does not log its full \
             rows"
        );
        Error::permanent(Code::LogUnusable, what)
    }

    fn transform_change(
        &self,
        transform: &mut Transform,
        image: RowChange,
        old_is_key: bool,
    ) -> std::result::Result<Option<RowChange>, Failure> {
        let RowChange {
            op,
            old,
            new,
            unchanged,
            unknown,
        } = image;
        if op == ChangeOp::Truncate {
            return Ok(Some(RowChange {
                op,
                old,
                new,
                unchanged,
                unknown,
            }));
        }
        if let Some((shard, row)) = self.shard.as_ref().zip(new.as_ref()) {
            shard.check_row(row)?;
        }
        let old = match &old {
            None => None,
            Some(row) if !old_is_key => transform.one(row)?,
            // A key that the target cannot store belongs to a row outside the filter.
            Some(row) if !self.filters_by_key => transform.key(row, &self.key).ok(),
            Some(row) if transform.selects(row)? => Some(transform.key(row, &self.key)?),
            Some(_) => None,
        };
        let new = match new {
            None => None,
            Some(row) if unchanged.is_empty() => transform.one(&row)?,
            Some(row) => self.transform_partial_row(transform, &row, &unchanged)?,
        };
        if old.is_none() && new.is_some() && !unchanged.is_empty() && self.scope.is_unknown() {
            return Err(
                self.full_rows_required("moves a row into the filter without its TOAST values")
            );
        }
        // A row that enters the filter without some values is read from the source, once its
        // partial update has found no row.
        let old = old.or_else(|| new.as_ref().filter(|_| !unchanged.is_empty()).cloned());
        let remap = |columns: Vec<u32>| -> Vec<u32> {
            let columns = columns.into_iter();
            columns
                .filter_map(|column| transform.place_of(column))
                .collect()
        };
        let (unchanged, unknown) = (remap(unchanged), remap(unknown));
        let op = match (&old, &new) {
            (None, None) => return Ok(None),
            (Some(_), None) => ChangeOp::Delete,
            (None, Some(_)) => ChangeOp::Insert,
            (Some(_), Some(_)) => ChangeOp::Update,
        };
        Ok(Some(RowChange {
            op,
            old,
            new,
            unchanged,
            unknown,
        }))
    }

    /// Transforms a row whose source columns `omitted` are not logged. Their cells stay NULL.
    fn transform_partial_row(
        &self,
        transform: &Transform,
        row: &OwnedRow,
        omitted: &[u32],
    ) -> std::result::Result<Option<OwnedRow>, Failure> {
        let why =
            "omits unchanged TOAST values, but the job's filter or computed columns need full rows";
        if transform
            .filter_inputs()
            .any(|at| omitted.contains(&(at as u32)))
        {
            return Err(self.full_rows_required(why));
        }
        if !transform.selects(row)? {
            return Ok(None);
        }
        // An archive cannot tell whether it has the row, which may have entered the filter just now.
        if (self.is_archived && transform.filters())
            || omitted
                .iter()
                .any(|at| transform.computes_from(*at as usize))
        {
            return Err(self.full_rows_required(why));
        }
        let omitted = Vec::from_iter(omitted.iter().filter_map(|at| transform.place_of(*at)));
        let logged = (0..self.columns).filter(|at| !omitted.contains(&(*at as u32)));
        transform.key(row, &Vec::from_iter(logged)).map(Some)
    }

    fn full_rows_required(&self, why: &str) -> Failure {
        let what = format!("a change of table {} {why}", self.plan.source.full_name());
        Failure::new(Code::LogUnusable, what).fix(replica_identity_full_sql(&self.plan.source))
    }

    /// Returns the key that a row has after `patch`.
    pub(crate) fn key_after(&self, patch: &RowPatch) -> Vec<Vec<u8>> {
        let cells = self.key.iter().zip(&patch.key).map(|(index, old)| {
            let new = patch.cells.iter().find(|(at, _)| *at as usize == *index);
            new.and_then(|(_, cell)| cell.as_ref())
                .unwrap_or(old)
                .clone()
        });
        cells.collect()
    }

    /// Returns the key values of a row.
    pub(crate) fn key_of(&self, row: &OwnedRow) -> Vec<Vec<u8>> {
        let cell = |index: &usize| row.get(*index).cloned().flatten().unwrap_or_default();
        self.key
            .iter()
            .map(|index| cell(index).into_vec())
            .collect()
    }

    /// Derives the source key from a target `key`, and appends it to `keys`.
    pub(crate) fn push_source_key(&self, key: &[Vec<u8>], keys: &mut RowBatch) -> Result<()> {
        if self.plan.changes_key_values() {
            let mut failure =
                self.full_rows_required("omits values, and its source key is unknown");
            failure.table = Some(self.plan.source.full_name());
            return Err(Error::refused(failure));
        }
        for (cell, index) in key.iter().zip(&self.key) {
            keys.push(&self.source_value(*index, cell)?);
        }
        Ok(())
    }

    /// Returns the source value of a key value at `index`, for reading its row again.
    pub(crate) fn source_value(&self, index: usize, cell: &[u8]) -> Result<Box<[u8]>> {
        self.plan.source_value(index, cell).map(Box::from).ok_or_else(|| {
let table = self.plan.source.full_name();
let what = format!("a row of {table} must be read again, but its converted key does not identify it \
                 on the source");
let mut failure = Failure::new(Code::SchemaDrift, what);
failure.table = Some(table);
Error::refused(failure)
})
    }

    /// Applies the job's transformation rules to rows read directly from the source.
    pub(crate) fn transform_rows(&mut self, batch: RowBatch) -> Result<RowBatch> {
        match &mut self.transform {
            Some(transform) => transform.apply(batch).map_err(Error::refused),
            None => Ok(batch),
        }
    }
}

/// All replicated tables of a plan, by table number.
pub(crate) type ReplicatedTables = BTreeMap<TableNo, ReplicatedTable>;

/// Returns the statement that makes PostgreSQL log the full rows of `table`.
fn replica_identity_full_sql(table: &TableSchema) -> String {
    let quote = |name: &String| format!("\"{}\"", name.replace('"', "\"\""));
    let parts: Vec<String> = table
        .schema
        .iter()
        .chain([&table.name])
        .map(quote)
        .collect();
    format!("ALTER TABLE {} REPLICA IDENTITY FULL", parts.join("."))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replica_identity_remedy_quotes_the_table_name() {
        let table = TableSchema {
            schema: Some("Sales".to_owned()),
            name: "order".to_owned(),
            ..TableSchema::default()
        };
        assert_eq!(
            replica_identity_full_sql(&table),
            r#"ALTER TABLE "Sales"."order" REPLICA IDENTITY FULL"#
        );
    }
}
