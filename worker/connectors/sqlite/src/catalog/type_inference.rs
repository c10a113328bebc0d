//! Infers canonical column types from the stored values.
//!
//! SQLite does not enforce declared types: a date may be text, a Julian day or Unix seconds, and a
//! `VARCHAR(3)` may have any length. Small tables are scanned and large ones sampled. A column
//! keeps its declared type if the values match, and otherwise gets a type that holds them unchanged
//! where possible. If the sample misses a mismatched value, the reader reports an error instead of
//! guessing.

use common::row::conversion::temporal::parse_iso8601;
use common::schema::{CanonicalType, StoredForm, TableSchema};
use connector_base::Result;

use super::canonical_text_validation::check_limits;
use super::rowid::rowid_name;
use super::type_mapping::{Affinity, canonical_type};
use super::value_conversion::write_canonical;
use crate::connection::session::{SqliteSession, args, quote};
use crate::connection::value_types::{SqliteRowAccess, SqliteValueRef};

/// Largest row count for which a table is scanned instead of sampled.
const FULL_SCAN_ROWS_MAX: u64 = 20_000;
/// Number of rows sampled at each end of a large table's key range.
const END_SAMPLE_ROWS: u64 = 2_000;
/// Number of rows sampled at each interior point of a large table's rowid range.
const POINT_SAMPLE_ROWS: u64 = 50;
const SAMPLE_INTERVALS: u32 = 32;
/// Maximum bytes read per sampling query, which limits the cost for tables with large values.
const SCAN_BYTES_MAX: usize = 8 << 20;

/// Sets the canonical type of each column of `table` from sampled values. Returns notes for the
/// user.
pub(crate) async fn infer_types(
    session: &mut SqliteSession,
    table: &mut TableSchema,
) -> Result<Vec<String>> {
    let mut found = new_column_stats(table);
    for scan in sample_queries(session, table).await? {
        collect_stats(session, &scan, &mut found).await?;
    }
    Ok(assign_types(table, found))
}

/// Infers column types from the rows that `show` passes to its callback. Each row must have one
/// value per table column. Returns notes for the user.
pub(crate) fn infer_types_from_rows(
    table: &mut TableSchema,
    show: impl FnOnce(&mut dyn FnMut(&dyn SqliteRowAccess)),
) -> Vec<String> {
    let mut found = new_column_stats(table);
    show(&mut |row| {
        add_row(row, &mut found);
    });
    assign_types(table, found)
}

fn new_column_stats(table: &TableSchema) -> Vec<ColumnValueStats> {
    let columns = table.columns.iter();
    columns
        .map(|column| ColumnValueStats::new(&column.native_type))
        .collect()
}

fn assign_types(table: &mut TableSchema, found: Vec<ColumnValueStats>) -> Vec<String> {
    let mut notes = Vec::new();
    for (column, found) in table.columns.iter_mut().zip(found) {
        column.always_has_fraction = found.values > 0 && found.fractions == found.values;
        column.stored_as = found.stored_form();
        let (canonical, note) = found.infer_type();
        column.canonical = canonical;
        if let Some(note) = note.filter(|_| column.stored_as.is_none()) {
            notes.push(format!("{}.{} {note}", table.name, column.name));
        }
    }
    notes
}

