//! Bulk loading into a MySQL or MariaDB target.
//!
//! Rows are sent with MariaDB's bulk protocol if possible, and otherwise with `LOAD DATA LOCAL`
//! from memory. Multi-row `INSERT` is used if `local_infile` is off or rows are long, where it
//! needs two thirds of the server CPU time.
//!
//! The server must store every row unchanged. [`CoercionCheck`] rejects values that would change
//! silently, and a warning fails the load. The only expected warning is for an invalid `ENUM` value
//! (index 0, left by non-strict mode), which is preserved. The warning count must equal the number
//! of those values.

mod batch_coalescing;
pub(crate) mod discard_partitions;
pub mod infile_encoder;
mod mariadb_bulk_insert;
pub(crate) mod metadata_tables;
pub(crate) mod partition_writer;
pub(crate) mod prepared_transaction_recovery;
mod silent_coercion_checks;
pub(crate) mod source_checks;

use std::sync::Arc;

use common::base::error_code::{Code, ErrorClass, Failure, ServerCode};
use common::base::limits;
use common::plan::TablePlan;
use common::row::batch::RowBatch;
use common::schema::{CellForm, Column, TableSchema};
use connector_base::{Error, Result};

pub use self::mariadb_bulk_insert::BulkInsert;
use self::mariadb_bulk_insert::BulkParameterType;
use self::silent_coercion_checks::CoercionCheck;
use crate::catalog::type_mapping::{self, LoadConversion, TypeClass};
use crate::connection::quote::{
    database_of, push_binary_literal, quote_ident, scalar_literal, table_name, text_literal,
};
use crate::connection::session::{MysqlSession, SQL_MODE, SQL_MODE_LAX, StatementOutcome};
use crate::error::{
    CHECK_VIOLATED, DATA_TRUNCATED, DUPLICATE_KEY, MysqlError, VIOLATING_ROW_REMEDY,
};

/// Target size of one `INSERT` statement in bytes. A single long row can exceed it.
const INSERT_BYTES: usize = 1 << 20;
/// Average row size at which `INSERT` is used instead of `LOAD DATA`.
const INSERT_ROW_BYTES: usize = 2 << 10;
/// Maximum size of a batch for which `INSERT` is preferred, because the statement is a second copy
/// in memory.
const INSERT_BATCH_BYTES_MAX: usize = 2 * limits::BATCH_BYTES;
/// Maximum number of characters of a value shown in an error message.
const MAX_DISPLAY_CHARS: usize = 60;
/// The highest warning count that the server can report.
const WARNINGS_MAX: u64 = u16::MAX as u64;

/// A target column with the rules for checking and sending its values.
pub struct LoadColumn {
    name: String,
    kind: TypeClass,
    store: LoadConversion,
    parameter_type: BulkParameterType,
    value_check: CoercionCheck,
    /// Whether the column is an `ENUM` that is loaded by index instead of by label.
    numbered_enum: bool,
    in_key: bool,
}

/// The statements and column rules for loading one table.
pub struct MysqlTableLoader {
    table: String,
    infile: String,
    insert: String,
    /// A query that returns one row for each trigger on the table.
    triggers: String,
    fields: Vec<LoadColumn>,
    /// Whether rows are native and the table has generated columns. Rounding notes are then
    /// harmless: they come from generated values, which equal those on the source.
    pub(crate) has_generated_columns: bool,
    /// See [`source_checks::checks_setting`]. Only MariaDB has this setting.
    pub(crate) checks_setting: Option<String>,
}

fn load_column(column: &Column, table: &TableSchema, form: CellForm) -> LoadColumn {
    let native = column.native_type.trim().to_ascii_lowercase();
    let kind = type_mapping::type_class(&column.native_type);
    LoadColumn {
        name: column.name.clone(),
        kind,
        store: type_mapping::load_conversion(column, form),
        parameter_type: BulkParameterType::for_type(&native, kind),
        value_check: match form {
            CellForm::Canonical => silent_coercion_checks::check_for_column(column),
            CellForm::Native => CoercionCheck::None,
        },
        numbered_enum: form == CellForm::Native && native.starts_with("enum"),
        in_key: table.primary_key.contains(&column.name),
    }
}

