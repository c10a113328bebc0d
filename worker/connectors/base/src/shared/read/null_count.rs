//! The NULL counts that a server adds to the row count of a [`ReadRequest::counted`] request.
//!
//! They come from the plain columns, so they reveal a value that a reader's expression or decoder
//! has turned into NULL. Readers check them before any rule applies.

use common::base::error_code::Code;
use common::row::batch::RowBatch;
use common::schema::Column;
use common::verify::column_checks;

use crate::api::error::{Error, Result};
use crate::api::row_reader::ReadRequest;

/// Returns the columns that are nullable in [`ReadRequest::canonical`], with their positions. A
/// table without transactions has none, because it can change between the count and the read.
fn counted_columns(request: &ReadRequest) -> Vec<(usize, &Column)> {
    if !request.counted || request.table.non_transactional {
        return Vec::new();
    }
    let columns = Vec::from_iter(request.table.copied_columns());
    let counted = column_checks::counted_columns(&request.canonical);
    counted
        .filter_map(|(at, _)| Some((at, *columns.get(at)?)))
        .collect()
}

/// Returns the list of calls of the `count` function for the rows and for each counted column.
pub fn aggregates(request: &ReadRequest, count: &str, quote: impl Fn(&str) -> String) -> String {
    let mut list = format!("{count}(*)");
    for (_, column) in counted_columns(request) {
        list.push_str(&format!(", {count}({})", quote(&column.name)));
    }
    list
}

/// A server's count of rows, and of the NULLs in each counted column.
#[derive(Clone, Debug, Default)]
pub struct ServerCounts {
    pub rows: u64,
    pub nulls: Vec<u64>,
}

impl ServerCounts {
    /// Adds the results of [`aggregates`] for one range.
    pub fn add_range(&mut self, results: &[u64]) {
        let Some((rows, values)) = results.split_first() else {
            return;
        };
        self.rows += rows;
        self.nulls.resize(values.len(), 0);
        for (nulls, values) in self.nulls.iter_mut().zip(values) {
            *nulls += rows.saturating_sub(*values);
        }
    }

    /// Like [`ServerCounts::add_range`] for a row whose first cell lists the results, as in `3,2` or
    /// `{3,2}`. A missing count is an error, never zero.
    pub fn add_row(&mut self, row: &[Option<String>]) -> Result<()> {
        let list = row.first().and_then(Option::as_deref).unwrap_or_default();
        let results = list
            .trim_matches(['{', '}'])
            .split(',')
            .map(|count| count.parse().ok());
        let Some(results) = results.collect::<Option<Vec<u64>>>() else {
            return Err(Error::permanent(
                Code::SourceFailed,
                "SELECT COUNT(*) returned no number",
            ));
        };
        self.add_range(&results);
        Ok(())
    }

    /// Parses a row with one such cell for each of `tables` tables.
    pub fn parse_each(row: &[Option<String>], tables: usize) -> Result<Vec<ServerCounts>> {
        let mut all = vec![ServerCounts::default(); tables];
        for (at, counts) in all.iter_mut().enumerate() {
            counts.add_row(row.get(at..).unwrap_or_default())?;
        }
        Ok(all)
    }
}

/// Compares the NULLs that a reader returns with the server's counts. The default checks nothing.
#[derive(Default)]
pub struct NullCheck {
    table: String,
    columns: Vec<(usize, String)>,
    pub counted: Option<ServerCounts>,
    rows_read: u64,
    nulls_read: Vec<u64>,
}

impl NullCheck {
    pub fn new(request: &ReadRequest, counted: Option<ServerCounts>) -> NullCheck {
        let columns = counted_columns(request).into_iter();
        NullCheck {
            table: request.table.full_name(),
            columns: columns
                .map(|(at, column)| (at, column.name.clone()))
                .collect(),
            counted,
            ..NullCheck::default()
        }
    }

    /// Implements `SourceReader::server_count`.
    pub fn server_count(&self) -> Option<u64> {
        self.counted.as_ref().map(|counted| counted.rows)
    }

    /// Passes on a result of `SourceReader::next`. A different number of rows is left to the
    /// reader's caller.
    pub fn pass(&mut self, batch: Option<RowBatch>) -> Result<Option<RowBatch>> {
        let Some(counted) = self
            .counted
            .as_ref()
            .filter(|counted| !counted.nulls.is_empty())
        else {
            return Ok(batch);
        };
        if let Some(batch) = &batch {
            self.rows_read += batch.rows() as u64;
            batch.count_nulls(&mut self.nulls_read);
        } else if self.rows_read == counted.rows {
            for ((at, name), nulls) in self.columns.iter().zip(&counted.nulls) {
                let read = self.nulls_read.get(*at).unwrap_or(&0);
                if read != nulls {
                    let what = format!(
                        "column {}.{name}: {read} values were read as NULL from a range in which \
                         the server counts {nulls}",
                        self.table
                    );
                    return Err(Error::permanent(Code::RowCountMismatch, what));
                }
            }
        }
        Ok(batch)
    }
}