/// Returns the queries that sample the rows of `table`.
async fn sample_queries(session: &mut SqliteSession, table: &TableSchema) -> Result<Vec<String>> {
    let columns: Vec<String> = table
        .columns
        .iter()
        .map(|column| format!("s.{}", quote(&column.name)))
        .collect();
    let all = format!(
        "SELECT {} FROM {} AS s",
        columns.join(", "),
        quote(&table.name)
    );
    if table.rows_estimate <= FULL_SCAN_ROWS_MAX {
        return Ok(vec![all]);
    }
    let Some(rowid) = rowid_name(table) else {
        let order = |direction: &str| {
            let key = table.primary_key.iter();
            let key: Vec<String> = key
                .map(|name| format!("s.{}{direction}", quote(name)))
                .collect();
            format!("{all} ORDER BY {} LIMIT {END_SAMPLE_ROWS}", key.join(", "))
        };
        // Without a rowid, sample only the two ends of the primary key order.
        return Ok(vec![
            format!("{all} LIMIT {END_SAMPLE_ROWS}"),
            order(" DESC"),
        ]);
    };
    let key = format!("s.{}", quote(&rowid));
    let mut scans = Vec::new();
    for direction in ["", " DESC"] {
        scans.push(format!(
            "{all} ORDER BY {key}{direction} LIMIT {END_SAMPLE_ROWS}"
        ));
    }
    let end = |function: &str| format!("SELECT {function}({key}) FROM {} AS s", quote(&table.name));
    let first = session.query_i64(&end("min"), args([])).await?;
    let last = session.query_i64(&end("max"), args([])).await?;
    if let (Some(first), Some(last)) = (first, last) {
        let step = last.abs_diff(first) / u64::from(SAMPLE_INTERVALS);
        for interval in 1..u64::from(SAMPLE_INTERVALS) {
            let from = first.saturating_add_unsigned(step * interval);
            scans.push(format!(
                "{all} WHERE {key} >= {from} ORDER BY {key} LIMIT {POINT_SAMPLE_ROWS}"
            ));
        }
    }
    Ok(scans)
}

async fn collect_stats(
    session: &mut SqliteSession,
    scan: &str,
    found: &mut [ColumnValueStats],
) -> Result<()> {
    let mut bytes = 0;
    let mut rows = session.stream(scan, args([])).await?;
    while bytes < SCAN_BYTES_MAX
        && let Some(row) = rows.next().await?
    {
        bytes += add_row(&row, found);
    }
    Ok(())
}

fn add_row(row: &dyn SqliteRowAccess, found: &mut [ColumnValueStats]) -> usize {
    let mut scratch = Vec::new();
    let mut bytes = 0;
    for (index, found) in found.iter_mut().enumerate() {
        // Skip unreadable values. The reader reports them later.
        if let Ok(stored) = row.value_at(index) {
            bytes += found.add(stored, &mut scratch);
        }
    }
    bytes
}

/// Statistics on the sampled non-NULL values of one column.
#[derive(Debug)]
struct ColumnValueStats {
    declared: CanonicalType,
    affinity: Affinity,
    values: u64,
    ints: u64,
    reals: u64,
    texts: u64,
    blobs: u64,
    /// Number of timestamps with fractional seconds.
    fractions: u64,
    /// Number of values that match the declared type, ignoring its size limits.
    matching_type: u64,
    within_limits: u64,
    /// Whether any integer is too large for a double to represent exactly.
    exceeds_f64: bool,
    /// Whether any integer is outside the signed 8-bit range.
    exceeds_i8: bool,
    /// In a date column, the number of ISO 8601 values with at most six fractional digits.
    iso_timestamps: u64,
    has_offset: bool,
}

impl ColumnValueStats {
    fn new(native_type: &str) -> ColumnValueStats {
        ColumnValueStats {
            declared: canonical_type(native_type),
            affinity: Affinity::from_declared(native_type),
            values: 0,
            ints: 0,
            reals: 0,
            texts: 0,
            blobs: 0,
            fractions: 0,
            matching_type: 0,
            within_limits: 0,
            exceeds_f64: false,
            exceeds_i8: false,
            iso_timestamps: 0,
            has_offset: false,
        }
    }

    /// Adds a value to the statistics and returns its size in bytes.
    fn add(&mut self, stored: SqliteValueRef<'_>, scratch: &mut Vec<u8>) -> usize {
        let size = match stored {
            SqliteValueRef::Null => return 0,
            SqliteValueRef::Int(int) => {
                self.ints += 1;
                self.exceeds_f64 |= int.unsigned_abs() > 1 << 53;
                self.exceeds_i8 |= i8::try_from(int).is_err();
                8
            }
            SqliteValueRef::Real(_) => {
                self.reals += 1;
                8
            }
            SqliteValueRef::Text(text) => {
                self.texts += 1;
                self.fractions += u64::from(self.declared.is_dated() && text.contains(&b'.'));
                if self.declared.is_dated()
                    && let Some(parsed) = std::str::from_utf8(text).ok().and_then(parse_iso8601)
                {
                    self.iso_timestamps += u64::from(parsed.epoch_ns % 1_000 == 0);
                    self.has_offset |= parsed.has_offset;
                }
                text.len()
            }
            SqliteValueRef::Blob(blob) => {
                self.blobs += 1;
                blob.len()
            }
        };
        self.values += 1;
        scratch.clear();
        let fits = write_canonical(&self.declared, self.affinity, stored, scratch).is_ok();
        let fits = fits && self.declared != CanonicalType::Any;
        self.matching_type += u64::from(fits);
        self.within_limits += u64::from(fits && check_limits(&self.declared, scratch).is_ok());
        size
    }

