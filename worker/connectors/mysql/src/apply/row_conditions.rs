//! Builds `WHERE` conditions that match rows by key, or by all columns if the table has no key.
//!
//! Literals are written so that the server compares them in the column's own type and collation.
//! This allows index lookups and avoids false matches.

use std::collections::BTreeSet;

use common::plan::TablePlan;
use common::schema::{CellForm, Column};

use crate::catalog::type_mapping::{TypeClass, select_expression, type_class};
use crate::connection::quote::{charset_literal, quote_ident, scalar_literal, text_literal};
use crate::load::display_value;

/// Size of the longest value that is repeated in an `IN` filter.
const FILTER_VALUE_BYTES_MAX: usize = 512;

/// A column that is compared to locate rows.
struct MatchColumn {
    name: String,
    kind: TypeClass,
    /// The character set in which values of a text column are encoded.
    charset: String,
    /// Whether the column is a single-precision `FLOAT`, which the server widens to a double for
    /// comparison.
    is_single_precision: bool,
    is_year: bool,
    is_date: bool,
    is_time: bool,
    /// Whether `ENUM` and `SET` values are given as numbers instead of labels.
    numbered: bool,
    /// The `SELECT` expression that yields the column's value in native form.
    select_expression: String,
    /// Whether an `IN` list finds every value that the exact comparison finds.
    is_filterable: bool,
    /// Whether the column is the first column of a planned index.
    is_indexed: bool,
}

/// A builder of row-matching conditions over a fixed list of columns.
pub(super) struct RowMatcher {
    fields: Vec<MatchColumn>,
}

fn match_column(column: &Column, form: CellForm) -> MatchColumn {
    let lower = column.native_type.trim().to_ascii_lowercase();
    let native = column.charset.clone().filter(|_| form == CellForm::Native);
    let kind = type_class(&column.native_type);
    MatchColumn {
        name: column.name.clone(),
        kind,
        is_filterable: match kind {
            TypeClass::Float | TypeClass::Json | TypeClass::EnumOrSet => false,
            // This class includes the spatial types.
            TypeClass::Binary => lower.contains("binary") || lower.contains("blob"),
            _ => true,
        },
        is_indexed: false,
        charset: native.unwrap_or_else(|| "utf8mb4".to_owned()),
        is_single_precision: lower.starts_with("float"),
        is_year: lower.starts_with("year"),
        is_date: lower == "date",
        is_time: lower.starts_with("time") && !lower.starts_with("timestamp"),
        numbered: form == CellForm::Native,
        select_expression: select_expression(column, CellForm::Native),
    }
}

/// Returns the positions of the table's replication key among the copied columns, or all positions
/// if there is no key.
pub(crate) fn match_positions(plan: &TablePlan) -> Vec<usize> {
    let key = plan.change_key();
    if key.is_empty() {
        return (0..plan.target.copied_columns().count()).collect();
    }
    let rows: Vec<&Column> = plan.rows().copied_columns().collect();
    let index_of = |name: &String| rows.iter().position(|column| column.name == *name);
    key.iter().filter_map(index_of).collect()
}

impl RowMatcher {
    /// Creates a matcher on the table's replication key, or on all copied columns if there is no
    /// key.
    pub(super) fn from_plan(plan: &TablePlan) -> RowMatcher {
        let table = &plan.target;
        let columns: Vec<&Column> = table.copied_columns().collect();
        let indexed: Vec<&String> = table
            .indexes
            .iter()
            .filter_map(|index| Some(&index.columns.first()?.name))
            .chain(table.primary_key.first())
            .collect();
        let fields = match_positions(plan)
            .into_iter()
            .filter_map(|at| columns.get(at))
            .map(|column| MatchColumn {
                is_indexed: indexed.contains(&&column.name),
                ..match_column(column, plan.form)
            });
        RowMatcher {
            fields: fields.collect(),
        }
    }

    /// Creates a matcher on the given columns, which need not be unique.
    pub(crate) fn from_columns(columns: &[&Column], form: CellForm) -> RowMatcher {
        RowMatcher {
            fields: columns
                .iter()
                .map(|column| match_column(column, form))
                .collect(),
        }
    }

    /// Also matches target-only columns, whose values follow the others in native form.
    pub(crate) fn push_columns(&mut self, columns: &[Column]) {
        self.fields.extend(
            columns
                .iter()
                .map(|column| match_column(column, CellForm::Native)),
        );
    }

    /// Returns whether `name` is one of the matched columns.
    pub(super) fn has_column(&self, name: &str) -> bool {
        self.fields
            .iter()
            .any(|field| field.name.eq_ignore_ascii_case(name))
    }

    /// Returns an assignment that changes nothing, for an `UPDATE` that only counts its row.
    pub(crate) fn self_assignment(&self) -> Option<String> {
        let name = quote_ident(&self.fields.first()?.name);
        Some(format!("{name} = {name}"))
    }

