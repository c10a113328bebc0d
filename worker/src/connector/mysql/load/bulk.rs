//! Rows into MariaDB as the parameters of one prepared INSERT, thousands at a time (`COM_STMT_BULK_EXECUTE`). The
//! server parses no text, which is a fifth of what LOAD DATA costs it, and more the longer the rows are (measured).

use common::value::{Cells, RowBatch};
use mysql_async::{Statement, Value};

use super::{Field, INSERT_BATCH_BYTES_MAX, Load};
use crate::connector::Result;
use crate::connector::days::{calendar_day, time};
use crate::connector::mysql::error::{Failed, NOT_FOR_PREPARED};
use crate::connector::mysql::session::Session;
use crate::connector::mysql::types::{Kind, Store};

/// Cells of one statement. The driver holds each several times, in 32 bytes and more.
const CELLS_MAX: usize = 32 << 10;
/// The most that the protocol adds to a cell.
const CELL_OVERHEAD: usize = 16;

/// As what the cells of a column are sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Sent {
    Signed,
    Unsigned,
    /// A day, with a time of it or without.
    Moment,
    /// As they are, for the server to read.
    Bytes,
}

impl Sent {
    /// By the column's type as DDL spells it, in small letters.
    pub fn of(native_type: &str, kind: Kind) -> Sent {
        let has = |words: [&str; 2]| words.iter().any(|word| native_type.contains(word));
        match kind {
            Kind::Integer if has(["unsigned", "zerofill"]) => Sent::Unsigned,
            Kind::Integer => Sent::Signed,
            Kind::Moment if has(["date", "timestamp"]) => Sent::Moment,
            _ => Sent::Bytes,
        }
    }

    /// None = the cell is no plain value of this sort, as `0000-00-00` is none.
    #[inline]
    fn value(self, cell: &[u8]) -> Option<Value> {
        Some(match self {
            Sent::Signed => Value::Int(btoi::btoi(cell).ok()?),
            Sent::Unsigned => Value::UInt(btoi::btou(cell).ok()?),
            Sent::Moment => moment(cell)?,
            Sent::Bytes => Value::Bytes(cell.to_vec()),
        })
    }
}

#[inline]
fn moment(cell: &[u8]) -> Option<Value> {
    let (date, rest) = cell.split_at_checked(10)?;
    let (year, month, day) = calendar_day(date)?;
    let us = match rest {
        [] => 0,
        _ => time(rest.strip_prefix(b" ")?)?.0,
    };
    let (seconds, us) = (us / 1_000_000, (us % 1_000_000) as u32);
    let (hour, minute, second) = (
        (seconds / 3_600) as u8,
        (seconds / 60 % 60) as u8,
        (seconds % 60) as u8,
    );
    Some(Value::Date(year, month, day, hour, minute, second, us))
}

/// The next `rows` rows. One statement has one type for each column: a column with a cell that isn't plain becomes
/// [`Sent::Bytes`], for good.
fn values(columns: &mut [Sent], cells: &mut Cells<'_>, rows: usize) -> Vec<Vec<Value>> {
    let first = cells.clone();
    let mut all = Vec::with_capacity(rows);
    'rows: while all.len() < rows {
        let mut row = Vec::with_capacity(columns.len());
        for sent in &mut *columns {
            let cell = cells.next().flatten();
            match cell.map_or(Some(Value::NULL), |cell| sent.value(cell)) {
                Some(value) => row.push(value),
                None => {
                    (*sent, *cells) = (Sent::Bytes, first.clone());
                    all.clear();
                    continue 'rows;
                }
            }
        }
        all.push(row);
    }
    all
}

/// A parameter is a text of the session's character set; a cell is bytes, as in the other ways of loading.
fn parameter(field: &Field) -> String {
    let bytes = "CAST(? AS BINARY)";
    match (&field.store, field.kind) {
        (Store::Through(before, after), _) => format!("{before}{bytes}{after}"),
        (Store::Direct, Kind::Text | Kind::Member) => bytes.to_owned(),
        (Store::Direct, _) => "?".to_owned(),
    }
}

/// The statement for one table, on one session.
pub struct Bulk {
    statement: Statement,
    columns: Vec<Sent>,
}

/// None where the server has refused; an error where it is lost.
fn unless_refused<T>(answer: std::result::Result<T, Failed>) -> Result<Option<T>> {
    match answer {
        Ok(value) => Ok(Some(value)),
        Err(failed) if failed.number != 0 => Ok(None),
        Err(failed) => Err(failed.into()),
    }
}

