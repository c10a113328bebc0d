//! Converts query result rows to batch cells. Native cells preserve each value's storage class.
//! Canonical cells use the text format of the *source* column's type, on both source and target.
//!
//! A value that does not match its type fails the read with an error that identifies the row,
//! unless the user has accepted conversion by SQLite's `CAST`.

use common::assessment::scanner::CellDecoder;
use common::base::error_code::Code;
use common::base::glob_pattern;
use common::base::shell_quoting::shell_quoted;
use common::plan::data_loss::{Loss, PossibleLoss};
use common::row::batch::RowBatch;
use common::schema::{CanonicalType, CellForm, Column};
use connector_base::{Error, ReadRequest, Result};

use crate::catalog::canonical_text_validation::check_limits;
use crate::catalog::rowid::rowid_name;
use crate::catalog::type_mapping::Affinity;
use crate::catalog::value_conversion::{
    cast_expression, excerpt, read_tagged, value_bytes, write_canonical, write_tagged,
};
use crate::connection::session::quote;
use crate::connection::value_types::{SqliteRowAccess, SqliteValueRef};

/// Converts the result rows of a `SELECT` on one table to native or canonical cells.
pub(crate) struct SqliteRowDecoder {
    table: String,
    form: CellForm,
    columns: Vec<ReadColumn>,
    /// Index of the table's first column in the `SELECT` list.
    base: usize,
    /// Names and `SELECT` list indexes of the columns that identify a row in error messages.
    key: Vec<(String, usize)>,
    /// Whether the database's text encoding is UTF-16.
    is_utf16: bool,
}

struct ReadColumn {
    name: String,
    native_type: String,
    canonical: CanonicalType,
    affinity: Affinity,
    /// Whether the reader must enforce the type's size limits because no later step does.
    enforce_limits: bool,
    /// Index in the `SELECT` list of the value as converted by SQLite, if the user accepted that
    /// conversion.
    cast_index: Option<usize>,
    /// Whether invalid UTF-8 is replaced with U+FFFD.
    replace_invalid_utf8: bool,
    /// Whether values of every storage class are read as text or binary data.
    reads_any_class: bool,
    /// Whether text is read even if it is not JSON. A target holds what its source's JSON column did.
    reads_invalid_json: bool,
}

/// Returns the alias of a table column in a subquery. The original name is unsafe: SQLite renames
/// subquery columns called `true` or `false`, and it could clash with a change table column.
pub(crate) fn subquery_alias(name: &str) -> String {
    quote(&format!("_{name}"))
}

impl SqliteRowDecoder {
    /// Returns the decoder and `SELECT` list for `request`. The table must have the alias `s`.
    pub(crate) fn new(
        request: &ReadRequest,
        wide_text: bool,
    ) -> Result<(SqliteRowDecoder, Vec<String>)> {
        SqliteRowDecoder::build(request, wide_text, 0, |name| format!("s.{}", quote(name)))
    }

    /// Returns the decoder and `SELECT` list for a subquery `o` whose columns are named by
    /// [`subquery_alias`]. `base` is the number of preceding columns in the `SELECT` list.
    pub(crate) fn for_subquery(
        request: &ReadRequest,
        wide_text: bool,
        base: usize,
    ) -> Result<(SqliteRowDecoder, Vec<String>)> {
        let quoted = |name: &str| format!("o.{}", subquery_alias(name));
        SqliteRowDecoder::build(request, wide_text, base, quoted)
    }

