//! Tokenizes SQL statements with the quoting and comment rules of the server that executed them.

use common::schema::Engine;
use common::sql::lexer::{CommentStyle, Syntax, TokenKind};

/// The SQL modes and server flavor that affect tokenization.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct LexerMode {
    /// Whether `"a"` is an identifier rather than a string (`ANSI_QUOTES`).
    pub ansi_quotes: bool,
    /// Whether a backslash in a string is an ordinary character (`NO_BACKSLASH_ESCAPES`).
    pub no_backslash_escapes: bool,
    /// Whether the server is MariaDB, which executes the content of `/*M! … */` comments.
    pub mariadb: bool,
}

impl LexerMode {
    fn syntax(self) -> Syntax {
        // The server logs a versioned comment that it skipped as a plain comment, so every
        // versioned comment in the binlog was executed.
        let prefixes: &[&str] = if self.mariadb {
            &["/*!", "/*M!"]
        } else {
            &["/*!"]
        };
        Syntax {
            double_quoted_strings: !self.ansi_quotes,
            backslash_escapes: !self.no_backslash_escapes,
            comments: CommentStyle::Versioned(prefixes),
            ..Engine::Mysql.syntax()
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Token {
    /// A keyword or identifier as written, and whether it was quoted.
    Word(String, bool),
    Text(String),
    Symbol(char),
}

/// The tokens of one SQL statement.
#[derive(Clone, Debug, Default)]
pub(crate) struct StatementTokens(Vec<Token>);

impl StatementTokens {
    pub(crate) fn tokenize(sql: &str, dialect: LexerMode) -> StatementTokens {
        let mut found = Vec::new();
        for token in dialect.syntax().tokens(sql) {
            match token.kind {
                TokenKind::Whitespace | TokenKind::Comment => {}
                TokenKind::Word => found.push(Token::Word(token.value(), false)),
                TokenKind::QuotedIdentifier => found.push(Token::Word(token.value(), true)),
                TokenKind::String | TokenKind::DollarString => {
                    found.push(Token::Text(token.value()))
                }
                TokenKind::Symbol => found.extend(token.text.chars().map(Token::Symbol)),
            }
        }
        // Trailing semicolons are insignificant.
        while found.last() == Some(&Token::Symbol(';')) {
            found.pop();
        }
        StatementTokens(found)
    }

    pub(crate) fn len(&self) -> usize {
        self.0.len()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the unquoted word at index `at` in upper case, or an empty string for any other
    /// token.
    pub(crate) fn keyword(&self, at: usize) -> String {
        match self.0.get(at) {
            Some(Token::Word(word, false)) => word.to_ascii_uppercase(),
            _ => String::new(),
        }
    }

    pub(crate) fn is_keyword(&self, at: usize, word: &str) -> bool {
        match self.0.get(at) {
            Some(Token::Word(found, false)) => found.eq_ignore_ascii_case(word),
            _ => false,
        }
    }

    /// Returns whether the given keywords appear consecutively from index `at`.
    pub(crate) fn are_keywords(&self, at: usize, words: &[&str]) -> bool {
        (at..)
            .zip(words)
            .all(|(at, word)| self.is_keyword(at, word))
    }

    pub(crate) fn is_symbol(&self, at: usize, symbol: char) -> bool {
        self.0.get(at) == Some(&Token::Symbol(symbol))
    }

    /// Returns the index of the first occurrence of the keyword `word` in a range of tokens.
    pub(crate) fn find(&self, mut part: std::ops::Range<usize>, word: &str) -> Option<usize> {
        part.find(|at| self.is_keyword(*at, word))
    }

    /// Returns the identifier at index `at`. A string literal is also accepted, because the server
    /// allows one as a name in some places.
    pub(crate) fn identifier(&self, at: usize) -> Option<&str> {
        match self.0.get(at)? {
            Token::Word(name, _) | Token::Text(name) => Some(name),
            Token::Symbol(_) => None,
        }
    }

    /// Returns the value of the string literal at index `at`.
    pub(crate) fn string(&self, at: usize) -> Option<&str> {
        match self.0.get(at)? {
            Token::Text(text) => Some(text),
            _ => None,
        }
    }

    /// Parses the table name that starts at index `at`. Returns the optional database, the table
    /// and the index after the name.
    pub(crate) fn table_name(&self, at: usize) -> Option<(Option<&str>, &str, usize)> {
        let first = match self.0.get(at)? {
            Token::Word(first, _) => first,
            // `.a` names a table in the default database.
            Token::Symbol('.') => return self.table_name(at + 1),
            _ => return None,
        };
        if self.is_symbol(at + 1, '.')
            && let Some(Token::Word(second, _)) = self.0.get(at + 2)
        {
            return Some((Some(first), second, at + 3));
        }
        Some((None, first, at + 1))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn render_tokens(sql: &str, dialect: LexerMode) -> String {
        let words = StatementTokens::tokenize(sql, dialect);
        let token = |token: &Token| match token {
            Token::Word(word, false) => word.clone(),
            Token::Word(word, true) => format!("[{word}]"),
            Token::Text(text) => format!("'{text}'"),
            Token::Symbol(symbol) => symbol.to_string(),
        };
        words.0.iter().map(token).collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn quotes_and_comments_follow_server_rules() {
        let plain = LexerMode::default();
        let ansi = LexerMode {
            ansi_quotes: true,
            no_backslash_escapes: true,
            mariadb: true,
        };
        for (sql, in_mysql, in_mariadb) in [
            (r#"drop "a""#, "drop 'a'", "drop [a]"),
            (r"x 'a\' , ' y", "x 'a' , ' y", r"x 'a\' , ' y'"),
            (r"x 'a\', b", "x 'a', b'", r"x 'a\' , b"),
            ("/*!50100 a*/ /*M!100100 b */ c", "a c", "a b c"),
            ("a -- b\n# c\n /* d */ --e;", "a - - e", "a - - e"),
            ("`a``b`.c", "[a`b] . c", "[a`b] . c"),
            ("/*!1 a*/", "1 a", "1 a"),
        ] {
            assert_eq!(render_tokens(sql, plain), in_mysql, "{sql}");
            assert_eq!(render_tokens(sql, ansi), in_mariadb, "{sql}");
        }
    }
}
