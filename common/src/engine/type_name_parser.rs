//! Parses SQL type names, as written in casts, and maps them to canonical types. Connectors
//! classify the types in their catalogs independently.

use crate::schema::{CanonicalType, Engine};
use crate::sql::lexer::Syntax;

/// Returns the canonical type for a type name of `engine`, or `None` if it is unknown.
pub fn parse_canonical_type(engine: Engine, type_name: &str) -> Option<CanonicalType> {
    engine.dialect().read(&ParsedTypeName::of(type_name)?)
}

/// A parsed type name such as `decimal(10, 2) unsigned`: the base name, its arguments and any
/// suffix.
pub struct ParsedTypeName {
    /// The name before the parenthesis, in lower case and with single spaces.
    pub head: String,
    pub numbers: Vec<u32>,
    pub texts: Vec<String>,
    pub tail: String,
}

impl ParsedTypeName {
    pub fn of(type_name: &str) -> Option<ParsedTypeName> {
        let words = |text: &str| {
            let lower = text.to_ascii_lowercase();
            lower.split_whitespace().collect::<Vec<_>>().join(" ")
        };
        let Some((head, rest)) = type_name.split_once('(') else {
            return Some(ParsedTypeName {
                head: words(type_name),
                numbers: Vec::new(),
                texts: Vec::new(),
                tail: String::new(),
            });
        };
        let (inner, tail) = rest.rsplit_once(')')?;
        // Only MySQL type names contain labels.
        let syntax = Syntax {
            backslash_escapes: true,
            ..Syntax::STANDARD
        };
        let labels = syntax.strings(inner);
        let texts: Vec<String> = labels.map(|label| label.value()).collect();
        let numbers = if texts.is_empty() {
            inner.split(',').map(|n| n.trim().parse().ok()).collect()
        } else {
            Some(Vec::new())
        };
        Some(ParsedTypeName {
            head: words(head),
            numbers: numbers?,
            texts,
            tail: words(tail),
        })
    }

    pub fn number(&self, at: usize) -> Option<u32> {
        self.numbers.get(at).copied()
    }

    pub fn fraction(&self, default: u32) -> u8 {
        self.number(0).unwrap_or(default).min(6) as u8
    }

    pub fn width(&self) -> Option<u8> {
        let width = self.number(0).unwrap_or(1);
        u8::try_from(width).ok().filter(|w| (1..=64).contains(w))
    }

    pub fn decimal(&self, default: (u32, u32)) -> CanonicalType {
        let precision = self.number(0).unwrap_or(default.0);
        let scale = if self.numbers.is_empty() {
            default.1
        } else {
            self.number(1).unwrap_or(0)
        };
        CanonicalType::Decimal {
            precision: precision.min(u32::from(u16::MAX)) as u16,
            scale: scale.min(u32::from(u16::MAX)) as u16,
        }
    }
}

/// Returns whether a type name contains TEXT or CHAR.
pub(crate) fn is_text_type_name(native: &str) -> bool {
    let upper = native.to_ascii_uppercase();
    upper.contains("TEXT") || upper.contains("CHAR")
}

/// Returns whether `name` occurs as a whole word in `text`, ignoring case.
pub fn contains_word(text: &str, name: &str) -> bool {
    let (text, name) = (text.to_lowercase(), name.to_lowercase());
    if name.is_empty() {
        return false;
    }
    let part = |c: char| c.is_alphanumeric() || c == '_' || c == '$';
    text.match_indices(&name).any(|(at, _)| {
        let before = text[..at].chars().next_back();
        let after = text[at + name.len()..].chars().next();
        !before.is_some_and(part) && !after.is_some_and(part)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn type_names_are_parsed() {
        let int = |bits, unsigned| CanonicalType::Int { bits, unsigned };
        let decimal = |precision, scale| CanonicalType::Decimal { precision, scale };
        let enumeration = CanonicalType::Enum {
            values: vec!["a".into(), "it's".into()],
        };
        for (engine, type_name, expected) in [
            (Engine::Mysql, "INT(10) UNSIGNED", Some(int(32, true))),
            (Engine::Mysql, "decimal ( 10, 2 )", Some(decimal(10, 2))),
            (Engine::Mysql, "enum('a','it''s')", Some(enumeration)),
            (Engine::Mysql, "geometry", None),
            (Engine::Postgres, "Boolean", Some(CanonicalType::Bool)),
            (Engine::Postgres, "numeric", Some(CanonicalType::Numeric)),
            (
                Engine::Postgres,
                "timestamp(3) with time zone",
                Some(CanonicalType::Timestamp { fraction: 3 }),
            ),
            (Engine::Postgres, "int4[]", None),
            (Engine::Sqlite, "INTEGER", Some(int(64, false))),
        ] {
            assert_eq!(
                parse_canonical_type(engine, type_name),
                expected,
                "{type_name}"
            );
        }
        let mysql = Engine::Mysql.dialect();
        let split = mysql.split_collation("varchar(9) COLLATE utf8mb4_general_ci");
        assert_eq!(split.0, "varchar(9)");
        assert_eq!(split.1.as_deref(), Some("utf8mb4_general_ci"));
    }

    #[test]
    fn backslashes_in_enum_labels_are_decoded() {
        let parsed = ParsedTypeName::of(r"enum('a\\b','c\'d')").expect("a type name");
        assert_eq!(parsed.texts, [r"a\b", "c'd"]);
    }
}
