//! Decodes rows events into changes of a planned table. Every table map is validated against the
//! catalog definition, and a mismatch is an error that names the table.
//!
//! Rows of MariaDB's system-versioned tables end with `ROW START` and `ROW END` columns. The binlog
//! contains history rows, and records a DELETE as an UPDATE of `ROW END`. Only current rows, whose
//! `ROW END` has the maximum value, are replicated.

use common::base::error_code::Code;
use common::base::id::TableNo;
use common::base::remedy::{Action, Remedy};
use common::cdc::{ChangeBatch, ChangeOp};
use common::plan::TablePlan;
use common::row::batch::RowBatch;
use common::schema::history::{Layout, TableHistory};
use common::schema::{Column, GeneratedExpression, Index, TableSchema};
use connector_base::{Error, Result};
use mysql_async::binlog::events::{RowsEventData, TableMapEvent};
use mysql_common::proto::MySerialize;

use super::layouts::LayoutProjection;
use super::value::{BinlogColumnDecoder, BinlogEncoding, LONGLONG, TIMESTAMP2};
use crate::cdc::binlog::table_map::TableMap;

/// A decoder for the rows events of one table; see [`RowDecoder::decode`].
pub struct RowDecoder {
    table_no: TableNo,
    table: String,
    mariadb: bool,
    /// Whether the table uses MariaDB system versioning, which adds two columns that the catalog
    /// does not show.
    versioned: bool,
    /// The column definitions on the source.
    columns: Vec<Column>,
    /// One decoder per column, in table order. `None` marks a generated column, which is not
    /// copied.
    decoders: Vec<Option<BinlogColumnDecoder>>,
    /// The number of hidden hash columns. MariaDB adds one for each unique key that is too long for
    /// a B-tree index.
    hash_columns: usize,
    /// The last validated table map. It is cached because a table map precedes every rows event and
    /// rarely changes.
    map: Vec<u8>,
    next_map: Vec<u8>,
    layout: Vec<BinlogEncoding>,
    /// The index of the `ROW END` column of a system-versioned table.
    row_end: Option<usize>,
    /// A scratch buffer for value conversion.
    scratch: Vec<u8>,
    /// Set if `columns` is an earlier layout.
    projection: Option<LayoutProjection>,
}

/// The table option that marks a system-versioned table in `SHOW CREATE TABLE`.
const VERSIONED: &str = "WITH SYSTEM VERSIONING";

/// One flag per table map column that indicates whether a row image includes the column.
type PresentColumns = Vec<bool>;

impl RowDecoder {
    pub fn new(table: &TablePlan, no: TableNo, mariadb: bool) -> Result<RowDecoder> {
        let name = table.source.full_name();
        let source = &table.source;
        let is_hash = |index: &&Index| {
            let native = index.native.as_deref().unwrap_or_default();
            index.unique && native.contains(" USING HASH")
        };
        let columns = source.columns.iter();
        let own = source_columns(source);
        let cell = |column: &Column| match column.generated {
            Some(_) => Ok(None),
            None => BinlogColumnDecoder::new(source, column, table.form).map(Some),
        };
        Ok(RowDecoder {
            table_no: no,
            mariadb,
            versioned: mariadb && source.native_options.contains(VERSIONED),
            decoders: columns.map(cell).collect::<Result<_>>()?,
            hash_columns: source.indexes.iter().filter(is_hash).count(),
            table: name,
            map: Vec::new(),
            next_map: Vec::new(),
            layout: Vec::new(),
            row_end: own.iter().position(is_row_end),
            columns: own,
            scratch: Vec::new(),
            projection: None,
        })
    }

