//! Owned and borrowed SQLite values, used for statement parameters and result rows.

use common::base::error_code::Code;
use connector_base::{Error, Result};
use rusqlite::types::{FromSql, ToSql, ToSqlOutput, ValueRef};

/// An owned SQLite value of any storage class.
#[derive(Clone, Debug, PartialEq)]
pub enum SqliteValue {
    Null,
    Int(i64),
    Real(f64),
    /// Text as raw bytes, because SQLite does not require valid UTF-8.
    Text(Vec<u8>),
    Blob(Vec<u8>),
}

impl SqliteValue {
    pub(crate) fn as_value_ref(&self) -> SqliteValueRef<'_> {
        match self {
            SqliteValue::Null => SqliteValueRef::Null,
            SqliteValue::Int(int) => SqliteValueRef::Int(*int),
            SqliteValue::Real(real) => SqliteValueRef::Real(*real),
            SqliteValue::Text(text) => SqliteValueRef::Text(text),
            SqliteValue::Blob(blob) => SqliteValueRef::Blob(blob),
        }
    }

    /// Returns the storage class name as SQLite's `typeof()` reports it.
    pub fn type_name(&self) -> &'static str {
        match self {
            SqliteValue::Null => "null",
            SqliteValue::Int(_) => "integer",
            SqliteValue::Real(_) => "real",
            SqliteValue::Text(_) => "text",
            SqliteValue::Blob(_) => "blob",
        }
    }
}

impl ToSql for SqliteValue {
    fn to_sql(&self) -> rusqlite::Result<ToSqlOutput<'_>> {
        Ok(ToSqlOutput::Borrowed(self.as_value_ref().into()))
    }
}

impl From<i64> for SqliteValue {
    fn from(int: i64) -> SqliteValue {
        SqliteValue::Int(int)
    }
}

impl From<&str> for SqliteValue {
    fn from(text: &str) -> SqliteValue {
        SqliteValue::Text(text.into())
    }
}

impl From<String> for SqliteValue {
    fn from(text: String) -> SqliteValue {
        SqliteValue::Text(text.into_bytes())
    }
}

impl<T: Into<SqliteValue>> From<Option<T>> for SqliteValue {
    fn from(value: Option<T>) -> SqliteValue {
        value.map_or(SqliteValue::Null, Into::into)
    }
}

/// A SQLite value borrowed from a result row, a cell or a [`SqliteValue`].
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum SqliteValueRef<'r> {
    Null,
    Int(i64),
    Real(f64),
    /// Text that is nominally UTF-8 but may be invalid.
    Text(&'r [u8]),
    Blob(&'r [u8]),
}

impl SqliteValueRef<'_> {
    /// Returns the storage class with its article, such as "an INTEGER", for error messages.
    pub(crate) fn describe_class(&self) -> &'static str {
        match self {
            SqliteValueRef::Null => "NULL",
            SqliteValueRef::Int(_) => "an INTEGER",
            SqliteValueRef::Real(_) => "a REAL",
            SqliteValueRef::Text(_) => "a TEXT",
            SqliteValueRef::Blob(_) => "a BLOB",
        }
    }

    pub fn to_value(self) -> SqliteValue {
        match self {
            SqliteValueRef::Null => SqliteValue::Null,
            SqliteValueRef::Int(int) => SqliteValue::Int(int),
            SqliteValueRef::Real(real) => SqliteValue::Real(real),
            SqliteValueRef::Text(text) => SqliteValue::Text(text.to_owned()),
            SqliteValueRef::Blob(blob) => SqliteValue::Blob(blob.to_owned()),
        }
    }
}

impl ToSql for SqliteValueRef<'_> {
    fn to_sql(&self) -> rusqlite::Result<ToSqlOutput<'_>> {
        Ok(ToSqlOutput::Borrowed((*self).into()))
    }
}

impl<'r> From<SqliteValueRef<'r>> for ValueRef<'r> {
    fn from(stored: SqliteValueRef<'r>) -> ValueRef<'r> {
        match stored {
            SqliteValueRef::Null => ValueRef::Null,
            SqliteValueRef::Int(int) => ValueRef::Integer(int),
            SqliteValueRef::Real(real) => ValueRef::Real(real),
            SqliteValueRef::Text(text) => ValueRef::Text(text),
            SqliteValueRef::Blob(blob) => ValueRef::Blob(blob),
        }
    }
}

impl<'r> From<ValueRef<'r>> for SqliteValueRef<'r> {
    fn from(value: ValueRef<'r>) -> SqliteValueRef<'r> {
        match value {
            ValueRef::Null => SqliteValueRef::Null,
            ValueRef::Integer(int) => SqliteValueRef::Int(int),
            ValueRef::Real(real) => SqliteValueRef::Real(real),
            ValueRef::Text(text) => SqliteValueRef::Text(text),
            ValueRef::Blob(blob) => SqliteValueRef::Blob(blob),
        }
    }
}

/// Access by column index to the values of an owned or borrowed row.
pub(crate) trait SqliteRowAccess {
    /// Returns the value at the given column index, or an error if there is no such column.
    fn value_at(&self, index: usize) -> std::result::Result<SqliteValueRef<'_>, String>;
}

impl SqliteRowAccess for rusqlite::Row<'_> {
    fn value_at(&self, index: usize) -> std::result::Result<SqliteValueRef<'_>, String> {
        let value = self.get_ref(index).map_err(|error| error.to_string())?;
        Ok(value.into())
    }
}

/// An owned copy of a result row.
#[derive(Clone, Debug)]
pub(crate) struct SqliteRow(Vec<SqliteValue>);

impl SqliteRow {
    pub(crate) fn copy_from(row: &rusqlite::Row<'_>) -> rusqlite::Result<SqliteRow> {
        let columns = row.as_ref().column_count();
        let values =
            (0..columns).map(|index| Ok(SqliteValueRef::from(row.get_ref(index)?).to_value()));
        Ok(SqliteRow(values.collect::<rusqlite::Result<_>>()?))
    }

    /// Returns the number of columns.
    pub(crate) fn len(&self) -> usize {
        self.0.len()
    }
}

impl SqliteRowAccess for SqliteRow {
    fn value_at(&self, index: usize) -> std::result::Result<SqliteValueRef<'_>, String> {
        let value = self.0.get(index).map(SqliteValue::as_value_ref);
        value.ok_or_else(|| format!("the row has no column with index {index}"))
    }
}

/// Returns column `index` of a result row, converted to `T`.
pub(crate) fn cell<T: FromSql>(row: &SqliteRow, index: usize) -> Result<T> {
    let to_error = |why: String| {
        Error::permanent(
            Code::Internal,
            format!("cannot read column {index} of a SQLite query result: {why}"),
        )
    };
    let stored = row.value_at(index).map_err(to_error)?;
    T::column_result(stored.into()).map_err(|error| to_error(error.to_string()))
}

/// Parameters of a statement.
pub(crate) type SqliteParams = Vec<SqliteValue>;

/// Builds a parameter list from strings.
pub(crate) fn args<const N: usize>(texts: [&str; N]) -> SqliteParams {
    texts.into_iter().map(SqliteValue::from).collect()
}

/// Adds one parameter.
pub(crate) fn bind(arguments: &mut SqliteParams, value: impl Into<SqliteValue>) {
    arguments.push(value.into());
}
