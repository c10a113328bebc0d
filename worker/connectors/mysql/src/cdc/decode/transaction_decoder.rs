//! Converts the buffered events of a committed transaction into batches of row changes.

use std::collections::hash_map::Entry;
use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use common::base::error_code::Code;
use common::base::id::TableNo;
use common::base::limits;
use common::cdc::{ChangeBatch, ChangeOp, LogOrder};
use common::plan::TablePlan;
use common::row::batch::RowBatch;
use common::schema::TableSchema;
use common::schema::history::SchemaHistory;
use connector_base::{Error, Result};
use mysql_common::binlog::BinlogCtx;
use mysql_common::binlog::consts::EventType;
use mysql_common::binlog::events::{
    DeleteRowsEvent, DeleteRowsEventV1, FormatDescriptionEvent, PartialUpdateRowsEvent,
    RowsEventData, TableMapEvent, UpdateRowsEvent, UpdateRowsEventV1, WriteRowsEvent,
    WriteRowsEventV1,
};
use mysql_common::io::ParseBuf;

use super::layouts::LayoutCursor;
use super::rows_event::RowDecoder;
use crate::cdc::binlog::decompression::decompress_event;
use crate::cdc::statement_classifier::TableResolver;

/// Synthetic event type for `TRUNCATE`. Its payload is the job's table number.
pub(crate) const TRUNCATE: u8 = 255;

/// Rows event flag: the source session had `foreign_key_checks` off. The flags follow the table ID.
const NO_FOREIGN_KEY_CHECKS: u8 = 0x02;

/// The role of a binlog event type in row-based replication.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RowEventKind {
    Map,
    Rows,
    Partial,
    Other,
}

pub(crate) fn row_event_kind(number: u8) -> RowEventKind {
    match number {
        19 => RowEventKind::Map,
        23..=25 | 30..=32 | 166..=171 => RowEventKind::Rows,
        39 => RowEventKind::Partial,
        _ => RowEventKind::Other,
    }
}

/// Returns the table ID of a table map event or rows event.
pub(crate) fn table_id(data: &[u8]) -> u64 {
    let mut id = [0; 8];
    id[..6].copy_from_slice(data.get(..6).unwrap_or(&[0; 6]));
    u64::from_le_bytes(id)
}

/// Returns the database name and table name of a table map event.
pub(crate) fn table_map_names(data: &[u8]) -> Option<(&str, &str)> {
    let rest = data.get(8..)?;
    let (database, rest) = read_prefixed_name(rest)?;
    let (table, _) = read_prefixed_name(rest)?;
    Some((database, table))
}

fn read_prefixed_name(data: &[u8]) -> Option<(&str, &[u8])> {
    let length = usize::from(*data.first()?);
    let name = std::str::from_utf8(data.get(1..=length)?).ok()?;
    Some((name, data.get(length + 2..)?))
}

/// A cache that maps binlog table IDs to job tables. An entry is valid until a different table map
/// reuses the ID.
#[derive(Default)]
pub(crate) struct TableIdCache {
    maps: HashMap<u64, CachedTableMap>,
}

/// A cached table map and the job table that it describes, if any.
struct CachedTableMap {
    raw: Vec<u8>,
    table: Option<TableNo>,
    /// The difference between the table map and the planned definition, if any.
    mismatch: Option<String>,
}

impl TableIdCache {
    /// Records a table map. If it describes a job table, returns that table and any mismatch with
    /// its planned definition.
    pub(crate) fn note(
        &mut self,
        names: &TableResolver,
        rows: &mut ChangeBatchDecoder,
        data: &[u8],
    ) -> Result<Option<(TableNo, Option<&String>)>> {
        let id = table_id(data);
        if self.maps.get(&id).is_none_or(|known| known.raw != data) {
            let Some((database, table)) = table_map_names(data) else {
                let what = "cannot parse a table map event in the binlog";
                return Err(Error::permanent(Code::SourceFailed, what));
            };
            let table = names
                .find(database, table)
                .filter(|no| names.is_covered(*no));
            let misfit = match table {
                Some(table) => rows.find_mismatch(table, data)?,
                None => None,
            };
            let raw = data.to_vec();
            self.maps.insert(
                id,
                CachedTableMap {
                    raw,
                    table,
                    mismatch: misfit,
                },
            );
        }
        let known = self.maps.get(&id);
        Ok(known.and_then(|known| Some((known.table?, known.mismatch.as_ref()))))
    }

