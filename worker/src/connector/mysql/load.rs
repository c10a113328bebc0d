//! Bulk loading into a MySQL or MariaDB target.
//!
//! Rows are sent with MariaDB's bulk protocol if possible, and otherwise with `LOAD DATA LOCAL`
//! from memory. Multi-row `INSERT` is used if `local_infile` is off or rows are long, where it
//! needs two thirds of the server CPU time.
//!
//! The server must store every row unchanged. [`Guard`] rejects values that would change silently,
//! and a warning fails the load. The only expected warning is for an invalid `ENUM` value (index 0,
//! left by non-strict mode), which is preserved. The warning count must equal the number of those
//! values.

mod bulk;
mod literal;

use std::sync::Arc;

use common::code::{Code, ErrorClass, Failure, ServerCode};
use common::limits;
use common::schema::{CellForm, Column, TableSchema};
use common::value::RowBatch;

pub use self::bulk::Bulk;
use self::bulk::Sent;
use self::literal::{literal, literal_bytes};
use super::error::{DATA_TRUNCATED, DUPLICATE_KEY, Failed};
use super::guard::{self, Guard};
use super::infile;
use super::quote::{database_of, hex, ident, table_name, text};
use super::session::{Done, SQL_MODE, SQL_MODE_LAX, Session};
use super::types::{self, Kind, Store};
use crate::connector::{Error, Result};

/// Target size of one `INSERT` statement in bytes. A single long row can exceed it.
const INSERT_BYTES: usize = 1 << 20;
/// Average row size at which `INSERT` is used instead of `LOAD DATA`.
const INSERT_ROW_BYTES: usize = 2 << 10;
/// Maximum size of a batch for which `INSERT` is preferred, because the statement is a second copy
/// in memory.
const INSERT_BATCH_BYTES_MAX: usize = 2 * limits::BATCH_BYTES;
/// Maximum number of characters of a value shown in an error message.
const SHOWN_CHARS: usize = 60;
/// The highest warning count that the server can report.
const WARNINGS_MAX: u64 = u16::MAX as u64;

/// A target column with the rules for checking and sending its values.
pub struct Field {
    name: String,
    kind: Kind,
    store: Store,
    sent: Sent,
    guard: Guard,
    /// Whether the column is an `ENUM` that is loaded by index instead of by label.
    numbered_enum: bool,
    in_key: bool,
}

/// The statements and column rules for loading one table.
pub struct Load {
    table: String,
    infile: String,
    insert: String,
    /// A query that returns one row for each trigger on the table.
    triggers: String,
    fields: Vec<Field>,
    /// Whether rows are native and the table has generated columns. Rounding notes are then
    /// harmless: they come from generated values, which equal those on the source.
    computes: bool,
}

fn field(column: &Column, table: &TableSchema, form: CellForm) -> Field {
    let native = column.native_type.trim().to_ascii_lowercase();
    let kind = types::kind(&column.native_type);
    Field {
        name: column.name.clone(),
        kind,
        store: types::store(column, form),
        sent: Sent::of(&native, kind),
        guard: match form {
            CellForm::Canonical => guard::of(column),
            CellForm::Native => Guard::None,
        },
        numbered_enum: form == CellForm::Native && native.starts_with("enum"),
        in_key: table.primary_key.contains(&column.name),
    }
}

/// Switches the session to non-strict SQL mode or back. `ENUM` index 0 can be stored only in
/// non-strict mode, with a warning.
pub async fn set_lax(session: &mut Session, lax: bool) -> Result<()> {
    let mode = if lax { SQL_MODE_LAX } else { SQL_MODE };
    let set = format!("SET SESSION sql_mode = '{mode}'");
    session.run(&set).await?;
    Ok(())
}

