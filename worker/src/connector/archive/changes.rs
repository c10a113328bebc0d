//! Binary encoding of the net changes that a full backup stages. Only the job that wrote the data
//! reads it, and it is not part of the complete backup.

use common::change::net::{NetChanges, Patch};
use common::id::TableNo;
use common::value::RowBatch;

const NULL: u32 = u32::MAX;

pub fn write(changes: &NetChanges, out: &mut Vec<u8>) {
    number(out, changes.table.0);
    out.push(u8::from(changes.truncate));
    out.push(u8::from(changes.strict));
    batch(out, &changes.deletes);
    batch(out, &changes.inserts);
    number(out, changes.patches.len() as u32);
    for patch in &changes.patches {
        number(out, patch.key.len() as u32);
        patch.key.iter().for_each(|part| cell(out, Some(part)));
        number(out, patch.cells.len() as u32);
        for (column, value) in &patch.cells {
            number(out, *column);
            cell(out, value.as_deref());
        }
        out.push(u8::from(patch.came));
    }
}

fn number(out: &mut Vec<u8>, number: u32) {
    out.extend_from_slice(&number.to_le_bytes());
}

fn cell(out: &mut Vec<u8>, cell: Option<&[u8]>) {
    match cell {
        // A cell has at most `limits::CELL_BYTES_MAX` bytes.
        Some(cell) => {
            number(out, cell.len() as u32);
            out.extend_from_slice(cell);
        }
        None => number(out, NULL),
    }
}

fn batch(out: &mut Vec<u8>, batch: &RowBatch) {
    number(out, batch.columns() as u32);
    number(out, batch.rows() as u32);
    batch.cells().for_each(|one| cell(out, one));
}

/// Decodes one change set and advances `rest`. Returns `None` if the input is truncated or invalid.
pub fn read(rest: &mut &[u8]) -> Option<NetChanges> {
    let table = TableNo(take_number(rest)?);
    let (truncate, strict) = (take_flag(rest)?, take_flag(rest)?);
    let (deletes, inserts) = (take_batch(rest)?, take_batch(rest)?);
    let mut patches = Vec::new();
    for _ in 0..take_number(rest)? {
        patches.push(take_patch(rest)?);
    }
    Some(NetChanges {
        table,
        truncate,
        deletes,
        inserts,
        patches,
        strict,
    })
}

fn take<'a>(rest: &mut &'a [u8], bytes: usize) -> Option<&'a [u8]> {
    let (taken, left) = rest.split_at_checked(bytes)?;
    *rest = left;
    Some(taken)
}

fn take_number(rest: &mut &[u8]) -> Option<u32> {
    let bytes = take(rest, 4)?.try_into().ok()?;
    Some(u32::from_le_bytes(bytes))
}

fn take_flag(rest: &mut &[u8]) -> Option<bool> {
    take(rest, 1).map(|byte| byte[0] != 0)
}

fn take_cell<'a>(rest: &mut &'a [u8]) -> Option<Option<&'a [u8]>> {
    match take_number(rest)? {
        NULL => Some(None),
        length => take(rest, length as usize).map(Some),
    }
}

fn take_batch(rest: &mut &[u8]) -> Option<RowBatch> {
    let (columns, rows) = (take_number(rest)? as usize, take_number(rest)?);
    let mut batch = RowBatch::new(columns);
    for _ in 0..rows {
        if columns == 0 {
            batch.push_bare_row();
        }
        for _ in 0..columns {
            match take_cell(rest)? {
                Some(cell) => batch.push(cell),
                None => batch.push_null(),
            }
        }
    }
    Some(batch)
}

fn take_patch(rest: &mut &[u8]) -> Option<Patch> {
    let mut key = Vec::new();
    for _ in 0..take_number(rest)? {
        key.push(take_cell(rest)??.to_vec());
    }
    let mut cells = Vec::new();
    for _ in 0..take_number(rest)? {
        let column = take_number(rest)?;
        cells.push((column, take_cell(rest)?.map(<[u8]>::to_vec)));
    }
    let came = take_flag(rest)?;
    Some(Patch { key, cells, came })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn changes_come_back_as_they_were_written() {
        let mut rows = RowBatch::new(2);
        rows.push(b"1");
        rows.push_null();
        rows.push(b"");
        rows.push(b"x");
        let mut keys = RowBatch::new(1);
        keys.push(b"7");
        let mut bare = RowBatch::new(0);
        bare.push_bare_row();
        let patch = Patch {
            key: vec![b"1".to_vec()],
            cells: vec![(1, None), (0, Some(b"2".to_vec()))],
            came: true,
        };
        let first = NetChanges {
            table: TableNo(3),
            truncate: true,
            deletes: keys,
            inserts: rows,
            patches: vec![patch],
            strict: false,
        };
        let second = NetChanges {
            table: TableNo(4),
            truncate: false,
            deletes: bare.clone(),
            inserts: bare,
            patches: Vec::new(),
            strict: true,
        };
        let mut out = Vec::new();
        write(&first, &mut out);
        write(&second, &mut out);
        let mut rest = &out[..];
        assert_eq!(read(&mut rest), Some(first));
        assert_eq!(read(&mut rest), Some(second));
        assert!(rest.is_empty());
        for cut in 1..out.len() / 2 {
            assert_eq!(read(&mut &out[..cut]), None);
        }
    }
}
