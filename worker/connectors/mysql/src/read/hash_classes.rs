//! Computes a [`RowHash`] on the server, so that a scan sends only the rows of one class.

use common::row::row_hash::RowHash;
use common::schema::{Column, KeyRange};
use connector_base::ReadRequest;

use crate::catalog::type_mapping::{TypeClass, row_expression, type_class};
use crate::connection::quote::quote_ident;

/// Returns whether the binlog decoder yields exactly the bytes that `CRC32()` sees of a column.
/// Floating-point numbers, JSON, addresses, years and padded numbers have several spellings, and
/// string functions reject some spatial and vector values.
pub(crate) fn is_logged_as_read(column: &Column) -> bool {
    let native = column.native_type.to_ascii_lowercase();
    match type_class(&native) {
        TypeClass::Text | TypeClass::EnumOrSet | TypeClass::Bit => true,
        TypeClass::Integer | TypeClass::Number => !native.contains("zerofill"),
        TypeClass::Temporal => !native.starts_with("year"),
        TypeClass::Binary => native.contains("binary") || native.contains("blob"),
        TypeClass::UuidOrInet => native == "uuid",
        TypeClass::Float | TypeClass::Json => false,
    }
}

/// Returns the SQL condition for the classes in `range`. It is never NULL.
pub(crate) fn class_condition(hash: &RowHash, request: &ReadRequest, range: &KeyRange) -> String {
    let checksum = |name: &String| {
        let cell = match request.table.column(name) {
            Some(column) => row_expression(&request.table, column, request.form),
            None => quote_ident(name),
        };
        format!("IFNULL(CRC32({cell}), 0)")
    };
    let sum: Vec<String> = hash.columns.iter().map(checksum).collect();
    let classes = hash.classes_in(range);
    format!(
        "CRC32({}) % {} BETWEEN {} AND {}",
        sum.join(" + "),
        hash.classes,
        classes.start,
        i64::from(classes.end) - 1
    )
}