impl Load {
    pub fn new(database: &str, table: &TableSchema, form: CellForm) -> Load {
        let columns: Vec<&Column> = table.copied_columns().collect();
        let target = table_name(database, table);
        let fields: Vec<Field> = columns.iter().map(|c| field(c, table, form)).collect();
        // With a SET clause, MariaDB 10.11 replaces an explicit 0 in an AUTO_INCREMENT column with
        // the next value, unless that column is also assigned in the SET clause.
        let any_set = fields.iter().any(|field| field.store != Store::Direct);
        let (mut into, mut sets) = (Vec::new(), Vec::new());
        for (at, (column, field)) in columns.iter().zip(&fields).enumerate() {
            match field.store {
                Store::Direct if any_set && column.auto_increment => {
                    into.push(format!("@v{at}"));
                    sets.push(format!("{} = @v{at}", ident(&column.name)));
                }
                Store::Direct => into.push(ident(&column.name)),
                Store::Through(before, after) => {
                    into.push(format!("@v{at}"));
                    sets.push(format!("{} = {before}@v{at}{after}", ident(&column.name)));
                }
            }
        }
        let set = if sets.is_empty() {
            String::new()
        } else {
            format!(" SET {}", sets.join(", "))
        };
        let names: Vec<String> = columns.iter().map(|column| ident(&column.name)).collect();
        Load {
            table: table.full_name(),
            infile: format!(
                "LOAD DATA LOCAL INFILE 'sterna' INTO TABLE {target} {} ({}){set}",
                infile::FORMAT,
                into.join(", ")
            ),
            insert: format!("INSERT INTO {target} ({}) VALUES ", names.join(", ")),
            triggers: format!(
                "SELECT 1 FROM information_schema.triggers WHERE event_object_schema = {} AND event_object_table = {}",
                text(database_of(database, table)),
                text(&table.name)
            ),
            fields,
            computes: form == CellForm::Native && table.columns.len() > columns.len(),
        }
    }

    /// Suppresses rounding notes from generated columns. Call once per load session.
    pub async fn settle(&self, session: &mut Session) -> Result<()> {
        if self.computes {
            session.run("SET SESSION sql_notes = 0").await?;
        }
        Ok(())
    }

    /// Loads the batch, and fails unless every row is stored unchanged.
    pub async fn run(&self, session: &mut Session, batch: RowBatch) -> Result<()> {
        if batch.columns() != self.fields.len() {
            let what = format!(
                "table {}: rows have {} values, expected {}",
                self.table,
                batch.columns(),
                self.fields.len()
            );
            return Err(Error::permanent(Code::Internal, what));
        }
        self.look(&batch)?;
        let strangers = self.strangers(&batch, 0, batch.rows());
        let packet = session.facts.max_allowed_packet;
        let inserts = strangers == 0 && is_for_insert(&batch, packet);
        if session.facts.local_infile && !inserts {
            let batch = Arc::new(batch);
            session.give_infile(infile::stream(Arc::clone(&batch)))?;
            let done = session
                .run_within(&self.infile, limits::TRANSFER_DEADLINE_MS)
                .await;
            let sent = (0, batch.rows());
            return self.check(session, done, strangers, &batch, sent).await;
        }
        if strangers == 0 {
            return self.run_insert(session, &batch).await;
        }
        set_lax(session, true).await?;
        let ran = self.run_insert(session, &batch).await;
        set_lax(session, false).await?;
        ran
    }

    /// Loads a small batch with `INSERT` if possible, and otherwise falls back to [`Load::run`].
    pub async fn run_few(&self, session: &mut Session, batch: RowBatch) -> Result<()> {
        if self.strangers(&batch, 0, batch.rows()) > 0 || batch.columns() != self.fields.len() {
            return self.run(session, batch).await;
        }
        self.look(&batch)?;
        self.run_insert(session, &batch).await
    }

    /// Returns the `column = value` assignment of an `UPDATE` for the copied column at index `at`.
    pub fn assignment(&self, at: usize, cell: Option<&[u8]>) -> Result<String> {
        let Some(field) = self.fields.get(at) else {
            let what = format!("table {} has no copied column with index {at}", self.table);
            return Err(Error::permanent(Code::Internal, what));
        };
        if let Some(why) = cell.and_then(|cell| field.guard.objection(cell)) {
            let what = format!("{}.{} = {}: {why}", self.table, field.name, shown(cell));
            return Err(Error::permanent(Code::ValueChanged, what));
        }
        let mut sql = format!("{} = ", ident(&field.name));
        literal(cell, field, &mut sql);
        Ok(sql)
    }

    /// Fails on the first value that the server would change without a warning.
    fn look(&self, batch: &RowBatch) -> Result<()> {
        if self.fields.iter().all(|field| field.guard == Guard::None) {
            return Ok(());
        }
        for (at, cell) in batch.cells().enumerate() {
            let (row, column) = (at / self.fields.len(), at % self.fields.len());
            let objection = cell.and_then(|cell| self.fields[column].guard.objection(cell));
            if let Some(why) = objection {
                let place = self.place(batch, row, Some(column));
                return Err(Error::permanent(
                    Code::ValueChanged,
                    format!("{place}: {why}"),
                ));
            }
        }
        Ok(())
    }

    /// Counts invalid `ENUM` values (index 0) among (column index, value) pairs.
    pub fn strangers_of(&self, cells: &[(u32, Option<Vec<u8>>)]) -> u64 {
        let is_one = |(at, cell): &&(u32, Option<Vec<u8>>)| {
            let field = self.fields.get(*at as usize);
            field.is_some_and(|field| field.numbered_enum) && cell.as_deref() == Some(b"0")
        };
        cells.iter().filter(is_one).count() as u64
    }