    /// Returns a cheap condition that all of `rows` satisfy: an `IN` list for the column in which
    /// they have the most distinct values.
    pub(crate) fn selective_filter(&self, rows: &[&[Option<&[u8]>]]) -> String {
        self.column_filter(rows, false)
    }

    /// Like [`RowMatcher::selective_filter`], but prefers a column with an index.
    pub(crate) fn indexed_filter(&self, rows: &[&[Option<&[u8]>]]) -> String {
        self.column_filter(rows, true)
    }

    fn column_filter(&self, rows: &[&[Option<&[u8]>]], prefers_index: bool) -> String {
        let candidates = self.fields.iter().enumerate().filter_map(|(at, field)| {
            let values: BTreeSet<Option<&[u8]>> =
                rows.iter().filter_map(|row| row.get(at).copied()).collect();
            let longest = values.iter().flatten().map(|value| value.len()).max()?;
            (field.is_filterable && longest <= FILTER_VALUE_BYTES_MAX).then_some((field, values))
        });
        // The first column wins a tie.
        let best = candidates
            .rev()
            .max_by_key(|(field, values)| (prefers_index && field.is_indexed, values.len()));
        let Some((field, values)) = best else {
            return "TRUE".to_owned();
        };
        let (name, mut list) = (quote_ident(&field.name), String::new());
        for value in values.iter().filter(|value| value.is_some()) {
            list.push_str(if list.is_empty() { "" } else { ", " });
            push_typed_literal(*value, field, &mut list);
        }
        if values.contains(&None) {
            format!("({name} IN ({list}) OR {name} IS NULL)")
        } else {
            format!("{name} IN ({list})")
        }
    }

    /// Returns a condition that matches rows with any of the given keys.
    pub(crate) fn match_any_key(&self, keys: &[&[Option<&[u8]>]], mariadb: bool) -> String {
        if let [field] = self.fields.as_slice() {
            let mut list = format!("{} IN (", quote_ident(&field.name));
            for (at, key) in keys.iter().enumerate() {
                list.push_str(if at > 0 { ", " } else { "" });
                push_typed_literal(key.first().copied().flatten(), field, &mut list);
            }
            list.push(')');
            return list;
        }
        // MariaDB uses an index only for ORed equalities. MySQL is three times faster with row
        // constructors, but within them it compares a number with the label of an ENUM or SET.
        let numbered = |field: &MatchColumn| field.kind == TypeClass::EnumOrSet && field.numbered;
        let by_condition = mariadb || self.fields.iter().any(numbered);
        let names: Vec<String> = self.fields.iter().map(|f| quote_ident(&f.name)).collect();
        let each: Vec<String> = keys
            .iter()
            .map(|key| {
                if by_condition {
                    format!("({})", self.match_key(key))
                } else {
                    self.key_tuple(key)
                }
            })
            .collect();
        if by_condition {
            each.join(" OR ")
        } else {
            format!("({}) IN ({})", names.join(", "), each.join(", "))
        }
    }

    fn key_tuple(&self, key: &[Option<&[u8]>]) -> String {
        let mut tuple = "(".to_owned();
        for (at, (field, cell)) in self.fields.iter().zip(key).enumerate() {
            tuple.push_str(if at > 0 { ", " } else { "" });
            push_typed_literal(*cell, field, &mut tuple);
        }
        tuple.push(')');
        tuple
    }

    /// Returns a condition that matches the row with the given key.
    pub(crate) fn match_key(&self, key: &[Option<&[u8]>]) -> String {
        let mut parts = Vec::with_capacity(key.len());
        for (field, cell) in self.fields.iter().zip(key) {
            let mut part = format!("{} = ", quote_ident(&field.name));
            push_typed_literal(*cell, field, &mut part);
            parts.push(part);
        }
        parts.join(" AND ")
    }

    /// Returns a condition that matches rows with exactly these values, including NULLs.
    pub(crate) fn match_whole_row(&self, cells: &[Option<&[u8]>], mariadb: bool) -> String {
        let parts: Vec<String> = self
            .fields
            .iter()
            .zip(cells)
            .map(|(field, cell)| match cell {
                None => format!("{} IS NULL", quote_ident(&field.name)),
                Some(cell) => exact_match_condition(field, cell, mariadb),
            })
            .collect();
        if parts.is_empty() {
            "TRUE".to_owned()
        } else {
            parts.join(" AND ")
        }
    }

    /// Formats up to eight `column = value` pairs to identify a row in an error message.
    pub(crate) fn describe_row(&self, cells: &[Option<&[u8]>]) -> String {
        let each = self.fields.iter().zip(cells);
        let each = each.map(|(field, cell)| format!("{} = {}", field.name, display_value(*cell)));
        each.take(8).collect::<Vec<_>>().join(", ")
    }
}

