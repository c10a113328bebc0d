//! What a job can do with each of its tables.
//!
//! Log coverage follows from a table's planned definition. A connector, which receives only that
//! definition, therefore agrees with the plan, also after the table was reloaded.

use super::{Plan, TablePlan};
use crate::base::id::TableNo;
use crate::schema::log_gap::LogGap;
use crate::schema::{CellForm, Engine};
use crate::spec::job::FollowMode;

/// The capabilities of one planned table.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct TableCapabilities {
    /// Why the source's change log does not cover the table; `None` if it does.
    pub log_gap: Option<LogGap>,
}

impl TablePlan {
    /// Returns why the change log of a `source` engine does not cover the table's rows.
    pub fn log_gap(&self, source: Engine) -> Option<LogGap> {
        let dialect = source.dialect();
        let gap = dialect.log_gap(&self.source)?;
        // In native form, the table partitions have all rows and are planned separately.
        let has_rows = self.form != CellForm::Native || !dialect.is_partitioned(&self.source);
        has_rows.then_some(gap)
    }
}

impl Plan {
    pub fn capabilities(&self, table: TableNo) -> TableCapabilities {
        TableCapabilities {
            log_gap: self.log_gap(self.table(table)),
        }
    }

    /// Returns whether the job uses CDC but cannot replicate the table's changes. Such a table is
    /// synced when writes stop.
    pub fn is_deferred(&self, table: TableNo) -> bool {
        self.follow != FollowMode::Off && self.capabilities(table).log_gap.is_some()
    }

    /// Returns the tables for which [`Plan::is_deferred`] holds.
    pub fn deferred_tables(&self) -> impl Iterator<Item = TableNo> + '_ {
        let tables = (0..self.tables.len() as u32).map(TableNo);
        tables.filter(|table| self.is_deferred(*table))
    }
}