    /// Returns whether a rows event belongs to a table of the job.
    pub(crate) fn is_ours(&self, data: &[u8]) -> bool {
        let known = self.maps.get(&table_id(data));
        known.is_some_and(|known| known.table.is_some())
    }

    pub(crate) fn forget(&mut self) {
        self.maps.clear();
    }
}

struct ParsedTableMap {
    raw: Vec<u8>,
    table: TableNo,
    map: TableMapEvent<'static>,
}

/// A decoder from buffered events to change batches. It caches row decoders and table maps until a
/// layout ends.
pub struct ChangeBatchDecoder {
    tables: Arc<Vec<TablePlan>>,
    names: Arc<TableResolver>,
    pub mariadb: bool,
    pub(crate) layouts: LayoutCursor,
    decoders: HashMap<TableNo, RowDecoder>,
    maps: HashMap<u64, ParsedTableMap>,
    batch: Option<ChangeBatch>,
    /// Tables whose changes are skipped in the current transaction.
    skipped: BTreeSet<TableNo>,
}

impl ChangeBatchDecoder {
    pub fn new(
        tables: Arc<Vec<TablePlan>>,
        names: Arc<TableResolver>,
        mariadb: bool,
    ) -> ChangeBatchDecoder {
        ChangeBatchDecoder {
            tables,
            layouts: LayoutCursor::new(SchemaHistory::new(), Arc::clone(&names)),
            names,
            mariadb,
            decoders: HashMap::new(),
            maps: HashMap::new(),
            batch: None,
            skipped: BTreeSet::new(),
        }
    }

    /// Selects the layouts at `position`. Returns the table names there if any layout has changed.
    pub(crate) fn seek(&mut self, position: LogOrder) -> Option<Arc<TableResolver>> {
        self.names = self.layouts.seek(position)?;
        self.decoders.clear();
        self.maps.clear();
        Some(Arc::clone(&self.names))
    }

    /// Starts a transaction in which changes to the `skipped` tables are ignored.
    pub fn begin(&mut self, skipped: BTreeSet<TableNo>) {
        self.skipped = skipped;
    }

    /// Describes how a table map differs from the planned definition, or returns `None` if it
    /// matches.
    fn find_mismatch(&mut self, table: TableNo, map: &[u8]) -> Result<Option<String>> {
        Ok(self.decoder(table)?.misfit(map))
    }

    fn decoder(&mut self, table: TableNo) -> Result<&mut RowDecoder> {
        match self.decoders.entry(table) {
            Entry::Occupied(known) => Ok(known.into_mut()),
            Entry::Vacant(slot) => {
                let plan = &self.tables[table.0 as usize];
                let mut decoder = RowDecoder::new(plan, table, self.mariadb)?;
                if let Some((history, layout)) = self.layouts.layout(table) {
                    decoder.use_layout(plan, history, layout)?;
                }
                Ok(slot.insert(decoder))
            }
        }
    }

    /// Decodes one buffered event. Returns the previous batch if it is full or the event needs a
    /// new batch, for example for another table.
    pub fn take(
        &mut self,
        fde: &FormatDescriptionEvent<'static>,
        number: u8,
        data: &[u8],
    ) -> Result<Option<ChangeBatch>> {
        if number == TRUNCATE {
            let table = TableNo(table_id(data) as u32);
            if self.skipped.contains(&table) {
                return Ok(None);
            }
            let finished = self.switch_batch(table, false);
            if let Some(batch) = &mut self.batch {
                batch.ops.push(ChangeOp::Truncate);
            }
            return Ok(finished);
        }
        if row_event_kind(number) == RowEventKind::Map {
            self.register_table_map(fde, data)?;
            return Ok(None);
        }
        let plain;
        let (number, data) = match number {
            166..=171 => {
                plain = decompress_event(number, data)?;
                (plain.0, plain.1.as_slice())
            }
            _ => (number, data),
        };
        let id = table_id(data);
        let Some(table) = self.maps.get(&id).map(|mapped| mapped.table) else {
            let what = "a rows event in the binlog has no preceding table map event";
            return Err(Error::permanent(Code::SourceFailed, what));
        };
        if self.skipped.contains(&table) {
            return Ok(None);
        }
        let unchecked = data
            .get(6)
            .is_some_and(|flags| flags & NO_FOREIGN_KEY_CHECKS != 0);
        let finished = self.switch_batch(table, unchecked);
        let rows = parse_rows_event(fde, number, data)?;
        self.decoder(table)?;
        let (Some(mapped), Some(batch)) = (self.maps.get(&id), &mut self.batch) else {
            return Ok(finished);
        };
        if let Some(decoder) = self.decoders.get_mut(&table) {
            decoder.decode(&mapped.map, &rows, batch)?;
        }
        Ok(finished)
    }