    /// Counts invalid `ENUM` values (index 0) in `rows` rows, starting at row `first`.
    fn strangers(&self, batch: &RowBatch, first: usize, rows: usize) -> u64 {
        if !self.fields.iter().any(|field| field.numbered_enum) {
            return 0;
        }
        let width = self.fields.len();
        let cells = batch.cells().skip(first * width).take(rows * width);
        let is_one = |(at, cell): &(usize, Option<&[u8]>)| {
            self.fields[at % width].numbered_enum && *cell == Some(b"0")
        };
        cells.enumerate().filter(is_one).count() as u64
    }

    async fn run_insert(&self, session: &mut Session, batch: &RowBatch) -> Result<()> {
        let room = session.facts.max_allowed_packet.saturating_sub(1_024);
        let mut cells = batch.cells();
        let mut sql = self.insert.clone().into_bytes();
        let (mut first, mut rows) = (0, 0);
        for left in (0..batch.rows()).rev() {
            sql.extend_from_slice(if rows == 0 { b"(" } else { b", (" });
            for (at, field) in self.fields.iter().enumerate() {
                if at > 0 {
                    sql.extend_from_slice(b", ");
                }
                literal_bytes(cells.next().flatten(), field, &mut sql);
            }
            sql.push(b')');
            rows += 1;
            if sql.len() > room {
                return Err(self.too_long(sql.len(), session.facts.max_allowed_packet));
            }
            if sql.len() >= INSERT_BYTES.min(room / 4) || left == 0 {
                let deadline = limits::TRANSFER_DEADLINE_MS;
                let done = session.run_bytes(&sql, &self.insert, deadline).await;
                let strangers = self.strangers(batch, first, rows);
                self.check(session, done, strangers, batch, (first, rows))
                    .await?;
                sql.truncate(self.insert.len());
                first += rows;
                rows = 0;
            }
        }
        Ok(())
    }

    fn too_long(&self, length: usize, packet: usize) -> Error {
        let what = format!(
            "table {}: a row needs an INSERT statement of {length} bytes, which does not fit \
             in max_allowed_packet ({packet})",
            self.table
        );
        let mut error = Error::permanent(Code::TargetRejected, what);
        error
            .failure
            .fixes
            .push("SET GLOBAL local_infile = ON".to_owned());
        error
    }

    /// Verifies that a statement stored all its rows with only the expected warnings. The error
    /// identifies any changed value. `sent` is the statement's first row index and row count.
    async fn check(
        &self,
        session: &mut Session,
        done: std::result::Result<Done, Failed>,
        strangers: u64,
        batch: &RowBatch,
        sent: (usize, usize),
    ) -> Result<()> {
        let (first, rows) = sent;
        let done = match done {
            Ok(done) => done,
            Err(failed) => return Err(self.refused(failed, batch, first)),
        };
        let expected = strangers.min(WARNINGS_MAX);
        if done.affected == rows as u64 && u64::from(done.warnings) == expected && strangers == 0 {
            return Ok(());
        }
        let warnings = session.rows("SHOW WARNINGS").await?;
        let mut said: Vec<(u16, String)> = warnings
            .into_iter()
            .filter_map(|row| match row.as_slice() {
                [_, Some(number), Some(message)] => Some((number.parse().ok()?, message.clone())),
                _ => None,
            })
            .collect();
        let of_a_stranger = |(number, message): &(u16, String)| {
            let (column, row) = located(message);
            let cell = self.position(column).zip(row).and_then(|(column, row)| {
                let at = (first + row.checked_sub(1)?) * self.fields.len() + column;
                Some((column, batch.cells().nth(at)??))
            });
            *number == DATA_TRUNCATED
                && cell
                    .is_some_and(|(column, cell)| self.fields[column].numbered_enum && cell == b"0")
        };
        said.retain(|warning| !of_a_stranger(warning));
        let all = done.affected == rows as u64 && u64::from(done.warnings) == expected;
        if all && said.is_empty() && strangers < WARNINGS_MAX {
            return Ok(());
        }
        Err(self.changed(&said, done, batch, sent))
    }

