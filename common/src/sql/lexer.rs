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
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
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
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CommentStyle {
    /// No comments. For server-generated SQL, in which `--1` is a double negation.
    None,
    /// `--` and `/* … */`.
    Standard,
    /// `#`, `--` followed by whitespace, and `/* … */`.
    ///
    /// A block comment that starts with one of the given prefixes, such as `/*!50100 … */`,
    /// contains SQL. Only its delimiters and version number become comment tokens.
    Versioned(&'static [&'static str]),
}

/// The lexical class of a [`Token`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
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
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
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

    /// Splits `sql` into the text of its first token and the remainder.
    pub fn split_first(self, sql: &str) -> (&str, &str) {
        sql.split_at(self.first_token(sql).map_or(0, |token| token.end()))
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
        if let Some(length) = self.comments.version_delimiter_length(sql) {
            return (TokenKind::Comment, Some(length));
        }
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
            CommentStyle::Versioned(_) => {
                sql.starts_with('#')
                    || after_dashes
                        .is_some_and(|rest| rest.chars().next().is_none_or(char::is_whitespace))
            }
        }
    }

    /// The byte length of the delimiter if `sql` starts by opening or closing a versioned comment.
    fn version_delimiter_length(self, sql: &str) -> Option<usize> {
        let CommentStyle::Versioned(prefixes) = self else {
            return None;
        };
        if sql.starts_with("*/") {
            return Some(2);
        }
        let prefix = prefixes.iter().find(|prefix| sql.starts_with(**prefix))?;
        // A version has five or six digits. A shorter number is part of the statement.
        let version = sql[prefix.len()..].bytes().take(6);
        let digits = version.take_while(u8::is_ascii_digit).count();
        Some(prefix.len() + if digits < 5 { 0 } else { digits })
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

#[cfg(test)]
mod tests {
    use super::*;

    const MYSQL: Syntax = Syntax {
        backtick_identifiers: true,
        double_quoted_strings: true,
        backslash_escapes: true,
        comments: CommentStyle::Versioned(&["/*!"]),
        ..Syntax::STANDARD
    };
    const MARIADB_ANSI: Syntax = Syntax {
        backtick_identifiers: true,
        comments: CommentStyle::Versioned(&["/*!", "/*M!"]),
        ..Syntax::STANDARD
    };
    const POSTGRES: Syntax = Syntax {
        escape_strings: true,
        dollar_strings: true,
        ..Syntax::STANDARD
    };
    const SQLITE: Syntax = Syntax {
        backtick_identifiers: true,
        bracket_identifiers: true,
        comments: CommentStyle::Standard,
        ..Syntax::STANDARD
    };

    /// Expects identifiers as `<value>` and strings as `{value}`, without comments.
    #[track_caller]
    fn assert_tokens(syntax: Syntax, sql: &str, expected: &str) {
        let tokens = syntax.tokens(sql).filter_map(|token| match token.kind {
            TokenKind::Whitespace | TokenKind::Comment => None,
            TokenKind::QuotedIdentifier => Some(format!("<{}>", token.value())),
            TokenKind::String | TokenKind::DollarString => Some(format!("{{{}}}", token.value())),
            TokenKind::Word | TokenKind::Symbol => Some(token.value()),
        });
        assert_eq!(tokens.collect::<Vec<_>>().join(" "), expected);
    }

    #[test]
    fn mysql_quotes_and_comments() {
        assert_tokens(MYSQL, r#"`a``\`."b\"" 'c''\''"#, r#"<a`\> . {b"} {c''}"#);
        assert_tokens(MYSQL, r"'\0\n\r\t\Z\\\é'", "{\0\n\r\t\x1a\\é}");
        assert_tokens(MYSQL, "$a€ -- '\n# '\n/* ' */--1", "$a€ - - 1");
        assert_tokens(MYSQL, "/*!50100 a*/ /*M! b */ /*!1 c*/", "a 1 c");
    }

    #[test]
    fn mariadb_with_ansi_quotes_and_no_backslash_escapes() {
        assert_tokens(MARIADB_ANSI, r#""a" 'b\' c"#, r"<a> {b\} c");
        assert_tokens(MARIADB_ANSI, "/*M!100100 a */ /*! b */", "a b");
    }

    #[test]
    fn postgres_escape_and_dollar_strings() {
        assert_tokens(POSTGRES, r#""a""b"[1]"#, r#"<a"b> [ 1 ]"#);
        assert_tokens(POSTGRES, r"E'a\'' date'b\' c", r"{a'} date {b\} c");
        assert_tokens(POSTGRES, "$f$'$$ $f$ $1 a$b$", "{$f$'$$ $f$} $ 1 a$b$");
    }

    #[test]
    fn sqlite_identifiers_and_comments() {
        assert_tokens(SQLITE, r#"[a']] `b` "c" 'd\'"#, r"<a'> ] <b> <c> {d\}");
        assert_tokens(SQLITE, "a--b\n/*! c */#d", "a # d");
    }

    #[test]
    fn truncated_input_is_covered_by_tokens() {
        let sql = r#") é'é\é''' "é" `é` [é] E'\é' $é$ é $é$ /*!50100 é */ /*é*/ -- é"#;
        for syntax in [MYSQL, MARIADB_ANSI, POSTGRES, SQLITE] {
            for (length, _) in sql.char_indices() {
                let mut end = 0;
                for token in syntax.tokens(&sql[..length]) {
                    assert_eq!(token.text, &sql[end..token.end()]);
                    end = token.end();
                    assert!(token.is_closed || end == length);
                }
                assert_eq!(end, length);
            }
        }
        assert_eq!(MYSQL.strings(r"'a','b\'").count(), 1);
    }

    #[test]
    fn literals_need_not_be_utf8() {
        assert_eq!(read_quoted(b"'\xff\\0' x", true), (vec![0xff, 0], 5));
        assert_eq!(read_quoted(b"", true), (Vec::new(), 0));
    }

    #[test]
    fn searches_skip_quotes_and_comments() {
        assert_eq!(SQLITE.find("'a' /*a*/ a", "a"), Some(10));
        assert_eq!(SQLITE.split("a';';b;", ";"), ["a';'", "b", ""]);
        assert_eq!(SQLITE.split_top_level("f(a,b),','", &[',']), [0..6, 7..10]);
        assert_eq!(SQLITE.parenthesized("[(](f(')'))()"), Some(4..10));
        assert_eq!(SQLITE.parenthesized("(f()"), None);
        assert_eq!(SQLITE.unquote("[a]"), "a");
        assert_eq!(SQLITE.unquote("[a].[b]"), "[a].[b]");
    }

    #[test]
    fn comment_delimiters_do_not_share_an_asterisk() {
        assert_tokens(MYSQL, "a /*/ b */ c /**/ d", "a c d");
        assert_tokens(SQLITE, "a /*/ b", "a");
    }
}