    /// Returns the form of a date column whose values are ISO 8601 text, but not all canonical.
    fn stored_form(&self) -> Option<StoredForm> {
        let is_instant =
            self.has_offset || matches!(self.declared, CanonicalType::Timestamp { .. });
        let form = if is_instant {
            StoredForm::Iso8601
        } else {
            StoredForm::Iso8601Local
        };
        (self.matching_type < self.values && self.iso_timestamps == self.values).then_some(form)
    }

    /// Returns the inferred type, with a note if the values do not match the declared type.
    fn infer_type(self) -> (CanonicalType, Option<String>) {
        let text = CanonicalType::Text { max_chars: None };
        if self.values == 0 {
            return match self.declared {
                CanonicalType::Any => (text, None),
                declared => (declared, None),
            };
        }
        if self.within_limits == self.values {
            return (self.declared, None);
        }
        if self.matching_type == self.values {
            let note = "has values that exceed its declared size: the column is migrated without \
                 that limit"
                .to_owned();
            return (without_limits(&self.declared), Some(note));
        }
        if has_native_storage(&self.declared) {
            let canonical = if self.within_limits == self.matching_type {
                self.declared.clone()
            } else {
                without_limits(&self.declared)
            };
            let mismatches = self.values - self.matching_type;
            let note = format!(
                "has values that do not match its declared type (found {}; {mismatches} of {} \
                 sampled values mismatch): the job stops at these values unless you set \
                 `stored_as` or pass --accept storage-class",
                self.describe_classes(),
                self.values
            );
            return (canonical, Some(note));
        }
        let canonical = self.best_fit_type();
        let stored_as = match canonical {
            CanonicalType::Text { .. } => "text",
            CanonicalType::Bytes { .. } => "binary data",
            _ if self.declared.is_dated() => "numbers, unless `stored_as` states their unit",
            _ => "numbers",
        };
        let note = match self.declared {
            CanonicalType::Any => None,
            _ => Some(format!(
                "has values that do not match its declared type (found {}): they are copied \
                 unchanged, as {stored_as}",
                self.describe_classes()
            )),
        };
        (canonical, note)
    }

    /// Returns the type that stores all sampled values unchanged, or else most of them.
    fn best_fit_type(&self) -> CanonicalType {
        let numbers = self.ints + self.reals;
        let text = CanonicalType::Text { max_chars: None };
        if self.texts > 0 && (self.affinity.is_numeric() || self.texts >= numbers) {
            return text;
        }
        match (self.ints, self.reals) {
            (0, 0) if self.texts == 0 => CanonicalType::Bytes { max_len: None },
            (_, 0) if self.ints > 0 => CanonicalType::Int {
                // Like MySQL's `TINYINT(1)`, a boolean column may hold small integers other than 0
                // and 1.
                bits: match self.declared {
                    CanonicalType::Bool if !self.exceeds_i8 => 8,
                    _ => 64,
                },
                unsigned: false,
            },
            (_, 1..) if !self.exceeds_f64 => CanonicalType::Float64,
            (_, 1..) => CanonicalType::Numeric,
            _ => text,
        }
    }

    fn describe_classes(&self) -> String {
        let classes = [
            (self.ints, "integers"),
            (self.reals, "floating-point numbers"),
            (self.texts, "text"),
            (self.blobs, "blobs"),
        ];
        let found = classes.iter().filter(|(count, _)| *count > 0);
        let names: Vec<&str> = found.map(|(_, name)| *name).collect();
        names.join(", ")
    }
}