/// Switches the session to non-strict SQL mode or back. `ENUM` index 0 can be stored only in
/// non-strict mode, with a warning.
async fn set_non_strict(session: &mut MysqlSession, lax: bool) -> Result<()> {
    let mode = if lax { SQL_MODE_LAX } else { SQL_MODE };
    let set = format!("SET SESSION sql_mode = '{mode}'");
    session.run(&set).await?;
    Ok(())
}

impl MysqlTableLoader {
    /// Returns a loader of rows that end with values of `target_only` in native form.
    pub fn new(database: &str, plan: &TablePlan, target_only: &[Column]) -> MysqlTableLoader {
        let (table, form) = (&plan.target, plan.form);
        let columns: Vec<&Column> = table.copied_columns().chain(target_only).collect();
        let target = table_name(database, table);
        let copied = table.copied_columns().map(|c| load_column(c, table, form));
        let native = |column| load_column(column, table, CellForm::Native);
        let fields: Vec<LoadColumn> = copied.chain(target_only.iter().map(native)).collect();
        // With a SET clause, MariaDB 10.11 replaces an explicit 0 in an AUTO_INCREMENT column with
        // the next value, unless that column is also assigned in the SET clause.
        let any_set = fields
            .iter()
            .any(|field| field.store != LoadConversion::Direct);
        let (mut into, mut sets) = (Vec::new(), Vec::new());
        for (at, (column, field)) in columns.iter().zip(&fields).enumerate() {
            match field.store {
                LoadConversion::Direct if any_set && column.auto_increment => {
                    into.push(format!("@v{at}"));
                    sets.push(format!("{} = @v{at}", quote_ident(&column.name)));
                }
                LoadConversion::Direct => into.push(quote_ident(&column.name)),
                LoadConversion::Wrapped(before, after) => {
                    into.push(format!("@v{at}"));
                    sets.push(format!(
                        "{} = {before}@v{at}{after}",
                        quote_ident(&column.name)
                    ));
                }
            }
        }
        let set = if sets.is_empty() {
            String::new()
        } else {
            format!(" SET {}", sets.join(", "))
        };
        let names: Vec<String> = columns
            .iter()
            .map(|column| quote_ident(&column.name))
            .collect();
        MysqlTableLoader {
            table: table.full_name(),
            infile: format!(
                "LOAD DATA LOCAL INFILE 'sterna' INTO TABLE {target} {} ({}){set}",
                infile_encoder::FORMAT,
                into.join(", ")
            ),
            insert: format!("INSERT INTO {target} ({}) VALUES ", names.join(", ")),
            triggers: format!(
                "SELECT 1 FROM information_schema.triggers WHERE event_object_schema = {} AND event_object_table = {}",
                text_literal(database_of(database, table)),
                text_literal(&table.name)
            ),
            fields,
            has_generated_columns: form == CellForm::Native
                && table.columns.len() + target_only.len() > columns.len(),
            checks_setting: source_checks::checks_setting(database, plan),
        }
    }

    /// Suppresses rounding notes from generated columns, and the source's CHECK constraints, until
    /// [`Self::restore_session`].
    pub(crate) async fn configure_session(&self, session: &mut MysqlSession) -> Result<()> {
        if self.has_generated_columns {
            session.run("SET SESSION sql_notes = 0").await?;
        }
        if let Some(setting) = &self.checks_setting
            && session.info.mariadb
        {
            session.run(&format!("SET SESSION {setting}")).await?;
        }
        Ok(())
    }

