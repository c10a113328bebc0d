//! Loads thousands of rows at a time into MariaDB as parameters of one prepared `INSERT`
//! (`COM_STMT_BULK_EXECUTE`). This avoids text parsing, measured at a fifth of the server's cost
//! for `LOAD DATA` and more for long rows.

use common::row::batch::{Cells, RowBatch};
use connector_base::Result;
use connector_base::shared::date_conversion::{parse_time_of_day, parse_ymd};
use mysql_async::{Statement, Value};

use super::batch_coalescing::JOINED_BYTES;
use super::{INSERT_BATCH_BYTES_MAX, LoadColumn, MysqlTableLoader};
use crate::catalog::type_mapping::{LoadConversion, TypeClass};
use crate::connection::session::MysqlSession;
use crate::error::{MysqlError, UNSUPPORTED_PREPARED_STATEMENT};

/// Maximum number of values per execution. The driver keeps several copies of each, at 32 bytes or
/// more.
const CELLS_MAX: usize = 32 << 10;
/// Maximum protocol overhead per value, in bytes.
const CELL_OVERHEAD: usize = 16;

/// The binary protocol type in which a column's values are sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum BulkParameterType {
    Signed,
    Unsigned,
    /// A date with an optional time of day.
    DateTime,
    /// Unconverted bytes, which the server parses.
    Bytes,
}

impl BulkParameterType {
    /// Selects the parameter type for a lower-case native column type.
    pub(crate) fn for_type(native_type: &str, kind: TypeClass) -> BulkParameterType {
        let has = |words: [&str; 2]| words.iter().any(|word| native_type.contains(word));
        match kind {
            TypeClass::Integer if has(["unsigned", "zerofill"]) => BulkParameterType::Unsigned,
            TypeClass::Integer => BulkParameterType::Signed,
            TypeClass::Temporal if has(["date", "timestamp"]) => BulkParameterType::DateTime,
            _ => BulkParameterType::Bytes,
        }
    }

    /// Converts a cell to a typed parameter. Returns `None` if the type cannot represent it, as
    /// with `0000-00-00`.
    #[inline]
    fn encode(self, cell: &[u8]) -> Option<Value> {
        Some(match self {
            BulkParameterType::Signed => Value::Int(btoi::btoi(cell).ok()?),
            BulkParameterType::Unsigned => Value::UInt(btoi::btou(cell).ok()?),
            BulkParameterType::DateTime => parse_datetime(cell)?,
            BulkParameterType::Bytes => Value::Bytes(cell.to_vec()),
        })
    }
}

