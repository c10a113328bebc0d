//! A job whose schemas are the databases of a server. Its URLs select them, and each of its tables and
//! objects is named with its database.

use super::DatabaseSelection;
use crate::base::glob_pattern::{Pattern, escape};
use crate::engine::url_encoding::decode_component;
use crate::schema::ForeignKey;
use crate::spec::job::{Endpoint, JobSpec};

/// The URL option with the patterns, separated by commas. An exclusion starts with `!`.
pub const DATABASES_OPTION: &str = "databases";
/// Ends an exclude pattern that covers everything in a database.
const ALL_CONTENTS: &str = ".*";

impl Endpoint {
    /// Returns the databases that serve as schemas, or `None` if the endpoint is a single database.
    pub fn databases(&self) -> Option<DatabaseSelection> {
        let (_, query) = self.url.split_once('?')?;
        let mut options = query
            .rsplit('&')
            .filter_map(|option| option.split_once('='));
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

impl JobSpec {
    /// Returns whether an exclude pattern such as `archive.*` leaves out the database with its objects.
    pub fn excludes_database(&self, name: &str) -> bool {
        let mut patterns = self
            .exclude
            .iter()
            .filter_map(|pattern| pattern.strip_suffix(ALL_CONTENTS));
        patterns.any(|pattern| Pattern::stored(pattern).is_match(name))
    }

    /// Returns whether the job selects the parent of `key`, on an engine whose schemas are databases.
    pub fn chooses_parent(&self, key: &ForeignKey) -> bool {
        let is_selected = |name: &String| {
            self.source
                .databases()
                .is_some_and(|databases| databases.selects(name))
        };
        key.references_schema.iter().all(is_selected) && self.chooses(&key.parent().to_string())
    }
}

/// Makes the table patterns that name no database apply to all. A space marks an object's pattern.
pub(super) fn qualify_patterns(spec: &mut JobSpec) {
    for pattern in spec.include.iter_mut().chain(&mut spec.exclude) {
        if !pattern.contains(['.', ' ']) {
            pattern.insert_str(0, "*.");
        }
    }
}

/// Returns the exclude pattern that covers everything in a database.
pub fn contents_pattern(database: &str) -> String {
    escape(database) + ALL_CONTENTS
}