    /// Builds the error for values that the server changed or rows that it skipped.
    fn changed(
        &self,
        said: &[(u16, String)],
        done: Done,
        batch: &RowBatch,
        (first, rows): (usize, usize),
    ) -> Error {
        let duplicate = said.iter().find(|(number, _)| *number == DUPLICATE_KEY);
        let code = if duplicate.is_some() {
            Code::TargetRejected
        } else {
            Code::ValueChanged
        };
        let words: Vec<String> = said
            .iter()
            .take(3)
            .map(|(number, message)| format!("{} ({number})", self.named(message, batch, first)))
            .collect();
        let what = format!(
            "table {}: {} of {rows} rows loaded with {} warnings: {}",
            self.table,
            done.affected,
            done.warnings,
            words.join("; ")
        );
        let mut failure = Failure::new(code, what);
        if let Some((number, message)) = duplicate {
            failure = failure.caused_by(ServerCode::Number(u32::from(*number)), message);
        }
        Error::refused(failure)
    }

    /// Adds the table and, if the server identifies it, the offending value to the error of a
    /// rejected statement.
    fn refused(&self, failed: Failed, batch: &RowBatch, first: usize) -> Error {
        let mut error = failed.error;
        if error.class == ErrorClass::Permanent {
            let words = self.named(&error.failure.what, batch, first);
            error.failure.what = format!("table {}: {words}", self.table);
        }
        error
    }

    /// Prefixes a server message with the value and row that it refers to.
    fn named(&self, message: &str, batch: &RowBatch, first: usize) -> String {
        let (column, row) = located(message);
        let Some(row) = row.and_then(|row| row.checked_sub(1)) else {
            return message.to_owned();
        };
        let place = self.place(batch, first + row, self.position(column));
        format!("{place}: {message}")
    }

    fn position(&self, column: Option<&str>) -> Option<usize> {
        let column = column?;
        self.fields.iter().position(|field| field.name == column)
    }

    /// Describes a value and its row for an error message, as in
    /// `table t: c = "value" (row id = "1")`.
    fn place(&self, batch: &RowBatch, row: usize, column: Option<usize>) -> String {
        let width = self.fields.len();
        let cells: Vec<Option<&[u8]>> = batch.cells().skip(row * width).take(width).collect();
        let value = |at: usize| format!("{} = {}", self.fields[at].name, shown(cells[at]));
        let keys: Vec<String> = (0..cells.len())
            .filter(|at| self.fields[*at].in_key && Some(*at) != column)
            .map(value)
            .collect();
        let key = if keys.is_empty() {
            String::new()
        } else {
            format!(" (row {})", keys.join(", "))
        };
        match column.filter(|at| *at < cells.len()) {
            Some(at) => format!("table {}: {}{key}", self.table, value(at)),
            None => format!("table {}{key}", self.table),
        }
    }
}

/// Formats a value for an error message, truncating long values and showing binary data in
/// hexadecimal.
pub fn shown(cell: Option<&[u8]>) -> String {
    let Some(cell) = cell else {
        return "NULL".to_owned();
    };
    match std::str::from_utf8(cell) {
        Ok(text) if text.chars().count() <= SHOWN_CHARS => format!("{text:?}"),
        Ok(text) => format!("{:?}…", text.chars().take(SHOWN_CHARS).collect::<String>()),
        Err(_) => {
            let mut digits = String::new();
            hex(&cell[..cell.len().min(SHOWN_CHARS / 2)], &mut digits);
            format!("X'{digits}'")
        }
    }
}

/// Extracts the column name and one-based row number from a server message such as
/// `… for column 'c' at row 3` or ``… for column `db`.`t`.`c` at row 3``.
fn located(message: &str) -> (Option<&str>, Option<usize>) {
    let Some((before, after)) = message.rsplit_once(" at row ") else {
        return (None, None);
    };
    let digits = after.split(|c: char| !c.is_ascii_digit()).next();
    let row = digits.and_then(|digits| digits.parse().ok());
    let quote = before.chars().last().filter(|c| matches!(c, '\'' | '`'));
    let column = quote.and_then(|quote| {
        let inner = before.strip_suffix(quote)?;
        inner.rsplit_once(quote).map(|(_, name)| name)
    });
    (column, row)
}

/// Returns whether `INSERT` is faster than `LOAD DATA` for this batch and every row is certain to
/// fit in a packet.
fn is_for_insert(batch: &RowBatch, packet: usize) -> bool {
    let average = batch.bytes() / batch.rows().max(1);
    average >= INSERT_ROW_BYTES
        && batch.bytes() < INSERT_BATCH_BYTES_MAX
        && 2 * batch.bytes() + 4_096 < packet
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_message_says_where_it_happened() {
        let told = "Incorrect integer value: 'it's' for column `d`.`t`.`c` at row 12";
        assert_eq!(located(told), (Some("c"), Some(12)));
        let told = "Data truncated for column 'e' at row 1";
        assert_eq!(located(told), (Some("e"), Some(1)));
        assert_eq!(located("Duplicate entry"), (None, None));
    }
}
