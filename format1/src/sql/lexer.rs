//! The SQL lexer for all engines. [`Syntax`] selects the quoting and comment rules.
//!
//! Lexing never fails and drops nothing: the concatenated tokens equal the input. An unclosed quote
//! or comment extends to the end of the input, so truncated statements can still be read.
//!
//! The tokenizer of the `sqlparser` crate (0.64) does not fit for these reasons:
//! - It reports lines and columns. Callers edit definitions in place and need byte offsets.
//! - It returns an error for an unclosed quote or comment.
//! - It accepts only UTF-8, but `SHOW CREATE TABLE` can print raw bytes in literals.
//! - It ignores the content of `/*M! … */`, which MariaDB executes.
//! - Its MySQL dialect has no options for `ANSI_QUOTES` and `NO_BACKSLASH_ESCAPES`.

use std::ops::Range;

/// The lexical rules of a SQL dialect. `Engine::syntax` returns the rules for catalog definitions.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Syntax {
    /// `` `a` `` is an identifier.
    pub backtick_identifiers: bool,
    /// `[a]` is an identifier.
    pub bracket_identifiers: bool,
    /// `"a"` is a string instead of an identifier.
    pub double_quoted_strings: bool,
    /// A backslash starts an escape sequence in every string.
    pub backslash_escapes: bool,
    /// `E'a'` is a string in which a backslash starts an escape sequence.
    pub escape_strings: bool,
    /// `$tag$a$tag$` is a string.
    pub dollar_strings: bool,
    pub comments: CommentStyle,
}

/// The comment forms that the lexer recognizes. Block comments do not nest.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum CommentStyle {
    /// No comments. For server-generated SQL, in which `--1` is a double negation.
    None,
    /// `--` and `/* … */`.
    Standard,
}

/// The lexical class of a [`Token`].
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum TokenKind {
    Whitespace,
    Comment,
    /// A keyword, an unquoted identifier or a sequence of digits.
    Word,
    QuotedIdentifier,
    String,
    DollarString,
    /// Any other single character.
    Symbol,
}

/// One token and its position in the input.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Token<'a> {
    pub kind: TokenKind,
    /// The original text, including quotes.
    pub text: &'a str,
    /// The byte offset of the token in the input.
    pub start: usize,
    /// The number of enclosing parentheses. A parenthesis does not enclose itself.
    pub depth: usize,
    /// False if the input ends before the closing quote or the end of a block comment.
    pub is_closed: bool,
    backslash_escapes: bool,
}

impl Token<'_> {
    /// The byte offset that follows the token.
    pub fn end(&self) -> usize {
        self.start + self.text.len()
    }

    /// Whether the token is this unquoted character.
    pub fn is_symbol(&self, symbol: char) -> bool {
        self.kind == TokenKind::Symbol && self.text.starts_with(symbol)
    }

    /// Whether the token is this unquoted word, ignoring ASCII case.
    pub fn is_keyword(&self, keyword: &str) -> bool {
        self.kind == TokenKind::Word && self.text.eq_ignore_ascii_case(keyword)
    }

    /// Whether the token is a [`TokenKind::String`] or a [`TokenKind::QuotedIdentifier`].
    pub fn is_quoted(&self) -> bool {
        matches!(self.kind, TokenKind::String | TokenKind::QuotedIdentifier)
    }

    /// The decoded content if the token [is quoted](Self::is_quoted), otherwise the original text.
    pub fn value(&self) -> String {
        if !self.is_quoted() {
            return self.text.to_owned();
        }
        let quoted = self.text.strip_prefix(['E', 'e']);
        let escapes =
            quoted.is_some() || (self.backslash_escapes && self.kind == TokenKind::String);
        let (value, _) = read_quoted(quoted.unwrap_or(self.text).as_bytes(), escapes);
        String::from_utf8_lossy(&value).into_owned()
    }
}

impl Syntax {
    /// `'string'` and `"identifier"` only, with doubled quotes as the only escape.
    pub const STANDARD: Syntax = Syntax {
        backtick_identifiers: false,
        bracket_identifiers: false,
        double_quoted_strings: false,
        backslash_escapes: false,
        escape_strings: false,
        dollar_strings: false,
        comments: CommentStyle::None,
    };

