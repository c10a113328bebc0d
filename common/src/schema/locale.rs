//! The settings of a database that determine how its text is stored, sorted and case-folded, and
//! in which zone its expressions see times.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// A database's encoding and locale.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DatabaseLocale {
    /// The value of each option of `CREATE DATABASE` that is set.
    pub settings: BTreeMap<String, String>,
    /// The time zone of an ordinary session, in a backup and on an engine whose databases can each
    /// have their own.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub time_zone: Option<String>,
}

/// Which letters `lower` and `upper` convert in a PostgreSQL locale, and to what.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum CaseRules {
    Ascii,
    /// The dotted and the dotless I are different letters.
    Turkic,
    Unicode,
}

impl DatabaseLocale {
    /// Pairs the names of options with a row of their values.
    pub fn from_row(names: &[&str], values: Vec<Option<String>>) -> DatabaseLocale {
        let pairs = names.iter().zip(values);
        let settings = pairs.filter_map(|(name, value)| Some(((*name).to_owned(), value?)));
        DatabaseLocale {
            settings: settings.collect(),
            time_zone: None,
        }
    }

    /// Returns the settings that `other` does not share, as options of `CREATE DATABASE`.
    pub fn options_unlike(&self, other: &DatabaseLocale) -> Vec<String> {
        let unlike = self.settings.iter().filter(|(name, value)| {
            other.settings.get(*name).map(|setting| normalize(setting)) != Some(normalize(value))
        });
        Vec::from_iter(
            unlike.map(|(name, value)| format!("{name} '{}'", value.replace('\'', "''"))),
        )
    }

    /// Returns whether the two databases convert the case of letters differently.
    pub fn converts_case_unlike(&self, other: &DatabaseLocale) -> bool {
        self.case_rules() != other.case_rules()
    }

    /// Returns whether the database converts the case of ASCII letters only.
    pub fn converts_only_ascii(&self) -> bool {
        self.case_rules() == Some(CaseRules::Ascii)
    }

    /// Returns `None` for an engine whose columns have their own rules.
    fn case_rules(&self) -> Option<CaseRules> {
        let name = self
            .settings
            .get("LOCALE")
            .or(self.settings.get("LC_CTYPE"))?;
        Some(match name.split(['_', '-']).next() {
            Some("C" | "POSIX") => CaseRules::Ascii,
            Some("tr" | "az") => CaseRules::Turkic,
            _ => CaseRules::Unicode,
        })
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_some_locales_convert_case_differently() {
        let locale = |ctype: &str, provider: Option<&str>| {
            let values = vec![Some(ctype.to_owned()), provider.map(str::to_owned)];
            DatabaseLocale::from_row(&["LC_CTYPE", "LOCALE"], values)
        };
        let english = locale("en_US.UTF-8", None);
        for (other, differs) in [
            (locale("C.UTF-8", None), false),
            (locale("de_DE.utf8", None), false),
            (locale("C", Some("sv")), false),
            (locale("C", None), true),
            (locale("en_US.UTF-8", Some("C")), true),
            (locale("tr_TR.UTF-8", None), true),
        ] {
            assert_eq!(english.converts_case_unlike(&other), differs, "{other:?}");
        }
    }
}
