//! Binary encoding of the net changes that a full backup stages. Only the job that wrote the data
//! reads it, and it is not part of the complete backup.

use common::base::id::TableNo;
use common::cdc::net_changes::{NetChanges, RowPatch};
use common::row::batch::RowBatch;

const NULL_LENGTH: u32 = u32::MAX;

pub(crate) fn encode_changes(changes: &NetChanges, out: &mut Vec<u8>) {
    write_u32(out, changes.table.0);
    out.push(u8::from(changes.truncate));
    out.push(u8::from(changes.strict));
    write_batch(out, &changes.deletes);
    write_batch(out, &changes.inserts);
    write_u32(out, changes.patches.len() as u32);
    for patch in &changes.patches {
        write_u32(out, patch.key.len() as u32);
        patch
            .key
            .iter()
            .for_each(|part| write_cell(out, Some(part)));
        write_u32(out, patch.cells.len() as u32);
        for (column, value) in &patch.cells {
            write_u32(out, *column);
            write_cell(out, value.as_deref());
        }
        out.push(u8::from(patch.came));
    }
}

fn write_u32(out: &mut Vec<u8>, number: u32) {
    out.extend_from_slice(&number.to_le_bytes());
}

fn write_cell(out: &mut Vec<u8>, cell: Option<&[u8]>) {
    match cell {
        // A cell has at most `limits::CELL_BYTES_MAX` bytes.
        Some(cell) => {
            write_u32(out, cell.len() as u32);
            out.extend_from_slice(cell);
        }
        None => write_u32(out, NULL_LENGTH),
    }
}

fn write_batch(out: &mut Vec<u8>, batch: &RowBatch) {
    write_u32(out, batch.columns() as u32);
    write_u32(out, batch.rows() as u32);
    batch.cells().for_each(|one| write_cell(out, one));
}

/// Decodes one change set and advances `rest`. Returns `None` if the input is truncated or invalid.
pub(crate) fn decode_changes(rest: &mut &[u8]) -> Option<NetChanges> {
    let table = TableNo(take_u32(rest)?);
    let (truncate, strict) = (take_flag(rest)?, take_flag(rest)?);
    let (deletes, inserts) = (take_batch(rest)?, take_batch(rest)?);
    let mut patches = Vec::new();
    for _ in 0..take_u32(rest)? {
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

fn take_bytes<'a>(rest: &mut &'a [u8], bytes: usize) -> Option<&'a [u8]> {
    let (taken, left) = rest.split_at_checked(bytes)?;
    *rest = left;
    Some(taken)
}

fn take_u32(rest: &mut &[u8]) -> Option<u32> {
    let bytes = take_bytes(rest, 4)?.try_into().ok()?;
    Some(u32::from_le_bytes(bytes))
}

fn take_flag(rest: &mut &[u8]) -> Option<bool> {
    take_bytes(rest, 1).map(|byte| byte[0] != 0)
}

fn take_cell<'a>(rest: &mut &'a [u8]) -> Option<Option<&'a [u8]>> {
    match take_u32(rest)? {
        NULL_LENGTH => Some(None),
        length => take_bytes(rest, length as usize).map(Some),
    }
}

fn take_batch(rest: &mut &[u8]) -> Option<RowBatch> {
    let (columns, rows) = (take_u32(rest)? as usize, take_u32(rest)?);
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

fn take_patch(rest: &mut &[u8]) -> Option<RowPatch> {
    let mut key = Vec::new();
    for _ in 0..take_u32(rest)? {
        key.push(take_cell(rest)??.to_vec());
    }
    let mut cells = Vec::new();
    for _ in 0..take_u32(rest)? {
        let column = take_u32(rest)?;
        cells.push((column, take_cell(rest)?.map(<[u8]>::to_vec)));
    }
    let key_changed = take_flag(rest)?;
    Some(RowPatch {
        key,
        cells,
        came: key_changed,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn changes_round_trip() {
        let mut rows = RowBatch::new(2);
        rows.push(b"1");
        rows.push_null();
        rows.push(b"");
        rows.push(b"x");
        let mut keys = RowBatch::new(1);
        keys.push(b"7");
        let mut bare = RowBatch::new(0);
        bare.push_bare_row();
        let patch = RowPatch {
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
        encode_changes(&first, &mut out);
        encode_changes(&second, &mut out);
        let mut rest = &out[..];
        assert_eq!(decode_changes(&mut rest), Some(first));
        assert_eq!(decode_changes(&mut rest), Some(second));
        assert!(rest.is_empty());
        for cut in 1..out.len() / 2 {
            assert_eq!(decode_changes(&mut &out[..cut]), None);
        }
    }
}
