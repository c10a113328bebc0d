//! Rows of a row event as changes of a plan's table. Trusts nothing of the log that it can compare
//! with the catalogue: a table that is another one there is an error by name.
//!
//! MariaDB's system-versioned tables: their rows end with two moments between which the row was, or is,
//! true. The log has history as rows of its own and a DELETE as an UPDATE of the second moment; only
//! current rows, whose second moment is the last there can be, are the table's.

use common::change::{ChangeBatch, Op};
use common::code::Code;
use common::id::TableNo;
use common::plan::TablePlan;
use common::remedy::{Action, Remedy};
use common::schema::{Column, Generated, Index, TableSchema};
use mysql_async::binlog::events::{RowsEventData, TableMapEvent};
use mysql_common::proto::MySerialize;

use super::map::TableMap;
use super::value::{Cell, LONGLONG, TIMESTAMP2, Wire};
use crate::connector::{Error, Result};

/// Decodes the rows of one table; see [`RowDecoder::decode`].
pub struct RowDecoder {
    no: TableNo,
    table: String,
    mariadb: bool,
    /// MariaDB's system versioning, with two columns that the catalogue doesn't show.
    versioned: bool,
    /// As the source has them.
    columns: Vec<Column>,
    /// By the table's columns, in order; None = generated, not copied.
    cells: Vec<Option<Cell>>,
    /// MariaDB keeps a hidden column for each unique key that is too long for its index.
    hashes: usize,
    /// The last table map, and what it says: it comes before every row event, mostly the same.
    map: Vec<u8>,
    next_map: Vec<u8>,
    layout: Vec<Wire>,
    /// Where a system-versioned table keeps until when a row was true.
    row_end: Option<usize>,
    /// Room for what is made in steps.
    spare: Vec<u8>,
}

/// As `SHOW CREATE TABLE` writes it among the table's options.
const VERSIONED: &str = "WITH SYSTEM VERSIONING";

/// Which columns an image holds, by position in the table map.
type Present = Vec<bool>;

impl RowDecoder {
    pub fn new(table: &TablePlan, no: TableNo, mariadb: bool) -> Result<RowDecoder> {
        let name = table.source.full_name();
        let source = &table.source;
        let is_hash = |index: &&Index| {
            let native = index.native.as_deref().unwrap_or_default();
            index.unique && native.contains(" USING HASH")
        };
        let columns = source.columns.iter();
        let own = own_columns(source);
        let cell = |column: &Column| match column.generated {
            Some(_) => Ok(None),
            None => Cell::new(&name, column, table.form).map(Some),
        };
        Ok(RowDecoder {
            no,
            mariadb,
            versioned: mariadb && source.native_options.contains(VERSIONED),
            cells: columns.map(cell).collect::<Result<_>>()?,
            hashes: source.indexes.iter().filter(is_hash).count(),
            table: name,
            map: Vec::new(),
            next_map: Vec::new(),
            layout: Vec::new(),
            row_end: own.iter().position(is_row_end),
            columns: own,
            spare: Vec::new(),
        })
    }

    /// Appends the event's changes to `batch`, which is of this table. After an error the batch
    /// may hold part of a row.
    pub fn decode(
        &mut self,
        map: &TableMapEvent<'_>,
        rows: &RowsEventData<'_>,
        batch: &mut ChangeBatch,
    ) -> Result<()> {
        debug_assert_eq!(batch.table, self.no);
        if matches!(rows, RowsEventData::PartialUpdateRowsEvent(_)) {
            return Err(self.partial("partial JSON updates (binlog_row_value_options must be empty)"));
        }
        self.learn(map)?;
        if rows.num_columns() != self.layout.len() as u64 {
            let what = format!("the logged rows have {} columns", rows.num_columns());
            return Err(self.drifted(&what));
        }
        let before: Option<Present> = rows
            .columns_before_image()
            .map(|columns| columns.iter().by_vals().collect());
        let after: Option<Present> = rows
            .columns_after_image()
            .map(|columns| columns.iter().by_vals().collect());
        for present in before.iter().chain(&after) {
            self.check_whole(present)?;
        }
        let op = match (&before, &after) {
            (Some(_), Some(_)) => Op::Update,
            (Some(_), None) => Op::Delete,
            _ => Op::Insert,
        };
        let mut data = rows.rows_data();
        while !data.is_empty() {
            if let Some(place) = self.row_end {
                self.versioned(place, before.as_ref(), after.as_ref(), &mut data, batch)?;
                continue;
            }
            for present in before.iter().chain(&after) {
                self.row(present, &mut data, batch)?;
            }
            batch.ops.push(op);
        }
        Ok(())
    }

