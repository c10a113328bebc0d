//! Formats cells as SQL literals.

use super::Field;
use crate::connector::mysql::quote::{binary, hex, plain};
use crate::connector::mysql::types::{Kind, Store};

/// Appends a cell as an SQL literal, with text and binary data in hexadecimal.
pub fn literal(cell: Option<&[u8]>, field: &Field, sql: &mut String) {
    let Some(cell) = cell else {
        sql.push_str("NULL");
        return;
    };
    let (before, after) = match field.store {
        Store::Direct => ("", ""),
        Store::Through(before, after) => (before, after),
    };
    sql.push_str(before);
    match field.kind {
        Kind::Integer | Kind::Number | Kind::Float | Kind::Bit | Kind::Moment => {
            sql.push_str(&plain(cell));
        }
        Kind::Text | Kind::Member | Kind::Json | Kind::Binary | Kind::Address => {
            sql.push_str("_binary X'");
            hex(cell, sql);
            sql.push('\'');
        }
    }
    sql.push_str(after);
}

/// Appends a cell like [`literal`], but writes text and binary data as escaped bytes instead of
/// hexadecimal.
pub fn literal_bytes(cell: Option<&[u8]>, field: &Field, sql: &mut Vec<u8>) {
    let (before, after) = match field.store {
        Store::Direct => ("", ""),
        Store::Through(before, after) => (before, after),
    };
    match (cell, field.kind) {
        (Some(cell), Kind::Text | Kind::Member | Kind::Json | Kind::Binary | Kind::Address) => {
            sql.extend_from_slice(before.as_bytes());
            binary(cell, sql);
            sql.extend_from_slice(after.as_bytes());
        }
        _ => {
            let mut text = String::new();
            literal(cell, field, &mut text);
            sql.extend_from_slice(text.as_bytes());
        }
    }
}
