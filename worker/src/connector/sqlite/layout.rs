//! Converts query result rows to batch cells. Native cells preserve each value's storage class.
//! Canonical cells use the text format of the *source* column's type, on both source and target.
//!
//! A value that does not match its type fails the read with an error that identifies the row,
//! unless the user has accepted conversion by SQLite's `CAST`.

use common::code::Code;
use common::fidelity::{Loss, PossibleLoss};
use common::pattern;
use common::schema::{CanonicalType, CellForm};
use common::shell::shell_quoted;
use common::value::RowBatch;

use super::cells::{cast, excerpt, write_any, write_canonical};
use super::row::{Columns, Stored};
use super::rowid::rowid_name;
use super::session::quote;
use super::shapes::within;
use super::types::Affinity;
use crate::connector::{Error, ReadRequest, Result};

/// Converts the result rows of a `SELECT` on one table to native or canonical cells.
pub struct Layout {
    table: String,
    form: CellForm,
    columns: Vec<ReadColumn>,
    /// Index of the table's first column in the `SELECT` list.
    base: usize,
    /// Names and `SELECT` list indexes of the columns that identify a row in error messages.
    key: Vec<(String, usize)>,
    /// Whether the database's text encoding is UTF-16.
    wide_text: bool,
}

struct ReadColumn {
    name: String,
    native_type: String,
    canonical: CanonicalType,
    affinity: Affinity,
    /// Whether the reader must enforce the type's size limits because no later step does.
    bounded: bool,
    /// Index in the `SELECT` list of the value as converted by SQLite, if the user accepted that
    /// conversion.
    converted: Option<usize>,
    /// Whether invalid UTF-8 is replaced with U+FFFD.
    mended: bool,
}

/// Returns the alias of a table column in a subquery. The original name is unsafe: SQLite renames
/// subquery columns called `true` or `false`, and it could clash with a change table column.
pub fn derived_name(name: &str) -> String {
    quote(&format!("_{name}"))
}

impl Layout {
    /// Returns the decoder and `SELECT` list for `request`. The table must have the alias `s`.
    pub fn new(request: &ReadRequest, wide_text: bool) -> Result<(Layout, Vec<String>)> {
        Layout::of(request, wide_text, 0, |name| format!("s.{}", quote(name)))
    }

    /// Returns the decoder and `SELECT` list for a subquery `o` whose columns are named by
    /// [`derived_name`]. `base` is the number of preceding columns in the `SELECT` list.
    pub fn derived(
        request: &ReadRequest,
        wide_text: bool,
        base: usize,
    ) -> Result<(Layout, Vec<String>)> {
        let quoted = |name: &str| format!("o.{}", derived_name(name));
        Layout::of(request, wide_text, base, quoted)
    }

    fn of(
        request: &ReadRequest,
        wide_text: bool,
        base: usize,
        quoted: fn(&str) -> String,
    ) -> Result<(Layout, Vec<String>)> {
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
        for (place, (column, ty)) in own.iter().zip(types).enumerate() {
            let losses = request.losses.get(place);
            let converted = cast(&ty.canonical, &quoted(&column.name))
                .filter(|_| losses.is_some_and(|losses| is_accepted(losses, Loss::StorageClass)));
            let converted = converted.map(|expression| {
                list.push(expression);
                base + list.len() - 1
            });
            columns.push(ReadColumn {
                name: column.name.clone(),
                native_type: column.native_type.clone(),
                affinity: Affinity::of(&column.native_type),
                bounded: losses.is_some_and(|losses| is_bounded(&ty.canonical, losses)),
                mended: losses.is_some_and(|losses| is_accepted(losses, Loss::InvalidText)),
                canonical: ty.canonical.clone(),
                converted,
            });
        }
        let mut key = Vec::new();
        for name in &table.primary_key {
            let place = own.iter().position(|column| column.name == *name);
            key.extend(place.map(|place| (name.clone(), base + place)));
        }
        if key.is_empty()
            && request.form == CellForm::Canonical
            && let Some(rowid) = rowid_name(table)
        {
            list.push(quoted(&rowid));
            key.push((rowid, base + list.len() - 1));
        }
        let layout = Layout {
            table: table.name.clone(),
            form: request.form,
            columns,
            base,
            key,
            wide_text,
        };
        Ok((layout, list))
    }

    /// Returns the number of cells per row.
    pub fn width(&self) -> usize {
        self.columns.len()
    }

    /// Returns whether `row` has a mismatched value that must be converted by SQLite's `CAST`.
    pub fn needs_conversion(&self, row: &impl Columns) -> bool {
        let is_stray = |(place, column): (usize, &ReadColumn)| {
            let fits = |stored| column.check(stored).is_ok();
            column.converted.is_some() && !row.stored(self.base + place).is_ok_and(fits)
        };
        self.columns.iter().enumerate().any(is_stray)
    }

    /// Converts `row` and appends it to `batch`.
    pub fn append(&self, row: &impl Columns, batch: &mut RowBatch) -> Result<()> {
        for (place, column) in self.columns.iter().enumerate() {
            let appended = match self.form {
                CellForm::Native => self.native(row, self.base + place, batch),
                CellForm::Canonical => self.canonical(row, self.base + place, column, batch),
            };
            appended.map_err(|stray| self.refuse(row, column, stray))?;
        }
        Ok(())
    }

