//! Carries the warnings about data loss or harm to an application from the inspect task to the user,
//! who may never run `sterna check`. They are stored among the job's notes, marked by a prefix.

use common::base::error_code::Code;
use common::plan::preflight_result::{Check, CheckOutcome};

/// Stored with the job, so it must not be reworded.
const PREFIX: &str = "preflight warning ";
const HAZARDS: &[&str] = &[
    "behavior",
    "ddl-dating",
    "default-privileges",
    "deferred-tables",
    "definers",
    "extension-privileges",
    "filtered-values",
    "lock-waits",
    "merge-definitions",
    "outside-parents",
    "owner-privileges",
    "row-security-lost",
    "scope",
    "shard-collations",
    "shard-consistency",
    "shard-foreign-keys",
    "shard-unique-keys",
    "similar-tables",
    "target-only-children",
    "target-only-columns",
    "versioning-columns",
    "write-stop-account",
];

pub(crate) fn from_checks(checks: &[Check]) -> Vec<String> {
    let hazards = checks.iter().filter(|check| {
        check.grade == CheckOutcome::Warning
            && check.code != Some(Code::NotVisible)
            && HAZARDS.contains(&check.name.as_str())
    });
    let notes = hazards.map(|check| {
        let mut parts = vec![check.found.as_str(), check.means.as_str()];
        parts.extend(check.fixes.iter().map(|fix| fix.trim_start_matches("-- ")));
        format!("{PREFIX}{}: {}", check.name, parts.join("; "))
    });
    notes.collect()
}

/// Returns whether a job's note is a warning that must be shown when the job starts.
pub fn is_hazard(note: &str) -> bool {
    // In a group's status, a note may start with the names of its members.
    let own = note.strip_prefix('[').and_then(|it| it.split_once("] "));
    own.map_or(note, |(_, text)| text).starts_with(PREFIX)
}
