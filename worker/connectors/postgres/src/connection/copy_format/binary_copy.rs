//! Encodes and decodes the binary COPY format: a header, rows (a field count, then each field's
//! length and bytes) and a trailer.
//!
//! Binary COPY avoids text conversion, which is half of the server's cost of loading numbers and
//! dates. Values are in the format of their types' send and receive functions, so it is used only
//! for tables whose types are identical on source and target (`TablePlan::binary`).

use common::base::error_code::Code;
use common::base::limits;
use common::row::batch::{CellCursor, RowBatch};
use connector_base::{Error, Result};

const SIGNATURE: &[u8] = b"PGCOPY\n\xff\r\n\0";
/// Size of the COPY header: the signature, four bytes of flags and a four-byte extension length.
const HEADER_BYTES: usize = SIGNATURE.len() + 8;
const NULL_LENGTH: i32 = -1;
const TRAILER: i16 = -1;

/// Incremental decoder for the output of consecutive binary COPY statements.
#[derive(Default)]
pub(crate) struct BinaryCopyDecoder {
    /// True once the header of the current COPY has been read.
    header_seen: bool,
    /// The start of a row whose remaining bytes have not arrived yet.
    partial_row: Vec<u8>,
}

impl BinaryCopyDecoder {
    pub(crate) fn decode(&mut self, table: &str, chunk: &[u8], batch: &mut RowBatch) -> Result<()> {
        if self.partial_row.is_empty() {
            let taken = self.decode_rows(table, chunk, batch)?;
            self.partial_row.extend_from_slice(&chunk[taken..]);
            return Ok(());
        }
        let mut buffer = std::mem::take(&mut self.partial_row);
        buffer.extend_from_slice(chunk);
        let taken = self.decode_rows(table, &buffer, batch)?;
        self.partial_row = match taken {
            0 => buffer,
            // Copy the remainder to release the memory of a large row.
            _ => buffer[taken..].to_vec(),
        };
        Ok(())
    }

    /// Appends all complete rows in `bytes` to `batch`, and returns the number of bytes consumed.
    fn decode_rows(&mut self, table: &str, bytes: &[u8], batch: &mut RowBatch) -> Result<usize> {
        let broken = |what: &str| {
            let what = format!("table {table}: {what} in binary COPY data");
            Error::permanent(Code::Internal, what)
        };
        let mut taken = 0;
        loop {
            let rest = &bytes[taken..];
            if !self.header_seen {
                if rest.len() < HEADER_BYTES {
                    return Ok(taken);
                }
                if !rest.starts_with(SIGNATURE) || rest[SIGNATURE.len()..HEADER_BYTES] != [0; 8] {
                    return Err(broken("unrecognized header"));
                }
                self.header_seen = true;
                taken += HEADER_BYTES;
                continue;
            }
            let Some((count, row)) = split_array::<2>(rest) else {
                return Ok(taken);
            };
            let count = i16::from_be_bytes(count);
            if count == TRAILER {
                self.header_seen = false;
                taken += 2;
                continue;
            }
            if usize::try_from(count) != Ok(batch.columns()) {
                return Err(broken("wrong number of fields"));
            }
            let Some(length) = row_length(row, batch.columns()) else {
                return Ok(taken);
            };
            let mut rest = &row[..length];
            while let Some((size, after)) = split_array::<4>(rest) {
                let size = i32::from_be_bytes(size);
                if size == NULL_LENGTH {
                    batch.push_null();
                    rest = after;
                    continue;
                }
                let (cell, after) = after.split_at(size as usize);
                if cell.len() > limits::CELL_BYTES_MAX {
                    return Err(broken("value exceeds the size limit"));
                }
                batch.push(cell);
                rest = after;
            }
            taken += 2 + length;
        }
    }
}

fn split_array<const N: usize>(bytes: &[u8]) -> Option<([u8; N], &[u8])> {
    let (number, rest) = bytes.split_first_chunk::<N>()?;
    Some((*number, rest))
}

/// Returns the total size of a row's fields in bytes, or `None` if the row is incomplete.
fn row_length(row: &[u8], columns: usize) -> Option<usize> {
    let mut at = 0;
    for _ in 0..columns {
        let (size, _) = split_array::<4>(row.get(at..)?)?;
        at += 4 + usize::try_from(i32::from_be_bytes(size)).unwrap_or(0);
    }
    (at <= row.len()).then_some(at)
}

/// Appends the binary COPY header.
pub(crate) fn write_header(out: &mut Vec<u8>) {
    out.extend_from_slice(SIGNATURE);
    out.extend_from_slice(&[0; 8]);
}