    fn build(
        request: &ReadRequest,
        is_utf16: bool,
        base: usize,
        quoted: fn(&str) -> String,
    ) -> Result<(SqliteRowDecoder, Vec<String>)> {
        let table = &request.table;
        let own: Vec<_> = table.copied_columns().collect();
        let types: Vec<_> = request.canonical.copied_columns().collect();
        if own.len() != types.len() || own.is_empty() {
            let what = format!(
                "table {}: the read request has {} columns and {} column types, but needs the \
                 same nonzero number of each",
                table.name,
                own.len(),
                types.len()
            );
            return Err(Error::permanent(Code::Internal, what));
        }
        let mut list: Vec<String> = own.iter().map(|column| quoted(&column.name)).collect();
        let mut columns = Vec::with_capacity(own.len());
        for (index, (column, ty)) in own.iter().zip(types).enumerate() {
            let losses = request.losses.get(index);
            let converted = cast_expression(&ty.canonical, &quoted(&column.name))
                .filter(|_| losses.is_some_and(|losses| is_accepted(losses, Loss::StorageClass)));
            let converted = converted.map(|expression| {
                list.push(expression);
                base + list.len() - 1
            });
            columns.push(ReadColumn {
                cast_index: converted,
                ..ReadColumn::new(column, &ty.canonical, losses.map(Vec::as_slice))
            });
        }
        let mut key = Vec::new();
        for name in &table.primary_key {
            let index = own.iter().position(|column| column.name == *name);
            key.extend(index.map(|index| (name.clone(), base + index)));
        }
        if key.is_empty()
            && request.form == CellForm::Canonical
            && let Some(rowid) = rowid_name(table)
        {
            list.push(quoted(&rowid));
            key.push((rowid, base + list.len() - 1));
        }
        let layout = SqliteRowDecoder {
            table: table.name.clone(),
            form: request.form,
            columns,
            base,
            key,
            is_utf16,
        };
        Ok((layout, list))
    }

    /// Returns the number of cells per row.
    pub(crate) fn width(&self) -> usize {
        self.columns.len()
    }

    /// Returns whether `row` has a mismatched value that must be converted by SQLite's `CAST`.
    pub(crate) fn needs_conversion(&self, row: &impl SqliteRowAccess) -> bool {
        let is_mismatch = |(index, column): (usize, &ReadColumn)| {
            let fits = |stored| column.check(stored).is_ok();
            column.cast_index.is_some() && !row.value_at(self.base + index).is_ok_and(fits)
        };
        self.columns.iter().enumerate().any(is_mismatch)
    }

    /// Converts `row` and appends it to `batch`.
    pub(crate) fn append(&self, row: &impl SqliteRowAccess, batch: &mut RowBatch) -> Result<()> {
        (0..self.columns.len()).try_for_each(|index| self.push_cell(row, index, batch))
    }

    /// Converts only the copied columns at `indexes`.
    pub(crate) fn decode_columns(
        &self,
        row: &impl SqliteRowAccess,
        indexes: &[usize],
    ) -> Result<RowBatch> {
        let mut cells = RowBatch::new(indexes.len());
        for index in indexes {
            self.push_cell(row, *index, &mut cells)?;
        }
        Ok(cells)
    }

    #[inline]
    fn push_cell(
        &self,
        row: &impl SqliteRowAccess,
        index: usize,
        batch: &mut RowBatch,
    ) -> Result<()> {
        let column = &self.columns[index];
        let appended = match self.form {
            CellForm::Native => self.push_native(row, self.base + index, batch),
            CellForm::Canonical => self.push_canonical(row, self.base + index, column, batch),
        };
        appended.map_err(|mismatch| self.value_error(row, column, mismatch))
    }

