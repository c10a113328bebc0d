//! What a job's report says isn't carried: the dumps may differ in that.

/// Names in the notes of the report about what was defined otherwise meanwhile, and isn't carried. A job that `applies`
/// drift has no such excuse for indexes and defaults.
pub fn told_by_now(said: &str, applies: bool) -> Vec<String> {
    let mut names = Vec::new();
    // Like notes of many tables are one line.
    let notes = said.lines().filter_map(|line| line.strip_prefix("note "));
    let parts = notes.flat_map(|line| {
        // A definition may have semicolons too: each part begins with a word of ours.
        let later = line.match_indices("; ").map(|(at, _)| &line[at + 2..]);
        std::iter::once(line).chain(later.filter(|part| part.starts_with(char::is_lowercase)))
    });
    for line in parts {
        let words: Vec<&str> = ["note"]
            .into_iter()
            .chain(line.split_whitespace())
            .collect();
        // `note the foreign key k of t is broken by rows that the source has`
        if let ["note", "the", "foreign", "key", name, ..] = &words[..] {
            names.push(name.to_lowercase());
        }
        // The copy of one table, as it was advised, makes no trigger or view of another, and says so.
        if let ["note", "trigger" | "view", name, ..] = &words[..]
            && line.ends_with("it is about a table that is not copied")
        {
            names.push(name.to_lowercase());
        }
        // `note index i of t is at the source by now, and not at the target`
        if let [_, kind, name, rest @ ..] = &words[..]
            && !(applies && ["index", "default"].contains(kind))
            && (line.contains(" by now") || line.contains(" is gone at the source"))
        {
            names.push(name.trim_matches('"').to_lowercase());
            if let ["of", table, ..] = rest {
                names.push(table.to_lowercase());
            }
        }
    }
    names
}

/// Whether a line of a dump speaks of that object.
pub fn names(line: &str, name: &str) -> bool {
    let line = line.to_lowercase();
    let mut words = line.split(|c: char| !c.is_alphanumeric() && c != '_');
    words.any(|word| word == name) || (name.len() > 3 && line.contains(name))
}
