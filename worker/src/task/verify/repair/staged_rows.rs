//! Reads the rows that a repair deletes or inserts, in one pass, into a temporary file.

use std::io::{self, BufWriter, Read, Seek, SeekFrom};

use common::base::limits::{BATCH_BYTES, REPAIR_BYTES};
use common::row::batch::RowBatch;
use common::throttle::MonitoredSide;
use common::verify::checksum::RowHashes;
use connector_base::Result;
use tempfile::SpooledTempFile;

use crate::task::cell_codec::{read_row, write_cells};
use crate::task::verify::hash_spool::{HashSpool, Record, SpoolCursor, temporary_file_error};
use crate::task::verify::mismatch_list::MismatchList;
use crate::task::verify::range_hashing::RangeReader;

/// Some rows of one side.
pub(super) struct StagedRows {
    pub file: RowFile,
    /// The key hash, offset and length of each row, sorted.
    pub index: HashSpool,
    /// See [`RangeReader::for_each_row`].
    pub snapshot: Option<String>,
}

/// Rows whose cells are each preceded by their length.
pub(super) struct RowFile {
    file: SpooledTempFile,
    columns: usize,
}

impl StagedRows {
    /// Stages the target's and the source's rows of `mismatches`. Both reads finish before any
    /// write, because an SQLite reader would block the commit.
    pub(crate) async fn read_both(
        range: &RangeReader<'_>,
        mismatches: &MismatchList,
    ) -> Result<(StagedRows, StagedRows)> {
        tokio::try_join!(
            Self::read_differing(range, MonitoredSide::Target, mismatches),
            Self::read_differing(range, MonitoredSide::Source, mismatches)
        )
    }

    /// Stages one side's rows of `mismatches`, and reads nothing if that side has none.
    pub(crate) async fn read_differing(
        range: &RangeReader<'_>,
        side: MonitoredSide,
        mismatches: &MismatchList,
    ) -> Result<StagedRows> {
        let (filter, counts) = (mismatches.key_filter().await?, mismatches.counts);
        let own = match side {
            MonitoredSide::Source => counts.missing,
            MonitoredSide::Target => counts.extra,
        };
        let is_wanted = |row: RowHashes| filter.may_contain(row.key);
        Self::read(
            range,
            side,
            (own + counts.different > 0).then_some(is_wanted),
        )
        .await
    }

    /// Returns the locations of all rows, in the order in which they were read.
    pub(crate) async fn locations(&self) -> Result<HashSpool> {
        let (mut locations, mut index) = (HashSpool::default(), self.index.cursor());
        while let Some([_, offset, length]) = index.next().await? {
            locations.push([offset, length, length]);
        }
        locations.into_sorted(|_| true).await
    }

    /// Stages the rows of one side that pass `filter`; none without a filter.
    pub(super) async fn read(
        range: &RangeReader<'_>,
        side: MonitoredSide,
        filter: Option<impl FnMut(RowHashes) -> bool>,
    ) -> Result<StagedRows> {
        let mut columns = range.hasher().width();
        if side == MonitoredSide::Target {
            columns += range.target_only_columns.len();
        }
        let mut file = BufWriter::new(SpooledTempFile::new(REPAIR_BYTES / 2));
        let (mut index, mut end): (_, io::Result<u128>) = (HashSpool::default(), Ok(0));
        let mut snapshot = None;
        if let Some(mut filter) = filter {
            let stage = |row: RowHashes, cells: &[Option<&[u8]>]| {
                if let Ok(offset) = end
                    && filter(row)
                {
                    end = write_cells(&mut file, cells.iter().copied()).map(|length| {
                        let length = u128::from(length);
                        index.push([row.key, offset, length]);
                        offset + length
                    });
                }
            };
            snapshot = Box::pin(range.for_each_row(side, stage)).await?;
        }
        end.map_err(temporary_file_error)?;
        let file = RowFile {
            file: file.into_inner().map_err(temporary_file_error)?,
            columns,
        };
        let index = index.into_sorted(|_| true).await?;
        Ok(StagedRows {
            file,
            index,
            snapshot,
        })
    }
}

impl RowFile {
    /// Reads the rows at `locations`, each of which starts with an offset and a length.
    pub(super) fn read(&mut self, locations: &[Record]) -> Result<RowBatch> {
        let mut batch = RowBatch::new(self.columns);
        for [offset, length, _] in locations {
            self.append_to(&mut batch, *offset, *length)?;
        }
        Ok(batch)
    }

    fn append_to(&mut self, batch: &mut RowBatch, offset: u128, length: u128) -> Result<()> {
        let mut row = vec![0; length as usize];
        self.file
            .seek(SeekFrom::Start(offset as u64))
            .map_err(temporary_file_error)?;
        self.file
            .read_exact(&mut row)
            .map_err(temporary_file_error)?;
        read_row(&mut row.as_slice(), batch).map_err(temporary_file_error)
    }
}

/// Returns the locations of the next batch of rows, or `None` at the end.
pub(crate) async fn next_batch(locations: &mut SpoolCursor<'_>) -> Result<Option<Vec<Record>>> {
    let (mut batch, mut bytes) = (Vec::new(), 0);
    while bytes < BATCH_BYTES
        && let Some(location @ [_, length, _]) = locations.next().await?
    {
        batch.push(location);
        bytes += length as usize + size_of::<Record>();
    }
    Ok((!batch.is_empty()).then_some(batch))
}
