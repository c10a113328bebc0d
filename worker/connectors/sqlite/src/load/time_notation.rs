//! Writes fractional seconds as the application does. SQLite compares times as text, so Django and
//! Rails would not find `.12345` when they look for `.123450`.

use common::plan::TablePlan;
use common::schema::{CanonicalType, CellForm, Column, StoredForm};
use connector_base::Result;

use crate::connection::session::{SqliteSession, args, cell, quote};

const SAMPLE_ROWS: u32 = 1_000;
/// The rows searched for an example if the column identifies rows, which are looked up in its notation.
const KEY_SAMPLE_ROWS: u32 = 100_000;

/// Reads the notation of the target columns that hold the application's times: those that the plan
/// marks, and those that Sterna did not declare. Every writer must call this, because a row with a
/// time in its key is found only in the notation in which it was written.
pub(crate) async fn sample(session: &mut SqliteSession, table: &mut TablePlan) -> Result<()> {
    use CanonicalType as T;
    if table.form != CellForm::Canonical {
        return Ok(());
    }
    let (name, key) = (table.target.name.clone(), table.change_key());
    let rows = Vec::from_iter(table.rows().copied_columns().map(|row| {
        let is_time = matches!(
            row.canonical,
            T::Time { .. } | T::DateTime { .. } | T::Timestamp { .. }
        );
        (is_time, key.is_empty() || key.contains(&row.name))
    }));
    let columns = table.target.columns.iter_mut();
    let columns = Vec::from_iter(columns.filter(|column| column.generated.is_none()));
    for (column, (is_time, identifies_rows)) in columns.into_iter().zip(rows) {
        let is_marked = column.stored_as == Some(StoredForm::Iso8601Local);
        if is_marked || (is_time && is_application_column(session, &name, &column.name).await?) {
            let limit = if identifies_rows {
                KEY_SAMPLE_ROWS
            } else {
                SAMPLE_ROWS
            };
            sample_column(session, &name, column, limit, is_marked).await?;
        }
    }
    Ok(())
}

/// Returns whether a column exists with another type than Sterna declares for fractional seconds, such
/// as `DATETIME(6)`. `GLOB` is case-sensitive, so the `datetime(6)` of Rails is another type.
async fn is_application_column(
    session: &mut SqliteSession,
    table: &str,
    column: &str,
) -> Result<bool> {
    let sql = "SELECT count(*) FROM pragma_table_xinfo(?) WHERE name = ? COLLATE NOCASE AND type NOT \
               GLOB '*TIME*([1-9])'";
    Ok(session.query_i64(sql, args([table, column])).await? == Some(1))
}

/// Without any fraction in the first `limit` rows, the notation is that of Django and Rails: six
/// digits, or none for a whole second.
async fn sample_column(
    session: &mut SqliteSession,
    table: &str,
    column: &mut Column,
    limit: u32,
    is_marked: bool,
) -> Result<()> {
    let (table, value) = (quote(table), quote(&column.name));
    let sql = format!(
        "SELECT max(length(f)) FILTER (WHERE trim(f, '0') = ''), max(length(f)) FILTER (WHERE f LIKE '%0'), \
         min(length(f)), max(length(f) IN (4, 5)) FROM (SELECT substr(v, instr(v, '.') + 1) AS f FROM (SELECT \
         {value} AS v FROM {table} LIMIT {limit}) WHERE instr(v, '.') LIMIT {SAMPLE_ROWS})"
    );
    let mut found: [Option<i64>; 4] = [None; 4];
    if let Some(row) = session.query_row(&sql, args([])).await? {
        for (index, number) in found.iter_mut().enumerate() {
            *number = cell(&row, index)?;
        }
    }
    let [whole_second, padded, shortest, has_odd_length] = found;
    let digits = whole_second.or(padded).or(shortest).unwrap_or(6);
    // Earlier versions copied times without trailing zeros, and their rows must still be found.
    let is_trimmed = shortest.is_some_and(|length| length < digits)
        || (padded.is_none() && has_odd_length == Some(1));
    column.always_has_fraction = whole_second.is_some();
    column.stored_as = match digits {
        _ if is_trimmed && !is_marked => None,
        3 => Some(StoredForm::Milliseconds),
        6 => Some(StoredForm::Microseconds),
        _ => None,
    };
    Ok(())
}

/// The fixed length of a column's fractional seconds.
#[derive(Clone, Copy)]
pub(crate) struct TimeNotation {
    digits: usize,
    pads_whole_seconds: bool,
}

impl TimeNotation {
    pub(crate) fn from_column(target: &Column) -> Option<TimeNotation> {
        let digits = match target.stored_as? {
            StoredForm::Milliseconds => 3,
            StoredForm::Microseconds => 6,
            _ => return None,
        };
        Some(TimeNotation {
            digits,
            pads_whole_seconds: target.always_has_fraction,
        })
    }

    /// Pads a time that has no trailing zeros in its fraction.
    pub(crate) fn pad(self, time: &mut Vec<u8>) {
        if !time.last().is_some_and(u8::is_ascii_digit) {
            return;
        }
        if self.pads_whole_seconds && !time.contains(&b'.') {
            time.push(b'.');
        }
        if let Some(point) = time.iter().position(|byte| *byte == b'.') {
            time.resize(time.len().max(point + 1 + self.digits), b'0');
        }
    }
}