    fn stored<'r>(&self, row: &'r impl Columns, place: usize) -> Kept<Stored<'r>> {
        let stored = row.stored(place).map_err(Stray::Odd)?;
        match stored {
            Stored::Text(text) if self.wide_text && is_doubtful(text) => {
                Err(Stray::Odd("contains U+FFFD (possibly replacing invalid UTF-16)".to_owned()))
            }
            stored => Ok(stored),
        }
    }

    fn native(&self, row: &impl Columns, place: usize, batch: &mut RowBatch) -> Kept<()> {
        match self.stored(row, place)? {
            Stored::Null => batch.push_null(),
            stored => batch.push_with(|out| write_any(stored, out)),
        }
        Ok(())
    }

    fn canonical(
        &self,
        row: &impl Columns,
        place: usize,
        column: &ReadColumn,
        batch: &mut RowBatch,
    ) -> Kept<()> {
        let stored = self.stored(row, place)?;
        let Some(other) = column.converted.filter(|_| column.check(stored).is_err()) else {
            return column.push(stored, batch);
        };
        let converted = self.stored(row, other)?;
        column.push(converted, batch).map_err(|again| {
            let told = |why: String| {
                let (class, shown) = (stored.class(), excerpt(stored));
                format!("contains {class} value{shown} that, after conversion by SQLite, {why}")
            };
            match again {
                // Invalid text is a separate loss that the user can also accept.
                Stray::Text(why) => Stray::Text(told(why)),
                Stray::Class(why) | Stray::Odd(why) => Stray::Odd(told(why)),
            }
        })
    }

    fn refuse(&self, row: &impl Columns, column: &ReadColumn, stray: Stray) -> Error {
        let name = format!("{}.{}", self.table, column.name);
        let declared = match column.native_type.as_str() {
            "" => "no declared type",
            declared => declared,
        };
        let (why, loss) = match stray {
            Stray::Class(why) => (why, Some(Loss::StorageClass)),
            Stray::Text(why) => (why, Some(Loss::InvalidText)),
            Stray::Odd(why) => (why, None),
        };
        let what = format!(
            "column {name} {why}{}: the value is not valid for the column type ({declared})",
            self.row(row)
        );
        let mut error = Error::permanent(Code::NotRepresentable, what);
        if let Some(loss) = loss {
            error.failure = error.failure.fix(format!(
                "--accept {}: such a value {}",
                shell_quoted(&pattern::escape(&format!("{loss}:{name}"))),
                loss.accepted()
            ));
        }
        error
    }

    /// Identifies a row for an error message, as in ` in the row id = 5`.
    fn row(&self, row: &impl Columns) -> String {
        let keys: Vec<String> = self
            .key
            .iter()
            .map(|(name, place)| match row.stored(*place) {
                Ok(Stored::Null) => format!("{name} = NULL"),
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
enum Stray {
    /// A wrong storage class or size, which the user can accept as [`Loss::StorageClass`].
    Class(String),
    /// Invalid UTF-8, which the user can accept as [`Loss::InvalidText`].
    Text(String),
    /// A mismatch that no `--accept` option covers.
    Odd(String),
}

type Kept<T> = std::result::Result<T, Stray>;

impl ReadColumn {
    /// Checks that a value can be converted to a canonical cell.
    fn check(&self, stored: Stored<'_>) -> Kept<()> {
        let mut scratch = RowBatch::new(1);
        self.push(stored, &mut scratch)
    }

    /// Appends a canonical cell. The batch must be discarded after an error.
    fn push(&self, stored: Stored<'_>, batch: &mut RowBatch) -> Kept<()> {
        let mended;
        let stored = match stored {
            Stored::Null => {
                batch.push_null();
                return Ok(());
            }
            Stored::Text(text) if self.is_text() && std::str::from_utf8(text).is_err() => {
                if !self.mended {
                    let why = format!("contains text that is not valid UTF-8{}", excerpt(stored));
                    return Err(Stray::Text(why));
                }
                mended = String::from_utf8_lossy(text).into_owned();
                Stored::Text(mended.as_bytes())
            }
            stored => stored,
        };
        let mut written = Ok(());
        batch.push_with(|out| {
            let start = out.len();
            written = write_canonical(&self.canonical, self.affinity, stored, out);
            if written.is_ok() && self.bounded {
                written = within(&self.canonical, &out[start..]);
            }
        });
        written.map_err(Stray::Class)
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
fn is_bounded(canonical: &CanonicalType, losses: &[PossibleLoss]) -> bool {
    let looked_at = |found: &PossibleLoss| {
        matches!(
            found.loss,
            Loss::NumberRange | Loss::TextLength | Loss::TypeCast
        )
    };
    !matches!(canonical, CanonicalType::Int { .. }) && !losses.iter().any(looked_at)
}

/// Returns whether `text` contains U+FFFD. SQLite substitutes it for a lone surrogate when
/// converting UTF-16 to UTF-8, so it may not be the stored character.
fn is_doubtful(text: &[u8]) -> bool {
    text.windows(3).any(|bytes| bytes == b"\xef\xbf\xbd")
}
