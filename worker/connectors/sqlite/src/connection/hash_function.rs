//! Defines `sterna_hash(value, prefix)`, which computes the hashes of
//! [`common::engine::split_syntax::ColumnHash`]. SQLite has no built-in hash function.

use rusqlite::Connection;
use rusqlite::functions::FunctionFlags;
use rusqlite::types::ValueRef;
use sha2::{Digest as _, Sha256};

pub(super) fn register(conn: &Connection) -> rusqlite::Result<()> {
    let flags = FunctionFlags::SQLITE_UTF8 | FunctionFlags::SQLITE_DETERMINISTIC;
    conn.create_scalar_function("sterna_hash", 2, flags, |call| {
        let prefix = call.get::<u32>(1)? as usize;
        Ok(match call.get_raw(0) {
            ValueRef::Blob(bytes) => Some(Sha256::digest(&bytes[..prefix.min(bytes.len())])[0]),
            ValueRef::Text(bytes) => {
                let text = String::from_utf8_lossy(bytes);
                let text: String = text.chars().filter(|c| *c != '\0').take(prefix).collect();
                Some(Sha256::digest(text.trim_end_matches(' '))[0])
            }
            _ => None,
        })
    })
}
