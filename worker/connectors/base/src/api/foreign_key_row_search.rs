//! Searches for target rows by foreign key columns. CDC uses them to find child rows when it
//! emulates cascading foreign key actions.

use common::base::error_code::Code;
use common::base::id::TableNo;
use common::base::limits;
use common::plan::TablePlan;
use common::row::batch::RowBatch;
use common::schema::{Column, Engine, TableSchema};

use super::error::{Error, Result};
use super::row_reader::ReadRequest;

/// SQL alias of the parent table, needed because a table can reference itself.
const PARENT: &str = "sterna_parent";

/// A search for target rows by column values. Column indexes refer to [`TablePlan::rows`]. See
/// `TargetApplier::search`.
#[derive(Clone, Debug)]
pub struct RowSearch {
    pub table: TableNo,
    /// Indexes of the columns to return, in ascending order.
    pub wanted: Vec<usize>,
    /// Indexes of the columns that the condition tests.
    pub by: Vec<usize>,
    pub among: SearchCondition,
    /// Maximum number of rows to return, in no particular order.
    pub limit: usize,
}

/// The condition of a [`RowSearch`].
#[derive(Clone, Debug)]
pub enum SearchCondition {
    /// Matches rows whose columns equal one of these tuples. The batch must not be empty.
    Values(RowBatch),
    /// Matches rows whose columns are all non-NULL and have no match in the given columns of the
    /// parent table.
    Orphans(TableNo, Vec<usize>),
}

/// Returns the plan of table `no`, or an internal error if the job has no such table.
pub fn find_table_plan(tables: &[TablePlan], no: TableNo) -> Result<&TablePlan> {
    let missing = || {
        Error::permanent(
            Code::Internal,
            format!("table {no} is not in the job's plan"),
        )
    };
    tables.get(no.0 as usize).ok_or_else(missing)
}

/// Returns the copied columns at the given indexes.
pub fn columns_at<'a>(table: &'a TableSchema, indexes: &[usize]) -> Vec<&'a Column> {
    let columns: Vec<&Column> = table.copied_columns().collect();
    let found = indexes.iter().filter_map(|index| columns.get(*index));
    found.copied().collect()
}

/// Returns the named columns. Ignores case, because a foreign key keeps the spelling of the
/// statement that created it.
pub fn columns_named<'a>(table: &'a TableSchema, names: &[String]) -> Vec<&'a Column> {
    let named = |name: &String| {
        table
            .columns
            .iter()
            .find(|one| one.name.eq_ignore_ascii_case(name))
    };
    names.iter().filter_map(named).collect()
}

impl RowSearch {
    /// Builds the request that reads the wanted columns from the target table.
    pub fn request(&self, plan: &TablePlan) -> ReadRequest {
        let mut request = ReadRequest::target(plan);
        for table in [&mut request.table, &mut request.canonical] {
            let columns = columns_at(table, &self.wanted);
            table.columns = columns.into_iter().cloned().collect();
        }
        request
    }

    /// Returns what follows `WHERE`: the condition, the table's row filter and the limit.
    pub fn clause(&self, plan: &TablePlan, engine: Engine, condition: &str) -> String {
        let own = plan
            .target_predicate(engine)
            .map(|own| format!(" AND {}", own.sql(None)));
        format!(
            "({condition}){} LIMIT {}",
            own.unwrap_or_default(),
            self.limit
        )
    }

    /// Returns the timeout for the target's response in milliseconds. Finding orphan rows takes as
    /// long as validating a foreign key.
    pub fn deadline_ms(&self) -> u64 {
        match self.among {
            SearchCondition::Values(_) => limits::TRANSFER_DEADLINE_MS,
            SearchCondition::Orphans(..) => limits::DDL_DEADLINE_MS,
        }
    }
}

/// Returns the SQL condition for [`SearchCondition::Orphans`], valid on all engines. Each table is
/// given as its SQL name and its columns in the foreign key.
pub fn orphan_condition(
    (child, columns): (&str, &[&Column]),
    (parent, referenced): (&str, &[&Column]),
    quote: fn(&str) -> String,
) -> String {
    let (mut known, mut equal) = (String::new(), Vec::new());
    for (column, referenced) in columns.iter().zip(referenced) {
        let own = format!("{child}.{}", quote(&column.name));
        known.push_str(&format!("{own} IS NOT NULL AND "));
        equal.push(format!("{PARENT}.{} = {own}", quote(&referenced.name)));
    }
    let equal = equal.join(" AND ");
    format!("{known}NOT EXISTS (SELECT 1 FROM {parent} AS {PARENT} WHERE {equal})")
}
