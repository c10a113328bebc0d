//! Encodes and decodes the binary COPY format: a header, rows (a field count, then each field's
//! length and bytes) and a trailer.
//!
//! Binary COPY avoids text conversion, which is half of the server's cost of loading numbers and
//! dates. Values are in the format of their types' send and receive functions, so it is used only
//! for tables whose types are identical on source and target (`TablePlan::binary`).

use common::code::Code;
use common::limits;
use common::value::{CellCursor, RowBatch};

use crate::connector::{Error, Result};

const SIGNATURE: &[u8] = b"PGCOPY\n\xff\r\n\0";
/// Size of the COPY header: the signature, four bytes of flags and a four-byte extension length.
const HEADER: usize = SIGNATURE.len() + 8;
const NULL: i32 = -1;
const END: i16 = -1;

/// Incremental decoder for the output of consecutive binary COPY statements.
#[derive(Default)]
pub struct Decoder {
    /// True once the header of the current COPY has been read.
    begun: bool,
    /// The start of a row whose remaining bytes have not arrived yet.
    carried: Vec<u8>,
}

impl Decoder {
    pub fn take(&mut self, table: &str, piece: &[u8], batch: &mut RowBatch) -> Result<()> {
        if self.carried.is_empty() {
            let taken = self.rows(table, piece, batch)?;
            self.carried.extend_from_slice(&piece[taken..]);
            return Ok(());
        }
        let mut carried = std::mem::take(&mut self.carried);
        carried.extend_from_slice(piece);
        let taken = self.rows(table, &carried, batch)?;
        self.carried = match taken {
            0 => carried,
            // Copy the remainder to release the memory of a large row.
            _ => carried[taken..].to_vec(),
        };
        Ok(())
    }

    /// Appends all complete rows in `bytes` to `batch`, and returns the number of bytes consumed.
    fn rows(&mut self, table: &str, bytes: &[u8], batch: &mut RowBatch) -> Result<usize> {
        let broken = |what: &str| {
            let what = format!("table {table}: {what} in binary COPY data");
            Error::permanent(Code::Internal, what)
        };
        let mut taken = 0;
        loop {
            let rest = &bytes[taken..];
            if !self.begun {
                if rest.len() < HEADER {
                    return Ok(taken);
                }
                if !rest.starts_with(SIGNATURE) || rest[SIGNATURE.len()..HEADER] != [0; 8] {
                    return Err(broken("unrecognized header"));
                }
                self.begun = true;
                taken += HEADER;
                continue;
            }
            let Some((count, row)) = number::<2>(rest) else {
                return Ok(taken);
            };
            let count = i16::from_be_bytes(count);
            if count == END {
                self.begun = false;
                taken += 2;
                continue;
            }
            if usize::try_from(count) != Ok(batch.columns()) {
                return Err(broken("wrong number of fields"));
            }
            let Some(length) = length_of(row, batch.columns()) else {
                return Ok(taken);
            };
            let mut rest = &row[..length];
            while let Some((size, after)) = number::<4>(rest) {
                let size = i32::from_be_bytes(size);
                if size == NULL {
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

fn number<const N: usize>(bytes: &[u8]) -> Option<([u8; N], &[u8])> {
    let (number, rest) = bytes.split_first_chunk::<N>()?;
    Some((*number, rest))
}

/// Returns the total size of a row's fields in bytes, or `None` if the row is incomplete.
fn length_of(row: &[u8], columns: usize) -> Option<usize> {
    let mut at = 0;
    for _ in 0..columns {
        let (size, _) = number::<4>(row.get(at..)?)?;
        at += 4 + usize::try_from(i32::from_be_bytes(size)).unwrap_or(0);
    }
    (at <= row.len()).then_some(at)
}

/// Appends the binary COPY header.
pub fn begin(out: &mut Vec<u8>) {
    out.extend_from_slice(SIGNATURE);
    out.extend_from_slice(&[0; 8]);
}

/// Appends the binary COPY trailer.
pub fn end(out: &mut Vec<u8>) {
    out.extend_from_slice(&END.to_be_bytes());
}

/// Incremental encoder of a row batch into the binary COPY format.
pub struct Encoder<'a> {
    batch: &'a RowBatch,
    cursor: CellCursor,
    /// Column index of the next value.
    column: usize,
    /// Unwritten bytes of the current value.
    rest: &'a [u8],
}

impl<'a> Encoder<'a> {
    pub fn new(batch: &'a RowBatch) -> Encoder<'a> {
        Encoder {
            batch,
            cursor: CellCursor::default(),
            column: 0,
            rest: &[],
        }
    }

    /// Appends encoded data until `out` holds `enough` bytes. A shorter result means that the batch
    /// is finished.
    pub fn fill(&mut self, out: &mut Vec<u8>, enough: usize) {
        while out.len() < enough {
            if !self.rest.is_empty() {
                let piece = self.rest.len().min(enough - out.len());
                out.extend_from_slice(&self.rest[..piece]);
                self.rest = &self.rest[piece..];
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
                None => out.extend_from_slice(&NULL.to_be_bytes()),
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

    fn batch() -> RowBatch {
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

    fn encoded(batch: &RowBatch, enough: usize) -> Vec<u8> {
        let mut encoder = Encoder::new(batch);
        let mut all = Vec::new();
        begin(&mut all);
        loop {
            let mut piece = Vec::new();
            encoder.fill(&mut piece, enough);
            all.extend_from_slice(&piece);
            if piece.len() < enough {
                end(&mut all);
                return all;
            }
        }
    }

    #[test]
    fn every_cell_comes_back_in_whatever_pieces() {
        let batch = batch();
        for enough in [1, 7, 1 << 20] {
            let mut bytes = encoded(&batch, enough);
            // A second COPY on the same connection has a header of its own.
            bytes.extend(bytes.clone());
            for piece in [1, 5, 311, bytes.len()] {
                let mut read = RowBatch::new(2);
                let mut decoder = Decoder::default();
                for piece in bytes.chunks(piece) {
                    decoder.take("t", piece, &mut read).expect("rows");
                }
                let expected: Vec<_> = batch.cells().chain(batch.cells()).collect();
                assert_eq!(read.cells().collect::<Vec<_>>(), expected, "{piece}");
                assert!(decoder.carried.is_empty());
            }
        }
    }

    #[test]
    fn what_is_no_copy_of_the_table_is_refused() {
        let mut read = RowBatch::new(3);
        let bytes = encoded(&batch(), 100);
        let two = Decoder::default().take("t", &bytes, &mut read);
        assert!(two.is_err(), "rows with two fields must be rejected for three columns");
        let text = Decoder::default().take("t", &b"1\t2\n".repeat(9), &mut read);
        assert!(text.is_err());
    }
}
