//! The format of rows in temporary files: each cell follows its length.

use std::io::{self, Write};

use common::row::batch::RowBatch;

/// The encoded length of a NULL cell. `limits::CELL_BYTES_MAX` keeps real lengths below it.
const NULL: u32 = u32::MAX;

/// Returns the number of bytes written.
pub(crate) fn write_cells<'a>(
    file: &mut impl Write,
    cells: impl Iterator<Item = Option<&'a [u8]>>,
) -> io::Result<u64> {
    let mut bytes = 0;
    for cell in cells {
        let length = cell.map_or(NULL, |cell| cell.len() as u32).to_le_bytes();
        for part in [&length[..], cell.unwrap_or_default()] {
            file.write_all(part)?;
            bytes += part.len() as u64;
        }
    }
    Ok(bytes)
}

/// Moves the first row of `bytes` to `batch`.
pub(crate) fn read_row(bytes: &mut &[u8], batch: &mut RowBatch) -> io::Result<()> {
    let truncated = io::ErrorKind::UnexpectedEof;
    if batch.columns() == 0 {
        batch.push_bare_row();
    }
    for _ in 0..batch.columns() {
        let mut length = [0; 4];
        io::Read::read_exact(bytes, &mut length)?;
        match u32::from_le_bytes(length) {
            NULL => batch.push_null(),
            length => batch.push(bytes.split_off(..length as usize).ok_or(truncated)?),
        }
    }
    Ok(())
}
