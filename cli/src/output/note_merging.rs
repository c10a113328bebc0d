//! Merges notes that make the same statement about several objects into one line that lists them
//! all. JSON output keeps the notes separate. This only shortens the text; nothing is decided from it.

use std::collections::BTreeMap;

/// Minimum number of similar notes that are merged into one line.
const MERGE_THRESHOLD: usize = 3;

pub fn merge_similar<'a>(notes: impl IntoIterator<Item = &'a str>) -> Vec<String> {
    let notes: Vec<&str> = notes.into_iter().collect();
    let mut groups: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for (subject, statement) in notes.iter().filter_map(|note| note.split_once(": ")) {
        groups.entry(statement).or_default().push(subject);
    }
    let mut lines = Vec::new();
    for note in notes {
        let all = note
            .split_once(": ")
            .and_then(|(_, statement)| Some((statement, groups.get_mut(statement)?)));
        match all {
            Some((statement, all)) if all.len() >= MERGE_THRESHOLD => {
                lines.push(merged_line(statement, &std::mem::take(all)))
            }
            // This note is already included in a merged line.
            Some((_, all)) if all.is_empty() => {}
            _ => lines.push(note.to_owned()),
        }
    }
    lines
}

fn merged_line(statement: &str, all: &[&str]) -> String {
    // A subject of several words may be a clause, which must stay in front of the statement.
    if all.iter().any(|subject| subject.contains(' ')) {
        format!("{}: {statement}", all.join("; "))
    } else {
        format!("{statement}: {}", all.join(", "))
    }
}

#[cfg(test)]
mod tests {
    use super::merge_similar;

    #[test]
    fn similar_notes_are_merged_and_list_all_objects() {
        let notes = [
            "a: text is compared",
            "a: other",
            "view Order Totals: not migrated to a different engine",
            "b: text is compared",
            "view w: not migrated to a different engine",
            "accounts are not migrated",
            "c: text is compared",
            "b: other",
            "trigger x: not migrated to a different engine",
            "index i is not created: too long",
            "index j is not created: too long",
            "index k is not created: too long",
        ];
        let lines = [
            "text is compared: a, b, c",
            "a: other",
            "view Order Totals; view w; trigger x: not migrated to a different engine",
            "accounts are not migrated",
            "b: other",
            "index i is not created; index j is not created; index k is not created: too long",
        ];
        assert_eq!(merge_similar(notes), lines);
    }
}