    fn read_value<'r>(
        &self,
        row: &'r impl SqliteRowAccess,
        index: usize,
    ) -> CellResult<SqliteValueRef<'r>> {
        let stored = row.value_at(index).map_err(ValueMismatch::Fatal)?;
        match stored {
            SqliteValueRef::Text(text) if self.is_utf16 && has_replacement_char(text) => {
                Err(ValueMismatch::Fatal(
                    "contains U+FFFD (possibly replacing invalid UTF-16)".to_owned(),
                ))
            }
            stored => Ok(stored),
        }
    }

    fn push_native(
        &self,
        row: &impl SqliteRowAccess,
        index: usize,
        batch: &mut RowBatch,
    ) -> CellResult<()> {
        match self.read_value(row, index)? {
            SqliteValueRef::Null => batch.push_null(),
            stored => batch.push_with(|out| write_tagged(stored, out)),
        }
        Ok(())
    }

    fn push_canonical(
        &self,
        row: &impl SqliteRowAccess,
        index: usize,
        column: &ReadColumn,
        batch: &mut RowBatch,
    ) -> CellResult<()> {
        let stored = self.read_value(row, index)?;
        let Some(other) = column.cast_index.filter(|_| column.check(stored).is_err()) else {
            return column.push(stored, batch);
        };
        let converted = self.read_value(row, other)?;
        column.push(converted, batch).map_err(|mismatch| {
            let describe = |why: String| {
                let (class, shown) = (stored.describe_class(), excerpt(stored));
                format!("contains {class} value{shown} that, after conversion by SQLite, {why}")
            };
            match mismatch {
                // Invalid text is a separate loss that the user can also accept.
                ValueMismatch::InvalidText(why) => ValueMismatch::InvalidText(describe(why)),
                ValueMismatch::StorageClass(why) | ValueMismatch::Fatal(why) => {
                    ValueMismatch::Fatal(describe(why))
                }
            }
        })
    }

    fn value_error(
        &self,
        row: &impl SqliteRowAccess,
        column: &ReadColumn,
        stray: ValueMismatch,
    ) -> Error {
        let name = format!("{}.{}", self.table, column.name);
        let declared = match column.native_type.as_str() {
            "" => "no declared type",
            declared => declared,
        };
        let (why, loss) = match stray {
            ValueMismatch::StorageClass(why) => (why, Some(Loss::StorageClass)),
            ValueMismatch::InvalidText(why) => (why, Some(Loss::InvalidText)),
            ValueMismatch::Fatal(why) => (why, None),
        };
        let what = format!(
            "column {name} {why}{}: the value is not valid for the column type ({declared})",
            self.describe_row(row)
        );
        let mut error = Error::permanent(Code::NotRepresentable, what);
        if let Some(loss) = loss {
            error.failure = error.failure.fix(format!(
                "--accept {}: such a value {}",
                shell_quoted(&glob_pattern::escape(&format!("{loss}:{name}"))),
                loss.accepted()
            ));
        }
        error
    }

    /// Identifies a row for an error message, as in ` in the row id = 5`.
    fn describe_row(&self, row: &impl SqliteRowAccess) -> String {
        let keys: Vec<String> = self
            .key
            .iter()
            .map(|(name, index)| match row.value_at(*index) {
                Ok(SqliteValueRef::Null) => format!("{name} = NULL"),
                Ok(stored) => {
                    let text = excerpt(stored);
                    format!("{name} = {}", text.trim_matches([' ', '(', ')']))
                }
                Err(_) => format!("{name} = ?"),
            })
            .collect();
        if keys.is_empty() {
            String::new()
        } else {
            format!(" in the row {}", keys.join(", "))
        }
    }
}

/// The reason why a value does not match its column's type.
enum ValueMismatch {
    /// A wrong storage class or size, which the user can accept as [`Loss::StorageClass`].
    StorageClass(String),
    /// Invalid UTF-8, which the user can accept as [`Loss::InvalidText`].
    InvalidText(String),
    /// A mismatch that no `--accept` option covers.
    Fatal(String),
}

type CellResult<T> = std::result::Result<T, ValueMismatch>;

/// Returns the decoder of a source column's tagged cells for an assessment.
pub(crate) fn cell_decoder(column: &Column, losses: &[PossibleLoss]) -> CellDecoder {
    let column = ReadColumn {
        replace_invalid_utf8: false,
        ..ReadColumn::new(column, &column.canonical, Some(losses))
    };
    Box::new(move |tagged| {
        let stored = read_tagged(tagged).unwrap_or(SqliteValueRef::Blob(tagged));
        let mut decoded = RowBatch::new(1);
        let loss = match column.push(stored, &mut decoded) {
            Ok(()) => {
                return (
                    decoded
                        .cells()
                        .flatten()
                        .next()
                        .unwrap_or_default()
                        .to_vec(),
                    None,
                );
            }
            Err(ValueMismatch::InvalidText(_)) => Loss::InvalidText,
            Err(_) => Loss::StorageClass,
        };
        (value_bytes(stored).into_owned(), Some(loss))
    })
}