/// Returns whether the cell is an integer literal that needs no quoting.
fn is_integer(cell: &[u8]) -> bool {
    let digits = cell.strip_prefix(b"-").unwrap_or(cell);
    !digits.is_empty() && digits.iter().all(u8::is_ascii_digit)
}

/// Returns whether the cell consists of digits with an optional minus sign and at most one decimal
/// point.
fn is_decimal(cell: &[u8]) -> bool {
    let digits = cell.strip_prefix(b"-").unwrap_or(cell);
    let points = digits.iter().filter(|byte| **byte == b'.').count();
    let all = digits.iter().all(|b| b.is_ascii_digit() || *b == b'.');
    all && points <= 1 && digits.first().is_some_and(u8::is_ascii_digit)
}

fn parse_float(cell: &[u8], single: bool) -> Option<f64> {
    let number: f64 = std::str::from_utf8(cell).ok()?.parse().ok()?;
    let number = if single {
        f64::from(number as f32)
    } else {
        number
    };
    number.is_finite().then_some(number)
}

/// Appends a cell as an SQL literal that the server compares in the column's type.
fn push_typed_literal(cell: Option<&[u8]>, field: &MatchColumn, sql: &mut String) {
    let Some(cell) = cell else {
        sql.push_str("NULL");
        return;
    };
    let bare = |cell: &[u8]| String::from_utf8_lossy(cell).into_owned();
    let numbered = field.kind == TypeClass::EnumOrSet && field.numbered;
    let written = match field.kind {
        TypeClass::Integer | TypeClass::Bit if is_integer(cell) => bare(cell),
        TypeClass::EnumOrSet if numbered && is_integer(cell) => bare(cell),
        TypeClass::Number if is_decimal(cell) => bare(cell),
        TypeClass::Float => match parse_float(cell, field.is_single_precision) {
            Some(number) => format!("{number:e}"),
            None => scalar_literal(cell),
        },
        TypeClass::Temporal if field.is_year => scalar_literal(cell),
        TypeClass::Temporal if field.is_date => format!("CAST({} AS DATE)", scalar_literal(cell)),
        TypeClass::Temporal if field.is_time => {
            format!("CAST({} AS TIME(6))", scalar_literal(cell))
        }
        TypeClass::Temporal => format!("CAST({} AS DATETIME(6))", scalar_literal(cell)),
        TypeClass::Text => charset_literal(cell, &field.charset),
        TypeClass::EnumOrSet => charset_literal(cell, "utf8mb4"),
        TypeClass::Binary => {
            sql.push_str("_binary X'");
            sql.push_str(&hex::encode_upper(cell));
            "'".to_owned()
        }
        TypeClass::Integer | TypeClass::Bit | TypeClass::Number | TypeClass::UuidOrInet => {
            scalar_literal(cell)
        }
        TypeClass::Json => text_literal(&String::from_utf8_lossy(cell)),
    };
    sql.push_str(&written);
}

/// Returns a condition that matches a column value exactly, distinguishing case, trailing spaces
/// and negative zero.
fn exact_match_condition(field: &MatchColumn, cell: &[u8], mariadb: bool) -> String {
    let name = quote_ident(&field.name);
    let mut literal = String::new();
    match field.kind {
        TypeClass::Text => {
            push_typed_literal(Some(cell), field, &mut literal);
            let bytes = match field.charset.as_str() {
                "utf8mb4" => format!("CAST(CONVERT({name} USING utf8mb4) AS BINARY)"),
                _ => format!("CAST({name} AS BINARY)"),
            };
            let exact = charset_literal(cell, "binary");
            format!("{name} = {literal} AND {bytes} = {exact}")
        }
        TypeClass::EnumOrSet if !field.numbered => {
            let exact = charset_literal(cell, "binary");
            format!("CAST(CONVERT({name} USING utf8mb4) AS BINARY) = {exact}")
        }
        TypeClass::EnumOrSet => {
            push_typed_literal(Some(cell), field, &mut literal);
            format!("{} = {literal}", field.select_expression)
        }
        TypeClass::Json => {
            let exact = charset_literal(cell, "utf8mb4");
            format!(
                "CAST({name} AS CHAR CHARACTER SET binary) = \
                 CAST(CAST({exact} AS JSON) AS CHAR CHARACTER SET binary)"
            )
        }
        TypeClass::Float => {
            push_typed_literal(Some(cell), field, &mut literal);
            // MariaDB does not store negative zero.
            let zero = !mariadb && parse_float(cell, field.is_single_precision) == Some(0.0);
            let negative = u8::from(cell.starts_with(b"-"));
            if zero {
                format!("{name} = 0 AND (CONCAT({name} * 1e0) LIKE '-%') = {negative}")
            } else {
                format!("{name} = {literal}")
            }
        }
        TypeClass::Binary => {
            format!("HEX({name}) = '{}'", hex::encode_upper(cell))
        }
        _ => {
            push_typed_literal(Some(cell), field, &mut literal);
            format!("{name} = {literal}")
        }
    }
}
