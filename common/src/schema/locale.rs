//! The settings of a database that determine how its text is stored, sorted and case-folded.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// A database's encoding and locale.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DatabaseLocale {
    /// The value of each option of `CREATE DATABASE` that is set.
    pub settings: BTreeMap<String, String>,
}

impl DatabaseLocale {
    /// Pairs the names of options with a row of their values.
    pub fn from_row(names: &[&str], values: Vec<Option<String>>) -> DatabaseLocale {
        let pairs = names.iter().zip(values);
        let settings = pairs.filter_map(|(name, value)| Some(((*name).to_owned(), value?)));
        DatabaseLocale {
            settings: settings.collect(),
        }
    }

    /// Returns the settings that `other` does not share, as options of `CREATE DATABASE`.
    pub fn options_unlike(&self, other: &DatabaseLocale) -> Vec<String> {
        let unlike = self.settings.iter().filter(|(name, value)| {
            other.settings.get(*name).map(|it| normalize(it)) != Some(normalize(value))
        });
        Vec::from_iter(
            unlike.map(|(name, value)| format!("{name} '{}'", value.replace('\'', "''"))),
        )
    }
}

/// Unifies the spellings of one locale, such as `en_US.UTF-8` and `en_US.utf8`.
fn normalize(value: &str) -> String {
    match value {
        "POSIX" => "c".to_owned(),
        _ => value
            .to_lowercase()
            .replace(['-', '_'], "")
            .replace("utf8mb3", "utf8"),
    }
}