    /// Takes one change of a system-versioned table: what it means for the current rows.
    fn versioned(
        &mut self,
        row_end: usize,
        before: Option<&Present>,
        after: Option<&Present>,
        data: &mut &[u8],
        batch: &mut ChangeBatch,
    ) -> Result<()> {
        let mut current = |present: Option<&Present>| -> Result<Option<&[u8]>> {
            let start = *data;
            let is_current = match present {
                Some(present) => self.is_current(present, row_end, data)?,
                None => false,
            };
            Ok(is_current.then_some(start))
        };
        let (old, new) = (current(before)?, current(after)?);
        let op = match (old, new) {
            (Some(_), Some(_)) => Op::Update,
            (Some(_), None) => Op::Delete,
            (None, Some(_)) => Op::Insert,
            (None, None) => return Ok(()),
        };
        for (present, image) in [(before, old), (after, new)] {
            if let (Some(present), Some(mut image)) = (present, image) {
                self.row(present, &mut image, batch)?;
            }
        }
        batch.ops.push(op);
        Ok(())
    }

    /// Passes over one image.
    fn is_current(&self, present: &Present, row_end: usize, data: &mut &[u8]) -> Result<bool> {
        let count = present.iter().filter(|present| **present).count();
        let nulls = data.split_at_checked(count.div_ceil(8));
        let (nulls, rest) = nulls.ok_or_else(|| self.damaged())?;
        *data = rest;
        let (mut at, mut found) = (0, false);
        for (place, wire) in self.layout.iter().enumerate() {
            if !present[place] {
                continue;
            }
            let is_null = nulls[at / 8] >> (at % 8) & 1 == 1;
            at += 1;
            if is_null {
                continue;
            }
            let raw = wire.take(data).ok_or_else(|| self.damaged())?;
            if place == row_end {
                // A moment up to 2038 or (MariaDB 11.5) 2106, or a transaction.
                found = matches!(raw, [0x7f | 0xff, 0xff, 0xff, 0xff, 0x0f, 0x42, 0x3f])
                    || raw == [0xff; 8];
            }
        }
        Ok(found)
    }

    /// Every copied column must be there: an image that leaves out what didn't change can't be told
    /// from one that holds NULL.
    fn check_whole(&self, present: &Present) -> Result<()> {
        let whole = self
            .cells
            .iter()
            .zip(present)
            .all(|(cell, present)| cell.is_none() || *present);
        if whole {
            Ok(())
        } else {
            Err(self.partial("incomplete row images (binlog_row_image must be FULL)"))
        }
    }

    #[inline]
    fn row(&mut self, present: &Present, data: &mut &[u8], batch: &mut ChangeBatch) -> Result<()> {
        let count = present.iter().filter(|present| **present).count();
        let Some((nulls, rest)) = data.split_at_checked(count.div_ceil(8)) else {
            return Err(self.damaged());
        };
        *data = rest;
        let mut at = 0;
        for (place, wire) in self.layout.iter().enumerate() {
            if !present[place] {
                continue;
            }
            let is_null = nulls[at / 8] >> (at % 8) & 1 == 1;
            at += 1;
            let cell = self.cells.get(place).and_then(Option::as_ref);
            if is_null {
                if cell.is_some() {
                    batch.rows.push_null();
                }
                continue;
            }
            let Some(raw) = wire.take(data) else {
                return Err(self.damaged());
            };
            if let Some(cell) = cell {
                cell.append(wire, raw, &mut self.spare, &mut batch.rows)?;
            }
        }
        Ok(())
    }

