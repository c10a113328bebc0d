//! Adapts the SQL modes and collations of views, triggers, routines and events to a server that
//! lacks some of them.
//!
//! Modes that change the meaning of a program, such as MariaDB's SIMULTANEOUS_ASSIGNMENT, are never
//! removed, so a target without them rejects the object.

use super::{closest_collation, is_mariadb, parse_version};
use crate::schema::{Engine, SchemaObject};
use crate::sql::lexer::{CommentStyle, Syntax, TokenKind};

/// Modes that MySQL 8.0 removed. They affect only GRANT and SHOW CREATE, or stand for other modes,
/// which the server lists as well.
const REMOVED_IN_MYSQL_8: [&str; 11] = [
    "NO_AUTO_CREATE_USER",
    "NO_FIELD_OPTIONS",
    "NO_KEY_OPTIONS",
    "NO_TABLE_OPTIONS",
    "DB2",
    "MAXDB",
    "MSSQL",
    "MYSQL323",
    "MYSQL40",
    "ORACLE",
    "POSTGRESQL",
];

/// Rewrites an object's statements for a server of this `version`.
pub(crate) fn adapt_to_version(object: &mut SchemaObject, version: &str) {
    for statement in &mut object.statements {
        *statement = adapt_statement(statement, version);
    }
}

fn adapt_statement(statement: &str, version: &str) -> String {
    let syntax = Syntax {
        comments: CommentStyle::Versioned(&[]),
        ..Engine::Mysql.syntax()
    };
    let sets =
        |variable: &str| statement.starts_with(&format!("SET SESSION {variable} = _utf8mb4 X"));
    let (sets_mode, sets_collation) = (sets("sql_mode"), sets("collation_connection"));
    let (mut adapted, mut follows_collate) = (String::new(), false);
    for token in syntax.tokens(statement) {
        adapted += &match token.kind {
            TokenKind::String if sets_mode => {
                let modes = decode_setting(token.text);
                let kept = modes
                    .split(',')
                    .filter(|mode| !is_dispensable(mode, version));
                encode_setting(&Vec::from_iter(kept).join(","))
            }
            TokenKind::String if sets_collation => {
                encode_setting(&supported_collation(&decode_setting(token.text), version))
            }
            TokenKind::Word if follows_collate => supported_collation(token.text, version),
            _ => token.text.to_owned(),
        };
        if token.kind != TokenKind::Whitespace {
            follows_collate = token.is_keyword("COLLATE");
        }
    }
    adapted
}

/// Decodes the quoted digits in which the connector writes the ASCII value of a setting.
fn decode_setting(literal: &str) -> String {
    let value = hex::decode(literal.trim_matches('\'')).unwrap_or_default();
    String::from_utf8_lossy(&value).into_owned()
}

fn encode_setting(value: &str) -> String {
    format!("'{}'", hex::encode_upper(value))
}

/// Returns whether the server lacks a mode, and a program behaves the same without it.
fn is_dispensable(mode: &str, version: &str) -> bool {
    match mode {
        // Each flavor does by default what the other one needs a mode for.
        "TIME_TRUNCATE_FRACTIONAL" => is_mariadb(version),
        "TIME_ROUND_FRACTIONAL" | "IGNORE_BAD_TABLE_OPTIONS" => !is_mariadb(version),
        _ => {
            REMOVED_IN_MYSQL_8.contains(&mode)
                && !is_mariadb(version)
                && parse_version(version) >= (8, 0)
        }
    }
}

fn supported_collation(collation: &str, version: &str) -> String {
    let closest = closest_collation(collation, version);
    let lacks_new_unicode = match is_mariadb(version) {
        true => closest.contains("_uca1400_") && parse_version(version) < (10, 10),
        false => closest.contains("_0900_") && parse_version(version) < (8, 0),
    };
    match closest.split_once('_') {
        Some((charset, rest)) if lacks_new_unicode && rest.ends_with("_ci") => {
            format!("{charset}_unicode_520_ci")
        }
        Some((charset, _)) if lacks_new_unicode => format!("{charset}_bin"),
        _ => closest,
    }
}

#[cfg(test)]
mod tests {
    use super::{adapt_statement, encode_setting};

    #[test]
    fn only_modes_without_an_effect_are_removed() {
        let set =
            |modes: &str| format!("SET SESSION sql_mode = _utf8mb4 X{}", encode_setting(modes));
        for (version, before, after) in [
            (
                "8.0.36",
                "ANSI_QUOTES,MSSQL,NO_KEY_OPTIONS,NO_AUTO_CREATE_USER",
                "ANSI_QUOTES",
            ),
            (
                "5.7.44",
                "NO_AUTO_CREATE_USER,TIME_ROUND_FRACTIONAL",
                "NO_AUTO_CREATE_USER",
            ),
            (
                "9.1.0",
                "ORACLE,SIMULTANEOUS_ASSIGNMENT",
                "SIMULTANEOUS_ASSIGNMENT",
            ),
            (
                "10.11.6-MariaDB",
                "ORACLE,TIME_TRUNCATE_FRACTIONAL",
                "ORACLE",
            ),
        ] {
            assert_eq!(adapt_statement(&set(before), version), set(after));
        }
    }

    #[test]
    fn collations_are_replaced_outside_strings_and_comments() {
        let body =
            |name: &str| format!("# it's\nRETURN 'COLLATE utf8mb4_0900_ai_ci' COLLATE {name}");
        for (version, before, after) in [
            (
                "10.11.6-MariaDB",
                "utf8mb4_0900_ai_ci",
                "utf8mb4_uca1400_nopad_ai_ci",
            ),
            (
                "10.6.1-MariaDB",
                "utf8mb4_uca1400_ai_ci",
                "utf8mb4_unicode_520_ci",
            ),
            ("5.7.44", "utf8mb4_0900_as_cs", "utf8mb4_bin"),
            ("9.1.0", "utf8mb4_0900_ai_ci", "utf8mb4_0900_ai_ci"),
        ] {
            assert_eq!(adapt_statement(&body(before), version), body(after));
        }
    }
}
