//! Encodes and decodes the text COPY format: one line per row, tab-separated values, `\N` for NULL,
//! and backslash escapes for special characters.

use std::ops::Range;

use common::base::error_code::Code;
use common::base::limits;
use common::row::batch::{CellCursor, RowBatch};
use connector_base::shared::byte_search;
use connector_base::{Error, Result};

use super::column_codec::{CopyCodec, utc_suffix};

/// Largest value that the server accepts, in bytes, as limited by its MaxAllocSize.
const SERVER_CELL_MAX: usize = 0x3fff_ffff - 64;
/// Size of the chunks in which a large value is encoded.
const CHUNK_BYTES: usize = 128 << 10;

/// The name and codec of a column in a COPY statement.
#[derive(Clone, Debug)]
pub struct CopyField {
    pub name: String,
    pub shape: CopyCodec,
}

/// Decodes one COPY line, without its newline, and appends the row to `batch`.
pub fn decode_row(
    table: &str,
    fields: &[CopyField],
    line: &[u8],
    batch: &mut RowBatch,
) -> Result<()> {
    if fields.is_empty() {
        batch.push_bare_row();
        return Ok(());
    }
    let mut rest = Some(line);
    for field in fields {
        let Some(cells) = rest else {
            let what = format!("table {table}: a row in the COPY data has too few fields");
            return Err(Error::permanent(Code::Internal, what));
        };
        let (cell, after) = cells.split_at(cell_length(cells));
        rest = after.get(1..);
        if cell == b"\\N" {
            batch.push_null();
            continue;
        }
        let length = match field.shape {
            CopyCodec::Hex => cell.len() / 2,
            _ => cell.len(),
        };
        if length > limits::CELL_BYTES_MAX {
            let what = format!(
                "{table}.{} contains a value of {length} bytes, which exceeds Sterna's size \
                 limit for one value",
                field.name
            );
            return Err(Error::permanent(Code::UnsupportedType, what));
        }
        // COPY doubles the backslash of `\\x`.
        let cell = match field.shape {
            CopyCodec::Hex => cell.strip_prefix(b"\\").unwrap_or(cell),
            _ => cell,
        };
        decode_cell(field.shape, cell, batch).map_err(|reason| {
            let what = format!("{table}.{}: {reason}", field.name);
            Error::permanent(Code::Internal, what)
        })?;
    }
    Ok(())
}

/// Returns the number of bytes before the first tab, or the full length if there is none. Most
/// values are too short to justify a `memchr` call, so the first 24 bytes are scanned eight at a
/// time.
#[inline(always)]
fn cell_length(cells: &[u8]) -> usize {
    const ONES: u64 = u64::MAX / 255;
    let mut at = 0;
    for word in cells.as_chunks::<8>().0.iter().take(3) {
        let tabs_as_zeros = u64::from_le_bytes(*word) ^ (ONES * u64::from(b'\t'));
        let zeros = tabs_as_zeros.wrapping_sub(ONES) & !tabs_as_zeros & (ONES << 7);
        if zeros != 0 {
            return at + zeros.trailing_zeros() as usize / 8;
        }
        at += 8;
    }
    let tab = match &cells[at..] {
        short if short.len() < 8 => short.iter().position(|byte| *byte == b'\t'),
        long => memchr::memchr(b'\t', long),
    };
    tab.map_or(cells.len(), |tab| at + tab)
}

/// Like [`decode_row`], but for a line that may be very large. If no value needs decoding, the
/// batch takes ownership of the buffer instead of copying it.
pub(crate) fn adopt_row(
    table: &str,
    fields: &[CopyField],
    line: Vec<u8>,
    batch: &mut RowBatch,
) -> Result<()> {
    let mut start = 0;
    let cell = |end: usize| {
        let cell = std::mem::replace(&mut start, end + 1)..end;
        (&line[cell.clone()] != b"\\N").then_some(cell)
    };
    let cell_ends = memchr::memchr_iter(b'\t', &line).chain([line.len()]);
    let cells: Vec<Option<Range<usize>>> = cell_ends.map(cell).collect();
    let is_verbatim = fields.iter().all(|field| field.shape == CopyCodec::Escaped);
    if !is_verbatim || cells.len() != fields.len() || line.len() > limits::CELL_BYTES_MAX {
        return decode_row(table, fields, &line, batch);
    }
    batch.adopt_row(line, &cells);
    Ok(())
}

