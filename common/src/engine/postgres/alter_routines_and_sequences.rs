//! Generates the statements that alter PostgreSQL routines, views and sequences in place.

use crate::schema::{Column, ColumnDefault, SchemaObject};
use crate::sql::lexer::Syntax;

/// Returns the statements that alter an object from `before` to `now`, or `None` if it
/// cannot be altered in place.
pub(crate) fn alter_object_statements(
    before: &SchemaObject,
    now: &SchemaObject,
) -> Option<Vec<String>> {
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
        "foreign table" => added_columns(before, now),
        _ => None,
    }
}

/// Returns the statements that append columns to a foreign table, which views prevent from being
/// recreated.
fn added_columns(before: &SchemaObject, now: &SchemaObject) -> Option<Vec<String>> {
    let (old, _) = before.statements.first()?.rsplit_once(") SERVER ")?;
    let (new, _) = now.statements.first()?.rsplit_once(") SERVER ")?;
    let added = new.strip_prefix(old)?.strip_prefix(", ")?;
    let columns = Syntax::STANDARD.split_top_level(added, &[',']).into_iter();
    Some(Vec::from_iter(columns.map(|column| {
        format!("ALTER FOREIGN TABLE {} ADD {}", now.name, &added[column])
    })))
}

/// Returns whether a routine is IMMUTABLE. The server prints that keyword at the start of a line.
fn is_immutable(routine: &SchemaObject) -> bool {
    let create = routine.statements.first();
    create.is_some_and(|create| create.contains("\n IMMUTABLE"))
}

/// Implements `TypeMapping::widen_sequence`. A maximum below that of the former type is kept.
pub(crate) fn widen_sequence(column: &Column, bits: u8, objects: &mut [SchemaObject]) {
    const TYPES: [(u8, &str, i64); 3] = [
        (16, "smallint", i16::MAX as i64),
        (32, "integer", i32::MAX as i64),
        (64, "bigint", i64::MAX),
    ];
    let Some(ColumnDefault::Expression(call)) = &column.default else {
        return;
    };
    let Some((_, wide_type, wide_max)) = TYPES.iter().find(|wide| wide.0 == bits) else {
        return;
    };
    let is_called = |object: &&mut SchemaObject| {
        let name = object.name.replace('\'', "''");
        object.kind == "sequence" && call.starts_with(&format!("nextval('{name}'"))
    };
    let sequence = objects.iter_mut().find(is_called);
    let Some(create) = sequence.and_then(|sequence| sequence.statements.first_mut()) else {
        return;
    };
    for (_, narrow_type, narrow_max) in TYPES.iter().filter(|narrow| narrow.0 < bits) {
        if let Some((head, options)) = create.rsplit_once(&format!(" AS {narrow_type} START ")) {
            let options = options.replace(
                &format!(" MAXVALUE {narrow_max} "),
                &format!(" MAXVALUE {wide_max} "),
            );
            *create = format!("{head} AS {wide_type} START {options}");
        }
    }
}

/// Returns the minimum and maximum value of a sequence.
fn range(sequence: &SchemaObject) -> Option<(i64, i64)> {
    let (_, options) = sequence.statements.first()?.rsplit_once(" MINVALUE ")?;
    let mut words = options.split(' ');
    Some((words.next()?.parse().ok()?, words.nth(1)?.parse().ok()?))
}
