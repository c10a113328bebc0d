//! Decides which parts of a live table exist only on the target: those that neither the old nor the
//! new plan has. A reload must keep them, or fail before its swap.

use common::base::error_code::{Code, ErrorClass};
use common::base::remedy::Remedy;
use common::plan::TablePlan;
use common::schema::TableSchema;

use crate::{Error, Result, TableSwap};

/// The plans of a live table and of the staging table that replaces it.
#[derive(Clone, Copy)]
pub struct Replacement<'a> {
    pub live: &'a TablePlan,
    pub staging: &'a TablePlan,
}

impl<'a> Replacement<'a> {
    /// Returns `None` if the table is new to the job, whose tables are `plans`.
    pub fn find(plans: &'a [TablePlan], staging: &'a TablePlan) -> Option<Self> {
        let name = staging.source.place();
        let live = plans.iter().find(|plan| plan.source.place() == name)?;
        Some(Self { live, staging })
    }

    pub fn of_swap(plans: &'a [TablePlan], swap: &'a TableSwap) -> Option<Self> {
        Self::find(plans, &swap.beside)
            .filter(|table| table.live.target.place() == swap.table.target.place())
    }

    /// Returns the old and the new planned definition.
    pub fn planned(self) -> impl Iterator<Item = &'a TableSchema> {
        [&self.live.target, &self.staging.target].into_iter()
    }

    pub fn plans_index(self, name: &str) -> bool {
        let mut indexes = self.planned().flat_map(|table| &table.indexes);
        indexes.any(|index| index.name.eq_ignore_ascii_case(name))
    }

    /// Removes the planned CHECK constraints from the live table's names and definitions, which are
    /// in the order of their creation. The server has generated the names of unnamed ones.
    pub fn remove_planned_checks(
        self,
        checks: &mut Vec<(String, String)>,
        is_generated: impl Fn(&str) -> bool,
    ) {
        let mut unnamed = self
            .live
            .target
            .checks
            .iter()
            .filter(|check| check.name.is_empty());
        checks.retain(|(name, _)| {
            let mut planned = self.planned().flat_map(|table| &table.checks);
            let is_planned = planned.any(|check| check.name.eq_ignore_ascii_case(name))
                || (is_generated(name) && unnamed.next().is_some());
            !is_planned
        });
    }

    /// Fails if one of the live table's `columns` exists only on the target.
    pub fn ensure_columns_planned(self, mut columns: Vec<String>) -> Result<()> {
        columns.retain(|name| {
            let mut planned = self.planned().flat_map(|table| &table.columns);
            !planned.any(|column| column.name.eq_ignore_ascii_case(name))
        });
        if columns.is_empty() {
            return Ok(());
        }
        let step = "save these values with their keys in another table, drop the columns";
        Err(self.refusal(&format!("the values of {}", columns.join(", ")), step))
    }

    /// Returns the error for an `item` that the reload would lose, unless the user takes `step`.
    pub fn refusal(self, item: &str, step: &str) -> Error {
        let table = self.live.target.full_name();
        let what =
            format!("a reload of table {table} would lose {item}, which only the target has");
        let mut error = Error::permanent(Code::UnsupportedTable, what);
        error.failure = error
            .failure
            .remedy(Remedy::on_target(format!(
                "{step} on the target, then reload the table again"
            )))
            .fix(
                "or, while the table is replicated, rewrite its rows in place with `sterna repair`",
            );
        error
    }

    /// Explains the `cause` with which the reloaded table has rejected an `item`.
    pub fn rejection(self, item: &str, cause: Error) -> Error {
        if cause.class != ErrorClass::Permanent {
            return cause;
        }
        let mut error = self.refusal(item, &format!("change or remove {item}"));
        error.failure.what = format!("{}: {}", error.failure.what, cause.failure.what);
        error
    }
}