/// Decodes a value with the codec `codec` and appends it to `batch`. A `bytea` value must be in the
/// hex output format.
#[inline(always)]
pub(crate) fn decode_cell(
    codec: CopyCodec,
    cell: &[u8],
    batch: &mut RowBatch,
) -> std::result::Result<(), &'static str> {
    match codec {
        CopyCodec::Escaped => batch.push(cell),
        CopyCodec::Text | CopyCodec::Instant => batch.push_with(|out| unescape(cell, out)),
        CopyCodec::Hex => {
            let mut is_valid = false;
            batch.push_with(|out| is_valid = decode_bytea(cell, out).is_some());
            if !is_valid {
                return Err("bytea value is not in the hex format");
            }
        }
        CopyCodec::Bits(_) => {
            let text = std::str::from_utf8(cell).unwrap_or_default();
            let number =
                u64::from_str_radix(text, 2).map_err(|_| "bit string is longer than 64 bits")?;
            batch.push(number.to_string().as_bytes());
        }
    }
    Ok(())
}

/// Appends `cell` to `out` with the backslash escapes of COPY decoded.
pub(crate) fn unescape(cell: &[u8], out: &mut Vec<u8>) {
    let mut rest = cell;
    while let Some(at) = memchr::memchr(b'\\', rest) {
        out.extend_from_slice(&rest[..at]);
        let escaped = rest.get(at + 1).copied().unwrap_or(b'\\');
        out.push(match escaped {
            b'b' => 8,
            b'f' => 12,
            b'n' => b'\n',
            b'r' => b'\r',
            b't' => b'\t',
            b'v' => 11,
            other => other,
        });
        rest = rest.get(at + 2..).unwrap_or_default();
    }
    out.extend_from_slice(rest);
}

/// Incremental encoder of a row batch into the text COPY format.
pub struct TextCopyEncoder<'a> {
    table: &'a str,
    fields: &'a [CopyField],
    batch: &'a RowBatch,
    cursor: CellCursor,
    /// Column index of the next value.
    column: usize,
    /// Unwritten bytes of the current value.
    rest: Option<&'a [u8]>,
    zero_column_rows: usize,
}

