//! Generates the ALTER TYPE statements that replicate added and renamed enum values to the target.
//! Reloaded tables need the new values, and renaming a value changes existing rows as it did on the
//! source.

use common::sql::lexer::Syntax;

/// Returns the ALTER TYPE statements that turn the enum defined by `before` into the one defined by
/// `now`. Returns `None` unless the difference consists only of unambiguous additions and renames.
pub(crate) fn alter_enum_statements(before: &str, now: &str) -> Option<Vec<String>> {
    let ((name, old), (same, new)) = (parse_enum_ddl(before)?, parse_enum_ddl(now)?);
    if name != same || new.len() < old.len() || old.is_empty() {
        return None;
    }
    let mut left = new.iter();
    if old.iter().all(|label| left.any(|other| other == label)) {
        let added = new
            .iter()
            .enumerate()
            .filter(|(_, label)| !old.contains(label));
        let add = |(at, label): (usize, &&str)| match at {
            0 => format!("ALTER TYPE {name} ADD VALUE {label} BEFORE {}", old[0]),
            _ => format!("ALTER TYPE {name} ADD VALUE {label} AFTER {}", new[at - 1]),
        };
        return Some(added.map(add).collect());
    }
    let renamed = old.iter().zip(&new).filter(|(old, new)| old != new);
    let mut statements = Vec::new();
    for (label, other) in renamed {
        // Enum values cannot be reordered.
        if old.contains(other) || new.contains(label) {
            return None;
        }
        statements.push(format!("ALTER TYPE {name} RENAME VALUE {label} TO {other}"));
    }
    for at in old.len()..new.len() {
        let (label, last) = (new[at], new[at - 1]);
        statements.push(format!("ALTER TYPE {name} ADD VALUE {label} AFTER {last}"));
    }
    Some(statements)
}

/// Parses `CREATE TYPE name AS ENUM ('a', 'b')` into the type name and its values, both still
/// quoted.
fn parse_enum_ddl(create: &str) -> Option<(&str, Vec<&str>)> {
    let (name, list) = create
        .strip_prefix("CREATE TYPE ")?
        .split_once(" AS ENUM (")?;
    let list = list.strip_suffix(')')?;
    let labels = Syntax::STANDARD.split(list, ",").into_iter();
    let labels = labels.map(str::trim).filter(|label| !label.is_empty());
    Some((name, labels.collect()))
}

#[cfg(test)]
mod tests {
    use super::alter_enum_statements;

    #[test]
    fn distinguishes_added_and_renamed_enum_values() {
        let create = |labels: &str| format!("CREATE TYPE s.mood AS ENUM ({labels})");
        let changed =
            |now: &str| alter_enum_statements(&create("'sad', 'it''s, ok'"), &create(now));
        let alterations = |now: &str| {
            changed(now)
                .expect(now)
                .join("; ")
                .replace("ALTER TYPE s.mood ", "")
        };
        assert_eq!(alterations("'sad', 'it''s, ok'"), "");
        assert_eq!(
            alterations("'new', 'sad', 'x', 'it''s, ok', 'y'"),
            "ADD VALUE 'new' BEFORE 'sad'; ADD VALUE 'x' AFTER 'sad'; ADD VALUE 'y' AFTER 'it''s, ok'"
        );
        assert_eq!(
            alterations("'bad', 'it''s, ok', 'y'"),
            "RENAME VALUE 'sad' TO 'bad'; ADD VALUE 'y' AFTER 'it''s, ok'"
        );
        for other in ["'it''s, ok', 'sad'", "'sad'"] {
            assert_eq!(changed(other), None, "{other}");
        }
        assert_eq!(
            alter_enum_statements("CREATE TYPE t AS (a int)", "CREATE TYPE t AS (b int)"),
            None
        );
    }
}