/// Appends the binary COPY trailer.
pub(crate) fn write_trailer(out: &mut Vec<u8>) {
    out.extend_from_slice(&TRAILER.to_be_bytes());
}

/// Incremental encoder of a row batch into the binary COPY format.
pub(crate) struct BinaryCopyEncoder<'a> {
    batch: &'a RowBatch,
    cursor: CellCursor,
    /// Column index of the next value.
    column: usize,
    /// Unwritten bytes of the current value.
    rest: &'a [u8],
}

impl<'a> BinaryCopyEncoder<'a> {
    pub(crate) fn new(batch: &'a RowBatch) -> BinaryCopyEncoder<'a> {
        BinaryCopyEncoder {
            batch,
            cursor: CellCursor::default(),
            column: 0,
            rest: &[],
        }
    }

    /// Appends encoded data until `out` holds `min_bytes` bytes. A shorter result means that the batch
    /// is finished.
    pub(crate) fn fill(&mut self, out: &mut Vec<u8>, min_bytes: usize) {
        while out.len() < min_bytes {
            if !self.rest.is_empty() {
                let length = self.rest.len().min(min_bytes - out.len());
                out.extend_from_slice(&self.rest[..length]);
                self.rest = &self.rest[length..];
                continue;
            }
            let Some(cell) = self.batch.next_cell(&mut self.cursor) else {
                return;
            };
            if self.column == 0 {
                // The cast is safe: a PostgreSQL table has at most 1,600 columns.
                out.extend_from_slice(&(self.batch.columns() as i16).to_be_bytes());
            }
            self.column += 1;
            if self.column == self.batch.columns() {
                self.column = 0;
            }
            match cell {
                None => out.extend_from_slice(&NULL_LENGTH.to_be_bytes()),
                Some(cell) => {
                    out.extend_from_slice(&(cell.len() as i32).to_be_bytes());
                    // Fixed-size copies avoid a `memcpy` call for numbers and timestamps.
                    match (<&[u8; 4]>::try_from(cell), <&[u8; 8]>::try_from(cell)) {
                        (Ok(four), _) => out.extend_from_slice(four),
                        (_, Ok(eight)) => out.extend_from_slice(eight),
                        _ => self.rest = cell,
                    }
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample_batch() -> RowBatch {
        let mut batch = RowBatch::new(2);
        for cell in [
            Some(&b"a\0b"[..]),
            None,
            Some(b""),
            Some(&[7; 300]),
            Some(&[4; 4]),
            Some(&[8; 8]),
        ] {
            match cell {
                Some(cell) => batch.push(cell),
                None => batch.push_null(),
            }
        }
        batch
    }

    fn encode_batch(batch: &RowBatch, min_bytes: usize) -> Vec<u8> {
        let mut encoder = BinaryCopyEncoder::new(batch);
        let mut all = Vec::new();
        write_header(&mut all);
        loop {
            let mut chunk = Vec::new();
            encoder.fill(&mut chunk, min_bytes);
            all.extend_from_slice(&chunk);
            if chunk.len() < min_bytes {
                write_trailer(&mut all);
                return all;
            }
        }
    }

    #[test]
    fn values_round_trip_with_any_chunk_size() {
        let batch = sample_batch();
        for min_bytes in [1, 7, 1 << 20] {
            let mut bytes = encode_batch(&batch, min_bytes);
            // A second COPY on the same connection has a header of its own.
            bytes.extend(bytes.clone());
            for chunk in [1, 5, 311, bytes.len()] {
                let mut read = RowBatch::new(2);
                let mut decoder = BinaryCopyDecoder::default();
                for chunk in bytes.chunks(chunk) {
                    decoder.decode("t", chunk, &mut read).expect("rows");
                }
                let expected: Vec<_> = batch.cells().chain(batch.cells()).collect();
                assert_eq!(read.cells().collect::<Vec<_>>(), expected, "{chunk}");
                assert!(decoder.partial_row.is_empty());
            }
        }
    }

    #[test]
    fn rejects_wrong_field_count_and_text_format() {
        let mut read = RowBatch::new(3);
        let bytes = encode_batch(&sample_batch(), 100);
        let two = BinaryCopyDecoder::default().decode("t", &bytes, &mut read);
        assert!(
            two.is_err(),
            "rows with two fields must be rejected for three columns"
        );
        let text = BinaryCopyDecoder::default().decode("t", &b"1\t2\n".repeat(9), &mut read);
        assert!(text.is_err());
    }
}
