//! Reads a SELECT through a portal, and converts the rows to the COPY format.
//!
//! Throttled jobs use this instead of COPY, which runs megabytes ahead into the socket buffers. A
//! portal limits how much work the server does at once and makes that work measurable.
//!
//! Binary reads use it because it costs the server less than COPY, and because each column can have
//! its own [`result_format`].

use common::schema::Column;

use crate::connection::copy_format::binary_copy;
use crate::connection::copy_format::text_copy::escape;

/// The Sync message, which ends any current statement. The server always responds to it.
pub(super) const SYNC: [u8; 5] = [b'S', 0, 0, 0, 4];

/// The protocol's code for the binary format. That of the text format is 0.
pub(crate) const BINARY_FORMAT: u16 = 1;

/// Size of the largest integer field in a DataRow message. With this many bytes available, decoding
/// always makes progress.
pub(crate) const LENGTH_FIELD_BYTES: usize = 4;

/// The state of an open portal whose rows are converted to the COPY format.
pub(super) struct Portal {
    binary: bool,
    /// True once the binary COPY header has been emitted.
    header_written: bool,
    /// The progress within a partly converted text row.
    row: Option<DataRowProgress>,
    /// Whether [`SYNC`] has yet to be sent after the last row.
    pub needs_sync: bool,
}

/// The position within a DataRow message, which has a field count followed by each field's length
/// (-1 for NULL) and bytes.
struct DataRowProgress {
    field_count: u16,
    /// Number of fields whose length has been read.
    fields_started: u16,
    /// Bytes still to be read of the current field.
    bytes_left: usize,
}

impl Portal {
    pub(super) fn new(binary: bool) -> Portal {
        Portal {
            binary,
            header_written: false,
            row: None,
            needs_sync: true,
        }
    }

    /// Returns whether the remaining DataRow messages need no conversion.
    pub(crate) fn has_copy_format(&self) -> bool {
        self.header_written
    }

    /// Converts a DataRow message, or its next chunk, to the COPY format, replacing the contents of
    /// `out`. Returns the number of input bytes consumed, which excludes an incomplete length field
    /// and anything after the row.
    pub(crate) fn convert_row(&mut self, chunk: &[u8], out: &mut Vec<u8>) -> usize {
        out.clear();
        if !self.binary {
            let mut rest = chunk;
            while self.step(&mut rest, out).is_some() {}
            return chunk.len() - rest.len();
        }
        if !self.header_written {
            binary_copy::write_header(out);
            self.header_written = true;
        }
        out.extend_from_slice(chunk);
        chunk.len()
    }

    pub(crate) fn is_between_rows(&self) -> bool {
        self.row.is_none()
    }

    /// Consumes one count, length or run of field bytes. Returns `None` at the end of the row or of
    /// the input.
    fn step(&mut self, rest: &mut &[u8], out: &mut Vec<u8>) -> Option<()> {
        match &mut self.row {
            None => {
                let (cells, after) = rest.split_first_chunk()?;
                let cells = u16::from_be_bytes(*cells);
                (self.row, *rest) = (
                    Some(DataRowProgress {
                        field_count: cells,
                        fields_started: 0,
                        bytes_left: 0,
                    }),
                    after,
                );
            }
            Some(row) if row.bytes_left > 0 => {
                let (bytes, after) = rest.split_at(row.bytes_left.min(rest.len()));
                escape(bytes, out);
                (row.bytes_left, *rest) = (row.bytes_left - bytes.len(), after);
                return (row.bytes_left == 0).then_some(());
            }
            Some(row) if row.fields_started < row.field_count => {
                let (length, after) = rest.split_first_chunk()?;
                if row.fields_started > 0 {
                    out.push(b'\t');
                }
                (row.fields_started, *rest) = (row.fields_started + 1, after);
                match usize::try_from(i32::from_be_bytes(*length)) {
                    Ok(bytes) => row.bytes_left = bytes,
                    Err(_) => out.extend_from_slice(b"\\N"),
                }
            }
            Some(_) => {
                out.push(b'\n');
                self.row = None;
                return None;
            }
        }
        Some(())
    }

    /// Returns the COPY trailer, which is empty in the text format.
    pub(crate) fn into_trailer(self) -> Vec<u8> {
        let mut out = Vec::new();
        if self.header_written {
            binary_copy::write_trailer(&mut out);
        }
        out
    }
}

