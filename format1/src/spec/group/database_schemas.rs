//! A job whose schemas are the databases of a server. Its URLs select them, and each of its tables and
//! objects is named with its database.

use super::DatabaseSelection;
use crate::base::glob_pattern::escape;
use crate::engine::url_encoding::decode_component;
use crate::spec::job::Endpoint;

/// The URL option with the patterns, separated by commas. An exclusion starts with `!`.
pub const DATABASES_OPTION: &str = "databases";
/// Ends an exclude pattern that covers everything in a database.
const ALL_CONTENTS: &str = ".*";
/// Marks a database in a list of unrelated tables. No engine allows it in a name.
const ENTRY_PREFIX: char = '\0';

impl Endpoint {
    /// Returns the databases that serve as schemas, or `None` if the endpoint is a single database.
    pub fn databases(&self) -> Option<DatabaseSelection> {
        let (_, query) = self.url.split_once('?')?;
        let mut options = query.rsplit('&').filter_map(|it| it.split_once('='));
        let (_, patterns) = options.find(|(name, _)| *name == DATABASES_OPTION)?;
        let mut selection = DatabaseSelection::default();
        for pattern in patterns.split(',') {
            match pattern.strip_prefix('!') {
                Some(pattern) => selection.exclude.push(decode_component(pattern)),
                None => selection.include.push(decode_component(pattern)),
            }
        }
        Some(selection)
    }
}

/// Removes the results of [`unrelated_entry`] from a list of tables, and returns their exclude patterns.
pub(crate) fn take_unrelated(entries: &mut Vec<String>) -> Vec<String> {
    let names = entries
        .iter()
        .filter_map(|it| it.strip_prefix(ENTRY_PREFIX));
    let patterns = Vec::from_iter(names.map(|name| escape(name) + ALL_CONTENTS));
    entries.retain(|it| !it.starts_with(ENTRY_PREFIX));
    patterns
}