    /// Returns all tokens of `sql`, including whitespace and comments.
    pub fn tokens(self, sql: &str) -> impl Iterator<Item = Token<'_>> {
        let (mut start, mut depth) = (0, 0_usize);
        std::iter::from_fn(move || {
            let mut token = self.first_token(&sql[start..])?;
            depth = depth.saturating_sub(usize::from(token.is_symbol(')')));
            (token.start, token.depth) = (start, depth);
            depth += usize::from(token.is_symbol('('));
            start = token.end();
            Some(token)
        })
    }

    /// Returns the token at the start of `sql`, or `None` if `sql` is empty.
    pub fn first_token(self, sql: &str) -> Option<Token<'_>> {
        let (kind, length) = self.scan(sql, sql.chars().next()?);
        Some(Token {
            kind,
            text: &sql[..length.unwrap_or(sql.len())],
            start: 0,
            depth: 0,
            is_closed: length.is_some(),
            backslash_escapes: self.backslash_escapes,
        })
    }

    /// Returns the closed string literals of `sql`, such as the labels in `enum('a','b')`.
    pub fn strings(self, sql: &str) -> impl Iterator<Item = Token<'_>> {
        self.tokens(sql)
            .filter(|token| token.kind == TokenKind::String && token.is_closed)
    }

    /// Decodes `text` if it is exactly one quoted token, and otherwise returns it unchanged.
    pub fn unquote(self, text: &str) -> String {
        match self.first_token(text) {
            Some(token) if token.is_closed && token.text == text => token.value(),
            _ => text.to_owned(),
        }
    }

    /// Returns the byte offsets of all characters outside quotes and comments.
    pub fn unquoted_offsets(self, sql: &str) -> impl Iterator<Item = usize> {
        use TokenKind::{Symbol, Whitespace, Word};
        self.tokens(sql)
            .filter(|token| matches!(token.kind, Word | Symbol | Whitespace))
            .flat_map(|token| {
                token
                    .text
                    .char_indices()
                    .map(move |(at, _)| token.start + at)
            })
    }

    /// Returns the byte offset of the first `pattern` that starts outside quotes and comments.
    pub fn find(self, sql: &str, pattern: &str) -> Option<usize> {
        self.unquoted_offsets(sql)
            .find(|at| sql[*at..].starts_with(pattern))
    }

    /// Splits `sql` at every `separator` that starts outside quotes and comments.
    pub fn split<'a>(self, sql: &'a str, separator: &str) -> Vec<&'a str> {
        let (mut parts, mut start) = (Vec::new(), 0);
        for at in self.unquoted_offsets(sql) {
            if at >= start && sql[at..].starts_with(separator) {
                parts.push(&sql[start..at]);
                start = at + separator.len();
            }
        }
        parts.push(&sql[start..]);
        parts
    }

    /// Returns the byte ranges between the `separators` that are outside quotes, comments and
    /// parentheses. Each separator must be a symbol or a whitespace character.
    pub fn split_top_level(self, sql: &str, separators: &[char]) -> Vec<Range<usize>> {
        let (mut parts, mut start) = (Vec::new(), 0);
        for token in self.tokens(sql) {
            if token.depth == 0 && matches!(token.kind, TokenKind::Symbol | TokenKind::Whitespace) {
                for (at, separator) in token.text.match_indices(separators) {
                    parts.push(start..token.start + at);
                    start = token.start + at + separator.len();
                }
            }
        }
        parts.push(start..sql.len());
        parts
    }

    /// Returns the byte range between the first opening parenthesis and its closing parenthesis.
    pub fn parenthesized(self, sql: &str) -> Option<Range<usize>> {
        let mut tokens = self.tokens(sql);
        let open = tokens.find(|token| token.is_symbol('('))?;
        let close = tokens.find(|token| token.depth == open.depth)?;
        Some(open.end()..close.start)
    }

    /// Returns the kind and byte length of the first token. An unclosed token has no length.
    fn scan(self, sql: &str, first: char) -> (TokenKind, Option<usize>) {
        let quoted = |text: &str, escapes| scan_quoted(text.as_bytes(), escapes, |_| {});
        let run = |is_part: fn(char) -> bool| Some(sql.find(|c| !is_part(c)).unwrap_or(sql.len()));
        match first {
            '-' | '#' if self.comments.starts_line_comment(sql) => {
                (TokenKind::Comment, run(|c| c != '\n'))
            }
            '/' if self.comments != CommentStyle::None && sql.starts_with("/*") => {
                (TokenKind::Comment, sql[2..].find("*/").map(|at| at + 4))
            }
            '"' if !self.double_quoted_strings => (TokenKind::QuotedIdentifier, quoted(sql, false)),
            '`' if self.backtick_identifiers => (TokenKind::QuotedIdentifier, quoted(sql, false)),
            '[' if self.bracket_identifiers => (TokenKind::QuotedIdentifier, quoted(sql, false)),
            '\'' | '"' => (TokenKind::String, quoted(sql, self.backslash_escapes)),
            'E' | 'e' if self.escape_strings && sql[1..].starts_with('\'') => (
                TokenKind::String,
                quoted(&sql[1..], true).map(|length| length + 1),
            ),
            '$' if self.dollar_strings => scan_dollar(sql),
            _ if first.is_whitespace() => (TokenKind::Whitespace, run(char::is_whitespace)),
            _ if is_word_character(first) => (TokenKind::Word, run(is_word_character)),
            _ => (TokenKind::Symbol, Some(first.len_utf8())),
        }
    }
}