impl<'a> TextCopyEncoder<'a> {
    pub fn new(
        table: &'a str,
        fields: &'a [CopyField],
        batch: &'a RowBatch,
    ) -> TextCopyEncoder<'a> {
        TextCopyEncoder {
            table,
            fields,
            batch,
            cursor: CellCursor::default(),
            column: 0,
            rest: None,
            zero_column_rows: if fields.is_empty() { batch.rows() } else { 0 },
        }
    }

    /// Appends encoded data until `out` holds about `min_bytes` bytes. Appends nothing once the batch
    /// is finished.
    pub fn fill(&mut self, out: &mut Vec<u8>, min_bytes: usize) -> Result<()> {
        while self.zero_column_rows > 0 && out.len() < min_bytes {
            out.push(b'\n');
            self.zero_column_rows -= 1;
        }
        while out.len() < min_bytes {
            if let Some(rest) = self.rest.take() {
                let (chunk, rest) = rest.split_at(rest.len().min(CHUNK_BYTES));
                self.encode_chunk(chunk, out)?;
                if rest.is_empty() {
                    self.end_cell(out)
                } else {
                    self.rest = Some(rest)
                }
                continue;
            }
            let Some(cell) = self.batch.next_cell(&mut self.cursor) else {
                break;
            };
            match cell {
                Some(cell) => self.begin_cell(cell, out)?,
                None => {
                    out.extend_from_slice(b"\\N");
                    self.end_cell(out);
                }
            }
        }
        Ok(())
    }

    fn begin_cell(&mut self, cell: &'a [u8], out: &mut Vec<u8>) -> Result<()> {
        let shape = self.fields[self.column].shape;
        let length = match shape {
            CopyCodec::Hex => cell.len() * 2 + 2,
            _ => cell.len(),
        };
        if length > SERVER_CELL_MAX {
            return Err(self.unrepresentable_error(&format!(
                "a value of {} bytes exceeds PostgreSQL's 1 GiB limit in the text COPY format",
                cell.len()
            )));
        }
        if shape == CopyCodec::Hex {
            out.extend_from_slice(b"\\\\x");
        }
        if let CopyCodec::Bits(width) = shape {
            let text = std::str::from_utf8(cell).unwrap_or_default();
            let Ok(number) = text.parse::<u64>() else {
                return Err(self.unrepresentable_error(&format!(
                    "value {text:?} for this bit column is not an unsigned integer"
                )));
            };
            out.extend_from_slice(format!("{number:0width$b}").as_bytes());
            self.end_cell(out);
            return Ok(());
        }
        self.rest = Some(cell);
        Ok(())
    }

    fn encode_chunk(&self, chunk: &[u8], out: &mut Vec<u8>) -> Result<()> {
        match self.fields[self.column].shape {
            CopyCodec::Escaped => out.extend_from_slice(chunk),
            CopyCodec::Hex => append_hex(chunk, out),
            CopyCodec::Instant => {
                escape(chunk, out);
                out.extend_from_slice(utc_suffix(chunk));
            }
            CopyCodec::Text | CopyCodec::Bits(_) => {
                if chunk.contains(&0) {
                    return Err(self.unrepresentable_error(
                        "the value contains a NUL byte, which PostgreSQL text cannot store",
                    ));
                }
                escape(chunk, out);
            }
        }
        Ok(())
    }

    fn end_cell(&mut self, out: &mut Vec<u8>) {
        self.column += 1;
        if self.column == self.fields.len() {
            self.column = 0;
            out.push(b'\n');
        } else {
            out.push(b'\t');
        }
    }

    fn unrepresentable_error(&self, why: &str) -> Error {
        let column = self.fields.get(self.column).map_or("", |field| &field.name);
        let what = format!("{}.{column}: {why}", self.table);
        Error::permanent(Code::NotRepresentable, what)
    }
}

/// Returns whether COPY escapes this byte with a backslash.
#[inline(always)]
pub(crate) fn needs_escape(byte: u8) -> bool {
    (byte == b'\\') | (byte.wrapping_sub(8) < 6)
}

/// Appends text to `out` with the backslash escapes of COPY.
pub fn escape(mut rest: &[u8], out: &mut Vec<u8>) {
    while let Some(at) = byte_search::position(rest, needs_escape) {
        out.extend_from_slice(&rest[..at]);
        out.push(b'\\');
        out.push(match rest[at] {
            8 => b'b',
            b'\t' => b't',
            b'\n' => b'n',
            11 => b'v',
            12 => b'f',
            b'\r' => b'r',
            other => other,
        });
        rest = &rest[at + 1..];
    }
    out.extend_from_slice(rest);
}

/// Appends `bytes` to `out` as hexadecimal digits, without a temporary string.
pub(crate) fn append_hex(bytes: &[u8], out: &mut Vec<u8>) {
    let start = out.len();
    out.resize(start + bytes.len() * 2, 0);
    hex::encode_to_slice(bytes, &mut out[start..]).expect("the slice has two digits for each byte");
}

