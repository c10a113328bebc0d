//! Owned and borrowed SQLite values, used for statement parameters and result rows.

use common::code::Code;
use rusqlite::types::{FromSql, ToSql, ToSqlOutput, ValueRef};

use crate::connector::{Error, Result};

/// An owned SQLite value of any storage class.
#[derive(Clone, Debug, PartialEq)]
pub enum Value {
    Null,
    Int(i64),
    Real(f64),
    /// Text as raw bytes, because SQLite does not require valid UTF-8.
    Text(Vec<u8>),
    Blob(Vec<u8>),
}

impl Value {
    pub fn stored(&self) -> Stored<'_> {
        match self {
            Value::Null => Stored::Null,
            Value::Int(int) => Stored::Int(*int),
            Value::Real(real) => Stored::Real(*real),
            Value::Text(text) => Stored::Text(text),
            Value::Blob(blob) => Stored::Blob(blob),
        }
    }

    /// Returns the storage class name as SQLite's `typeof()` reports it.
    pub fn class(&self) -> &'static str {
        match self {
            Value::Null => "null",
            Value::Int(_) => "integer",
            Value::Real(_) => "real",
            Value::Text(_) => "text",
            Value::Blob(_) => "blob",
        }
    }
}

impl ToSql for Value {
    fn to_sql(&self) -> rusqlite::Result<ToSqlOutput<'_>> {
        Ok(ToSqlOutput::Borrowed(self.stored().into()))
    }
}

impl From<i64> for Value {
    fn from(int: i64) -> Value {
        Value::Int(int)
    }
}

impl From<&str> for Value {
    fn from(text: &str) -> Value {
        Value::Text(text.into())
    }
}

impl From<String> for Value {
    fn from(text: String) -> Value {
        Value::Text(text.into_bytes())
    }
}

impl<T: Into<Value>> From<Option<T>> for Value {
    fn from(value: Option<T>) -> Value {
        value.map_or(Value::Null, Into::into)
    }
}

/// A SQLite value borrowed from a result row, a cell or a [`Value`].
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Stored<'r> {
    Null,
    Int(i64),
    Real(f64),
    /// Text that is nominally UTF-8 but may be invalid.
    Text(&'r [u8]),
    Blob(&'r [u8]),
}

impl Stored<'_> {
    /// Returns the storage class with its article, such as "an INTEGER", for error messages.
    pub fn class(&self) -> &'static str {
        match self {
            Stored::Null => "NULL",
            Stored::Int(_) => "an INTEGER",
            Stored::Real(_) => "a REAL",
            Stored::Text(_) => "a TEXT",
            Stored::Blob(_) => "a BLOB",
        }
    }

    pub fn to_value(self) -> Value {
        match self {
            Stored::Null => Value::Null,
            Stored::Int(int) => Value::Int(int),
            Stored::Real(real) => Value::Real(real),
            Stored::Text(text) => Value::Text(text.to_owned()),
            Stored::Blob(blob) => Value::Blob(blob.to_owned()),
        }
    }
}

impl ToSql for Stored<'_> {
    fn to_sql(&self) -> rusqlite::Result<ToSqlOutput<'_>> {
        Ok(ToSqlOutput::Borrowed((*self).into()))
    }
}

impl<'r> From<Stored<'r>> for ValueRef<'r> {
    fn from(stored: Stored<'r>) -> ValueRef<'r> {
        match stored {
            Stored::Null => ValueRef::Null,
            Stored::Int(int) => ValueRef::Integer(int),
            Stored::Real(real) => ValueRef::Real(real),
            Stored::Text(text) => ValueRef::Text(text),
            Stored::Blob(blob) => ValueRef::Blob(blob),
        }
    }
}

impl<'r> From<ValueRef<'r>> for Stored<'r> {
    fn from(value: ValueRef<'r>) -> Stored<'r> {
        match value {
            ValueRef::Null => Stored::Null,
            ValueRef::Integer(int) => Stored::Int(int),
            ValueRef::Real(real) => Stored::Real(real),
            ValueRef::Text(text) => Stored::Text(text),
            ValueRef::Blob(blob) => Stored::Blob(blob),
        }
    }
}

/// Access by column index to the values of an owned or borrowed row.
pub trait Columns {
    /// Returns the value at the given column index, or an error if there is no such column.
    fn stored(&self, place: usize) -> std::result::Result<Stored<'_>, String>;
}

impl Columns for rusqlite::Row<'_> {
    fn stored(&self, place: usize) -> std::result::Result<Stored<'_>, String> {
        let value = self.get_ref(place).map_err(|error| error.to_string())?;
        Ok(value.into())
    }
}

/// An owned copy of a result row.
#[derive(Clone, Debug)]
pub struct Row(Vec<Value>);

impl Row {
    pub fn keep(row: &rusqlite::Row<'_>) -> rusqlite::Result<Row> {
        let columns = row.as_ref().column_count();
        let values = (0..columns).map(|place| Ok(Stored::from(row.get_ref(place)?).to_value()));
        Ok(Row(values.collect::<rusqlite::Result<_>>()?))
    }

    /// Returns the number of columns.
    pub fn len(&self) -> usize {
        self.0.len()
    }
}

impl Columns for Row {
    fn stored(&self, place: usize) -> std::result::Result<Stored<'_>, String> {
        let value = self.0.get(place).map(Value::stored);
        value.ok_or_else(|| format!("the row has no column with index {place}"))
    }
}

/// Returns column `index` of a result row, converted to `T`.
pub fn cell<T: FromSql>(row: &Row, index: usize) -> Result<T> {
    let told = |why: String| Error::permanent(Code::Internal, format!("cannot read column {index} of a SQLite query result: {why}"));
    let stored = row.stored(index).map_err(told)?;
    T::column_result(stored.into()).map_err(|error| told(error.to_string()))
}

/// Parameters of a statement.
pub type Arguments = Vec<Value>;

/// Builds a parameter list from strings.
pub fn args<const N: usize>(texts: [&str; N]) -> Arguments {
    texts.into_iter().map(Value::from).collect()
}

/// Adds one parameter.
pub fn bind(arguments: &mut Arguments, value: impl Into<Value>) {
    arguments.push(value.into());
}
