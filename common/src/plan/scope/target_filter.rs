//! Evaluates a row filter without an SQL form on target rows, to tell the job's rows from others.

use crate::plan::TablePlan;
use crate::row::batch::RowBatch;
use crate::schema::CanonicalType;
use crate::transform::expression::Expression;

/// A table's row filter for rows with the columns of [`TablePlan::rows`].
#[derive(Debug)]
pub struct TargetFilter {
    filter: Expression,
    /// The index of each column that the filter reads, in source rows and in target rows.
    inputs: Vec<(usize, usize)>,
    source_columns: usize,
}

impl TargetFilter {
    /// Returns `None` if the table has no filter, or the target lacks a column that it reads.
    pub(super) fn compile(table: &TablePlan) -> Option<TargetFilter> {
        let rule = table.rule.as_ref()?;
        let filter = Expression::compile(rule.filter.as_ref()?, &table.source).ok()?;
        let locate = |at: usize| {
            let source = table.source.copied_columns().nth(at)?;
            let name = &table.target_column(&source.name)?.name;
            Some((at, table.written().position(|column| column.name == *name)?))
        };
        let inputs = filter.uses().map(locate).collect::<Option<_>>()?;
        Some(TargetFilter {
            filter,
            inputs,
            source_columns: table.source.copied_columns().count(),
        })
    }

    /// Returns whether the values that the filter reads arrive unchanged.
    pub(super) fn is_exact(&self, table: &TablePlan) -> bool {
        let mut sources = self
            .filter
            .uses()
            .filter_map(|at| table.source.copied_columns().nth(at));
        sources.all(|source| {
            let rule = table.rule.as_ref().and_then(|rule| rule.of(&source.name));
            let is_changed = table.verdict(source).is_some_and(|verdict| {
                // Each JSON type has its own notation.
                verdict.unlike
                    || verdict.is_converted()
                    || (source.canonical == CanonicalType::Json && verdict.from != verdict.to)
                    || verdict.loses_values()
            });
            !is_changed && rule.is_none_or(|rule| !rule.changes_values() && rule.cast.is_none())
        })
    }

    /// Returns the indexes of the cells that [`TargetFilter::selects`] reads.
    pub fn inputs(&self) -> impl Iterator<Item = usize> {
        self.inputs.iter().map(|(_, at)| *at)
    }

    /// Returns whether the job owns a row. It never wrote one for which the filter is an error.
    pub fn selects(&self, row: &[Option<&[u8]>]) -> bool {
        let mut cells = vec![None; self.source_columns];
        for (source, target) in &self.inputs {
            cells[*source] = row.get(*target).copied().flatten();
        }
        self.filter.is_true(&cells)
    }

    /// Returns the rows that the job owns.
    pub fn own_rows(&self, batch: &RowBatch) -> RowBatch {
        let (cells, mut own) = (
            Vec::from_iter(batch.cells()),
            RowBatch::new(batch.columns()),
        );
        for row in cells.chunks(batch.columns().max(1)) {
            if self.selects(row) {
                own.push_cells(row);
            }
        }
        own
    }
}