#[inline]
fn parse_datetime(cell: &[u8]) -> Option<Value> {
    let (date, rest) = cell.split_at_checked(10)?;
    let (year, month, day) = parse_ymd(date)?;
    let us = match rest {
        [] => 0,
        _ => parse_time_of_day(rest.strip_prefix(b" ")?)?.0,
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
/// that cannot be converted permanently switches its column to [`BulkParameterType::Bytes`].
fn encode_rows(
    columns: &mut [BulkParameterType],
    cells: &mut Cells<'_>,
    rows: usize,
) -> Vec<Vec<Value>> {
    let first = cells.clone();
    let mut all = Vec::with_capacity(rows);
    'rows: while all.len() < rows {
        let mut row = Vec::with_capacity(columns.len());
        for sent in &mut *columns {
            let cell = cells.next().flatten();
            match cell.map_or(Some(Value::NULL), |cell| sent.encode(cell)) {
                Some(value) => row.push(value),
                None => {
                    (*sent, *cells) = (BulkParameterType::Bytes, first.clone());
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
fn placeholder_sql(field: &LoadColumn) -> String {
    let bytes = "CAST(? AS BINARY)";
    match (&field.store, field.kind) {
        (LoadConversion::Wrapped(before, after), _) => format!("{before}{bytes}{after}"),
        (LoadConversion::Direct, TypeClass::Text | TypeClass::EnumOrSet) => bytes.to_owned(),
        (LoadConversion::Direct, _) => "?".to_owned(),
    }
}

/// A prepared bulk `INSERT` for one table, valid on one session.
pub struct BulkInsert {
    statement: Statement,
    columns: Vec<BulkParameterType>,
}

/// Converts a server error into `None`, but propagates connection errors.
fn none_if_rejected<T>(answer: std::result::Result<T, MysqlError>) -> Result<Option<T>> {
    match answer {
        Ok(value) => Ok(Some(value)),
        Err(failed) if failed.number != 0 => Ok(None),
        Err(failed) => Err(failed.into()),
    }
}

/// Returns whether the session supports bulk execution. Behind a proxy without it, the driver
/// silently sends rows one by one. The probe uses `DO`, which the server rejects only in bulk mode.
async fn supports_bulk(session: &mut MysqlSession) -> Result<bool> {
    let sql = "DO ?";
    let Some(statement) = none_if_rejected(session.prepare(sql).await)? else {
        return Ok(false);
    };
    let row = vec![vec![Value::Int(0)]];
    match session.run_batch(&statement, row, sql).await {
        Err(failed) if failed.number == UNSUPPORTED_PREPARED_STATEMENT => Ok(true),
        other => none_if_rejected(other).map(|_| false),
    }
}

impl MysqlTableLoader {
    /// Prepares the bulk `INSERT`, or returns `None` if this table or session cannot use bulk
    /// execution.
    pub(crate) async fn prepare_bulk(
        &self,
        session: &mut MysqlSession,
    ) -> Result<Option<BulkInsert>> {
        // The driver interprets `:name` as a named parameter.
        let is_plain = !self.fields.is_empty() && !self.insert.contains(':');
        // Bulk execution has not been tested with Galera.
        if !session.info.mariadb || session.info.galera || !is_plain {
            return Ok(None);
        }
        // Statement-based logging cannot record bulk execution, and an INSERT in a trigger consumes
        // the bulk parameters (MDEV-24411).
        let triggers = &self.triggers;
        let sql = format!("SELECT @@binlog_format = 'STATEMENT' OR EXISTS ({triggers})");
        let obstacle = none_if_rejected(session.query_value(&sql).await)?.flatten();
        if obstacle.as_deref() != Some("0") {
            return Ok(None);
        }
        session.supports_bulk = session.supports_bulk || supports_bulk(session).await?;
        if !session.supports_bulk {
            return Ok(None);
        }
        let parameters: Vec<String> = self.fields.iter().map(placeholder_sql).collect();
        let sql = format!("{}({})", self.insert, parameters.join(", "));
        let statement = none_if_rejected(session.prepare(&sql).await)?;
        Ok(statement.map(|statement| BulkInsert {
            statement,
            columns: self
                .fields
                .iter()
                .map(|field| field.parameter_type)
                .collect(),
        }))
    }

    /// Loads a batch with bulk execution. Falls back to [`MysqlTableLoader::load_batch`] for very large
    /// rows and for values that strict mode would reject. A joined batch is one execution.
    pub(crate) async fn load_bulk(
        &self,
        bulk: &mut BulkInsert,
        session: &mut MysqlSession,
        batch: RowBatch,
        is_joined: bool,
    ) -> Result<()> {
        let (at_once, bytes_max) = if is_joined {
            (batch.rows().max(1), JOINED_BYTES + INSERT_BATCH_BYTES_MAX)
        } else {
            (
                CELLS_MAX.div_ceil(bulk.columns.len()),
                INSERT_BATCH_BYTES_MAX,
            )
        };
        let packet = batch.bytes() + CELL_OVERHEAD * bulk.columns.len() * (at_once + 2);
        let is_for_it = batch.columns() == bulk.columns.len()
            && batch.bytes() < bytes_max
            && packet < session.info.max_allowed_packet
            && self.count_invalid_enums(&batch, 0, batch.rows()) == 0;
        if !is_for_it {
            return self.load_batch(session, batch).await;
        }
        self.check_values(&batch)?;
        let mut cells = batch.cells();
        for first in (0..batch.rows()).step_by(at_once) {
            let rows = at_once.min(batch.rows() - first);
            let values = encode_rows(&mut bulk.columns, &mut cells, rows);
            let done = session
                .run_batch(&bulk.statement, values, &self.insert)
                .await;
            self.verify_result(session, done, 0, &batch, (first, rows))
                .await?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn encodes_only_representable_values() {
        for (sent, cell, expected) in [
            (
                BulkParameterType::Signed,
                "-9223372036854775808",
                Some(Value::Int(i64::MIN)),
            ),
            (BulkParameterType::Signed, "9223372036854775808", None),
            (BulkParameterType::Signed, "1.5", None),
            (BulkParameterType::Signed, "", None),
            (
                BulkParameterType::Unsigned,
                "18446744073709551615",
                Some(Value::UInt(u64::MAX)),
            ),
            (BulkParameterType::Unsigned, "-1", None),
            (
                BulkParameterType::DateTime,
                "2024-02-29",
                Some(Value::Date(2024, 2, 29, 0, 0, 0, 0)),
            ),
            (
                BulkParameterType::DateTime,
                "0001-01-01 23:58:59.05",
                Some(Value::Date(1, 1, 1, 23, 58, 59, 50_000)),
            ),
            (BulkParameterType::DateTime, "2023-02-29", None),
            (BulkParameterType::DateTime, "0000-00-00 00:00:00", None),
            (BulkParameterType::DateTime, "2024-01-01 00:00:00+02", None),
        ] {
            assert_eq!(sent.encode(cell.as_bytes()), expected, "{cell}");
        }
    }

    #[test]
    fn a_column_has_one_type_in_a_statement() {
        let mut batch = RowBatch::new(2);
        for cell in ["1", "2024-01-01", "2", "2024-01-02", "3", "0000-00-00"] {
            batch.push(cell.as_bytes());
        }
        let (mut columns, mut cells) = (
            [BulkParameterType::Signed, BulkParameterType::DateTime],
            batch.cells(),
        );
        let day = Value::Date(2024, 1, 1, 0, 0, 0, 0);
        assert_eq!(
            encode_rows(&mut columns, &mut cells, 1),
            [[Value::Int(1), day]]
        );
        let row = |id, day: &str| [Value::Int(id), Value::Bytes(day.into())];
        let rest = [row(2, "2024-01-02"), row(3, "0000-00-00")];
        assert_eq!(encode_rows(&mut columns, &mut cells, 2), rest);
    }
}
