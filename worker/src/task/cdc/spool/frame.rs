//! The stored form of spooled changes. A frame is about a megabyte of events, as MessagePack in a
//! checksummed Zstandard frame. Its Base64 text is divided among consecutive rows.

use std::collections::{BTreeMap, BTreeSet};

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use common::base::error_code::Code;
use common::base::id::{Millis, TableNo};
use common::cdc::{ChangeBatch, ChangeOp, LogOrder, Position};
use common::plan::TablePlan;
use common::row::batch::RowBatch;
use common::row::digest::RowHasher;
use common::schema::CellForm;
use common::schema::history::SchemaTrace;
use connector_base::api::change_stream_and_applier::{ChangeEvent, SourceTransaction};
use connector_base::{Error, Result};
use serde::{Deserialize, Serialize};

/// Fits a statement within the smallest default of MySQL's `max_allowed_packet`.
const ROW_BYTES_MAX: usize = 512 << 10;
/// Ends a row whose frame continues in the next row. Base64 does not use it.
pub(crate) const CONTINUED: char = '&';

#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Frame {
    /// The last position between two transactions that precedes the events.
    pub after: LogOrder,
    pub events: Vec<SpooledEvent>,
    /// `None` for an older plan, whose spool ends at the first schema change.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub schema: Option<FrameSchema>,
}

/// The tables as the writer of a frame knew them. The reader may have other plans.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct FrameSchema {
    pub table_count: u32,
    /// The tables whose changes the writer skipped.
    pub omitted: Vec<TableNo>,
    /// The [`layout_hash`] of each table that has rows in the frame.
    pub layouts: BTreeMap<TableNo, u64>,
    /// A [`SpooledTrace`], in a frame without events. It is JSON, because definitions omit fields.
    pub trace: Option<String>,
}

/// Schema changes that the target needs before the following frames.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct SpooledTrace {
    pub trace: SchemaTrace,
    /// The [`layout_hash`] from which each changed table was traced.
    pub layouts: BTreeMap<TableNo, u64>,
    /// The tables whose names, columns or rows have changed.
    pub reshaped: BTreeSet<TableNo>,
}

/// Identifies the columns and the cell format of a table's spooled rows. Spools store the result.
pub(crate) fn layout_hash(table: &TablePlan) -> u64 {
    let mut hasher = RowHasher::default();
    hasher.cell(
        1,
        &[table.form == CellForm::Native, table.binary].map(u8::from),
    );
    let shaped = table.shaped.iter().filter(|_| table.hides_data());
    for column in shaped
        .chain([&table.source])
        .flat_map(|schema| &schema.columns)
    {
        hasher.cell(
            1 + u8::from(column.generated.is_some()),
            column.name.as_bytes(),
        );
        hasher.cell(1, column.native_type.as_bytes());
        hasher.cell(1, column.charset.as_deref().unwrap_or_default().as_bytes());
    }
    hasher.finish() as u64
}

/// A [`ChangeEvent`] other than a schema change.
#[derive(Debug, Serialize, Deserialize)]
pub enum SpooledEvent {
    Begin(u64, LogOrder),
    Rows(Box<SpooledRows>),
    Commit(Position, Millis),
    Idle(Position),
}

/// The fields of a [`ChangeBatch`], independent of the memory layout of its rows.
#[derive(Debug, Serialize, Deserialize)]
pub struct SpooledRows {
    table: TableNo,
    ops: Vec<ChangeOp>,
    columns: usize,
    cells: Vec<Option<Bytes>>,
    old_is_key: bool,
    unchanged: Vec<(u32, u32)>,
    unknown: Vec<(u32, u32)>,
    unchecked: bool,
}

impl From<ChangeBatch> for SpooledRows {
    fn from(batch: ChangeBatch) -> SpooledRows {
        let ChangeBatch {
            table,
            ops,
            rows,
            old_is_key,
            unchanged,
            unknown,
            unchecked,
        } = batch;
        SpooledRows {
            table,
            ops,
            columns: rows.columns(),
            cells: rows
                .cells()
                .map(|cell| cell.map(Bytes::copy_from_slice))
                .collect(),
            old_is_key,
            unchanged,
            unknown,
            unchecked,
        }
    }
}

impl From<SpooledRows> for ChangeBatch {
    fn from(spooled: SpooledRows) -> ChangeBatch {
        let mut rows = RowBatch::new(spooled.columns);
        for cell in &spooled.cells {
            match cell {
                Some(cell) => rows.push(cell),
                None => rows.push_null(),
            }
        }
        if spooled.columns == 0 {
            let count = spooled.ops.iter().map(|op| op.rows()).sum();
            (0..count).for_each(|_: usize| rows.push_bare_row());
        }
        ChangeBatch {
            table: spooled.table,
            ops: spooled.ops,
            rows,
            old_is_key: spooled.old_is_key,
            unchanged: spooled.unchanged,
            unknown: spooled.unknown,
            unchecked: spooled.unchecked,
        }
    }
}

