//! Translates a read request into the columns, files and partitions to read from a backup.

use common::base::error_code::Code;
use common::base::id::PartitionNo;
use common::engine::archive;
use common::protocol::task::PartitionRun;
use common::schema::{CellForm, Column, KeyBound, TableSchema};
use connector_base::{Error, ReadRequest, Result};

use crate::parquet_file::schema_and_writer_settings::ParquetLayout;

/// Returns the index in `layout` of each copied column of `table`.
pub(crate) fn column_indexes(layout: &ParquetLayout, table: &TableSchema) -> Result<Vec<usize>> {
    let index_of = |column: &Column| {
        let found = layout
            .columns
            .iter()
            .position(|stored| stored.name == column.name);
        found.ok_or_else(|| {
            let what = format!("the backup has no column {}.{}", layout.table, column.name);
            Error::permanent(Code::ArchiveDamaged, what)
        })
    };
    table.copied_columns().map(index_of).collect()
}

/// Returns the key ranges of `request` as ranges of file or partition numbers.
pub(crate) fn requested_ranges(request: &ReadRequest) -> Vec<std::ops::Range<usize>> {
    let number =
        |bound: &Option<KeyBound>| -> Option<usize> { bound.as_ref()?.0.first()?.parse().ok() };
    let ranges = request.ranges.iter();
    ranges
        .map(|range| number(&range.from).unwrap_or(0)..number(&range.until).unwrap_or(usize::MAX))
        .collect()
}

/// Returns the partitions that `request` selects, or `None` if it does not select by partition.
pub(crate) fn requested_partitions(request: &ReadRequest) -> Option<PartitionRun> {
    let is_about = request
        .key
        .columns
        .iter()
        .any(|key| key == archive::PARTITION_INDEX_KEY);
    let run = requested_ranges(request)
        .into_iter()
        .next()
        .filter(|_| is_about)?;
    let no = |number: usize| PartitionNo(u32::try_from(number).unwrap_or(u32::MAX));
    Some(PartitionRun {
        first: no(run.start),
        end: no(run.end),
    })
}

/// Builds a request for all rows of `table`.
pub(crate) fn full_table_request(table: &TableSchema, form: CellForm) -> ReadRequest {
    ReadRequest {
        form,
        ..ReadRequest::all_rows(table)
    }
}
