//! The cast language. The right side of a cast is `[TYPE] [using CONVERSION]`, and the left side of a
//! job-wide one is a type pattern or a class of columns. No other module parses these strings.

use std::fmt;

pub use crate::row::conversion::CastClause;
use crate::row::conversion::Zone;

/// The class of the text columns that ignore letter case.
pub(super) const CASE_INSENSITIVE: &str = "case-insensitive";
/// The left side of the cast that holds the job's `time_zone`.
pub(super) const ALL_TYPES: &str = "*";
const USING: &str = "using";

/// The right side of a cast.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Cast<'a> {
    /// The native target type. Without one, the column keeps its default or existing type.
    pub type_name: Option<&'a str>,
    pub clause: Option<CastClause>,
}

impl<'a> Cast<'a> {
    pub fn new(type_name: Option<&'a str>, clause: Option<CastClause>) -> Cast<'a> {
        Cast { type_name, clause }
    }

    /// Parses a cast, or explains why its clause is invalid. The planner validates the type.
    pub fn parse(text: &'a str) -> Result<Cast<'a>, String> {
        let (type_name, clause) = split(text);
        Ok(Cast::new(type_name, clause.map(parse_clause).transpose()?))
    }
}

/// Splits a cast into its type and the text after `using`, which may also be a word of an enum label.
pub(super) fn split(text: &str) -> (Option<&str>, Option<&str>) {
    let (mut quote, mut starts_word) = (None, true);
    for (at, character) in text.char_indices() {
        if starts_word
            && quote.is_none()
            && let Some((word, clause)) = text[at..].split_at_checked(USING.len())
            && word.eq_ignore_ascii_case(USING)
            && clause.chars().next().is_none_or(char::is_whitespace)
        {
            let type_name = text[..at].trim();
            return (
                (!type_name.is_empty()).then_some(type_name),
                Some(clause.trim()),
            );
        }
        if quote == Some(character) {
            quote = None;
        } else if quote.is_none() && matches!(character, '\'' | '"') {
            quote = Some(character);
        }
        starts_word = character.is_whitespace();
    }
    (Some(text), None)
}

fn parse_clause(text: &str) -> Result<CastClause, String> {
    let call = text.strip_suffix(')').and_then(|call| call.split_once('('));
    let (name, argument) = call.unwrap_or((text, ""));
    // A shell may have removed the quotes.
    let argument = argument.trim().trim_matches('\'');
    match (name.trim().to_ascii_lowercase().as_str(), argument) {
        ("time_zone", zone) => Zone::parse(zone).map(CastClause::TimeZone),
        ("shortest_decimal", "") => Ok(CastClause::ShortestDecimal),
        _ => Err(format!(
            "{text:?} is not a conversion: use time_zone('ZONE') or shortest_decimal"
        )),
    }
}

impl fmt::Display for CastClause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::TimeZone(zone) => write!(f, "{USING} time_zone('{zone}')"),
            Self::ShortestDecimal => write!(f, "{USING} shortest_decimal"),
        }
    }
}

impl fmt::Display for Cast<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (self.type_name, &self.clause) {
            (Some(type_name), Some(clause)) => write!(f, "{type_name} {clause}"),
            (None, Some(clause)) => write!(f, "{clause}"),
            (type_name, None) => f.write_str(type_name.unwrap_or_default()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn casts_have_an_optional_type_and_clause() {
        for (text, type_name) in [
            ("enum('a using b')", Some("enum('a using b')")),
            ("housing", Some("housing")),
            (
                "double precision using shortest_decimal",
                Some("double precision"),
            ),
            ("using time_zone('Asia/Tokyo')", None),
            ("using time_zone('-03:30')", None),
        ] {
            let cast = Cast::parse(text).expect("valid");
            assert_eq!(
                (cast.type_name, cast.to_string().as_str()),
                (type_name, text)
            );
        }
        for text in [
            "int using",
            "using x",
            "using time_zone('JST')",
            "using time_zone",
        ] {
            assert!(Cast::parse(text).is_err(), "{text}");
        }
    }
}