    /// Makes the decoder read rows of an earlier layout. If they cannot be projected onto the plan,
    /// no table map fits.
    pub(super) fn use_layout(
        &mut self,
        plan: &TablePlan,
        history: &TableHistory,
        layout: &Layout,
    ) -> Result<()> {
        self.columns.clear();
        self.decoders.clear();
        let Some(projection) = LayoutProjection::new(plan, history, layout) else {
            return Ok(());
        };
        for (index, (_, column)) in layout.columns.iter().enumerate() {
            let is_decoded = projection.decoded.contains(&index);
            let decoder =
                is_decoded.then(|| BinlogColumnDecoder::new(&plan.source, column, plan.form));
            self.decoders.push(decoder.transpose()?);
            self.columns.push(column.clone());
        }
        // A layout does not list the indexes.
        self.hash_columns = if self.mariadb { usize::MAX } else { 0 };
        self.projection = Some(projection);
        Ok(())
    }

    /// Appends the event's changes to `batch`, which must belong to this table. After an error, the
    /// batch may contain a partial row.
    pub fn decode(
        &mut self,
        map: &TableMapEvent<'_>,
        rows: &RowsEventData<'_>,
        batch: &mut ChangeBatch,
    ) -> Result<()> {
        let Some(projection) = self.projection.take() else {
            return self.decode_rows(map, rows, batch);
        };
        let empty = RowBatch::new(projection.decoded.len());
        let projected = std::mem::replace(&mut batch.rows, empty);
        let result = self.decode_rows(map, rows, batch);
        let decoded = std::mem::replace(&mut batch.rows, projected);
        projection.append(&decoded, &mut batch.rows);
        self.projection = Some(projection);
        result
    }

    fn decode_rows(
        &mut self,
        map: &TableMapEvent<'_>,
        rows: &RowsEventData<'_>,
        batch: &mut ChangeBatch,
    ) -> Result<()> {
        debug_assert_eq!(batch.table, self.table_no);
        if matches!(rows, RowsEventData::PartialUpdateRowsEvent(_)) {
            return Err(self.partial_image_error(
                "partial JSON updates (binlog_row_value_options must be empty)",
            ));
        }
        self.use_table_map(map)?;
        if rows.num_columns() != self.layout.len() as u64 {
            let what = format!("the logged rows have {} columns", rows.num_columns());
            return Err(self.drift_error(&what));
        }
        let before: Option<PresentColumns> = rows
            .columns_before_image()
            .map(|columns| columns.iter().by_vals().collect());
        let after: Option<PresentColumns> = rows
            .columns_after_image()
            .map(|columns| columns.iter().by_vals().collect());
        for present in before.iter().chain(&after) {
            self.require_full_image(present)?;
        }
        let op = match (&before, &after) {
            (Some(_), Some(_)) => ChangeOp::Update,
            (Some(_), None) => ChangeOp::Delete,
            _ => ChangeOp::Insert,
        };
        let mut data = rows.rows_data();
        while !data.is_empty() {
            if let Some(row_end) = self.row_end {
                self.decode_versioned(row_end, before.as_ref(), after.as_ref(), &mut data, batch)?;
                continue;
            }
            for present in before.iter().chain(&after) {
                self.decode_image(present, &mut data, batch)?;
            }
            batch.ops.push(op);
        }
        Ok(())
    }

    /// Decodes one change of a system-versioned table into its effect on current rows, ignoring
    /// history rows.
    fn decode_versioned(
        &mut self,
        row_end: usize,
        before: Option<&PresentColumns>,
        after: Option<&PresentColumns>,
        data: &mut &[u8],
        batch: &mut ChangeBatch,
    ) -> Result<()> {
        let mut current = |present: Option<&PresentColumns>| -> Result<Option<&[u8]>> {
            let start = *data;
            let is_current = match present {
                Some(present) => self.is_current(present, row_end, data)?,
                None => false,
            };
            Ok(is_current.then_some(start))
        };
        let (old, new) = (current(before)?, current(after)?);
        let op = match (old, new) {
            (Some(_), Some(_)) => ChangeOp::Update,
            (Some(_), None) => ChangeOp::Delete,
            (None, Some(_)) => ChangeOp::Insert,
            (None, None) => return Ok(()),
        };
        for (present, image) in [(before, old), (after, new)] {
            if let (Some(present), Some(mut image)) = (present, image) {
                self.decode_image(present, &mut image, batch)?;
            }
        }
        batch.ops.push(op);
        Ok(())
    }