/// Decodes a `bytea` value in the hex format (`\x…`) into `out`.
pub(crate) fn decode_bytea(text: &[u8], out: &mut Vec<u8>) -> Option<()> {
    let (digits, start) = (text.strip_prefix(b"\\x")?, out.len());
    out.resize(start + digits.len() / 2, 0);
    hex::decode_to_slice(digits, &mut out[start..]).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn field(shape: CopyCodec) -> CopyField {
        let name = "c".to_owned();
        CopyField { name, shape }
    }

    #[test]
    fn field_ends_at_first_tab() {
        for filler in [0, 8, b'\n', b'a', 0x89, 0xff] {
            for length in 0..50 {
                let mut cells = vec![filler; length];
                assert_eq!(cell_length(&cells), length);
                for tab in (0..length).rev() {
                    cells[tab] = b'\t';
                    assert_eq!(cell_length(&cells), tab);
                }
            }
        }
    }

    #[test]
    fn adopted_row_equals_decoded_row() {
        for shape in [CopyCodec::Escaped, CopyCodec::Text] {
            let fields = [field(shape), field(shape), field(shape)];
            let (mut adopted, mut decoded) = (RowBatch::new(3), RowBatch::new(3));
            for line in ["a\t\\N\tb\\tc", "\t\t", "\\N\t\\\\N\t\\N", "too\tfew"] {
                let line = line.as_bytes();
                let one = adopt_row("t", &fields, line.to_vec(), &mut adopted);
                let other = decode_row("t", &fields, line, &mut decoded);
                assert_eq!(one.is_ok(), other.is_ok());
                assert_eq!(adopted, decoded);
            }
        }
    }

    /// Encodes `batch` in minimal chunks, and returns the COPY text and the batch decoded from it.
    fn round_trip(fields: &[CopyField], batch: &RowBatch) -> (String, RowBatch) {
        let mut encoder = TextCopyEncoder::new("t", fields, batch);
        let mut all = Vec::new();
        loop {
            let mut chunk = Vec::new();
            encoder
                .fill(&mut chunk, 1)
                .expect("the batch should be encodable");
            if chunk.is_empty() {
                break;
            }
            all.extend(chunk);
        }
        let text = String::from_utf8_lossy(&all).into_owned();
        let mut read = RowBatch::new(fields.len());
        for line in all.split_inclusive(|byte| *byte == b'\n') {
            decode_row("t", fields, &line[..line.len() - 1], &mut read).expect("a row");
        }
        (text, read)
    }

    #[test]
    fn values_round_trip() {
        let fields = [
            field(CopyCodec::Text),
            field(CopyCodec::Hex),
            field(CopyCodec::Bits(4)),
        ];
        let mut batch = RowBatch::new(3);
        for (text, bytes, bits) in [
            (&b"a\tb\nc\\d\r\x08"[..], &b"\0\xff\\"[..], &b"5"[..]),
            (b"\\N", b"", b"0"),
            (b"\\.", b"x", b"15"),
        ] {
            batch.push(text);
            batch.push(bytes);
            batch.push(bits);
        }
        batch.push_null();
        batch.push_null();
        batch.push(b"1");
        let (text, read) = round_trip(&fields, &batch);
        assert!(text.starts_with("a\\tb\\nc\\\\d\\r\\b\t\\\\x00ff5c\t0101\n\\\\N\t\\\\x\t0000\n"));
        let cells: Vec<_> = read.cells().collect();
        assert_eq!(cells, batch.cells().collect::<Vec<_>>());
    }

    #[test]
    fn rows_without_columns_are_empty_lines() {
        let mut batch = RowBatch::new(0);
        batch.push_bare_row();
        batch.push_bare_row();
        let (text, read) = round_trip(&[], &batch);
        assert_eq!((text.as_str(), read.rows()), ("\n\n", 2));
    }

    #[test]
    fn nul_byte_error_names_the_column() {
        let mut batch = RowBatch::new(1);
        batch.push(b"a\0b");
        let fields = [field(CopyCodec::Text)];
        let error = TextCopyEncoder::new("t", &fields, &batch).fill(&mut Vec::new(), 100);
        let failure = error.expect_err("refused").failure;
        assert_eq!(failure.code, Code::NotRepresentable);
        assert!(failure.what.starts_with("t.c:"), "{failure}");
    }
}
