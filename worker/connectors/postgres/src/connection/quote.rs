//! Quotes identifiers and string literals. All names and values in PostgreSQL statements go through
//! this module.

/// Quotes an identifier.
pub(crate) fn ident(name: &str) -> String {
    format!("\"{}\"", name.replace('"', "\"\""))
}

/// Quotes identifiers and joins them with commas.
pub(crate) fn idents<'a>(names: impl IntoIterator<Item = &'a str>) -> String {
    names.into_iter().map(ident).collect::<Vec<_>>().join(", ")
}

/// Returns the quoted, schema-qualified name of an object.
pub(crate) fn qualified(schema: &str, name: &str) -> String {
    format!("{}.{}", ident(schema), ident(name))
}

/// Quotes a string literal so that it is independent of `standard_conforming_strings`. PostgreSQL
/// text cannot contain NUL, so a NUL is escaped in a form that the server rejects.
pub(crate) fn quote_literal(value: &str) -> String {
    let doubled = value.replace('\'', "''");
    if doubled.contains(['\\', '\0']) {
        let escaped = doubled.replace('\\', "\\\\").replace('\0', "\\000");
        format!(" E'{escaped}'")
    } else {
        format!("'{doubled}'")
    }
}

/// Appends `value` as a string literal if it is text that needs no escapes. Returns whether it did.
pub(crate) fn push_plain_literal(value: &[u8], sql: &mut String) -> bool {
    let (None, Ok(text)) = (
        memchr::memchr3(b'\'', b'\\', 0, value),
        std::str::from_utf8(value),
    ) else {
        return false;
    };
    sql.push('\'');
    sql.push_str(text);
    sql.push('\'');
    true
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn special_characters_are_escaped() {
        assert_eq!(qualified("a\"b", "C d"), "\"a\"\"b\".\"C d\"");
        assert_eq!(quote_literal("it's"), "'it''s'");
        assert_eq!(quote_literal("a\\'b"), " E'a\\\\''b'");
        assert_eq!(quote_literal("\0"), " E'\\000'");
    }
}
