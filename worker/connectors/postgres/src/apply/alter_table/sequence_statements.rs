//! Generates the statements for the sequences of identity and serial columns. Sequence values are set
//! at cutover.

use common::schema::Column;
use common::schema::difference::TableChange;

use super::existing_table::ExistingColumn;
use super::script::{AlteredTable, Phase, Script};
use crate::connection::quote::ident;
use crate::ddl::column_sequences::{OwnedSequence, SYNTAX};
use crate::ddl::sql_builder::object_script;

/// Returns whether the source still has the sequence that a serial column owned.
fn is_still_planned(table: &AlteredTable<'_>, old: Option<&Column>) -> bool {
    let sequence = old.and_then(|old| table.before.sequence(old));
    sequence.is_some_and(|sequence| {
        sequence.identity.is_none() && table.planned_object("sequence", &sequence.name).is_some()
    })
}

/// Keeps a sequence that the source still has from being dropped with its column.
pub(crate) fn release_sequence(
    script: &mut Script,
    table: &AlteredTable<'_>,
    old: Option<&Column>,
    existing: &ExistingColumn,
) {
    if let Some(name) = existing
        .sequence
        .as_ref()
        .filter(|_| is_still_planned(table, old))
    {
        script.push(
            Phase::DropConstraints,
            format!("ALTER SEQUENCE {} OWNED BY NONE", table.qualify(name)),
        );
    }
}

/// Renames, redefines, removes or adds the sequence of a column.
pub(crate) fn alter_sequence(script: &mut Script, table: &AlteredTable<'_>, column: &Column) {
    let (name, old) = (ident(&column.name), table.change.old_column(&column.name));
    let (existing, planned) = (table.existing_column(column), table.after.sequence(column));
    let is_changed = old.is_none()
        || table
            .change
            .changes(TableChange::AutoIncrement, &column.name);
    if let Some(existing) = existing
        && let Some(current) = &existing.sequence
    {
        let is_same = |planned: &&OwnedSequence| {
            planned.is_other_engine()
                || table.keeps_identity(column)
                || (planned.identity.is_some() == existing.is_identity
                    && (planned.unqualified_name() == *current || !is_still_planned(table, old)))
        };
        if let Some(planned) = planned.as_ref().filter(is_same) {
            script.kept_sequences.push(planned.name.clone());
            let former = old.and_then(|old| table.before.sequence(old));
            if former.is_some_and(|former| former.unqualified_name() == *current) {
                script.rename_relation(table, current, &planned.unqualified_name());
            }
            let is_defined = !planned.is_other_engine() && !table.keeps_identity(column);
            if is_defined && (is_changed || table.change.is_retyped(&column.name)) {
                redefine(script, table, (&name, current), planned);
            }
            return;
        }
        if is_changed && existing.is_identity {
            script.alter(
                Phase::DropColumns,
                table,
                &format!("ALTER COLUMN {name} DROP IDENTITY"),
            );
            // A serial sequence can take the identity's name only now.
            let namesake = planned
                .as_ref()
                .filter(|sequence| sequence.unqualified_name() == *current);
            if let Some(object) =
                namesake.and_then(|sequence| table.planned_object("sequence", &sequence.name))
            {
                script.kept_sequences.push(object.name.clone());
                script.push(Phase::DropColumns, object_script(object));
            }
        } else if is_changed && !is_still_planned(table, old) {
            script.alter(
                Phase::DropColumns,
                table,
                &format!("ALTER COLUMN {name} DROP DEFAULT"),
            );
            script.push(
                Phase::DropColumns,
                format!("DROP SEQUENCE {}", table.qualify(current)),
            );
        } else if is_changed {
            release_sequence(script, table, old, existing);
        }
    }
    if let Some(planned) = planned.filter(|_| is_changed) {
        add_sequence(script, table, column, &planned);
    }
}

fn add_sequence(
    script: &mut Script,
    table: &AlteredTable<'_>,
    column: &Column,
    planned: &OwnedSequence,
) {
    let name = ident(&column.name);
    match planned.identity_clause() {
        // ADD COLUMN has the clause.
        Some(_) if table.existing_column(column).is_none() => {}
        Some(identity) => {
            for action in ["DROP DEFAULT", "SET NOT NULL", &format!("ADD {identity}")] {
                script.alter(
                    Phase::Attributes,
                    table,
                    &format!("ALTER COLUMN {name} {action}"),
                );
            }
        }
        None => {
            // A sequence must have the same owner as its table.
            for action in [
                format!("OWNER TO {}", table.existing.owner),
                format!("OWNED BY {}.{name}", table.name()),
            ] {
                script.push(
                    Phase::Attributes,
                    format!("ALTER SEQUENCE {} {action}", planned.name),
                );
            }
        }
    }
}

/// Sets the type, range and other options of a column's existing sequence, which is named `current`.
fn redefine(
    script: &mut Script,
    table: &AlteredTable<'_>,
    (column, current): (&str, &str),
    sequence: &OwnedSequence,
) {
    let definition = if let Some(when) = sequence.identity {
        script.alter(
            Phase::Attributes,
            table,
            &format!("ALTER COLUMN {column} SET GENERATED {when}"),
        );
        Some(match sequence.options.strip_prefix("SEQUENCE NAME ") {
            Some(named) => named.to_owned(),
            None => format!("{} {}", table.qualify(current), sequence.options),
        })
    } else {
        let create = table
            .planned_object("sequence", &sequence.name)
            .and_then(|object| object.statements.first());
        create
            .and_then(|create| SYNTAX.split(create, "SEQUENCE ").pop())
            .map(str::to_owned)
    };
    if let Some(definition) = definition {
        let cycle = if definition.ends_with(" CYCLE") {
            ""
        } else {
            " NO CYCLE"
        };
        script.push(
            Phase::Attributes,
            format!("ALTER SEQUENCE {definition}{cycle}"),
        );
    }
}