/// Returns whether SQLite has a natural representation for the type. Mismatched values in such a
/// column are anomalies, not an alternative encoding as with dates.
fn has_native_storage(declared: &CanonicalType) -> bool {
    use CanonicalType as T;
    matches!(
        declared,
        T::Int { .. }
            | T::Decimal { .. }
            | T::Numeric
            | T::Float32
            | T::Float64
            | T::Text { .. }
            | T::Bytes { .. }
    )
}

/// Widens a type by removing the size limits that SQLite does not enforce.
fn without_limits(declared: &CanonicalType) -> CanonicalType {
    use CanonicalType as T;
    match declared {
        T::Text { .. } => T::Text { max_chars: None },
        T::Bytes { .. } => T::Bytes { max_len: None },
        T::Decimal { .. } => T::Numeric,
        T::Int { .. } => T::Int {
            bits: 64,
            unsigned: false,
        },
        T::Float32 => T::Float64,
        T::Bit { .. } => T::Bit { width: 64 },
        T::Time { .. } => T::Time { fraction: 6 },
        T::DateTime { .. } => T::DateTime { fraction: 6 },
        T::Timestamp { .. } => T::Timestamp { fraction: 6 },
        other => other.clone(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn infer_from(
        declared: &str,
        values: &[SqliteValueRef<'_>],
    ) -> (CanonicalType, Option<String>) {
        let mut found = ColumnValueStats::new(declared);
        let mut scratch = Vec::new();
        for value in values {
            found.add(*value, &mut scratch);
        }
        found.infer_type()
    }

    #[test]
    fn declared_type_is_kept_when_values_match() {
        let fits: [(&str, &[SqliteValueRef<'_>]); 4] = [
            ("DATETIME", &[SqliteValueRef::Text(b"2024-01-01 00:00:00")]),
            (
                "BOOLEAN",
                &[
                    SqliteValueRef::Int(0),
                    SqliteValueRef::Int(1),
                    SqliteValueRef::Null,
                ],
            ),
            (
                "DECIMAL(5,2)",
                &[SqliteValueRef::Real(1.25), SqliteValueRef::Int(3)],
            ),
            ("VARCHAR(3)", &[]),
        ];
        for (declared, values) in fits {
            assert_eq!(
                infer_from(declared, values),
                (canonical_type(declared), None)
            );
        }
    }

    #[test]
    fn non_canonical_dates_keep_their_stored_type() {
        let text = CanonicalType::Text { max_chars: None };
        let int = CanonicalType::Int {
            bits: 64,
            unsigned: false,
        };
        let cases: [(&[SqliteValueRef<'_>], CanonicalType); 4] = [
            (&[SqliteValueRef::Int(1_709_164_800)], int),
            (
                &[
                    SqliteValueRef::Real(2_460_370.5),
                    SqliteValueRef::Int(2_460_371),
                ],
                CanonicalType::Float64,
            ),
            (
                &[SqliteValueRef::Text(b"2024-02-29T00:00:00Z")],
                text.clone(),
            ),
            (
                &[
                    SqliteValueRef::Text(b"2024-02-29 00:00:00"),
                    SqliteValueRef::Int(5),
                ],
                text,
            ),
        ];
        for (values, expected) in cases {
            let (canonical, note) = infer_from("DATETIME", values);
            assert_eq!(canonical, expected);
            assert!(note.is_some_and(|note| note.contains("copied unchanged")));
        }
    }

    #[test]
    fn exceeded_limits_are_removed_and_mismatches_reported() {
        let long = [SqliteValueRef::Text(b"abcdef")];
        let (canonical, note) = infer_from("VARCHAR(3)", &long);
        assert_eq!(canonical, CanonicalType::Text { max_chars: None });
        assert!(note.is_some());
        let stray = [SqliteValueRef::Int(1), SqliteValueRef::Text(b"abc")];
        let (canonical, note) = infer_from("INTEGER", &stray);
        assert_eq!(canonical, canonical_type("INTEGER"));
        assert!(note.is_some_and(|note| note.contains("1 of 2")));
        assert_eq!(
            infer_from("", &[SqliteValueRef::Blob(b"x")]).0,
            canonical_type("BLOB")
        );
        assert_eq!(
            infer_from("", &[SqliteValueRef::Int(3)]).0,
            canonical_type("INTEGER")
        );
    }
}
