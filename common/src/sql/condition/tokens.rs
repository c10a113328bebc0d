//! Groups SQL tokens into the numbers, operators and literals by which clauses are found.

use crate::schema::Engine;
use crate::sql::lexer::{Syntax, Token, TokenKind};

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum ConditionToken {
    /// A keyword, function name or unquoted identifier, in lower case.
    Bare(String),
    /// A quoted identifier.
    Name(String),
    Text(String),
    Number(String),
    /// Operators and parentheses.
    Mark(&'static str),
    /// Any other token.
    Other,
}

/// A token with its byte range in the input.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct SpannedToken {
    pub word: ConditionToken,
    pub start: usize,
    pub end: usize,
}

/// Operators and punctuation, longest first.
const SYMBOLS: [&str; 21] = [
    "<=>", "<=", ">=", "<>", "!=", "==", "::", "||", "&&", "(", ")", ",", "+", "-", "*", "=", "<",
    ">", "[", "]", ".",
];

pub(crate) fn tokenize_condition(sql: &str, engine: Engine) -> Vec<SpannedToken> {
    let syntax = engine.syntax();
    let mut found = Vec::new();
    let mut start = 0;
    while let Some(token) = syntax.first_token(&sql[start..]) {
        if matches!(token.kind, TokenKind::Whitespace | TokenKind::Comment) {
            start += token.text.len();
            continue;
        }
        let (word, length) = classify(&sql[start..], token, syntax);
        let end = start + length;
        found.push(SpannedToken { word, start, end });
        start = end;
    }
    found
}

/// Classifies the start of `rest`, whose first token is `token`. Also returns the bytes consumed.
fn classify(rest: &str, token: Token<'_>, syntax: Syntax) -> (ConditionToken, usize) {
    let length = token.text.len();
    let digits = rest.strip_prefix('.').unwrap_or(rest);
    match token.kind {
        TokenKind::String => (ConditionToken::Text(token.value()), length),
        TokenKind::QuotedIdentifier if token.is_closed => {
            (ConditionToken::Name(token.value()), length)
        }
        _ if digits.starts_with(|c: char| c.is_ascii_digit()) => scan_number(rest),
        TokenKind::Word if rest.starts_with(|c: char| c.is_alphabetic() || c == '_') => {
            let bare = token.text.to_lowercase();
            let next = syntax.first_token(&rest[length..]);
            let Some(literal) = next.filter(|next| next.text.starts_with('\'')) else {
                return (ConditionToken::Bare(bare), length);
            };
            let word = match bare.as_str() {
                // Character set introducers. Other prefixes, as in x'ff', change the value.
                "_utf8mb4" | "_utf8mb3" | "_utf8" | "_latin1" if syntax.backslash_escapes => {
                    ConditionToken::Text(literal.value())
                }
                _ => ConditionToken::Other,
            };
            (word, length + literal.text.len())
        }
        _ => match SYMBOLS.into_iter().find(|symbol| rest.starts_with(*symbol)) {
            Some(symbol) => (ConditionToken::Mark(symbol), symbol.len()),
            None => (ConditionToken::Other, length),
        },
    }
}

fn scan_number(rest: &str) -> (ConditionToken, usize) {
    let part = |c: char| c.is_ascii_alphanumeric() || c == '.';
    let length = rest.find(|c| !part(c)).unwrap_or(rest.len());
    let plain = rest[..length]
        .chars()
        .all(|c| c.is_ascii_digit() || c == '.');
    if plain && rest[..length].parse::<f64>().is_ok() {
        (ConditionToken::Number(rest[..length].to_owned()), length)
    } else {
        (ConditionToken::Other, length)
    }
}
