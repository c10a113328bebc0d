//! Rows that are looked for by other columns than their key: the children of a foreign key, see
//! [`common::change::cascade`].

use common::code::Code;
use common::id::TableNo;
use common::limits;
use common::plan::TablePlan;
use common::schema::{Column, TableSchema};
use common::value::RowBatch;

use super::error::{Error, Result};
use super::read::ReadRequest;

/// What the parent is called in a statement: it may be the table itself.
const PARENT: &str = "sterna_parent";

/// See [`super::TargetApplier::search`]. Places are those of [`TablePlan::rows`].
#[derive(Clone, Debug)]
pub struct Search {
    pub table: TableNo,
    /// The columns that are read, ascending.
    pub wanted: Vec<usize>,
    /// Those that are looked at.
    pub by: Vec<usize>,
    pub among: Among,
    /// Rows at most, whichever they are.
    pub limit: usize,
}

/// Which rows a [`Search`] is for.
#[derive(Clone, Debug)]
pub enum Among {
    /// Those that hold one of these rows of cells, of which there is one at least.
    Values(RowBatch),
    /// Those without NULL whose values no row of the parent has at these places.
    Orphans(TableNo, Vec<usize>),
}

/// A table among those of a job.
pub fn planned(tables: &[TablePlan], no: TableNo) -> Result<&TablePlan> {
    let missing = || Error::permanent(Code::Internal, format!("table {no} is not in the job's plan"));
    tables.get(no.0 as usize).ok_or_else(missing)
}

/// The copied columns at these places.
pub fn columns_at<'a>(table: &'a TableSchema, places: &[usize]) -> Vec<&'a Column> {
    let columns: Vec<&Column> = table.copied_columns().collect();
    let found = places.iter().filter_map(|place| columns.get(*place));
    found.copied().collect()
}

/// The columns that a foreign key names, which spells them as its statement did.
pub fn columns_named<'a>(table: &'a TableSchema, names: &[String]) -> Vec<&'a Column> {
    let named = |name: &String| {
        table
            .columns
            .iter()
            .find(|one| one.name.eq_ignore_ascii_case(name))
    };
    names.iter().filter_map(named).collect()
}

impl Search {
    /// What is read of the target's table.
    pub fn request(&self, plan: &TablePlan) -> ReadRequest {
        let mut request = ReadRequest::target(plan);
        for table in [&mut request.table, &mut request.canonical] {
            let wanted = columns_at(table, &self.wanted);
            table.columns = wanted.into_iter().cloned().collect();
        }
        request
    }

    /// How long the target may be silent, in milliseconds. To find orphans takes as long as to check a foreign key.
    pub fn deadline_ms(&self) -> u64 {
        match self.among {
            Among::Values(_) => limits::TRANSFER_DEADLINE_MS,
            Among::Orphans(..) => limits::DEFINE_DEADLINE_MS,
        }
    }
}

/// The condition of [`Among::Orphans`], which all engines read alike. Each table is given as the statement calls it,
/// with the key's columns.
pub fn orphans(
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
