//! Parses binlog query events into Unicode SQL text and the SQL modes needed to tokenize it. The
//! server logs each statement in the client's character set.

use std::borrow::Cow;

use mysql_common::collations::{Collation, CollationId};

use super::sql_lexer::LexerMode;
use crate::catalog::charset_conversion::Charset;

/// An SQL statement from a binlog query event, with its session context.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct BinlogStatement {
    /// The session's default database. It may be empty or differ from the database of the affected
    /// table.
    pub schema: String,
    pub text: String,
    pub dialect: LexerMode,
    /// Whether the statement may have changed the catalog. MySQL also logs `CREATE … IF NOT EXISTS`
    /// for an existing table, but without a DDL transaction ID.
    pub changed: bool,
}

/// The `ANSI_QUOTES` bit of `sql_mode`.
const ANSI_QUOTES: u64 = 1 << 2;
const NO_BACKSLASH_ESCAPES: u64 = 1 << 20;
/// `STRICT_TRANS_TABLES` and `STRICT_ALL_TABLES`.
const STRICT_MODES: u64 = (1 << 21) | (1 << 22);
/// `ORACLE`, `MAXDB`, `PAD_CHAR_TO_FULL_LENGTH`, and MariaDB's `EMPTY_STRING_IS_NULL` and
/// `TIME_ROUND_FRACTIONAL`.
const UNUSUAL_MODES: u64 = (1 << 9) | (1 << 12) | (1 << 31) | (1 << 32) | (1 << 34);
/// MariaDB's session flag for `explicit_defaults_for_timestamp`.
const EXPLICIT_DEFAULTS_FLAG: u32 = 1 << 24;

/// The state of the session that ran a statement, from the status variables of its query event.
#[derive(Default)]
pub(crate) struct SessionContext {
    sql_mode: u64,
    /// The collation ID that identifies the client's character set.
    collation: Option<u16>,
    has_ddl_xid: bool,
    /// Whether `explicit_defaults_for_timestamp` was off, as by default in MySQL 5.7 and MariaDB 10.6.
    pub has_required_timestamps: bool,
    /// Whether the SQL mode may change the meaning of types and defaults.
    pub has_unusual_mode: bool,
    /// Whether literals were neither sent in nor converted to a character set other than UTF-8.
    pub is_utf8: bool,
    /// Empty unless the statement used the time zone.
    pub time_zone: String,
    /// The Unix time at which the statement started. The caller takes it from the event header.
    pub seconds: u32,
    /// The fraction of that time, if the statement used it.
    pub microseconds: Option<u32>,
}

impl SessionContext {
    pub(crate) fn is_strict(&self) -> bool {
        self.sql_mode & STRICT_MODES != 0
    }

    /// Returns `None` if the time zone is unknown or its offset may vary.
    pub(crate) fn utc_offset_seconds(&self) -> Option<i64> {
        if self.time_zone == "UTC" {
            return Some(0);
        }
        let (hours, minutes) = self.time_zone.split_once(':')?;
        let sign = if hours.starts_with('-') { -1 } else { 1 };
        Some(hours.parse::<i64>().ok()? * 3_600 + sign * minutes.parse::<i64>().ok()? * 60)
    }
}

impl BinlogStatement {
    /// Parses the payload of a query event, or returns `None` if it is malformed. `more` is the
    /// number of extra header bytes, which `LOAD DATA` events have.
    pub(crate) fn read(data: &[u8], more: usize, mariadb: bool) -> Option<BinlogStatement> {
        Some(Self::read_with_session(data, more, mariadb)?.0)
    }

    pub(crate) fn read_with_session(
        data: &[u8],
        more: usize,
        mariadb: bool,
    ) -> Option<(BinlogStatement, SessionContext)> {
        let schema = usize::from(*data.get(8)?);
        let variables = usize::from(u16::from_le_bytes(data.get(11..13)?.try_into().ok()?));
        let rest = data.get(13 + more..)?;
        let (variables, rest) = rest.split_at_checked(variables)?;
        let (schema, rest) = rest.split_at_checked(schema)?;
        let words = rest.get(1..)?;
        let found = read_variables(variables, mariadb);
        let statement = BinlogStatement {
            schema: String::from_utf8_lossy(schema).into_owned(),
            text: decode_sql_text(words, found.collation).into_owned(),
            dialect: LexerMode {
                ansi_quotes: found.sql_mode & ANSI_QUOTES != 0,
                no_backslash_escapes: found.sql_mode & NO_BACKSLASH_ESCAPES != 0,
                mariadb,
            },
            changed: mariadb || found.has_ddl_xid,
        };
        Some((statement, found))
    }
}

