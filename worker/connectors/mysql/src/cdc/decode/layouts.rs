//! Selects the layout that each table had at a binlog position, and projects rows of that layout
//! onto the plan.
//!
//! DDL commits implicitly, so the position at which a transaction starts determines all its layouts.

use std::sync::Arc;

use common::base::id::TableNo;
use common::cdc::LogOrder;
use common::plan::TablePlan;
use common::row::batch::RowBatch;
use common::schema::Column;
use common::schema::difference::Backfill;
use common::schema::history::{Layout, SchemaHistory, TableHistory};

use super::type_change::CellRewrite;
use crate::cdc::binlog::position::generation_of;
use crate::cdc::statement_classifier::TableResolver;

pub(crate) const REASON_FAILOVER: &str =
    "the source failed over before CDC had passed a schema change";

/// Returns whether a reader at `after` needs layouts whose positions belong to an earlier server.
pub(crate) fn is_lost_by_failover(
    history: &TableHistory,
    after: LogOrder,
    generation: u32,
) -> bool {
    let mut ends = history.layouts.iter().map(|layout| layout.until);
    ends.any(|end| end > after && generation_of(end) != generation)
}

/// A position in a schema history.
pub(crate) struct LayoutCursor {
    history: SchemaHistory,
    planned_names: Arc<TableResolver>,
    /// The positions at which a layout ends, in ascending order.
    ends: Vec<LogOrder>,
    /// The first of `ends` after the position.
    next_end: Option<LogOrder>,
}

impl LayoutCursor {
    /// Creates a cursor at the end of the history.
    pub(crate) fn new(history: SchemaHistory, planned_names: Arc<TableResolver>) -> LayoutCursor {
        let layouts = history.values().flat_map(|table| &table.layouts);
        let mut ends = Vec::from_iter(layouts.map(|layout| layout.until));
        ends.sort_unstable();
        LayoutCursor {
            history,
            planned_names,
            ends,
            next_end: None,
        }
    }

    /// Moves to `position`. Returns the table names there if any layout has changed.
    pub(crate) fn seek(&mut self, position: LogOrder) -> Option<Arc<TableResolver>> {
        let passed = self.ends.partition_point(|end| *end <= position);
        let next_end = self.ends.get(passed).copied();
        if std::mem::replace(&mut self.next_end, next_end) == next_end {
            return None;
        }
        let tables = self.history.keys();
        let names = tables.filter_map(|no| Some((*no, &self.layout(*no)?.1.name)));
        Some(Arc::new(self.planned_names.with_names(&names.collect())))
    }

    /// Returns the table's layout at the position, unless that is the planned one.
    pub(crate) fn layout(&self, table: TableNo) -> Option<(&TableHistory, &Layout)> {
        let (next_end, history) = (self.next_end?, self.history.get(&table)?);
        let layout = history
            .layouts
            .iter()
            .find(|layout| layout.until >= next_end)?;
        Some((history, layout))
    }

    /// Returns whether the table's plan includes the DDL that ends at `position`.
    pub(crate) fn is_traced(&self, table: TableNo, position: LogOrder) -> bool {
        self.history
            .get(&table)
            .is_some_and(|history| position <= history.traced_to)
    }
}

enum ProjectedCell {
    /// An index into the decoded cells of a row.
    Decoded(usize, CellRewrite),
    Constant(Option<Vec<u8>>),
}

/// Converts the rows of an earlier layout into the copied columns of a plan.
pub(crate) struct LayoutProjection {
    /// The indexes of the layout's columns that must be decoded, in ascending order.
    pub decoded: Vec<usize>,
    cells: Vec<ProjectedCell>,
}

impl LayoutProjection {
    /// Returns `None` unless the layout and the backfills determine every copied column.
    pub(crate) fn new(plan: &TablePlan, history: &TableHistory, layout: &Layout) -> Option<Self> {
        let index = |column: &Column| {
            let id = history.column_ids.get(&column.name)?;
            layout.columns.iter().position(|(known, _)| known == id)
        };
        let mut decoded = Vec::from_iter(plan.source.copied_columns().filter_map(index));
        decoded.sort_unstable();
        let cell = |column: &Column| match index(column) {
            // The trace gives a column a new identifier if its values may have changed.
            Some(index) => Some(ProjectedCell::Decoded(
                decoded.binary_search(&index).ok()?,
                CellRewrite::between(&layout.columns[index].1, column, plan.form, true)?,
            )),
            None => match history
                .backfills
                .get(history.column_ids.get(&column.name)?)?
            {
                Backfill::Null => Some(ProjectedCell::Constant(None)),
                Backfill::Value(value) => Some(ProjectedCell::Constant(Some(value.clone()))),
                _ => None,
            },
        };
        let cells = plan
            .source
            .copied_columns()
            .map(cell)
            .collect::<Option<_>>()?;
        (!decoded.is_empty()).then_some(Self { decoded, cells })
    }

    pub(crate) fn append(&self, decoded: &RowBatch, rows: &mut RowBatch) {
        for row in Vec::from_iter(decoded.cells()).chunks_exact(self.decoded.len()) {
            for source in &self.cells {
                let (cell, rewrite) = match source {
                    ProjectedCell::Decoded(index, rewrite) => (row[*index], rewrite),
                    ProjectedCell::Constant(value) => (value.as_deref(), &CellRewrite::Unchanged),
                };
                match cell {
                    Some(cell) => rows.push_with(|out| rewrite.write(cell, out)),
                    None => rows.push_null(),
                }
            }
        }
    }
}