    /// Enables checks and rounding notes again. In other tables, a note means that a value was changed.
    pub(crate) async fn restore_session(&self, session: &mut MysqlSession) -> Result<()> {
        if self.has_generated_columns {
            session.run("SET SESSION sql_notes = 1").await?;
        }
        if self.checks_setting.is_some() && session.info.mariadb {
            let restore = format!("SET SESSION {}", source_checks::CHECKS_ON);
            session.run(&restore).await?;
        }
        Ok(())
    }

    /// Loads the batch, and fails unless every row is stored unchanged.
    pub(crate) async fn load_batch(
        &self,
        session: &mut MysqlSession,
        batch: RowBatch,
    ) -> Result<()> {
        if batch.columns() != self.fields.len() {
            let what = format!(
                "table {}: rows have {} values, expected {}",
                self.table,
                batch.columns(),
                self.fields.len()
            );
            return Err(Error::permanent(Code::Internal, what));
        }
        self.check_values(&batch)?;
        let invalid_enums = self.count_invalid_enums(&batch, 0, batch.rows());
        let packet = session.info.max_allowed_packet;
        let inserts = invalid_enums == 0 && prefers_insert(&batch, packet);
        if session.info.local_infile && !inserts {
            let batch = Arc::new(batch);
            session.set_infile(infile_encoder::stream(Arc::clone(&batch)))?;
            let done = session
                .run_with_timeout(&self.infile, limits::TRANSFER_DEADLINE_MS)
                .await;
            let sent = (0, batch.rows());
            return self
                .verify_result(session, done, invalid_enums, &batch, sent)
                .await;
        }
        if invalid_enums == 0 {
            return self.run_insert(session, &batch).await;
        }
        set_non_strict(session, true).await?;
        let ran = self.run_insert(session, &batch).await;
        set_non_strict(session, false).await?;
        ran
    }

    /// Loads a small batch with `INSERT` if possible, and otherwise falls back to
    /// [`MysqlTableLoader::load_batch`].
    pub(crate) async fn load_small_batch(
        &self,
        session: &mut MysqlSession,
        batch: RowBatch,
    ) -> Result<()> {
        if self.count_invalid_enums(&batch, 0, batch.rows()) > 0
            || batch.columns() != self.fields.len()
        {
            return self.load_batch(session, batch).await;
        }
        self.check_values(&batch)?;
        self.run_insert(session, &batch).await
    }

    /// Returns whether the batch has invalid `ENUM` values. Fails on the first value that the server
    /// would change without a warning.
    pub(crate) fn needs_non_strict_mode(&self, batch: &RowBatch) -> Result<bool> {
        self.check_values(batch)?;
        Ok(self.count_invalid_enums(batch, 0, batch.rows()) > 0)
    }

    /// Returns the `INSERT` statement for `rows`. Values that are not UTF-8 are in hexadecimal.
    pub(crate) fn insert_text(&self, rows: &[Vec<Option<&[u8]>>]) -> String {
        let (mut sql, mut literal) = (self.insert.clone(), Vec::new());
        for (no, row) in rows.iter().enumerate() {
            sql.push_str(if no > 0 { ",(" } else { "(" });
            for (at, (cell, field)) in row.iter().zip(&self.fields).enumerate() {
                sql.push_str(if at > 0 { "," } else { "" });
                literal.clear();
                push_raw_literal(*cell, field, &mut literal);
                match std::str::from_utf8(&literal) {
                    Ok(text) => sql.push_str(text),
                    Err(_) => push_literal(*cell, field, &mut sql),
                }
            }
            sql.push(')');
        }
        sql
    }

    /// Returns the `column = value` assignment of an `UPDATE` for the copied column at index `at`.
    pub fn assignment(&self, at: usize, cell: Option<&[u8]>) -> Result<String> {
        let Some(field) = self.fields.get(at) else {
            let what = format!("table {} has no copied column with index {at}", self.table);
            return Err(Error::permanent(Code::Internal, what));
        };
        if let Some(why) = cell.and_then(|cell| field.value_check.rejection_reason(cell)) {
            let what = format!(
                "{}.{} = {}: {why}",
                self.table,
                field.name,
                display_value(cell)
            );
            return Err(Error::permanent(Code::ValueChanged, what));
        }
        let mut sql = format!("{} = ", quote_ident(&field.name));
        push_literal(cell, field, &mut sql);
        Ok(sql)
    }

