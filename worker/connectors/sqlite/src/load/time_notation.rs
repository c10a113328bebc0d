//! Writes fractional seconds as the application does. SQLite compares times as text, so Django and
//! Rails would not find `.12345` when they look for `.123450`.

use common::plan::TablePlan;
use common::schema::{Column, StoredForm};
use connector_base::Result;

use crate::connection::session::{SqliteSession, args, quote};

const SAMPLE_ROWS: u32 = 1_000;
/// The rows searched for an example if the column identifies rows, which are looked up in its notation.
const KEY_SAMPLE_ROWS: u32 = 100_000;

/// Reads the notation of the target columns that hold the application's times. Without any fraction in the
/// sample, it is that of Django and Rails: six digits, or none for a whole second.
pub async fn sample(session: &mut SqliteSession, table: &mut TablePlan) -> Result<()> {
    let (name, key) = (quote(&table.target.name), table.change_key());
    for column in table
        .target
        .columns
        .iter_mut()
        .filter(|it| it.stored_as == Some(StoredForm::Iso8601Local))
    {
        let identifies_rows = key.is_empty() || key.contains(&column.name);
        let rows = if identifies_rows {
            KEY_SAMPLE_ROWS
        } else {
            SAMPLE_ROWS
        };
        let value = quote(&column.name);
        // The result is negative if whole seconds have a fraction too.
        let sql = format!(
            "SELECT coalesce(-max(length(f)) FILTER (WHERE trim(f, '0') = ''), max(length(f)) FILTER (WHERE f \
             LIKE '%0'), min(length(f))) FROM (SELECT substr(v, instr(v, '.') + 1) AS f FROM (SELECT {value} AS v FROM \
             {name} LIMIT {rows}) WHERE instr(v, '.') LIMIT {SAMPLE_ROWS})"
        );
        let digits = session.query_i64(&sql, args([])).await?.unwrap_or(6);
        column.always_has_fraction = digits < 0;
        column.stored_as = match digits.abs() {
            3 => Some(StoredForm::Milliseconds),
            6 => Some(StoredForm::Microseconds),
            _ => None,
        };
    }
    Ok(())
}

/// The fixed length of a column's fractional seconds.
#[derive(Clone, Copy)]
pub struct TimeNotation {
    digits: usize,
    pads_whole_seconds: bool,
}

impl TimeNotation {
    pub fn from_column(target: &Column) -> Option<TimeNotation> {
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
    pub fn pad(self, time: &mut Vec<u8>) {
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
