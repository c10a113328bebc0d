//! Builds `WHERE` conditions that match rows by key, or by all columns if the table has no key.
//!
//! Literals are written so that the server compares them in the column's own type and collation.
//! This allows index lookups and avoids false matches.

use common::plan::TablePlan;
use common::schema::{CellForm, Column};

use crate::connector::mysql::load::shown;
use crate::connector::mysql::quote::{hex, ident, plain, text, with_charset};
use crate::connector::mysql::types::{Kind, kind, select};

/// A column that is compared to locate rows.
struct Field {
    name: String,
    kind: Kind,
    /// The character set in which values of a text column are encoded.
    charset: String,
    /// Whether the column is a single-precision `FLOAT`, which the server widens to a double for
    /// comparison.
    single: bool,
    is_year: bool,
    is_date: bool,
    is_time: bool,
    /// Whether `ENUM` and `SET` values are given as numbers instead of labels.
    numbered: bool,
    /// The `SELECT` expression that yields the column's value in native form.
    selected: String,
}

/// A builder of row-matching conditions over a fixed list of columns.
pub struct Rows {
    fields: Vec<Field>,
    /// False if the table has no key and rows are matched on all copied columns.
    pub keyed: bool,
}

fn field(column: &Column, form: CellForm) -> Field {
    let lower = column.native_type.trim().to_ascii_lowercase();
    let native = column.charset.clone().filter(|_| form == CellForm::Native);
    Field {
        name: column.name.clone(),
        kind: kind(&column.native_type),
        charset: native.unwrap_or_else(|| "utf8mb4".to_owned()),
        single: lower.starts_with("float"),
        is_year: lower.starts_with("year"),
        is_date: lower == "date",
        is_time: lower.starts_with("time") && !lower.starts_with("timestamp"),
        numbered: form == CellForm::Native,
        selected: select(column, CellForm::Native),
    }
}

impl Rows {
    /// Creates a matcher on the table's replication key, or on all copied columns if there is no
    /// key.
    pub fn of(plan: &TablePlan) -> Rows {
        let key = plan.change_key();
        let rows: Vec<&Column> = plan.rows().copied_columns().collect();
        let columns: Vec<&Column> = plan.target.copied_columns().collect();
        let place = |name: &String| rows.iter().position(|column| column.name == *name);
        let places: Vec<usize> = if key.is_empty() {
            (0..columns.len()).collect()
        } else {
            key.iter().filter_map(place).collect()
        };
        let found = places.into_iter().filter_map(|at| columns.get(at));
        Rows {
            fields: found.map(|column| field(column, plan.form)).collect(),
            keyed: !key.is_empty(),
        }
    }

    /// Creates a matcher on the given columns, which need not be unique.
    pub fn by(columns: &[&Column], form: CellForm) -> Rows {
        Rows {
            fields: columns.iter().map(|column| field(column, form)).collect(),
            keyed: true,
        }
    }

    pub fn width(&self) -> usize {
        self.fields.len()
    }

    /// Returns a condition that matches rows with any of the given keys.
    pub fn any_of(&self, keys: &[&[Option<&[u8]>]], mariadb: bool) -> String {
        if let [field] = self.fields.as_slice() {
            let mut list = format!("{} IN (", ident(&field.name));
            for (at, key) in keys.iter().enumerate() {
                list.push_str(if at > 0 { ", " } else { "" });
                value(key.first().copied().flatten(), field, &mut list);
            }
            list.push(')');
            return list;
        }
        // MariaDB uses an index only for ORed equalities. MySQL is three times faster with row
        // constructors, but within them it compares a number with the label of an ENUM or SET.
        let numbered = |field: &Field| field.kind == Kind::Member && field.numbered;
        let by_condition = mariadb || self.fields.iter().any(numbered);
        let names: Vec<String> = self.fields.iter().map(|f| ident(&f.name)).collect();
        let each: Vec<String> = keys
            .iter()
            .map(|key| {
                if by_condition {
                    format!("({})", self.equal(key))
                } else {
                    self.tuple(key)
                }
            })
            .collect();
        if by_condition {
            each.join(" OR ")
        } else {
            format!("({}) IN ({})", names.join(", "), each.join(", "))
        }
    }

    fn tuple(&self, key: &[Option<&[u8]>]) -> String {
        let mut tuple = "(".to_owned();
        for (at, (field, cell)) in self.fields.iter().zip(key).enumerate() {
            tuple.push_str(if at > 0 { ", " } else { "" });
            value(*cell, field, &mut tuple);
        }
        tuple.push(')');
        tuple
    }

    /// Returns a condition that matches the row with the given key.
    pub fn equal(&self, key: &[Option<&[u8]>]) -> String {
        let mut parts = Vec::with_capacity(key.len());
        for (field, cell) in self.fields.iter().zip(key) {
            let mut part = format!("{} = ", ident(&field.name));
            value(*cell, field, &mut part);
            parts.push(part);
        }
        parts.join(" AND ")
    }