    /// Fails on the first value that the server would change without a warning.
    fn check_values(&self, batch: &RowBatch) -> Result<()> {
        if self
            .fields
            .iter()
            .all(|field| field.value_check == CoercionCheck::None)
        {
            return Ok(());
        }
        for (at, cell) in batch.cells().enumerate() {
            let (row, column) = (at / self.fields.len(), at % self.fields.len());
            let objection =
                cell.and_then(|cell| self.fields[column].value_check.rejection_reason(cell));
            if let Some(why) = objection {
                let value = self.describe_cell(batch, row, Some(column));
                let location = format!("table {}: {value}", self.table);
                return Err(Error::permanent(
                    Code::ValueChanged,
                    format!("{location}: {why}"),
                ));
            }
        }
        Ok(())
    }

    /// Counts invalid `ENUM` values (index 0) among (column index, value) pairs.
    pub(crate) fn invalid_enums_in_cells(&self, cells: &[(u32, Option<Vec<u8>>)]) -> u64 {
        let is_one = |(at, cell): &&(u32, Option<Vec<u8>>)| {
            let field = self.fields.get(*at as usize);
            field.is_some_and(|field| field.numbered_enum) && cell.as_deref() == Some(b"0")
        };
        cells.iter().filter(is_one).count() as u64
    }