/// Parses the status variables, a sequence of code and value pairs. Parsing stops at an unknown
/// code, whose length is unknown; servers have always added new codes at the end.
fn read_variables(mut data: &[u8], mariadb: bool) -> SessionContext {
    let mut found = SessionContext::default();
    while let Some((code, rest)) = data.split_first() {
        let counted = |at: usize| rest.get(at).map(|length| usize::from(*length) + 1);
        let length = match code {
            0 | 3 | 10 => Some(4),
            1 | 9 | 17 | 129 => Some(8),
            2 => counted(0).map(|length| length + 1),
            4 => Some(6),
            5 | 6 => counted(0),
            7 | 8 | 18 => Some(2),
            11 => counted(0).and_then(|first| Some(first + counted(first)?)),
            12 => database_list_length(rest),
            13 | 128 => Some(3),
            14 | 15 => None,
            16 | 19 | 20 => Some(1),
            _ => None,
        };
        let Some((value, rest)) = length.and_then(|length| rest.split_at_checked(length)) else {
            break;
        };
        match code {
            0 if mariadb => {
                let flags = value.try_into().map_or(0, u32::from_le_bytes);
                found.has_required_timestamps = flags & EXPLICIT_DEFAULTS_FLAG == 0;
            }
            1 => found.sql_mode = value.try_into().map_or(0, u64::from_le_bytes),
            4 => {
                let [client, connection] =
                    [0, 2].map(|at| u16::from_le_bytes([value[at], value[at + 1]]));
                found.collation = Some(client);
                found.is_utf8 = collation_charset(client)
                    .or(collation_charset(connection))
                    .is_none();
            }
            5 => found.time_zone = String::from_utf8_lossy(&value[1..]).into_owned(),
            13 | 128 => {
                found.microseconds = Some(u32::from_le_bytes([value[0], value[1], value[2], 0]))
            }
            16 => found.has_required_timestamps = value[0] == 0,
            17 => found.has_ddl_xid = true,
            _ => {}
        }
        data = rest;
    }
    found.has_unusual_mode = found.sql_mode & UNUSUAL_MODES != 0;
    found
}

/// Returns the byte length of the updated-databases variable: a count (254 if there are too many to
/// list), then NUL-terminated names.
fn database_list_length(data: &[u8]) -> Option<usize> {
    let (count, rest) = data.split_first()?;
    if *count == 254 {
        return Some(1);
    }
    let mut terminators = rest.iter().enumerate().filter(|(_, byte)| **byte == 0);
    match count {
        0 => Some(1),
        count => terminators
            .nth(usize::from(*count) - 1)
            .map(|(at, _)| at + 2),
    }
}

/// Converts SQL text from the client's character set. Invalid bytes become U+FFFD; they can occur
/// only in literals and comments, because the server accepted all identifiers.
fn decode_sql_text(words: &[u8], collation: Option<u16>) -> Cow<'_, str> {
    let charset = collation.and_then(collation_charset);
    let charset = charset.and_then(|name| Charset::of(Some(name)).flatten());
    match charset {
        Some(charset) if !words.is_ascii() => Cow::Owned(charset.lossy(words)),
        _ => String::from_utf8_lossy(words),
    }
}

/// Returns the character set of a collation ID, or `None` if the text can be read as UTF-8.
fn collation_charset(number: u16) -> Option<&'static str> {
    // MariaDB numbers its NO PAD collations from 1024, and its Unicode 14 collations from 2048 with
    // 256 IDs per character set.
    let number = match number {
        2048.. => return None,
        1024.. => number - 1024,
        _ => number,
    };
    let charset = Collation::resolve(CollationId::from(number)).charset;
    let utf8 = ["utf8", "utf8mb3", "utf8mb4", "binary", "ascii"];
    (!utf8.contains(&charset)).then_some(charset)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn query_payload(variables: &[u8], words: &[u8]) -> Vec<u8> {
        let mut data = vec![0; 13];
        data[8] = 2;
        data[11] = variables.len() as u8;
        data.extend(variables);
        data.extend(b"db\0");
        data.extend(words);
        data
    }

    #[test]
    fn statements_are_read_in_the_character_set_of_their_session() {
        let read = |variables: &[u8], words: &[u8]| {
            BinlogStatement::read(&query_payload(variables, words), 0, true).expect("whole")
        };
        let latin1 = [
            0, 0, 0, 0, 0, 1, 4, 0, 16, 0, 0, 0, 0, 0, 6, 3, b's', b't', b'd', 4, 8, 0, 8, 0, 33, 0,
        ];
        let found = read(&latin1, b"truncate getr\xe4nk");
        assert_eq!(found.text, "truncate getränk");
        assert_eq!(found.schema, "db");
        assert!(found.dialect.ansi_quotes && found.dialect.no_backslash_escapes);
        let found = read(&[4, 33, 0, 33, 0, 33, 0], "truncate getränk".as_bytes());
        assert_eq!(found.text, "truncate getränk");
        assert!(!found.dialect.ansi_quotes);
        // In Shift JIS, the backslash byte 0x5C also occurs inside multibyte characters.
        let found = read(&[4, 13, 0, 13, 0, 33, 0], b"drop table `\x95\x5c`");
        assert_eq!(found.text, "drop table `表`");
    }

    #[test]
    fn ddl_xid_marks_mysql_catalog_changes() {
        let with = [12, 2, b'a', 0, b'b', 0, 17, 1, 0, 0, 0, 0, 0, 0, 0];
        let read =
            |variables: &[u8]| BinlogStatement::read(&query_payload(variables, b"x"), 0, false);
        assert!(read(&with).expect("whole").changed);
        assert!(!read(&with[..6]).expect("whole").changed);
        assert_eq!(BinlogStatement::read(&[0; 12], 0, false), None);
    }
}