    /// Consumes one row image and returns whether it is a current row rather than a history row.
    fn is_current(
        &self,
        present: &PresentColumns,
        row_end: usize,
        data: &mut &[u8],
    ) -> Result<bool> {
        let count = present.iter().filter(|present| **present).count();
        let nulls = data.split_at_checked(count.div_ceil(8));
        let (nulls, rest) = nulls.ok_or_else(|| self.decode_error())?;
        *data = rest;
        let (mut at, mut found) = (0, false);
        for (index, wire) in self.layout.iter().enumerate() {
            if !present[index] {
                continue;
            }
            let is_null = nulls[at / 8] >> (at % 8) & 1 == 1;
            at += 1;
            if is_null {
                continue;
            }
            let raw = wire.take(data).ok_or_else(|| self.decode_error())?;
            if index == row_end {
                // The maximum ROW END: a timestamp in 2038, in 2106 since MariaDB 11.5, or the
                // highest transaction ID.
                found = matches!(raw, [0x7f | 0xff, 0xff, 0xff, 0xff, 0x0f, 0x42, 0x3f])
                    || raw == [0xff; 8];
            }
        }
        Ok(found)
    }

    /// Fails unless the row image includes every copied column. An omitted column would be
    /// indistinguishable from NULL.
    fn require_full_image(&self, present: &PresentColumns) -> Result<()> {
        let is_full = self
            .decoders
            .iter()
            .zip(present)
            .all(|(cell, present)| cell.is_none() || *present);
        if is_full {
            Ok(())
        } else {
            Err(self.partial_image_error("incomplete row images (binlog_row_image must be FULL)"))
        }
    }

    #[inline]
    fn decode_image(
        &mut self,
        present: &PresentColumns,
        data: &mut &[u8],
        batch: &mut ChangeBatch,
    ) -> Result<()> {
        let count = present.iter().filter(|present| **present).count();
        let Some((nulls, rest)) = data.split_at_checked(count.div_ceil(8)) else {
            return Err(self.decode_error());
        };
        *data = rest;
        let mut at = 0;
        for (index, wire) in self.layout.iter().enumerate() {
            if !present[index] {
                continue;
            }
            let is_null = nulls[at / 8] >> (at % 8) & 1 == 1;
            at += 1;
            let cell = self.decoders.get(index).and_then(Option::as_ref);
            if is_null {
                if cell.is_some() {
                    batch.rows.push_null();
                }
                continue;
            }
            let Some(raw) = wire.take(data) else {
                return Err(self.decode_error());
            };
            if let Some(cell) = cell {
                cell.append(wire, raw, &mut self.scratch, &mut batch.rows)?;
            }
        }
        Ok(())
    }

    /// Validates a table map against the planned definition and uses it for subsequent rows.
    fn use_table_map(&mut self, map: &TableMapEvent<'_>) -> Result<()> {
        self.next_map.clear();
        map.serialize(&mut self.next_map);
        if self.next_map == self.map && !self.map.is_empty() {
            return Ok(());
        }
        self.map.clear();
        let layout = self.parse_layout(&self.next_map);
        let (layout, row_end) = layout.map_err(|what| self.drift_error(&what))?;
        (self.layout, self.row_end) = (layout, row_end);
        std::mem::swap(&mut self.map, &mut self.next_map);
        Ok(())
    }

    /// Describes how a table map differs from the planned definition, or returns `None` if it
    /// matches.
    pub fn misfit(&self, map: &[u8]) -> Option<String> {
        self.parse_layout(map).err()
    }

