//! Parses the notes of a job report for objects that were not migrated. The dumps are allowed to
//! differ in those objects.

use std::time::SystemTime;

/// Phrases of the notes about objects that were created, changed or dropped during the job.
const SCHEMA_CHANGE_PHRASES: [&str; 4] = [
    " now exists on the source",
    "\" on the source but \"",
    " was dropped on the source but still exists",
    " no longer exists on the source",
];

/// Returns the names of objects that the report lists as changed during the job or not migrated. If
/// `applies` is set (`--drift apply`), indexes and defaults are omitted, because they must match.
pub fn unmigrated_object_names(output: &str, applies: bool) -> Vec<String> {
    let mut names = Vec::new();
    // A group may name each object with its database.
    let output = output.replace(" shop.", " ");
    // Similar notes about several tables share one line.
    let notes = output.lines().filter_map(|line| line.strip_prefix("note "));
    let parts = notes.flat_map(|line| {
        // Definitions can contain semicolons too, so only a lower-case word starts a new note.
        let later = line.match_indices("; ").map(|(at, _)| &line[at + 2..]);
        std::iter::once(line).chain(later.filter(|part| part.starts_with(char::is_lowercase)))
    });
    for line in parts {
        let words: Vec<&str> = ["note"]
            .into_iter()
            .chain(line.split_whitespace())
            .collect();
        // A note about a foreign key that source rows violate.
        if let ["note", "foreign", "key", name, ..] = &words[..] {
            names.push(name.to_lowercase());
        }
        // A remedy that copies a single table skips the triggers and views of other tables, and
        // reports them.
        if let ["note", "trigger" | "view", name, ..] = &words[..]
            && line.ends_with("it depends on a table that is not copied")
        {
            names.push(name.to_lowercase());
        }
        // A note about an object that was created, changed or dropped on the source during the job.
        if let [_, kind, name, rest @ ..] = &words[..]
            && !(applies && ["index", "default"].contains(kind))
            && SCHEMA_CHANGE_PHRASES
                .iter()
                .any(|phrase| line.contains(phrase))
        {
            names.push(name.trim_matches('"').to_lowercase());
            if let ["of", table, ..] = rest {
                names.push(table.to_lowercase());
            }
        }
    }
    names
}

/// Returns the time that a restore reports for the rows of a table that the change log does not cover.
pub fn reported_copy_time(output: &str, table: &str) -> Option<SystemTime> {
    output.lines().find_map(|line| {
        let (_, rest) = line.split_once("their rows are from a copy that began at ")?;
        let (time, tables) = rest.split_once(' ')?;
        humantime::parse_rfc3339(time)
            .ok()
            .filter(|_| mentions_object(tables, table))
    })
}

/// Returns whether a dump line mentions the named object.
pub fn mentions_object(line: &str, name: &str) -> bool {
    let line = line.to_lowercase();
    let mut words = line.split(|c: char| !c.is_alphanumeric() && c != '_');
    words.any(|word| word == name) || (name.len() > 3 && line.contains(name))
}