    /// Returns a condition that matches rows with exactly these values, including NULLs.
    pub fn same(&self, cells: &[Option<&[u8]>], mariadb: bool) -> String {
        let parts: Vec<String> = self
            .fields
            .iter()
            .zip(cells)
            .map(|(field, cell)| match cell {
                None => format!("{} IS NULL", ident(&field.name)),
                Some(cell) => exactly(field, cell, mariadb),
            })
            .collect();
        if parts.is_empty() {
            "TRUE".to_owned()
        } else {
            parts.join(" AND ")
        }
    }

    /// Formats up to eight `column = value` pairs to identify a row in an error message.
    pub fn shown(&self, cells: &[Option<&[u8]>]) -> String {
        let each = self.fields.iter().zip(cells);
        let each = each.map(|(field, cell)| format!("{} = {}", field.name, shown(*cell)));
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

fn float(cell: &[u8], single: bool) -> Option<f64> {
    let number: f64 = std::str::from_utf8(cell).ok()?.parse().ok()?;
    let number = if single {
        f64::from(number as f32)
    } else {
        number
    };
    number.is_finite().then_some(number)
}

/// Appends a cell as an SQL literal that the server compares in the column's type.
fn value(cell: Option<&[u8]>, field: &Field, sql: &mut String) {
    let Some(cell) = cell else {
        sql.push_str("NULL");
        return;
    };
    let bare = |cell: &[u8]| String::from_utf8_lossy(cell).into_owned();
    let numbered = field.kind == Kind::Member && field.numbered;
    let written = match field.kind {
        Kind::Integer | Kind::Bit if is_integer(cell) => bare(cell),
        Kind::Member if numbered && is_integer(cell) => bare(cell),
        Kind::Number if is_decimal(cell) => bare(cell),
        Kind::Float => match float(cell, field.single) {
            Some(number) => format!("{number:e}"),
            None => plain(cell),
        },
        Kind::Moment if field.is_year => plain(cell),
        Kind::Moment if field.is_date => format!("CAST({} AS DATE)", plain(cell)),
        Kind::Moment if field.is_time => format!("CAST({} AS TIME(6))", plain(cell)),
        Kind::Moment => format!("CAST({} AS DATETIME(6))", plain(cell)),
        Kind::Text => with_charset(cell, &field.charset),
        Kind::Member => with_charset(cell, "utf8mb4"),
        Kind::Binary => {
            sql.push_str("_binary X'");
            hex(cell, sql);
            "'".to_owned()
        }
        Kind::Integer | Kind::Bit | Kind::Number | Kind::Address => plain(cell),
        Kind::Json => text(&String::from_utf8_lossy(cell)),
    };
    sql.push_str(&written);
}

/// Returns a condition that matches a column value exactly, distinguishing case, trailing spaces
/// and negative zero.
fn exactly(field: &Field, cell: &[u8], mariadb: bool) -> String {
    let name = ident(&field.name);
    let mut literal = String::new();
    match field.kind {
        Kind::Text => {
            value(Some(cell), field, &mut literal);
            let bytes = match field.charset.as_str() {
                "utf8mb4" => format!("CAST(CONVERT({name} USING utf8mb4) AS BINARY)"),
                _ => format!("CAST({name} AS BINARY)"),
            };
            let exact = with_charset(cell, "binary");
            format!("{name} = {literal} AND {bytes} = {exact}")
        }
        Kind::Member if !field.numbered => {
            let exact = with_charset(cell, "binary");
            format!("CAST(CONVERT({name} USING utf8mb4) AS BINARY) = {exact}")
        }
        Kind::Member => {
            value(Some(cell), field, &mut literal);
            format!("{} = {literal}", field.selected)
        }
        Kind::Json => {
            let exact = with_charset(cell, "utf8mb4");
            format!(
                "CAST({name} AS CHAR CHARACTER SET binary) = \
                 CAST(CAST({exact} AS JSON) AS CHAR CHARACTER SET binary)"
            )
        }
        Kind::Float => {
            value(Some(cell), field, &mut literal);
            // MariaDB does not store negative zero.
            let zero = !mariadb && float(cell, field.single) == Some(0.0);
            let negative = u8::from(cell.starts_with(b"-"));
            if zero {
                format!("{name} = 0 AND (CONCAT({name} * 1e0) LIKE '-%') = {negative}")
            } else {
                format!("{name} = {literal}")
            }
        }
        Kind::Binary => {
            hex(cell, &mut literal);
            format!("HEX({name}) = '{literal}'")
        }
        _ => {
            value(Some(cell), field, &mut literal);
            format!("{name} = {literal}")
        }
    }
}