/// Returns the code of the cheapest format that yields a column's binary form. A string has the same
/// bytes in both formats, but the server allocates a kilobyte for each binary value.
pub(crate) fn result_format(column: &Column) -> u16 {
    let name = column.native_type.as_str();
    let name = name.trim_end_matches(|c: char| c.is_ascii_digit() || c == '(' || c == ')');
    u16::from(!matches!(name, "text" | "character" | "character varying"))
}

/// Returns the Parse and Bind messages that open the unnamed portal. Without `formats`, all columns
/// are text.
pub(crate) fn parse_and_bind(select: &str, formats: &[u16]) -> Vec<u8> {
    let mut out = Vec::with_capacity(select.len() + 32);
    let parse = [&b"\0"[..], select.as_bytes(), b"\0\0\0"].concat();
    write_message(b'P', &parse, &mut out);
    // No names and no parameters. A table has at most 1,600 columns.
    let mut bind = vec![0; 6];
    bind.extend((formats.len() as u16).to_be_bytes());
    bind.extend(formats.iter().flat_map(|format| format.to_be_bytes()));
    write_message(b'B', &bind, &mut out);
    out
}

/// Returns the messages that run a statement to its end.
pub(crate) fn parse_and_execute(sql: &str, formats: &[u16]) -> Vec<u8> {
    let mut out = parse_and_bind(sql, formats);
    write_message(b'E', &[0; 5], &mut out);
    out
}

/// Returns the Execute and Flush messages that request the next `rows` rows, or all remaining rows
/// for 0.
pub(crate) fn execute_and_flush(rows: u32) -> Vec<u8> {
    let mut out = Vec::with_capacity(16);
    let [a, b, c, d] = rows.to_be_bytes();
    write_message(b'E', &[0, a, b, c, d], &mut out);
    write_message(b'H', &[], &mut out);
    out
}

fn write_message(kind: u8, body: &[u8], out: &mut Vec<u8>) {
    out.push(kind);
    out.extend_from_slice(&(body.len() as u32 + 4).to_be_bytes());
    out.extend_from_slice(body);
}

#[cfg(test)]
mod tests {
    use common::schema::CanonicalType;

    use super::*;

    #[test]
    fn only_strings_are_requested_as_text() {
        let format = |name: &str| {
            result_format(&Column::new(
                "c",
                name,
                CanonicalType::Text { max_chars: None },
            ))
        };
        assert_eq!(
            ["text", "character(3)", "character varying"].map(format),
            [0; 3]
        );
        assert_eq!(
            ["jsonb", "character(3)[]", "numeric(5,2)"].map(format),
            [1; 3]
        );
    }

    #[test]
    fn data_rows_convert_to_copy_format() {
        let row = b"\0\x03\0\0\0\x04a\tb\\\xff\xff\xff\xff\0\0\0\0";
        let is_complete = |row: &[u8], out: &mut Vec<u8>| {
            let mut portal = Portal::new(false);
            portal.convert_row(row, out) == row.len() && portal.is_between_rows()
        };
        let mut out = b"before".to_vec();
        assert!(is_complete(row, &mut out));
        assert_eq!(out, b"a\\tb\\\\\t\\N\t\n");
        for size in LENGTH_FIELD_BYTES..row.len() {
            let (mut portal, mut at, mut all, mut converted) =
                (Portal::new(false), 0, Vec::new(), Vec::new());
            while at < row.len() {
                at += portal.convert_row(&row[at..row.len().min(at + size)], &mut converted);
                all.extend_from_slice(&converted);
            }
            assert_eq!(all, out, "in chunks of {size} bytes");
        }
        assert!(is_complete(&[0, 0], &mut out));
        assert_eq!(out, b"\n", "a table without columns");
        for broken in [&row[..row.len() - 1], &row[..9], &[0], &[0, 0, 1]] {
            assert!(!is_complete(broken, &mut out), "{broken:?}");
        }
    }

    #[test]
    fn messages_have_correct_length_fields() {
        assert_eq!(execute_and_flush(7), b"E\0\0\0\x09\0\0\0\0\x07H\0\0\0\x04");
        let opened = parse_and_bind("SELECT 1", &[1]);
        assert_eq!(&opened[..5], b"P\0\0\0\x10");
        assert_eq!(&opened[17..22], b"B\0\0\0\x0e");
        assert_eq!(opened.len(), 32);
    }
}
