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
            // RESTART is needed because the current value may be outside the new range. The correct
            // value is set afterwards.
            Some(vec![format!("ALTER SEQUENCE {rest}{cycle} RESTART")])
        }
        _ => None,
    }
}

/// Returns whether a routine is IMMUTABLE. The server prints that keyword at the start of a line.
fn is_immutable(routine: &SchemaObject) -> bool {
    let create = routine.statements.first();
    create.is_some_and(|create| create.contains("\n IMMUTABLE"))
}
