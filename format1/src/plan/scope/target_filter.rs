//! Evaluates a row filter without an SQL form on target rows, to tell the job's rows from others.

use crate::plan::TablePlan;
use crate::plan::data_loss::Loss;
use crate::schema::CanonicalType;
use crate::transform::expression::Expression;

/// A table's row filter for rows with the columns of [`TablePlan::rows`].
pub struct TargetFilter {
    filter: Expression,
}

impl TargetFilter {
    /// Returns `None` if the table has no filter, or the target lacks a column that it reads.
    pub(super) fn compile(table: &TablePlan) -> Option<TargetFilter> {
        let rule = table.rule.as_ref()?;
        let filter = Expression::compile(rule.filter.as_ref()?, &table.source).ok()?;
        let locate = |at: usize| {
            let source = table.source.copied_columns().nth(at)?;
            let name = &table.target_column(&source.name)?.name;
            Some((at, table.written().position(|it| it.name == *name)?))
        };
        let has_inputs = filter.uses().all(|at| locate(at).is_some());
        has_inputs.then_some(TargetFilter { filter })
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
                    || verdict
                        .losses
                        .iter()
                        .any(|it| it.accepted && it.loss != Loss::RowIdentity)
            });
            !is_changed && rule.is_none_or(|rule| !rule.changes_values() && rule.cast.is_none())
        })
    }
}
