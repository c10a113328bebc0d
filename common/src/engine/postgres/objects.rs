//! Routines and sequences that are changed where they are, by the texts that make them.

use crate::schema::SchemaObject;

/// See [`crate::engine::Dialect::change`].
pub fn change(before: &SchemaObject, now: &SchemaObject) -> Option<Vec<String>> {
    match now.kind.as_str() {
        // Indexes and generated columns hold what an immutable one has answered.
        "function" | "procedure" if !is_immutable(before) => Some(now.statements.clone()),
        "sequence" => {
            let (_, rest) = now.statements.first()?.split_once("SEQUENCE ")?;
            let cycle = if rest.ends_with(" CYCLE") {
                ""
            } else {
                " NO CYCLE"
            };
            // Its value is set next, and the one that it has may be out of the new range.
            Some(vec![format!("ALTER SEQUENCE {rest}{cycle} RESTART")])
        }
        _ => None,
    }
}

/// The server begins a line of the head with that word.
fn is_immutable(routine: &SchemaObject) -> bool {
    let create = routine.statements.first();
    create.is_some_and(|create| create.contains("\n IMMUTABLE"))
}