impl From<SpooledEvent> for ChangeEvent {
    fn from(event: SpooledEvent) -> ChangeEvent {
        match event {
            SpooledEvent::Begin(xid, order) => ChangeEvent::Begin(SourceTransaction { xid, order }),
            SpooledEvent::Rows(rows) => ChangeEvent::Rows((*rows).into()),
            SpooledEvent::Commit(position, at) => ChangeEvent::Commit { position, at },
            SpooledEvent::Idle(position) => ChangeEvent::Idle { position },
        }
    }
}

impl Frame {
    pub(super) fn new(after: LogOrder) -> Frame {
        Frame {
            after,
            ..Frame::default()
        }
    }

    /// Returns the tables that have rows in the frame.
    pub(super) fn tables(&self) -> BTreeSet<TableNo> {
        let tables = self.events.iter().filter_map(|event| match event {
            SpooledEvent::Rows(rows) => Some(rows.table),
            _ => None,
        });
        tables.collect()
    }

    pub(crate) fn to_rows(&self) -> Result<Vec<String>> {
        let compress = || -> std::io::Result<Vec<u8>> {
            let mut encoder = zstd::Encoder::new(Vec::new(), 1)?;
            encoder.include_checksum(true)?;
            let packed = rmp_serde::to_vec(self).map_err(std::io::Error::other)?;
            std::io::Write::write_all(&mut encoder, &packed)?;
            encoder.finish()
        };
        let bytes = compress().map_err(|error| {
            Error::permanent(
                Code::Internal,
                format!("cannot encode spooled changes: {error}"),
            )
        })?;
        let parts = bytes.chunks(ROW_BYTES_MAX / 4 * 3);
        let rows = parts.map(|part| format!("{}{CONTINUED}", BASE64_STANDARD.encode(part)));
        let mut rows = Vec::from_iter(rows);
        rows.last_mut().and_then(String::pop);
        Ok(rows)
    }

    /// Decodes the text of a frame's rows, joined without their [`CONTINUED`] marks.
    pub(super) fn parse(text: &str) -> Option<Frame> {
        let bytes = BASE64_STANDARD.decode(text).ok()?;
        rmp_serde::from_slice(&zstd::decode_all(bytes.as_slice()).ok()?).ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn batch(value: &[u8]) -> ChangeBatch {
        let mut rows = RowBatch::new(2);
        [&b"1"[..], b""].iter().for_each(|cell| rows.push(cell));
        rows.push(value);
        rows.push_null();
        ChangeBatch {
            table: TableNo(3),
            ops: vec![ChangeOp::Update, ChangeOp::Truncate],
            rows,
            old_is_key: true,
            unchanged: vec![(1, 1)],
            unknown: Vec::new(),
            unchecked: true,
        }
    }

    fn parse(rows: &[String]) -> Option<Vec<ChangeEvent>> {
        let frame = Frame::parse(&rows.concat().replace(CONTINUED, ""))?;
        Some(frame.events.into_iter().map(ChangeEvent::from).collect())
    }

    #[test]
    fn a_frame_without_a_schema_has_the_released_form() {
        let released =
            rmp_serde::to_vec(&(LogOrder(1, 2), Vec::<SpooledEvent>::new())).expect("encoded");
        let frame: Frame = rmp_serde::from_slice(&released).expect("decoded");
        assert_eq!(rmp_serde::to_vec(&frame).expect("encoded"), released);
    }

    #[test]
    fn a_large_value_spans_rows_and_damage_is_detected() {
        let mut state = 1_u64;
        let noise = Vec::from_iter((0..1 << 20).map(|_| {
            state = state
                .wrapping_mul(6_364_136_223_846_793_005)
                .wrapping_add(1);
            (state >> 56) as u8
        }));
        let frame = Frame {
            after: LogOrder(1, 2),
            events: vec![SpooledEvent::Rows(Box::new(batch(&noise).into()))],
            schema: None,
        };
        let mut rows = frame.to_rows().expect("encoded");
        assert!(rows.len() > 2 && rows.iter().all(|row| row.len() <= ROW_BYTES_MAX + 1));
        assert!(parse(&rows) == Some(vec![ChangeEvent::Rows(batch(&noise))]));
        rows[1].replace_range(100..108, "AAAAAAAA");
        assert!(parse(&rows).is_none());
    }
}