impl CommentStyle {
    fn starts_line_comment(self, sql: &str) -> bool {
        let after_dashes = sql.strip_prefix("--");
        match self {
            CommentStyle::None => false,
            CommentStyle::Standard => after_dashes.is_some(),
        }
    }
}

/// All supported engines allow `$` and non-ASCII characters in unquoted identifiers.
fn is_word_character(c: char) -> bool {
    c.is_ascii_alphanumeric() || c == '_' || c == '$' || !c.is_ascii()
}

/// Scans `$tag$…$tag$`. A dollar sign that starts no tag, as in `$1`, is a symbol.
fn scan_dollar(sql: &str) -> (TokenKind, Option<usize>) {
    let after_tag = sql[1..].trim_start_matches(|c: char| c.is_alphanumeric() || c == '_');
    let Some(body) = after_tag.strip_prefix('$') else {
        return (TokenKind::Symbol, Some(1));
    };
    let delimiter = &sql[..sql.len() - body.len()];
    let length = body.find(delimiter).map(|at| at + 2 * delimiter.len());
    (TokenKind::DollarString, length)
}

/// Decodes the string or identifier whose opening quote is the first byte of `input`.
///
/// Returns the content and the number of bytes consumed. The input need not be valid UTF-8.
/// With `backslash_escapes`, `\0`, `\n`, `\r`, `\t` and `\Z` are control characters, and any other
/// escaped byte stands for itself. This covers the escapes that the servers print.
pub fn read_quoted(input: &[u8], backslash_escapes: bool) -> (Vec<u8>, usize) {
    let mut value = Vec::new();
    let length = scan_quoted(input, backslash_escapes, |byte| value.push(byte));
    (value, length.unwrap_or(input.len()))
}

/// Passes each decoded byte to `emit`. Returns the length including quotes, or `None` if unclosed.
fn scan_quoted(input: &[u8], backslash_escapes: bool, mut emit: impl FnMut(u8)) -> Option<usize> {
    let mut bytes = input.iter().copied().enumerate().peekable();
    let (_, open) = bytes.next()?;
    let close = if open == b'[' { b']' } else { open };
    loop {
        let (at, byte) = bytes.next()?;
        // A doubled quote is part of the content. Brackets have no such escape.
        if byte == close && (open != close || bytes.next_if(|(_, next)| *next == close).is_none()) {
            return Some(at + 1);
        }
        emit(
            match bytes.next_if(|_| backslash_escapes && byte == b'\\') {
                Some((_, b'0')) => 0,
                Some((_, b'n')) => b'\n',
                Some((_, b'r')) => b'\r',
                Some((_, b't')) => b'\t',
                Some((_, b'Z')) => 0x1a,
                Some((_, escaped)) => escaped,
                None => byte,
            },
        );
    }
}
