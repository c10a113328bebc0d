//! The rule that converts the names of tables, views and columns for the target.
//!
//! Running jobs and later verifications convert names again, so a result must never change.

use serde::{Deserialize, Serialize};

/// A conversion of all names that have no explicit rename.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum NameRule {
    /// `OrderID` becomes `orderid`. Only ASCII letters change, as in an unquoted PostgreSQL name.
    Lower,
    /// `OrderID` becomes `order_id`.
    SnakeCase,
}

impl NameRule {
    pub const ALL: [(&'static str, NameRule); 2] = [
        ("lower", NameRule::Lower),
        ("snake_case", NameRule::SnakeCase),
    ];

    /// Parses one of the keywords in [`NameRule::ALL`].
    pub fn parse(text: &str) -> Result<NameRule, String> {
        let found = Self::ALL.into_iter().find(|(keyword, _)| *keyword == text);
        found
            .map(|(_, rule)| rule)
            .ok_or_else(|| "expected lower or snake_case".to_owned())
    }

    /// Converts a name if there is a rule.
    pub(crate) fn target_name(rule: Option<NameRule>, name: &str) -> String {
        rule.map_or_else(|| name.to_owned(), |rule| rule.convert(name))
    }

    /// Returns the target's name for a source name.
    pub(crate) fn convert(self, name: &str) -> String {
        match self {
            NameRule::Lower => name.to_ascii_lowercase(),
            NameRule::SnakeCase => snake_case(name),
        }
    }
}

/// Keeps digits with the preceding word, and keeps underscores and other punctuation.
fn snake_case(name: &str) -> String {
    let characters = Vec::from_iter(name.chars());
    let mut converted = String::new();
    // Whether the current word has a letter or digit, and whether its last letter is in lower case.
    let (mut is_in_word, mut follows_lower_case) = (false, false);
    for (at, &character) in characters.iter().enumerate() {
        let starts_word = follows_lower_case || continues_capitalized_word(&characters[at + 1..]);
        if is_in_word && character.is_uppercase() && starts_word {
            converted.push('_');
        }
        match character {
            ' ' | '-' => converted.push('_'),
            _ => converted.extend(character.to_lowercase()),
        }
        is_in_word = character.is_alphanumeric();
        if !character.is_numeric() {
            follows_lower_case = character.is_lowercase();
        }
    }
    converted
}

/// Returns whether the capital before `rest` starts a word. The suffixes in `IDs` and `IPv6` belong
/// to their acronyms.
fn continues_capitalized_word(rest: &[char]) -> bool {
    match rest {
        ['s', after @ ..] => after.first().is_some_and(|next| next.is_lowercase()),
        [] | ['v', '0'..='9', ..] => false,
        [next, ..] => next.is_lowercase(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn snake_case_keeps_acronyms_and_digits_together() {
        for (name, expected) in [
            ("OrderLine", "order_line"),
            ("userID", "user_id"),
            ("UserIDs", "user_ids"),
            ("HTTPStatus", "http_status"),
            ("APIUsage", "api_usage"),
            ("IPv6Address", "ipv6_address"),
            ("AddressLine1", "address_line1"),
            ("Address2ID", "address2_id"),
            ("SHA256Hash", "sha256_hash"),
            ("B2B", "b2b"),
            ("ORDER_ID", "order_id"),
            ("Order_Date", "order_date"),
            ("Order Details", "order_details"),
            ("__EFMigrationsHistory", "__ef_migrations_history"),
            ("GrößeÄnderung", "größe_änderung"),
        ] {
            assert_eq!(NameRule::SnakeCase.convert(name), expected);
            assert_eq!(NameRule::SnakeCase.convert(expected), expected);
        }
    }

    #[test]
    fn lower_changes_only_ascii_letters() {
        assert_eq!(NameRule::Lower.convert("Ärger ID"), "Ärger id");
    }
}
