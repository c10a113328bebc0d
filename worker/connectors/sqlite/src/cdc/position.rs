//! Parses and formats positions in the SQLite change table. The format is `ID vSCHEMA_VERSION`,
//! followed by ` replay TABLE:ID,…` during the first catch-up pass after the copy.

use std::collections::BTreeMap;

use common::base::error_code::Code;
use common::cdc::{LogOrder, Position};
use connector_base::{Error, Result};

/// A CDC position in the SQLite change table.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct SqlitePosition {
    /// ID of the change up to which all entries have been applied.
    pub id: u64,
    /// The `PRAGMA schema_version` at which the tables were last checked. `None` forces a new
    /// check.
    pub schema_version: Option<i64>,
    /// During the first catch-up pass, the last applied change ID of each keyless table. These
    /// changes are emitted individually and can be ahead of `id`.
    pub replay: Option<BTreeMap<u32, u64>>,
}

impl SqlitePosition {
    pub(super) fn to_position(&self) -> Position {
        let mut text = self.id.to_string();
        if let Some(cookie) = self.schema_version {
            text.push_str(&format!(" v{cookie}"));
        }
        if let Some(tables) = &self.replay {
            let tables: Vec<String> = { tables.iter() }
                .map(|(table, id)| format!("{table}:{id}"))
                .collect();
            text.push_str(&format!(" replay {}", tables.join(",")));
        }
        Position {
            order: LogOrder(0, self.id),
            text: text.trim_end().to_owned(),
        }
    }

    pub(super) fn parse(text: &str) -> Result<SqlitePosition> {
        let wrong = || {
            let what = format!("{text:?} is not a valid SQLite change table position");
            Error::permanent(Code::Usage, what)
        };
        let mut words = text.split_whitespace();
        let id = words.next().and_then(|word| word.parse().ok());
        let mut position = SqlitePosition {
            id: id.ok_or_else(wrong)?,
            ..SqlitePosition::default()
        };
        while let Some(word) = words.next() {
            if word == "replay" {
                let mut tables = BTreeMap::new();
                for pair in words.next().unwrap_or_default().split(',') {
                    if pair.is_empty() {
                        continue;
                    }
                    let (table, id) = pair.split_once(':').ok_or_else(wrong)?;
                    tables.insert(
                        table.parse().map_err(|_| wrong())?,
                        id.parse().map_err(|_| wrong())?,
                    );
                }
                position.replay = Some(tables);
            } else {
                let version = word.strip_prefix('v').ok_or_else(wrong)?;
                position.schema_version = Some(version.parse().map_err(|_| wrong())?);
            }
        }
        Ok(position)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn positions_round_trip() {
        for (text, id) in [
            ("7", 7),
            ("120 v33", 120),
            ("5 v2 replay", 5),
            ("5 v2 replay 3:57,5:120", 5),
        ] {
            let position = SqlitePosition::parse(text).expect("a position");
            assert_eq!(position.id, id);
            assert_eq!(position.to_position().text, text);
            assert_eq!(
                SqlitePosition::parse(&position.to_position().text).ok(),
                Some(position)
            );
        }
        for text in ["", "x", "1 2", "1 v", "1 replay 3", "-1"] {
            assert!(SqlitePosition::parse(text).is_err(), "{text}");
        }
    }
}
