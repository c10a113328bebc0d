//! Builds the SQL literals and conditions that locate the target rows of a change. A row is matched
//! by its key, or by all columns if the table has no key.

use common::base::error_code::Code;
use common::plan::TablePlan;
use common::schema::{Column, Engine};
use connector_base::{Error, Result};

use crate::connection::copy_format::column_codec::{CopyCodec, utc_suffix};
use crate::connection::copy_format::text_copy::{CopyField, unescape};
use crate::connection::quote::{ident, quote_literal};

/// Maximum number of characters of a value in an error message.
const DISPLAY_CHARS_MAX: usize = 60;

/// Quotes arbitrary bytes as a string literal. Invalid UTF-8 is hex-escaped and left for the server
/// to accept or reject.
fn quote_bytes(bytes: &[u8]) -> String {
    if let Ok(utf8) = std::str::from_utf8(bytes) {
        return quote_literal(utf8);
    }
    let mut literal = " E'".to_owned();
    for byte in bytes {
        literal.push_str(&format!("\\x{byte:02x}"));
    }
    literal.push('\'');
    literal
}

/// Formats a value as an untyped SQL literal.
pub(crate) fn cell_literal(table: &str, field: &CopyField, cell: Option<&[u8]>) -> Result<String> {
    let Some(cell) = cell else {
        return Ok("NULL".to_owned());
    };
    let refuse = |why: &str| {
        let what = format!("{table}.{}: {why}", field.name);
        Error::permanent(Code::NotRepresentable, what)
    };
    Ok(match field.shape {
        CopyCodec::Escaped => {
            let mut bytes = Vec::with_capacity(cell.len());
            unescape(cell, &mut bytes);
            quote_bytes(&bytes)
        }
        CopyCodec::Text if cell.contains(&0) => {
            return Err(refuse(
                "the value contains a NUL byte, which PostgreSQL text cannot store",
            ));
        }
        CopyCodec::Text => quote_bytes(cell),
        CopyCodec::Instant => quote_bytes(&[cell, utc_suffix(cell)].concat()),
        CopyCodec::Hex => {
            let nibbles = cell.iter().flat_map(|byte| [byte >> 4, byte & 15]);
            let digits: String = nibbles
                .filter_map(|nibble| char::from_digit(nibble.into(), 16))
                .collect();
            format!(" E'\\\\x{digits}'")
        }
        CopyCodec::Bits(width) => {
            let number = std::str::from_utf8(cell).ok();
            let number: Option<u64> = number.and_then(|number| number.parse().ok());
            let number = number.ok_or_else(|| {
                refuse("the value for this bit column is not an unsigned integer")
            })?;
            format!("'{number:0width$b}'")
        }
    })
}

/// A column used to match rows.
struct MatchColumn {
    field: CopyField,
    r#type: String,
    /// True if the column is the first column of an index.
    is_indexed: bool,
    /// True if the type ignores the case of non-ASCII letters, which the source distinguishes.
    folds_more: bool,
}

impl MatchColumn {
    /// Returns the condition that the column of `t` equals `value`. Keys that differ on the source
    /// must collide on the target, instead of replacing each other.
    fn equals(&self, value: &str) -> String {
        let stored = format!("t.{}", ident(&self.field.name));
        let mut condition = format!("{stored} = {value}");
        if self.folds_more {
            let fold = |sql: &str| format!("lower({sql}::text COLLATE \"C\")");
            condition.push_str(&format!(" AND {} = {}", fold(&stored), fold(value)));
        }
        condition
    }