    /// Returns the pending batch, unless it is empty.
    pub fn finish(&mut self) -> Option<ChangeBatch> {
        let batch = self.batch.take();
        batch.filter(|batch| !batch.ops.is_empty())
    }

    fn switch_batch(&mut self, table: TableNo, unchecked: bool) -> Option<ChangeBatch> {
        let can_extend = |batch: &ChangeBatch| {
            (batch.table, batch.unchecked) == (table, unchecked)
                && batch.rows.bytes() < limits::BATCH_BYTES
        };
        if self.batch.as_ref().is_some_and(can_extend) {
            return None;
        }
        let finished = self.finish();
        self.batch = Some(ChangeBatch {
            unchecked,
            ..self.empty(table)
        });
        finished
    }

    pub fn empty(&self, table: TableNo) -> ChangeBatch {
        let columns = self.tables[table.0 as usize].source.copied_columns();
        ChangeBatch {
            table,
            ops: Vec::new(),
            rows: RowBatch::new(columns.count()),
            old_is_key: false,
            unchanged: Vec::new(),
            unknown: Vec::new(),
            unchecked: false,
        }
    }

    /// Returns the source table's name, for messages.
    pub fn name(&self, table: TableNo) -> String {
        let table = self.tables.get(table.0 as usize);
        table.map_or_else(String::new, |table| table.source.name.clone())
    }

    /// Returns the definition of the source table.
    pub fn source(&self, table: TableNo) -> TableSchema {
        self.tables[table.0 as usize].source.clone()
    }

    fn register_table_map(
        &mut self,
        fde: &FormatDescriptionEvent<'static>,
        data: &[u8],
    ) -> Result<()> {
        let id = table_id(data);
        if self.maps.get(&id).is_some_and(|mapped| mapped.raw == data) {
            return Ok(());
        }
        let named = table_map_names(data);
        let Some(table) = named.and_then(|(database, table)| self.names.find(database, table))
        else {
            return Ok(());
        };
        let number = EventType::TABLE_MAP_EVENT as u8;
        let ctx = BinlogCtx::new(19 + data.len(), fde, number);
        let map: TableMapEvent<'_> = ParseBuf(data)
            .parse(ctx)
            .map_err(|error| parse_error(&error))?;
        let mapped = ParsedTableMap {
            raw: data.to_vec(),
            table,
            map: map.into_owned(),
        };
        self.maps.insert(id, mapped);
        Ok(())
    }
}

fn parse_error(error: &std::io::Error) -> Error {
    let what = format!("cannot parse a binlog event: {error}");
    Error::permanent(Code::SourceFailed, what)
}

fn parse_rows_event<'a>(
    fde: &'a FormatDescriptionEvent<'static>,
    number: u8,
    data: &'a [u8],
) -> Result<RowsEventData<'a>> {
    let ctx = BinlogCtx::new(19 + data.len(), fde, number);
    let mut data = ParseBuf(data);
    let parsed = match number {
        23 => data
            .parse::<WriteRowsEventV1<'_>>(ctx)
            .map(RowsEventData::WriteRowsEventV1),
        24 => data
            .parse::<UpdateRowsEventV1<'_>>(ctx)
            .map(RowsEventData::UpdateRowsEventV1),
        25 => data
            .parse::<DeleteRowsEventV1<'_>>(ctx)
            .map(RowsEventData::DeleteRowsEventV1),
        30 => data
            .parse::<WriteRowsEvent<'_>>(ctx)
            .map(RowsEventData::WriteRowsEvent),
        31 => data
            .parse::<UpdateRowsEvent<'_>>(ctx)
            .map(RowsEventData::UpdateRowsEvent),
        32 => data
            .parse::<DeleteRowsEvent<'_>>(ctx)
            .map(RowsEventData::DeleteRowsEvent),
        39 => data
            .parse::<PartialUpdateRowsEvent<'_>>(ctx)
            .map(RowsEventData::PartialUpdateRowsEvent),
        _ => {
            let what = format!("binlog rows events of type {number} are not supported");
            return Err(Error::permanent(Code::NotBuilt, what));
        }
    };
    parsed.map_err(|error| parse_error(&error))
}