    /// Takes a table map for the rows that follow, if it fits the definition in use.
    fn learn(&mut self, map: &TableMapEvent<'_>) -> Result<()> {
        self.next_map.clear();
        map.serialize(&mut self.next_map);
        if self.next_map == self.map && !self.map.is_empty() {
            return Ok(());
        }
        self.map.clear();
        let layout = self.layout(&self.next_map);
        let (layout, row_end) = layout.map_err(|what| self.drifted(&what))?;
        (self.layout, self.row_end) = (layout, row_end);
        std::mem::swap(&mut self.map, &mut self.next_map);
        Ok(())
    }

    /// What a table map says that isn't so in the definition in use.
    pub fn misfit(&self, map: &[u8]) -> Option<String> {
        self.layout(map).err()
    }

    /// How each column is stored, and which one says until when a row was true; else what doesn't
    /// fit the definition in use.
    fn layout(&self, map: &[u8]) -> std::result::Result<(Vec<Wire>, Option<usize>), String> {
        let map = TableMap::read(map).ok_or("the table map event is malformed")?;
        let count = map.types.len();
        let other = || format!("the table has {count} columns, expected {}", self.columns.len());
        let (shown, hidden) = map
            .types
            .split_at_checked(self.columns.len())
            .ok_or_else(other)?;
        let (row_end, hidden) = match hidden.strip_prefix(&[TIMESTAMP2; 2]) {
            Some(hidden) if self.versioned => (Some(shown.len() + 1), hidden),
            _ => (self.columns.iter().position(is_row_end), hidden),
        };
        let is_hash = |raw: &u8| *raw == LONGLONG;
        if hidden.len() > self.hashes || !hidden.iter().all(is_hash) {
            return Err(other());
        }
        if self.versioned != row_end.is_some() {
            return Err("system versioning was added or removed".to_owned());
        }
        if let Some(what) = map.contradicts(&self.columns) {
            return Err(what);
        }
        let mut meta = map.meta;
        let mut layout = Vec::with_capacity(count);
        for (place, raw) in map.types.iter().enumerate() {
            let wire = Wire::read(*raw, &mut meta);
            let unknown = || format!("column {} has the unknown type code {raw}", place + 1);
            let wire = wire.ok_or_else(unknown)?;
            let cell = self.cells.get(place).and_then(Option::as_ref);
            layout.push(cell.map_or(Ok(wire), |cell| cell.fit(wire))?);
        }
        Ok((layout, row_end))
    }

    fn drifted(&self, what: &str) -> Error {
        let what = format!(
            "table {} had a different definition when this part of the source binlog was \
             written: {what}",
            self.table
        );
        Error::permanent(Code::SchemaDrift, what)
    }

    fn partial(&self, what: &str) -> Error {
        let what = format!("cannot replicate table {}: the source binlog contains {what}", self.table);
        let mut error = Error::permanent(Code::LogUnusable, what);
        error.failure.fixes = vec!["SET GLOBAL binlog_row_image = FULL".to_owned()];
        if !self.mariadb {
            let fix = "SET GLOBAL binlog_row_value_options = ''";
            error.failure.fixes.push(fix.to_owned());
        }
        // The log holds these rows so for ever.
        let resume = Remedy::step("make sure that no session overrides these settings")
            .then(Action::Resume)
            .effect("reloads this table");
        error.failure = error.failure.remedy(resume);
        error.failure.table = Some(self.table.clone());
        error
    }

    fn damaged(&self) -> Error {
        let what = format!(
            "cannot decode rows of table {} in the source binlog",
            self.table
        );
        Error::permanent(Code::SourceFailed, what)
    }
}

/// Generated columns are planned as ordinary ones to another engine: the table's own text has them.
fn own_columns(table: &TableSchema) -> Vec<Column> {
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
            column.generated = Some(Generated {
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
