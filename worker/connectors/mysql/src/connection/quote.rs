//! Quotes identifiers and values for MySQL and MariaDB statements.
//!
//! Values are written in hexadecimal with a character set introducer, so no byte can be parsed as
//! syntax under any character set or `sql_mode`. For example, sjis and gbk characters can contain
//! the backslash byte 0x5C.

use common::schema::{TableRef, TableSchema};
use common::sql::lexer::read_quoted;

/// Quotes an identifier with backticks.
pub(crate) fn quote_ident(name: &str) -> String {
    format!("`{}`", name.replace('`', "``"))
}

/// Returns a comma-separated list of quoted identifiers.
pub(crate) fn quote_idents<'a>(names: impl IntoIterator<Item = &'a str>) -> String {
    names
        .into_iter()
        .map(quote_ident)
        .collect::<Vec<_>>()
        .join(", ")
}

/// Returns the table's database, or `default` if the table specifies none.
pub(crate) fn database_of<'a>(default: &'a str, table: &'a TableSchema) -> &'a str {
    table.schema.as_deref().unwrap_or(default)
}

/// Returns the quoted, database-qualified name of a table.
pub(crate) fn table_name(default: &str, table: &TableSchema) -> String {
    format!(
        "{}.{}",
        quote_ident(database_of(default, table)),
        quote_ident(&table.name)
    )
}

/// Returns the quoted name of a table, with its database only if it specifies one.
pub(crate) fn quote_relative(table: &TableRef) -> String {
    let parts = table.schema.iter().chain([&table.name]);
    Vec::from_iter(parts.map(|part| quote_ident(part))).join(".")
}

/// Returns a utf8mb4 string literal in hexadecimal form.
pub(crate) fn text_literal(value: &str) -> String {
    charset_literal(value.as_bytes(), "utf8mb4")
}

/// Returns a quoted string literal for places that allow no introducer, such as comments and
/// defaults. It relies on the session using utf8mb4 and backslash escapes.
pub(crate) fn quote_string(value: &str) -> String {
    let mut literal = String::with_capacity(value.len() + 2);
    literal.push('\'');
    for character in value.chars() {
        match character {
            '\'' => literal.push_str("''"),
            '\\' => literal.push_str("\\\\"),
            '\0' => literal.push_str("\\0"),
            other => literal.push(other),
        }
    }
    literal.push('\'');
    literal
}

/// Returns a hexadecimal literal with the introducer for `charset`, which may be
/// `push_binary_literal`.
pub(crate) fn charset_literal(bytes: &[u8], charset: &str) -> String {
    debug_assert!(
        charset
            .bytes()
            .all(|b| b.is_ascii_alphanumeric() || b == b'_')
    );
    format!("_{charset} X'{}'", hex::encode_upper(bytes))
}

/// Returns a string literal for a number, date or time. Input with quotes, backslashes or
/// non-printable bytes is encoded in hexadecimal, so that the server safely rejects it.
pub(crate) fn scalar_literal(bytes: &[u8]) -> String {
    let safe = |b: &u8| matches!(b, b' '..=b'~') && !matches!(b, b'\'' | b'\\');
    match std::str::from_utf8(bytes) {
        Ok(value) if bytes.iter().all(safe) => format!("'{value}'"),
        _ => format!(
            "CONVERT({} USING utf8mb4)",
            charset_literal(bytes, "binary")
        ),
    }
}

/// Appends `bytes` as an escaped binary string, which is shorter and faster to parse than
/// hexadecimal. Requires `NO_BACKSLASH_ESCAPES` to be off, as it is in Sterna's sessions.
pub(crate) fn push_binary_literal(bytes: &[u8], out: &mut Vec<u8>) {
    out.extend_from_slice(b"_binary'");
    let mut rest = bytes;
    while let Some(at) = memchr::memchr3(0, b'\'', b'\\', rest) {
        out.extend_from_slice(&rest[..at]);
        let letter = match rest[at] {
            0 => b'0',
            other => other,
        };
        out.extend_from_slice(&[b'\\', letter]);
        rest = &rest[at + 1..];
    }
    out.extend_from_slice(rest);
    out.push(b'\'');
}

/// Converts SQL text to a string, rewriting literals that are not valid UTF-8 in hexadecimal.
pub(crate) fn sql_to_utf8(bytes: Vec<u8>) -> String {
    let bytes = match String::from_utf8(bytes) {
        Ok(text) => return text,
        Err(error) => error.into_bytes(),
    };
    let mut text = String::new();
    let mut rest = bytes.as_slice();
    while let Some(open) = memchr::memchr2(b'\'', b'`', rest) {
        text.push_str(&String::from_utf8_lossy(&rest[..open]));
        let (value, length) = parse_quoted(&rest[open..]);
        let literal = &rest[open..open + length];
        match std::str::from_utf8(literal) {
            Ok(literal) => text.push_str(literal),
            Err(_) => {
                // Separate the literal from an introducer such as `_latin1`.
                if text.ends_with(char::is_alphanumeric) {
                    text.push(' ');
                }
                text.push_str("0x");
                text += &hex::encode_upper(value);
            }
        }
        rest = &rest[open + length..];
    }
    text.push_str(&String::from_utf8_lossy(rest));
    text
}

/// Parses the quoted string or identifier at the start of `literal`. Returns its unescaped bytes
/// and its length including the quotes.
pub(crate) fn parse_quoted(literal: &[u8]) -> (Vec<u8>, usize) {
    read_quoted(literal, literal.starts_with(b"'"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn binary_literal_escapes_only_special_bytes() {
        let mut out = Vec::new();
        push_binary_literal(b"a\0'\\\n\xff", &mut out);
        assert_eq!(out, b"_binary'a\\0\\'\\\\\n\xff'");
    }

    #[test]
    fn values_cannot_inject_sql() {
        assert_eq!(quote_ident("a`b"), "`a``b`");
        assert_eq!(text_literal("a'"), "_utf8mb4 X'6127'");
        assert_eq!(scalar_literal(b"-1.5e3"), "'-1.5e3'");
        assert_eq!(
            scalar_literal(b"1'; DROP"),
            "CONVERT(_binary X'31273B2044524F50' USING utf8mb4)"
        );
        assert_eq!(
            scalar_literal(b"\\"),
            "CONVERT(_binary X'5C' USING utf8mb4)"
        );
    }
}
