//! Translates a read request into the columns, files and partitions to read from a backup.

use common::code::Code;
use common::engine::archive;
use common::id::PartitionNo;
use common::schema::{CellForm, Column, KeyBound, TableSchema};
use common::task::Part;

use super::layout::Layout;
use crate::connector::{Error, Portion, ReadRequest, Result, Room};

/// Returns the index in `layout` of each copied column of `table`.
pub fn places(layout: &Layout, table: &TableSchema) -> Result<Vec<usize>> {
    let place = |column: &Column| {
        let found = layout
            .columns
            .iter()
            .position(|kept| kept.name == column.name);
        found.ok_or_else(|| {
            let what = format!("the backup has no column {}.{}", layout.table, column.name);
            Error::permanent(Code::ArchiveDamaged, what)
        })
    };
    table.copied_columns().map(place).collect()
}

/// Returns the key ranges of `request` as ranges of file or partition numbers.
pub fn runs(request: &ReadRequest) -> Vec<std::ops::Range<usize>> {
    let number =
        |bound: &Option<KeyBound>| -> Option<usize> { bound.as_ref()?.0.first()?.parse().ok() };
    let ranges = request.ranges.iter();
    ranges
        .map(|range| number(&range.from).unwrap_or(0)..number(&range.until).unwrap_or(usize::MAX))
        .collect()
}

/// Returns the partitions that `request` selects, or `None` if it does not select by partition.
pub fn partitions(request: &ReadRequest) -> Option<Part> {
    let is_about = request.key.iter().any(|key| key == archive::PARTITIONS);
    let run = runs(request).into_iter().next().filter(|_| is_about)?;
    let no = |number: usize| PartitionNo(u32::try_from(number).unwrap_or(u32::MAX));
    Some(Part {
        first: no(run.start),
        end: no(run.end),
    })
}

/// Builds a request for all rows of `table`.
pub fn whole(table: &TableSchema, form: CellForm) -> ReadRequest {
    ReadRequest {
        table: table.clone(),
        canonical: table.clone(),
        form,
        key: Vec::new(),
        ranges: Vec::new(),
        losses: Vec::new(),
        pinned: false,
        binary: false,
        portion: Portion::default(),
        room: Room::default(),
        counted: false,
    }
}