    /// Counts invalid `ENUM` values (index 0) in `rows` rows, starting at row `first`.
    fn count_invalid_enums(&self, batch: &RowBatch, first: usize, rows: usize) -> u64 {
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

    async fn run_insert(&self, session: &mut MysqlSession, batch: &RowBatch) -> Result<()> {
        let max_bytes = session.info.max_allowed_packet.saturating_sub(1_024);
        let mut cells = batch.cells();
        let mut sql = self.insert.clone().into_bytes();
        let (mut first, mut rows) = (0, 0);
        for left in (0..batch.rows()).rev() {
            sql.extend_from_slice(if rows == 0 { b"(" } else { b", (" });
            for (at, field) in self.fields.iter().enumerate() {
                if at > 0 {
                    sql.extend_from_slice(b", ");
                }
                push_raw_literal(cells.next().flatten(), field, &mut sql);
            }
            sql.push(b')');
            rows += 1;
            if sql.len() > max_bytes {
                return Err(self.row_too_large_error(sql.len(), session.info.max_allowed_packet));
            }
            if sql.len() >= INSERT_BYTES.min(max_bytes / 4) || left == 0 {
                let deadline = limits::TRANSFER_DEADLINE_MS;
                let done = session.run_bytes(&sql, &self.insert, deadline).await;
                let invalid_enums = self.count_invalid_enums(batch, first, rows);
                self.verify_result(session, done, invalid_enums, batch, (first, rows))
                    .await?;
                sql.truncate(self.insert.len());
                first += rows;
                rows = 0;
            }
        }
        Ok(())
    }

    fn row_too_large_error(&self, length: usize, packet: usize) -> Error {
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
    async fn verify_result(
        &self,
        session: &mut MysqlSession,
        done: std::result::Result<StatementOutcome, MysqlError>,
        invalid_enums: u64,
        batch: &RowBatch,
        sent: (usize, usize),
    ) -> Result<()> {
        let (first, rows) = sent;
        let done = match done {
            Ok(done) => done,
            Err(failed) => return Err(self.rejection_error(failed, batch, first)),
        };
        let expected = invalid_enums.min(WARNINGS_MAX);
        if done.affected == rows as u64
            && u64::from(done.warnings) == expected
            && invalid_enums == 0
        {
            return Ok(());
        }
        let warnings = session.query_rows("SHOW WARNINGS").await?;
        let mut messages: Vec<(u16, String)> = warnings
            .into_iter()
            .filter_map(|row| match row.as_slice() {
                [_, Some(number), Some(message)] => Some((number.parse().ok()?, message.clone())),
                _ => None,
            })
            .collect();
        let is_enum_warning = |(number, message): &(u16, String)| {
            let (column, row) = parse_error_location(message);
            let cell = self
                .column_index(column)
                .zip(row)
                .and_then(|(column, row)| {
                    let at = (first + row.checked_sub(1)?) * self.fields.len() + column;
                    Some((column, batch.cells().nth(at)??))
                });
            *number == DATA_TRUNCATED
                && cell
                    .is_some_and(|(column, cell)| self.fields[column].numbered_enum && cell == b"0")
        };
        messages.retain(|warning| !is_enum_warning(warning));
        let all = done.affected == rows as u64 && u64::from(done.warnings) == expected;
        if all && messages.is_empty() && invalid_enums < WARNINGS_MAX {
            return Ok(());
        }
        Err(self.warnings_error(&messages, done, batch, sent))
    }

    /// Builds the error for values that the server changed or rows that it skipped.
    fn warnings_error(
        &self,
        warnings: &[(u16, String)],
        done: StatementOutcome,
        batch: &RowBatch,
        (first, rows): (usize, usize),
    ) -> Error {
        let duplicate = warnings.iter().find(|(number, _)| *number == DUPLICATE_KEY);
        let code = if duplicate.is_some() {
            Code::TargetRejected
        } else {
            Code::ValueChanged
        };
        let details: Vec<String> = warnings
            .iter()
            .take(3)
            .map(|(number, message)| {
                let location = self.location_prefix(message, batch, first);
                format!("{location}{message} ({number})")
            })
            .collect();
        let what = format!(
            "table {}: the load was not exact (rows loaded: {} of {rows}, warnings: {}): {}",
            self.table,
            done.affected,
            done.warnings,
            details.join("; ")
        );
        let mut failure = Failure::new(code, what);
        if let Some((number, message)) = duplicate {
            failure = failure.caused_by(ServerCode::Number(u32::from(*number)), message);
        }
        if warnings.iter().any(|(number, _)| *number == CHECK_VIOLATED) {
            failure = failure.fix(VIOLATING_ROW_REMEDY);
        }
        Error::refused(failure)
    }

    /// Adds the table and, if the server identifies it, the offending value to the error of a
    /// rejected statement.
    fn rejection_error(&self, failed: MysqlError, batch: &RowBatch, first: usize) -> Error {
        let mut error = failed.error;
        if error.class == ErrorClass::Permanent {
            let location = self.location_prefix(error.server_message(), batch, first);
            error.failure.what = format!("table {}: {location}{}", self.table, error.failure.what);
        }
        error
    }

    /// Returns the value and row that a server message refers to, as a prefix for that message.
    fn location_prefix(&self, message: &str, batch: &RowBatch, first: usize) -> String {
        let (column, row) = parse_error_location(message);
        let Some(row) = row.and_then(|row| row.checked_sub(1)) else {
            return String::new();
        };
        let location = self.describe_cell(batch, first + row, self.column_index(column));
        if location.is_empty() {
            return String::new();
        }
        format!("{location}: ")
    }

    fn column_index(&self, column: Option<&str>) -> Option<usize> {
        let column = column?;
        self.fields.iter().position(|field| field.name == column)
    }

    /// Describes a value and its row for an error message, as in
    /// `c = "value" (row id = "1")`. The result is empty if neither the column nor a key is known.
    fn describe_cell(&self, batch: &RowBatch, row: usize, column: Option<usize>) -> String {
        let width = self.fields.len();
        let cells: Vec<Option<&[u8]>> = batch.cells().skip(row * width).take(width).collect();
        let value = |at: usize| format!("{} = {}", self.fields[at].name, display_value(cells[at]));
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
            Some(at) => format!("{}{key}", value(at)),
            None if keys.is_empty() => String::new(),
            None => format!("row {}", keys.join(", ")),
        }
    }
}

/// Formats a value for an error message, truncating long values and showing binary data in
/// hexadecimal.
pub(crate) fn display_value(cell: Option<&[u8]>) -> String {
    let Some(cell) = cell else {
        return "NULL".to_owned();
    };
    match std::str::from_utf8(cell) {
        Ok(text) if text.chars().count() <= MAX_DISPLAY_CHARS => format!("{text:?}"),
        Ok(text) => format!(
            "{:?}…",
            text.chars().take(MAX_DISPLAY_CHARS).collect::<String>()
        ),
        Err(_) => {
            let digits = hex::encode_upper(&cell[..cell.len().min(MAX_DISPLAY_CHARS / 2)]);
            format!("X'{digits}'")
        }
    }
}

/// Extracts the column name and one-based row number from a server message such as
/// `… for column 'c' at row 3` or ``… for column `db`.`t`.`c` at row 3``.
fn parse_error_location(message: &str) -> (Option<&str>, Option<usize>) {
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
fn prefers_insert(batch: &RowBatch, packet: usize) -> bool {
    let average = batch.bytes() / batch.rows().max(1);
    average >= INSERT_ROW_BYTES
        && batch.bytes() < INSERT_BATCH_BYTES_MAX
        && 2 * batch.bytes() + 4_096 < packet
}

/// Appends a cell as an SQL literal, with text and binary data in hexadecimal.
fn push_literal(cell: Option<&[u8]>, field: &LoadColumn, sql: &mut String) {
    let Some(cell) = cell else {
        sql.push_str("NULL");
        return;
    };
    let (before, after) = match field.store {
        LoadConversion::Direct => ("", ""),
        LoadConversion::Wrapped(before, after) => (before, after),
    };
    sql.push_str(before);
    match field.kind {
        TypeClass::Integer
        | TypeClass::Number
        | TypeClass::Float
        | TypeClass::Bit
        | TypeClass::Temporal => {
            sql.push_str(&scalar_literal(cell));
        }
        TypeClass::Text
        | TypeClass::EnumOrSet
        | TypeClass::Json
        | TypeClass::Binary
        | TypeClass::UuidOrInet => {
            sql.push_str("_binary X'");
            sql.push_str(&hex::encode_upper(cell));
            sql.push('\'');
        }
    }
    sql.push_str(after);
}

/// Appends a cell like [`push_literal`], but writes text and binary data as escaped bytes instead
/// of hexadecimal.
fn push_raw_literal(cell: Option<&[u8]>, field: &LoadColumn, sql: &mut Vec<u8>) {
    let (before, after) = match field.store {
        LoadConversion::Direct => ("", ""),
        LoadConversion::Wrapped(before, after) => (before, after),
    };
    match (cell, field.kind) {
        (
            Some(cell),
            TypeClass::Text
            | TypeClass::EnumOrSet
            | TypeClass::Json
            | TypeClass::Binary
            | TypeClass::UuidOrInet,
        ) => {
            sql.extend_from_slice(before.as_bytes());
            push_binary_literal(cell, sql);
            sql.extend_from_slice(after.as_bytes());
        }
        _ => {
            let mut text = String::new();
            push_literal(cell, field, &mut text);
            sql.extend_from_slice(text.as_bytes());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn extracts_column_and_row_from_server_message() {
        let message = "Incorrect integer value: 'it's' for column `d`.`t`.`c` at row 12";
        assert_eq!(parse_error_location(message), (Some("c"), Some(12)));
        let message = "Data truncated for column 'e' at row 1";
        assert_eq!(parse_error_location(message), (Some("e"), Some(1)));
        assert_eq!(parse_error_location("Duplicate entry"), (None, None));
    }
}
