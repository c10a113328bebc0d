//! Encodes a row batch as input for `LOAD DATA LOCAL`. Chunks are escaped lazily, so even a 64 MiB
//! value is never copied whole.
//!
//! Fields end with TAB and rows with LF. NUL, TAB, LF and backslash are escaped, which together
//! with `CHARACTER SET binary` preserves every byte. NULL is `\N`.

use std::sync::Arc;

use bytes::Bytes;
use common::row::batch::{CellCursor, RowBatch};
use connector_base::shared::byte_search;
use futures::StreamExt;
use mysql_async::InfileData;

/// Size of one chunk. Each chunk becomes one packet, which the driver copies twice.
const CHUNK_BYTES: usize = 256 << 10;

/// The format clauses that follow the table name in every `LOAD DATA` statement.
pub const FORMAT: &str = "CHARACTER SET binary FIELDS TERMINATED BY '\\t' ENCLOSED BY '' \
                          ESCAPED BY '\\\\' LINES TERMINATED BY '\\n' STARTING BY ''";

/// Returns the batch as a stream of encoded chunks.
pub fn stream(batch: Arc<RowBatch>) -> InfileData {
    futures::stream::iter(InfileChunks::new(batch).map(Ok)).boxed()
}

struct InfileChunks {
    batch: Arc<RowBatch>,
    /// The cell being written.
    cursor: CellCursor,
    /// The column index of the current cell.
    column: usize,
    /// The number of bytes of the current cell that are already written.
    cell_offset: usize,
}

impl InfileChunks {
    fn new(batch: Arc<RowBatch>) -> InfileChunks {
        InfileChunks {
            batch,
            cursor: CellCursor::default(),
            column: 0,
            cell_offset: 0,
        }
    }
}

impl Iterator for InfileChunks {
    type Item = Bytes;

    fn next(&mut self) -> Option<Bytes> {
        let capacity = CHUNK_BYTES.min(self.batch.bytes() + 1_024);
        let mut slice = Vec::with_capacity(capacity + 64);
        while slice.len() < CHUNK_BYTES {
            let mut after = self.cursor;
            let Some(cell) = self.batch.next_cell(&mut after) else {
                break;
            };
            match cell {
                None => slice.extend_from_slice(b"\\N"),
                Some(cell) => {
                    let rest = &cell[self.cell_offset..];
                    self.cell_offset += escape(rest, CHUNK_BYTES, &mut slice);
                    if self.cell_offset < cell.len() {
                        break;
                    }
                }
            }
            self.cursor = after;
            self.cell_offset = 0;
            self.column += 1;
            if self.column == self.batch.columns() {
                self.column = 0;
                slice.push(b'\n');
            } else {
                slice.push(b'\t');
            }
        }
        (!slice.is_empty()).then(|| Bytes::from(slice))
    }
}

/// Appends escaped bytes of `cell` until it ends or `out` holds `until` bytes. Returns the number
/// of input bytes consumed.
fn escape(cell: &[u8], until: usize, out: &mut Vec<u8>) -> usize {
    let mut taken = 0;
    while taken < cell.len() && out.len() < until {
        let remaining = until - out.len();
        let span = &cell[taken..cell.len().min(taken + remaining)];
        let is_special =
            |byte: u8| (byte == 0) | (byte == b'\t') | (byte == b'\n') | (byte == b'\\');
        let clean = byte_search::position(span, is_special).unwrap_or(span.len());
        out.extend_from_slice(&span[..clean]);
        taken += clean;
        if let Some(special) = span.get(clean) {
            let letter = match special {
                0 => b'0',
                b'\t' => b't',
                b'\n' => b'n',
                other => *other,
            };
            out.extend_from_slice(&[b'\\', letter]);
            taken += 1;
        }
    }
    taken
}

#[cfg(test)]
mod tests {
    use super::*;

    fn encode_batch(batch: RowBatch) -> (Vec<u8>, usize) {
        let slices: Vec<Bytes> = InfileChunks::new(Arc::new(batch)).collect();
        let longest = slices.iter().map(Bytes::len).max().unwrap_or(0);
        (slices.concat(), longest)
    }

    #[test]
    fn special_bytes_and_nulls_are_escaped() {
        let mut batch = RowBatch::new(2);
        batch.push(b"a\0b\tc\nd\\e");
        batch.push_null();
        batch.push(b"");
        batch.push(b"\\N");
        let (file, _) = encode_batch(batch);
        assert_eq!(file, b"a\\0b\\tc\\nd\\\\e\t\\N\n\t\\\\N\n");
    }

    #[test]
    fn splits_long_values_into_chunks_without_loss() {
        let mut cell = vec![b'x'; CHUNK_BYTES * 3 + 17];
        cell[CHUNK_BYTES - 1] = 0;
        cell[CHUNK_BYTES] = b'\n';
        let mut batch = RowBatch::new(1);
        batch.push(&cell);
        batch.push(b"y");
        let (file, longest) = encode_batch(batch);
        assert!(longest <= CHUNK_BYTES + 2, "{longest}");
        assert_eq!(file.len(), cell.len() + 2 + 1 + 2);
        assert!(file.ends_with(b"x\ny\n"));
    }

    #[test]
    fn encodes_single_empty_value_as_empty_line() {
        let mut batch = RowBatch::new(1);
        batch.push(b"");
        assert_eq!(encode_batch(batch).0, b"\n");
    }
}