    /// Returns the binlog encoding of each column and the index of the `ROW END` column. The error
    /// describes a mismatch with the planned definition.
    fn parse_layout(
        &self,
        map: &[u8],
    ) -> std::result::Result<(Vec<BinlogEncoding>, Option<usize>), String> {
        if self.columns.is_empty() {
            return Err(
                "rows were written before a schema change that may have modified them".to_owned(),
            );
        }
        let map = TableMap::parse(map).ok_or("the table map event is malformed")?;
        let count = map.types.len();
        let other = || {
            format!(
                "the table has {count} columns, expected {}",
                self.columns.len()
            )
        };
        let (shown, hidden) = map
            .types
            .split_at_checked(self.columns.len())
            .ok_or_else(other)?;
        let (row_end, hidden) = match hidden.strip_prefix(&[TIMESTAMP2; 2]) {
            Some(hidden) if self.versioned => (Some(shown.len() + 1), hidden),
            _ => (self.columns.iter().position(is_row_end), hidden),
        };
        let is_hash = |raw: &u8| *raw == LONGLONG;
        if hidden.len() > self.hash_columns || !hidden.iter().all(is_hash) {
            return Err(other());
        }
        if self.versioned != row_end.is_some() {
            return Err("system versioning was added or removed".to_owned());
        }
        if let Some(what) = map.find_mismatch(&self.columns) {
            return Err(what);
        }
        let mut meta = map.meta;
        let mut layout = Vec::with_capacity(count);
        for (index, raw) in map.types.iter().enumerate() {
            let wire = BinlogEncoding::read(*raw, &mut meta);
            let unknown = || format!("column {} has the unknown type code {raw}", index + 1);
            let wire = wire.ok_or_else(unknown)?;
            let cell = self.decoders.get(index).and_then(Option::as_ref);
            layout.push(cell.map_or(Ok(wire), |cell| cell.fit(wire))?);
        }
        Ok((layout, row_end))
    }

    fn drift_error(&self, what: &str) -> Error {
        let what = format!(
            "table {} had a different definition when this part of the source binlog was \
             written: {what}",
            self.table
        );
        Error::permanent(Code::SchemaDrift, what)
    }

    fn partial_image_error(&self, what: &str) -> Error {
        let what = format!(
            "cannot replicate table {}: the source binlog contains {what}",
            self.table
        );
        let mut error = Error::permanent(Code::LogUnusable, what);
        error.failure.fixes = vec!["SET GLOBAL binlog_row_image = FULL".to_owned()];
        if !self.mariadb {
            let fix = "SET GLOBAL binlog_row_value_options = ''";
            error.failure.fixes.push(fix.to_owned());
        }
        // Rows that are already logged remain incomplete, so the table must be synced.
        let resume = Remedy::step("make sure that no session overrides these settings")
            .then(Action::Resume)
            .effect("syncs this table");
        error.failure = error.failure.remedy(resume);
        error.failure.table = Some(self.table.clone());
        error
    }

    fn decode_error(&self) -> Error {
        let what = format!(
            "cannot decode rows of table {} in the source binlog",
            self.table
        );
        Error::permanent(Code::SourceFailed, what)
    }
}

/// Returns the table's columns with generation expressions restored from the native DDL. A
/// cross-engine plan treats generated columns as ordinary columns.
pub(crate) fn source_columns(table: &TableSchema) -> Vec<Column> {
    let mut columns = table.columns.clone();
    for column in &mut columns {
        let name = format!("`{}` ", column.name.replace('`', "``"));
        let mut lines = table.native_ddl.iter().flat_map(|text| text.lines());
        let line = lines.find(|line| line.trim_start().starts_with(&name));
        let by = line.and_then(|line| line.split_once(" GENERATED ALWAYS AS "));
        if let (None, Some((_, by))) = (&column.generated, by) {
            let expression = if by.starts_with("ROW END") {
                "ROW END"
            } else {
                by
            };
            column.generated = Some(GeneratedExpression {
                stored: by.contains(" STORED"),
                expression: expression.to_owned(),
            });
        }
    }
    columns
}

fn is_row_end(column: &Column) -> bool {
    let generated = column.generated.as_ref();
    generated.is_some_and(|by| by.expression.eq_ignore_ascii_case("ROW END"))
}