impl ReadColumn {
    /// `losses` is `None` for a column of the target.
    fn new(
        column: &Column,
        canonical: &CanonicalType,
        losses: Option<&[PossibleLoss]>,
    ) -> ReadColumn {
        ReadColumn {
            name: column.name.clone(),
            native_type: column.native_type.clone(),
            affinity: Affinity::from_declared(&column.native_type),
            enforce_limits: losses.is_some_and(|losses| must_enforce_limits(canonical, losses)),
            replace_invalid_utf8: losses
                .is_some_and(|losses| is_accepted(losses, Loss::InvalidText)),
            reads_any_class: column.stored_as.is_some()
                && matches!(
                    canonical,
                    CanonicalType::Text { .. } | CanonicalType::Bytes { .. }
                ),
            reads_invalid_json: losses.is_none() && *canonical == CanonicalType::Json,
            canonical: canonical.clone(),
            cast_index: None,
        }
    }

    /// Checks that a value can be converted to a canonical cell.
    fn check(&self, stored: SqliteValueRef<'_>) -> CellResult<()> {
        let mut scratch = RowBatch::new(1);
        self.push(stored, &mut scratch)
    }

    /// Appends a canonical cell. The batch must be discarded after an error.
    fn push(&self, stored: SqliteValueRef<'_>, batch: &mut RowBatch) -> CellResult<()> {
        let (bytes, repaired);
        let stored = match stored {
            SqliteValueRef::Null => {
                batch.push_null();
                return Ok(());
            }
            SqliteValueRef::Text(text) if self.reads_invalid_json => {
                batch.push(text);
                return Ok(());
            }
            stored if self.reads_any_class => {
                bytes = value_bytes(stored);
                if self.is_text() {
                    SqliteValueRef::Text(&bytes)
                } else {
                    SqliteValueRef::Blob(&bytes)
                }
            }
            stored => stored,
        };
        let stored = match stored {
            SqliteValueRef::Text(text) if self.is_text() && std::str::from_utf8(text).is_err() => {
                if !self.replace_invalid_utf8 {
                    let why = format!("contains text that is not valid UTF-8{}", excerpt(stored));
                    return Err(ValueMismatch::InvalidText(why));
                }
                repaired = String::from_utf8_lossy(text).into_owned();
                SqliteValueRef::Text(repaired.as_bytes())
            }
            stored => stored,
        };
        let mut written = Ok(());
        batch.push_with(|out| {
            let start = out.len();
            written = write_canonical(&self.canonical, self.affinity, stored, out);
            if written.is_ok() && self.enforce_limits {
                written = check_limits(&self.canonical, &out[start..]);
            }
        });
        written.map_err(ValueMismatch::StorageClass)
    }

    fn is_text(&self) -> bool {
        matches!(self.canonical, CanonicalType::Text { .. })
    }
}

fn is_accepted(losses: &[PossibleLoss], loss: Loss) -> bool {
    losses
        .iter()
        .any(|found| found.loss == loss && found.accepted)
}

/// Returns whether the reader must enforce the type's size limits, which SQLite ignores and a
/// target may apply by silently rounding or truncating. This is unnecessary if the plan has a value
/// check, and for integers, which no target alters.
fn must_enforce_limits(canonical: &CanonicalType, losses: &[PossibleLoss]) -> bool {
    let is_checked = |found: &PossibleLoss| {
        matches!(
            found.loss,
            Loss::NumberRange | Loss::TextLength | Loss::TypeCast
        )
    };
    !matches!(canonical, CanonicalType::Int { .. }) && !losses.iter().any(is_checked)
}

/// Returns whether `text` contains U+FFFD. SQLite substitutes it for a lone surrogate when
/// converting UTF-16 to UTF-8, so it may not be the stored character.
fn has_replacement_char(text: &[u8]) -> bool {
    text.windows(3).any(|bytes| bytes == b"\xef\xbf\xbd")
}
