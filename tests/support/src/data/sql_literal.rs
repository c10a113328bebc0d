//! Formats SQL literals and identifiers for each engine, independently of the production quoting
//! code.

use crate::oracle::hex;
use crate::test_env::Kind;

/// Returns a string literal for any text that the engine can store.
pub fn text(kind: Kind, text: &str) -> String {
    match kind {
        Kind::Sqlite if text.contains('\0') => {
            format!("CAST(X'{}' AS TEXT)", hex(text.as_bytes()))
        }
        Kind::Sqlite | Kind::Postgres => format!("'{}'", text.replace('\'', "''")),
        // Hex notation avoids any dependence on backslash escaping rules.
        Kind::Mariadb | Kind::Mysql9 if text.is_empty() => "''".to_owned(),
        Kind::Mariadb | Kind::Mysql9 => format!("_utf8mb4 X'{}'", hex(text.as_bytes())),
    }
}

pub fn bytes(kind: Kind, bytes: &[u8]) -> String {
    match kind {
        Kind::Postgres => format!("'\\x{}'::bytea", hex(bytes)),
        _ => format!("X'{}'", hex(bytes)),
    }
}

/// Returns a quoted identifier.
pub fn identifier(kind: Kind, name: &str) -> String {
    if kind.is_mysql() {
        format!("`{}`", name.replace('`', "``"))
    } else {
        format!("\"{}\"", name.replace('"', "\"\""))
    }
}
