//! Loads thousands of rows at a time into MariaDB as parameters of one prepared `INSERT`
//! (`COM_STMT_BULK_EXECUTE`). This avoids text parsing, measured at a fifth of the server's cost
//! for `LOAD DATA` and more for long rows.

use common::value::{Cells, RowBatch};
use mysql_async::{Statement, Value};

use super::{Field, INSERT_BATCH_BYTES_MAX, Load};
use crate::connector::Result;
use crate::connector::days::{calendar_day, time};
use crate::connector::mysql::error::{Failed, NOT_FOR_PREPARED};
use crate::connector::mysql::session::Session;
use crate::connector::mysql::types::{Kind, Store};

/// Maximum number of values per execution. The driver keeps several copies of each, at 32 bytes or
/// more.
const CELLS_MAX: usize = 32 << 10;
/// Maximum protocol overhead per value, in bytes.
const CELL_OVERHEAD: usize = 16;

/// The binary protocol type in which a column's values are sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Sent {
    Signed,
    Unsigned,
    /// A date with an optional time of day.
    Moment,
    /// Unconverted bytes, which the server parses.
    Bytes,
}

impl Sent {
    /// Selects the parameter type for a lower-case native column type.
    pub fn of(native_type: &str, kind: Kind) -> Sent {
        let has = |words: [&str; 2]| words.iter().any(|word| native_type.contains(word));
        match kind {
            Kind::Integer if has(["unsigned", "zerofill"]) => Sent::Unsigned,
            Kind::Integer => Sent::Signed,
            Kind::Moment if has(["date", "timestamp"]) => Sent::Moment,
            _ => Sent::Bytes,
        }
    }

    /// Converts a cell to a typed parameter. Returns `None` if the type cannot represent it, as
    /// with `0000-00-00`.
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

/// Converts the next `rows` rows to parameters. A column has one type per statement, so a value
/// that cannot be converted permanently switches its column to [`Sent::Bytes`].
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

/// Returns the placeholder expression for a column. Text is cast to binary, as in the other load
/// paths, because parameters otherwise use the session's character set.
fn parameter(field: &Field) -> String {
    let bytes = "CAST(? AS BINARY)";
    match (&field.store, field.kind) {
        (Store::Through(before, after), _) => format!("{before}{bytes}{after}"),
        (Store::Direct, Kind::Text | Kind::Member) => bytes.to_owned(),
        (Store::Direct, _) => "?".to_owned(),
    }
}

/// A prepared bulk `INSERT` for one table, valid on one session.
pub struct Bulk {
    statement: Statement,
    columns: Vec<Sent>,
}

/// Converts a server error into `None`, but propagates connection errors.
fn unless_refused<T>(answer: std::result::Result<T, Failed>) -> Result<Option<T>> {
    match answer {
        Ok(value) => Ok(Some(value)),
        Err(failed) if failed.number != 0 => Ok(None),
        Err(failed) => Err(failed.into()),
    }
}

/// Returns whether the session supports bulk execution. Behind a proxy without it, the driver
/// silently sends rows one by one. The probe uses `DO`, which the server rejects only in bulk mode.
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
    /// Prepares the bulk `INSERT`, or returns `None` if this table or session cannot use bulk
    /// execution.
    pub async fn prepare(&self, session: &mut Session) -> Result<Option<Bulk>> {
        // The driver interprets `:name` as a named parameter.
        let is_plain = !self.fields.is_empty() && !self.insert.contains(':');
        // Bulk execution has not been tested with Galera.
        if !session.facts.mariadb || session.facts.galera || !is_plain {
            return Ok(None);
        }
        // Statement-based logging cannot record bulk execution, and an INSERT in a trigger consumes
        // the bulk parameters (MDEV-24411).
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

    /// Loads a batch with bulk execution. Falls back to [`Load::run`] for very large rows and for
    /// values that strict mode would reject.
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
