//! Tokenizes PostgreSQL DDL as the server prints it, and reconciles differences in that output
//! between versions.

use crate::schema::{ColumnDefault, TableSchema};
use crate::sql::lexer::{Syntax, TokenKind};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Token<'a> {
    /// A keyword or an identifier, with its double quotes if it has any.
    Name(&'a str),
    /// A string literal in single quotes.
    Text(&'a str),
    /// A dollar-quoted string, such as a function body.
    Body(&'a str),
    Blank(&'a str),
    Sign(&'a str),
}

impl<'a> Token<'a> {
    pub(super) fn written(self) -> &'a str {
        match self {
            Token::Name(text)
            | Token::Text(text)
            | Token::Body(text)
            | Token::Blank(text)
            | Token::Sign(text) => text,
        }
    }

    pub(super) fn is_word(self, words: &[&str]) -> bool {
        matches!(self, Token::Name(name) if words.iter().any(|word| name.eq_ignore_ascii_case(word)))
    }
}

pub(crate) fn tokenize_ddl(text: &str) -> Vec<Token<'_>> {
    let syntax = Syntax {
        dollar_strings: true,
        ..Syntax::STANDARD
    };
    let tokens = syntax.tokens(text).map(|token| match token.kind {
        TokenKind::Word | TokenKind::QuotedIdentifier => Token::Name(token.text),
        TokenKind::String => Token::Text(token.text),
        TokenKind::DollarString => Token::Body(token.text),
        TokenKind::Whitespace | TokenKind::Comment => Token::Blank(token.text),
        TokenKind::Symbol => Token::Sign(token.text),
    });
    tokens.collect()
}

/// Applies `change` to every SQL fragment of a table's definition.
pub(crate) fn for_each_sql_fragment(table: &mut TableSchema, change: impl Fn(&mut String) + Copy) {
    let natives = [&mut table.native_ddl, &mut table.native_key];
    natives.into_iter().flatten().for_each(change);
    change(&mut table.native_options);
    let indexes = table
        .indexes
        .iter_mut()
        .filter_map(|index| index.native.as_mut());
    indexes.for_each(change);
    let keys = table
        .foreign_keys
        .iter_mut()
        .filter_map(|key| key.native.as_mut());
    keys.for_each(change);
    for column in &mut table.columns {
        change(&mut column.native_type);
        column.collation.iter_mut().for_each(change);
        if let Some(generated) = &mut column.generated {
            change(&mut generated.expression);
        }
        if let Some(ColumnDefault::Expression(expression)) = &mut column.default {
            change(expression);
        }
    }
}

/// Quotes the identifier `system_user`, which is reserved since PostgreSQL 16 and would otherwise
/// mean the authenticated user. The server prints the keyword itself in upper case.
pub(crate) fn quote_reserved(text: &mut String) {
    if text.contains("system_user") {
        let written = |token| match token {
            Token::Name("system_user") => "\"system_user\"",
            other => other.written(),
        };
        *text = tokenize_ddl(text).into_iter().map(written).collect();
    }
}

/// Returns whether `short` equals `long` except for version differences: the quoting of keywords,
/// and table qualifiers, which PostgreSQL 16 and later omit in single-table queries.
pub(crate) fn equals_without_qualifiers(long: &str, short: &str) -> bool {
    let (long, short) = (normalized_tokens(long), normalized_tokens(short));
    let is_table = |name: Token<'_>| {
        let is_bare = |at: usize| short.get(at + 1) != Some(&Token::Sign("."));
        (0..short.len()).any(|at| short[at] == name && is_bare(at))
    };
    let (mut rest, mut expected) = (&long[..], &short[..]);
    loop {
        (rest, expected) = match (rest, expected) {
            ([], []) => return true,
            ([name @ Token::Name(_), Token::Sign("."), after @ ..], _)
                if !expected.starts_with(&rest[..2]) && is_table(*name) =>
            {
                (after, expected)
            }
            // The alias of an updated table before PostgreSQL 15.20.
            ([Token::Name("AS"), alias @ Token::Name(_), rest @ ..], [same, expected @ ..])
                if alias == same =>
            {
                (rest, expected)
            }
            // A trigger before PostgreSQL 12.
            (
                [Token::Name("EXECUTE"), Token::Name("FUNCTION"), rest @ ..],
                [
                    Token::Name("EXECUTE"),
                    Token::Name("PROCEDURE"),
                    expected @ ..,
                ],
            ) => (rest, expected),
            // A range type before PostgreSQL 14.
            (
                [Token::Sign(","), Token::Name("multirange_type_name"), ..],
                [close @ Token::Sign(")"), ..],
            ) => {
                let option = rest.iter().take_while(|token| *token != close).count();
                (&rest[option..], expected)
            }
            ([left, rest @ ..], [right, expected @ ..]) if left == right => (rest, expected),
            _ => return false,
        };
    }
}

/// Returns the tokens without white space and with lower-case identifiers unquoted.
fn normalized_tokens(text: &str) -> Vec<Token<'_>> {
    let is_small = |name: &&str| name.chars().all(|c| c.is_ascii_lowercase() || c == '_');
    let bare = |token| match token {
        Token::Blank(_) => None,
        Token::Name(name) => {
            let within = name
                .strip_prefix('"')
                .and_then(|name| name.strip_suffix('"'));
            Some(Token::Name(within.filter(is_small).unwrap_or(name)))
        }
        other => Some(other),
    };
    tokenize_ddl(text).into_iter().filter_map(bare).collect()
}

#[cfg(test)]
mod tests {
    #[test]
    fn single_table_qualifiers_are_ignored() {
        for (long, short, is_same) in [
            ("SELECT t.id,\n t.t FROM s.t", "SELECT id, t FROM s.t", true),
            ("SELECT x.json FROM t x", "SELECT \"json\" FROM t x", true),
            ("SELECT t.id FROM s.t", "SELECT id FROM t", false),
            ("SELECT a.id FROM a, b", "SELECT b.id FROM a, b", false),
            ("SELECT 't.id' FROM t", "SELECT 'id' FROM t", false),
            ("SELECT t.a FROM t", "SELECT b FROM t", false),
            ("DELETE FROM t AS x", "DELETE FROM t x", true),
            ("DELETE FROM t AS x", "DELETE FROM t y", false),
            ("SELECT USER", "SELECT \"USER\"", false),
        ] {
            assert_eq!(
                super::equals_without_qualifiers(long, short),
                is_same,
                "{long}"
            );
        }
    }

    #[test]
    fn only_the_bare_name_is_quoted() {
        let rest = r#" <> 'system_user' AND "system_user" <> SYSTEM_USER AND system_users = $$system_user$$"#;
        let mut text = format!("system_user{rest}");
        super::quote_reserved(&mut text);
        assert_eq!(text, format!(r#""system_user"{rest}"#));
    }
}