    /// Returns column `at` of the VALUES list `v`, cast to the table column's type. A VALUES list
    /// takes its types from the first row, but not the type modifiers: without the cast, 7.5 stays
    /// 7.5 although `numeric(12,2)` stores 7.50.
    fn typed_value(&self, at: usize) -> String {
        format!("CAST(v.k{at} AS {})", self.r#type)
    }
}

/// The columns that identify a row of a target table.
pub(crate) struct RowMatcher {
    table: String,
    columns: Vec<MatchColumn>,
    /// False if the table has no key, in which case all copied columns are matched.
    pub has_key: bool,
    /// Positions of the match columns among the copied columns.
    pub positions: Vec<usize>,
}

impl RowMatcher {
    /// Creates a matcher for the table's change key, or for all copied columns if there is no key.
    pub(crate) fn from_plan(
        plan: &TablePlan,
        fields: &[CopyField],
        indexed: &[String],
    ) -> RowMatcher {
        let key = plan.change_key();
        let rows: Vec<&Column> = plan.rows().copied_columns().collect();
        let index_of = |name: &String| rows.iter().position(|column| column.name == *name);
        let positions: Vec<usize> = if key.is_empty() {
            (0..plan.target.copied_columns().count()).collect()
        } else {
            key.iter().filter_map(index_of).collect()
        };
        RowMatcher {
            has_key: !key.is_empty(),
            ..RowMatcher::from_columns(plan, fields, indexed, positions)
        }
    }

    /// Creates a matcher for the copied columns at the given positions, which need not be unique.
    pub(crate) fn from_columns(
        plan: &TablePlan,
        fields: &[CopyField],
        indexed: &[String],
        positions: Vec<usize>,
    ) -> RowMatcher {
        let columns: Vec<&Column> = plan.target.copied_columns().collect();
        let rows: Vec<&Column> = plan.rows().copied_columns().collect();
        let dialect = Engine::Postgres.dialect();
        let part = |at: &usize| {
            Some(MatchColumn {
                field: fields.get(*at)?.clone(),
                r#type: columns.get(*at)?.native_type.clone(),
                folds_more: dialect.folds_case(columns.get(*at)?)
                    && rows.get(*at).is_some_and(|column| !dialect.equates(column)),
                is_indexed: indexed.contains(&columns.get(*at)?.name),
            })
        };
        RowMatcher {
            table: plan.target.full_name(),
            columns: positions.iter().filter_map(part).collect(),
            has_key: true,
            positions,
        }
    }

    /// Casts the values that are compared with `column` to another type than the column's own.
    pub(crate) fn compare_as(&mut self, column: &str, native_type: &str) {
        for part in &mut self.columns {
            if part.field.name == column {
                part.r#type = native_type.to_owned();
            }
        }
    }

    /// Also matches a target-only column, which follows the others in a row.
    pub(crate) fn push_column(&mut self, field: CopyField, r#type: String) {
        self.positions.push(self.columns.len());
        self.columns.push(MatchColumn {
            field,
            r#type,
            is_indexed: false,
            folds_more: false,
        });
    }