/// Whether parameters go in bulk on this session. A proxy may know nothing of it, and then the driver sends row
/// after row without a word. It doesn't tell which it does; but a server refuses `DO` in bulk, and only so.
async fn goes_in_bulk(session: &mut Session) -> Result<bool> {
    let sql = "DO ?";
    let Some(statement) = unless_refused(session.prepare(sql).await)? else {
        return Ok(false);
    };
    let row = vec![vec![Value::Int(0)]];
    match session.run_batch(&statement, row, sql).await {
        Err(failed) if failed.number == NOT_FOR_PREPARED => Ok(true),
        other => unless_refused(other).map(|_| false),
    }
}

impl Load {
    /// None where this table can't be loaded so on this session.
    pub async fn prepare(&self, session: &mut Session) -> Result<Option<Bulk>> {
        // The driver takes `:name` for a parameter.
        let is_plain = !self.fields.is_empty() && !self.insert.contains(':');
        // Galera's members are left to the ways that were tried with them.
        if !session.facts.mariadb || session.facts.galera || !is_plain {
            return Ok(None);
        }
        // A log of statements can't hold it, and a trigger that inserts takes the rows for its own (MDEV-24411).
        let triggers = &self.triggers;
        let sql = format!("SELECT @@binlog_format = 'STATEMENT' OR EXISTS ({triggers})");
        let obstacle = unless_refused(session.cell(&sql).await)?.flatten();
        if obstacle.as_deref() != Some("0") || !goes_in_bulk(session).await? {
            return Ok(None);
        }
        let parameters: Vec<String> = self.fields.iter().map(parameter).collect();
        let sql = format!("{}({})", self.insert, parameters.join(", "));
        let statement = unless_refused(session.prepare(&sql).await)?;
        Ok(statement.map(|statement| Bulk {
            statement,
            columns: self.fields.iter().map(|field| field.sent).collect(),
        }))
    }

    /// As [`Load::run`], which gets what isn't for `bulk`: huge rows, and those that strict mode would refuse.
    pub async fn run_by(
        &self,
        bulk: &mut Bulk,
        session: &mut Session,
        batch: RowBatch,
    ) -> Result<()> {
        let at_once = CELLS_MAX.div_ceil(bulk.columns.len());
        let packet = batch.bytes() + CELL_OVERHEAD * bulk.columns.len() * (at_once + 2);
        let is_for_it = batch.columns() == bulk.columns.len()
            && batch.bytes() < INSERT_BATCH_BYTES_MAX
            && packet < session.facts.max_allowed_packet
            && self.strangers(&batch, 0, batch.rows()) == 0;
        if !is_for_it {
            return self.run(session, batch).await;
        }
        self.look(&batch)?;
        let mut cells = batch.cells();
        for first in (0..batch.rows()).step_by(at_once) {
            let rows = at_once.min(batch.rows() - first);
            let values = values(&mut bulk.columns, &mut cells, rows);
            let done = session
                .run_batch(&bulk.statement, values, &self.insert)
                .await;
            self.check(session, done, 0, &batch, (first, rows)).await?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_plain_cells_get_a_type() {
        for (sent, cell, expected) in [
            (
                Sent::Signed,
                "-9223372036854775808",
                Some(Value::Int(i64::MIN)),
            ),
            (Sent::Signed, "9223372036854775808", None),
            (Sent::Signed, "1.5", None),
            (Sent::Signed, "", None),
            (
                Sent::Unsigned,
                "18446744073709551615",
                Some(Value::UInt(u64::MAX)),
            ),
            (Sent::Unsigned, "-1", None),
            (
                Sent::Moment,
                "2024-02-29",
                Some(Value::Date(2024, 2, 29, 0, 0, 0, 0)),
            ),
            (
                Sent::Moment,
                "0001-01-01 23:58:59.05",
                Some(Value::Date(1, 1, 1, 23, 58, 59, 50_000)),
            ),
            (Sent::Moment, "2023-02-29", None),
            (Sent::Moment, "0000-00-00 00:00:00", None),
            (Sent::Moment, "2024-01-01 00:00:00+02", None),
        ] {
            assert_eq!(sent.value(cell.as_bytes()), expected, "{cell}");
        }
    }

    #[test]
    fn a_column_has_one_type_in_a_statement() {
        let mut batch = RowBatch::new(2);
        for cell in ["1", "2024-01-01", "2", "2024-01-02", "3", "0000-00-00"] {
            batch.push(cell.as_bytes());
        }
        let (mut columns, mut cells) = ([Sent::Signed, Sent::Moment], batch.cells());
        let day = Value::Date(2024, 1, 1, 0, 0, 0, 0);
        assert_eq!(values(&mut columns, &mut cells, 1), [[Value::Int(1), day]]);
        let row = |id, day: &str| [Value::Int(id), Value::Bytes(day.into())];
        let rest = [row(2, "2024-01-02"), row(3, "0000-00-00")];
        assert_eq!(values(&mut columns, &mut cells, 2), rest);
    }
}
