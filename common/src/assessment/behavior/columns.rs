//! Pairs the source's columns with those of the target.

use std::collections::BTreeSet;

use crate::assessment::decision::JobSetting;
use crate::base::glob_pattern::escape;
use crate::plan::data_loss::ColumnVerdict;
use crate::plan::{Plan, TablePlan};
use crate::schema::Column;

/// A copied or generated column that both sides have.
#[derive(Clone, Copy)]
pub(crate) struct ColumnPair<'a> {
    pub table: &'a TablePlan,
    pub source: &'a Column,
    pub target: &'a Column,
}

impl<'a> ColumnPair<'a> {
    pub(crate) fn in_plan(plan: &'a Plan) -> impl Iterator<Item = ColumnPair<'a>> {
        plan.tables.iter().flat_map(Self::in_table)
    }

    pub(crate) fn in_table(table: &'a TablePlan) -> impl Iterator<Item = ColumnPair<'a>> {
        let pairs = table.rows().columns.iter().zip(&table.target.columns);
        pairs.filter_map(move |(row, target)| {
            let source = table.source_column(row)?;
            Some(ColumnPair {
                table,
                source,
                target,
            })
        })
    }

    /// Returns `table.column` with the source's names.
    pub(crate) fn name(&self) -> String {
        format!("{}.{}", self.table.source.full_name(), self.source.name)
    }

    pub(crate) fn verdict(&self) -> Option<&'a ColumnVerdict> {
        self.table
            .columns
            .iter()
            .find(|verdict| verdict.column == self.target.name)
    }
}

/// Returns the names of the columns that satisfy `applies`.
pub(crate) fn column_names(plan: &Plan, applies: impl Fn(&ColumnPair<'_>) -> bool) -> Vec<String> {
    ColumnPair::in_plan(plan)
        .filter(|column| applies(column))
        .map(|column| column.name())
        .collect()
}

/// Returns job-wide casts for the types of `columns`, which also cover columns that are added later.
pub(crate) fn casts_by_type(columns: &[ColumnPair<'_>], to: &str) -> Vec<JobSetting> {
    let types = columns
        .iter()
        .map(|column| escape(&column.source.native_type.to_lowercase()));
    let cast = |from| JobSetting::Cast {
        from,
        to: to.to_owned(),
    };
    BTreeSet::from_iter(types).into_iter().map(cast).collect()
}