    fn cast(&self, part: &MatchColumn, cell: Option<&[u8]>) -> Result<String> {
        let literal = cell_literal(&self.table, &part.field, cell)?;
        Ok(format!("CAST({literal} AS {})", part.r#type))
    }

    /// Formats keys as `(VALUES …) AS v (k0, …)`, with the types of the table's columns.
    pub(crate) fn keys_sql(&self, keys: &[&[Option<&[u8]>]]) -> Result<String> {
        let mut sql = "(VALUES ".to_owned();
        for (no, key) in keys.iter().enumerate() {
            sql.push_str(if no > 0 { ", (" } else { "(" });
            for (at, (part, cell)) in self.columns.iter().zip(*key).enumerate() {
                sql.push_str(if at > 0 { ", " } else { "" });
                // The first row determines the column types of the whole list.
                sql.push_str(&match no {
                    0 => self.cast(part, *cell)?,
                    _ => cell_literal(&self.table, &part.field, *cell)?,
                });
            }
            sql.push(')');
        }
        let names: Vec<String> = (0..self.columns.len()).map(|at| format!("k{at}")).collect();
        sql.push_str(&format!(") AS v ({})", names.join(", ")));
        Ok(sql)
    }

    /// Returns the condition that joins the table alias `t` to the key list from
    /// [`RowMatcher::keys_sql`].
    pub(crate) fn join_condition(&self) -> String {
        let parts = self.columns.iter().enumerate();
        let parts = parts.map(|(at, part)| part.equals(&part.typed_value(at)));
        parts.collect::<Vec<_>>().join(" AND ")
    }

    /// Returns the condition that selects the row with `key` from the table alias `t`.
    pub(crate) fn key_condition(&self, key: &[Option<&[u8]>]) -> Result<String> {
        let mut parts = Vec::with_capacity(self.columns.len());
        for (part, cell) in self.columns.iter().zip(key) {
            let value = self.cast(part, *cell)?;
            parts.push(part.equals(&value));
        }
        Ok(parts.join(" AND "))
    }

    /// Formats complete rows, each with its number of duplicates, as
    /// `(VALUES …) AS v (no, copies, k0, …)`.
    pub(crate) fn counted_rows_sql(&self, rows: &[(&[Option<&[u8]>], u64)]) -> Result<String> {
        let mut sql = "(VALUES ".to_owned();
        for (no, (row, copies)) in rows.iter().enumerate() {
            sql.push_str(if no > 0 { ", " } else { "" });
            sql.push_str(&format!("({no}, {copies}"));
            for (part, cell) in self.columns.iter().zip(*row) {
                sql.push_str(", ");
                sql.push_str(&match no {
                    0 => self.cast(part, *cell)?,
                    _ => cell_literal(&self.table, &part.field, *cell)?,
                });
            }
            sql.push(')');
        }
        let width = rows.first().map_or(0, |(row, _)| row.len());
        let names = (0..width).map(|at| format!(", k{at}"));
        sql.push_str(&format!(") AS v (no, copies{})", names.collect::<String>()));
        Ok(sql)
    }

    /// Returns the condition that matches rows of `t` exactly against the list from
    /// [`RowMatcher::counted_rows_sql`].
    ///
    /// Values are compared as text, which distinguishes all values of every type (`json` has no
    /// equality operator, and the float -0 equals 0). Indexed columns are also compared directly,
    /// so that the index can be used.
    pub(crate) fn full_row_condition(&self, rows: &[Vec<Option<&[u8]>>]) -> String {
        let mut all = vec!["true".to_owned()];
        let width = rows.first().map_or(0, Vec::len);
        for (at, part) in self.columns.iter().enumerate().take(width) {
            let name = ident(&part.field.name);
            let text = |value: &str| format!("{value}::text COLLATE \"C\"");
            let (stored, given) = (text(&format!("t.{name}")), text(&part.typed_value(at)));
            let nulls = rows.iter().filter(|row| row[at].is_none()).count();
            if nulls == rows.len() {
                all.push(format!("t.{name} IS NULL"));
            } else if nulls > 0 {
                // NULL elements of arrays are equal. IS NOT DISTINCT FROM would prevent a hash join.
                all.push(format!("ARRAY[{stored}] = ARRAY[{given}]"));
            } else {
                if part.is_indexed {
                    all.push(format!("t.{name} = {}", part.typed_value(at)));
                }
                all.push(format!("{stored} = {given}"));
            }
        }
        all.join(" AND ")
    }

    /// Formats up to eight columns of a row as `name = value` pairs for an error message.
    pub(crate) fn describe_row(&self, cells: &[Option<&[u8]>]) -> String {
        let each = self.columns.iter().zip(cells);
        let each =
            each.map(|(part, cell)| format!("{} = {}", part.field.name, describe_cell(*cell)));
        each.take(8).collect::<Vec<_>>().join(", ")
    }
}

fn describe_cell(cell: Option<&[u8]>) -> String {
    let Some(cell) = cell else {
        return "NULL".to_owned();
    };
    let text = String::from_utf8_lossy(cell);
    if text.chars().count() <= DISPLAY_CHARS_MAX {
        format!("{text:?}")
    } else {
        format!(
            "{:?}…",
            text.chars().take(DISPLAY_CHARS_MAX).collect::<String>()
        )
    }
}
