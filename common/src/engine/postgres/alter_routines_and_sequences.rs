//! Generates the statements that alter PostgreSQL routines, views and sequences in place.

use crate::schema::SchemaObject;

/// Returns the statements that alter an object from `before` to `now`, or `None` if it
/// cannot be altered in place.
pub fn alter_object_statements(before: &SchemaObject, now: &SchemaObject) -> Option<Vec<String>> {
    match now.kind.as_str() {
        // An immutable function cannot be replaced, because indexes and generated columns store its
        // results.
        "function" | "procedure" if !is_immutable(before) => Some(now.statements.clone()),
        "view" => {
            let mut statements = now.statements.clone();
            let create = statements.first_mut()?;
            *create = create.replacen("CREATE VIEW", "CREATE OR REPLACE VIEW", 1);
            Some(statements)
        }
        "sequence" => {
            let (_, rest) = now.statements.first()?.split_once("SEQUENCE ")?;
            let cycle = if rest.ends_with(" CYCLE") {
                ""
            } else {
                " NO CYCLE"
            };
            // The current value may be outside a smaller range. The correct value is set afterwards.
            let is_wider = range(before)
                .zip(range(now))
                .is_some_and(|(old, new)| new.0 <= old.0 && old.1 <= new.1);
            let restart = if is_wider { "" } else { " RESTART" };
            Some(vec![format!("ALTER SEQUENCE {rest}{cycle}{restart}")])
        }
        _ => None,
    }
}

/// Returns whether a routine is IMMUTABLE. The server prints that keyword at the start of a line.
fn is_immutable(routine: &SchemaObject) -> bool {
    let create = routine.statements.first();
    create.is_some_and(|create| create.contains("\n IMMUTABLE"))
}

/// Returns the minimum and maximum value of a sequence.
fn range(sequence: &SchemaObject) -> Option<(i64, i64)> {
    let (_, options) = sequence.statements.first()?.rsplit_once(" MINVALUE ")?;
    let mut words = options.split(' ');
    Some((words.next()?.parse().ok()?, words.nth(1)?.parse().ok()?))
}
