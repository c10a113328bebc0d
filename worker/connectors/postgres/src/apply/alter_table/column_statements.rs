//! Generates the statements that drop, rename, convert and add columns, and set their attributes.

use common::schema::difference::{Backfill, TableChange, widens};
use common::schema::{CanonicalType, CellForm, Column, Engine};
use connector_base::Result;
use connector_base::shared::pending_changes::{ordered_renames, with_suffix};

use super::existing_table::ExistingColumn;
use super::script::{AlteredTable, ChangedColumn, Phase, Script};
use super::sequence_statements::{alter_sequence, release_sequence};
use super::table_statements::{comment_literal, option_actions};
use crate::apply::row_conditions::cell_literal;
use crate::connection::quote::{ident, quote_literal};
use crate::connection::version::Feature;
use crate::ddl::normalize_type_name;
use crate::load::copy_in::CopyInSpec;

pub(crate) fn alter_columns(script: &mut Script, table: &AlteredTable<'_>) -> Result<()> {
    require_enum_columns(table)?;
    drop_and_rename(script, table);
    let (mut conversions, mut fallbacks) = (Vec::new(), Vec::new());
    for column in &table.change.after.target.columns {
        let (mut is_converted, mut has_default) = (false, false);
        if table.pending.added.contains(&column.name.as_str()) {
            has_default = add_column(script, table, column)?;
        } else if let Some(existing) = table.existing_column(column) {
            is_converted = needs_conversion(table, column, existing);
            if is_converted {
                script
                    .changed_columns
                    .push(changed_column(table, existing, false));
                let mut ancestors = table.ancestors.iter();
                if !existing.is_inherited
                    || !ancestors.any(|ancestor| ancestor.is_retyped(&column.name))
                {
                    conversions.push(conversion(table, column, None));
                    fallbacks.push(conversion(
                        table,
                        column,
                        placeholder(table, column, existing),
                    ));
                }
            }
            set_generation(script, table, column, existing);
        } else {
            return Err(table
                .change
                .unsupported(&format!("the target lacks column {}", column.name)));
        }
        set_nullability(script, table, column);
        set_attributes(script, table, column, is_converted, has_default);
        alter_sequence(script, table, column);
    }
    // One statement rewrites the table at most once.
    if !conversions.is_empty() {
        script.alter(Phase::ChangeTypes, table, &conversions.join(", "));
        let fallback = format!("ALTER TABLE {} {}", table.name(), fallbacks.join(", "));
        script.placeholder_conversions.push(fallback);
    }
    Ok(())
}

/// Fails if a renamed enum value would not reach a column, because it has another type on the target.
fn require_enum_columns(table: &AlteredTable<'_>) -> Result<()> {
    let labels = table.change.renamed_labels.iter();
    for column in labels.filter_map(|label| table.existing.column(&label.column)) {
        let element = column.r#type.trim_end_matches("[]");
        if !table.change.is_synced && table.planned_object("type", element).is_none() {
            let reason = format!("column {} has another type on the target", column.name);
            return Err(table.change.unsupported(&reason));
        }
    }
    Ok(())
}

fn changed_column(
    table: &AlteredTable<'_>,
    column: &ExistingColumn,
    is_dropped: bool,
) -> ChangedColumn {
    ChangedColumn {
        table: table.position,
        oid: table.existing.oid,
        number: column.number,
        is_dropped,
    }
}

fn drop_and_rename(script: &mut Script, table: &AlteredTable<'_>) {
    let mut renames = Vec::new();
    let mut dropped = Vec::from_iter(
        table
            .pending
            .dropped
            .iter()
            .filter_map(|name| table.existing.column(name)),
    );
    dropped.sort_by_key(|column| !column.is_generated);
    for column in dropped {
        let mut name = column.name.clone();
        // Renames come first, so that dependent views are restored with the new names.
        if table.pending.renamed.iter().any(|(_, to)| *to == name) {
            name = with_suffix(&name, "sterna_old");
            if !table.inherits(&TableChange::DropColumn(column.name.clone())) {
                renames.push((column.name.clone(), name.clone()));
            }
        }
        script
            .changed_columns
            .push(changed_column(table, column, true));
        release_sequence(
            script,
            table,
            table.change.before.target.column(&column.name),
            column,
        );
        script.remove(
            Phase::DropColumns,
            table,
            &format!("DROP COLUMN IF EXISTS {}", ident(&name)),
        );
    }
    for &(from, to) in &table.pending.renamed {
        if !table.inherits(&TableChange::RenameColumn {
            from: from.to_owned(),
            to: to.to_owned(),
        }) {
            renames.push((from.to_owned(), to.to_owned()));
        }
    }
    for (from, to) in ordered_renames(renames, |name| name) {
        script.alter(
            Phase::RenameColumns,
            table,
            &format!("RENAME COLUMN {} TO {}", ident(&from), ident(&to)),
        );
    }
}

fn type_clause(column: &Column) -> String {
    match &column.collation {
        Some(collation) => format!("{} COLLATE {collation}", column.native_type),
        None => column.native_type.clone(),
    }
}

fn needs_conversion(table: &AlteredTable<'_>, column: &Column, existing: &ExistingColumn) -> bool {
    let Some(old) = table
        .change
        .old_column(&column.name)
        .filter(|_| table.change.is_retyped(&column.name))
    else {
        return false;
    };
    let has_type = |planned: &Column| {
        normalize_type_name(&planned.native_type) == normalize_type_name(&existing.r#type)
    };
    let found = Column {
        native_type: existing.r#type.clone(),
        ..column.clone()
    };
    // The target's owner may have chosen a wider type.
    let fits = has_type(column) || (!has_type(old) && widens(Engine::Postgres, column, &found));
    let loses_labels = column.native_type == "text"
        && matches!(column.canonical, CanonicalType::Enum { .. })
        && table.change.changes(TableChange::ChangeType, &column.name);
    !fits
        || loses_labels
        || (old.collation != column.collation && existing.collation != column.collation)
}

/// Returns a value that may replace all others of a column, because a sync compares it exactly.
fn placeholder(
    table: &AlteredTable<'_>,
    column: &Column,
    existing: &ExistingColumn,
) -> Option<&'static str> {
    let plan = &table.change.after;
    if plan.form != CellForm::Native
        || plan.change_key().contains(&column.name)
        || table.descendants.iter().any(|child| !child.is_synced)
    {
        return None;
    }
    Some(match &column.canonical {
        _ if !existing.not_null => "NULL",
        dated if dated.is_dated() => "'epoch'",
        _ => "'0'",
    })
}

/// Returns the actions that change a column's type. An explicit cast may truncate a value, so it is
/// used only before a sync.
fn conversion(table: &AlteredTable<'_>, column: &Column, placeholder: Option<&str>) -> String {
    let (name, r#type) = (ident(&column.name), &column.native_type);
    let may_lose =
        table.change.is_synced && table.change.changes(TableChange::ChangeType, &column.name);
    let old = table.change.old_column(&column.name).unwrap_or(column);
    let using = match (&old.canonical, &column.canonical) {
        _ if column.generated.is_some() => String::new(),
        (_, CanonicalType::Enum { values }) if may_lose && !values.is_empty() => {
            let labels = Vec::from_iter(values.iter().map(|label| quote_literal(label)));
            let (all, first) = (labels.join(", "), &labels[0]);
            format!(
                " USING (CASE WHEN {name}::text NOT IN ({all}) THEN {first} ELSE {name}::text END)::{type}"
            )
        }
        (_, CanonicalType::Enum { .. }) => format!(" USING {name}::text::{type}"),
        _ if !may_lose => String::new(),
        (CanonicalType::Bool, CanonicalType::Int { .. })
        | (CanonicalType::Int { .. }, CanonicalType::Bool) => {
            format!(" USING {name}::integer::{type}")
        }
        _ => format!(" USING {}::{type}", placeholder.unwrap_or(&name)),
    };
    let convert = format!("ALTER COLUMN {name} TYPE {}{using}", type_clause(column));
    // USING does not apply to the default.
    match table.before.default_expression(old) {
        _ if table.keeps_identity(column) => convert,
        Some(_) if table.change.changes(TableChange::ChangeType, &column.name) => {
            format!("ALTER COLUMN {name} DROP DEFAULT, {convert}")
        }
        _ => convert,
    }
}

/// Returns the expression that fills an added column, in the table and in those that inherit it.
fn backfill_expression(table: &AlteredTable<'_>, column: &Column) -> Result<Option<String>> {
    // The source keeps a backfill with each table that stores rows.
    let is_parent = table.existing.has_children
        && (!table.existing.is_partitioned || table.change.after.source.member.is_some());
    if is_parent && table.after.is_native() && table.descendants.is_empty() {
        return Err(table
            .change
            .unsupported("its child tables must be altered with it"));
    }
    let own =
        (!table.existing.is_partitioned || table.descendants.is_empty()).then_some(table.change);
    let family = Vec::from_iter(own.into_iter().chain(table.descendants.iter().copied()));
    let is_synced = family.iter().all(|member| member.is_synced);
    let decisive = family
        .iter()
        .filter(|member| is_synced || !member.is_synced);
    let mut backfills = Vec::from_iter(decisive.filter_map(|member| member.backfill(&column.name)));
    backfills.dedup();
    match backfills[..] {
        [] | [Backfill::Null] => Ok(None),
        [Backfill::Value(cell)] => {
            let load = CopyInSpec::new(table.host, &table.change.after);
            let field = load.fields.iter().find(|field| field.name == column.name);
            field
                .map(|field| cell_literal(&load.table, field, Some(cell.as_slice())))
                .transpose()
        }
        _ if is_synced => Ok(table
            .after
            .default_expression(column)
            .filter(|_| !column.nullable)),
        [_] => {
            table.change.require_constant_default(column)?;
            Ok(table.after.default_expression(column))
        }
        _ => Err(table.change.unsupported(&format!(
            "its child tables have different values in the new column {}",
            column.name
        ))),
    }
}

fn inherits_added_column(table: &AlteredTable<'_>, column: &Column) -> bool {
    table
        .ancestors
        .iter()
        .any(|ancestor| ancestor.backfill(&column.name).is_some())
}

/// Adds a column with its backfill as the default, which needs no rewrite since PostgreSQL 11.
/// Returns whether that is also its real default.
fn add_column(script: &mut Script, table: &AlteredTable<'_>, column: &Column) -> Result<bool> {
    if inherits_added_column(table, column) {
        return Ok(false);
    }
    let mut has_default = false;
    let name = ident(&column.name);
    let mut action = format!("ADD COLUMN {name} {}", type_clause(column));
    let identity = table
        .after
        .sequence(column)
        .and_then(|sequence| sequence.identity_clause());
    if let Some(generated) = &column.generated {
        let kind = if generated.stored {
            "STORED"
        } else {
            "VIRTUAL"
        };
        action += &format!(" GENERATED ALWAYS AS ({}) {kind}", generated.expression);
    } else if let Some(identity) = identity {
        if !table.change.is_synced {
            table.change.require_constant_default(column)?;
        }
        action += &format!(" {identity}");
    } else {
        let domain = table.planned_object("domain", &column.native_type);
        let backfill = backfill_expression(table, column)?.or(domain.map(|_| "NULL".to_owned()));
        if let Some(backfill) = backfill {
            action += &format!(" DEFAULT {backfill}");
            has_default = !table.existing.has_children
                && table.after.default_expression(column) == Some(backfill);
            if !has_default {
                script.alter(
                    Phase::Attributes,
                    table,
                    &format!("ALTER COLUMN {name} DROP DEFAULT"),
                );
            }
        }
    }
    if !column.nullable {
        action += &not_null_clause(table, column, "");
    }
    script.alter(Phase::AddColumns, table, &action);
    Ok(has_default)
}

/// Returns a column constraint, or a table constraint if `subject` names the column.
fn not_null_clause(table: &AlteredTable<'_>, column: &Column, subject: &str) -> String {
    let name = match table.after.column_clause(&column.name, &["CONSTRAINT"]) {
        Some([name, ..]) => format!(" CONSTRAINT {name}"),
        _ => String::new(),
    };
    let local = table.after.column_clause(&column.name, &["NO", "INHERIT"]);
    format!(
        "{name} NOT NULL{subject}{}",
        local.map_or("", |_| " NO INHERIT")
    )
}

fn set_nullability(script: &mut Script, table: &AlteredTable<'_>, column: &Column) {
    let (name, existing) = (ident(&column.name), table.existing_column(column));
    let not_null = existing.map_or(!inherits_added_column(table, column), |found| {
        found.not_null
    });
    let mut inherited = table
        .ancestors
        .iter()
        .filter_map(|ancestor| ancestor.after.target.column(&column.name));
    let is_due = table.change.changes(TableChange::SetNotNull, &column.name)
        || (existing.is_none() && !column.nullable);
    if table.change.changes(TableChange::DropNotNull, &column.name) {
        script.remove(
            Phase::Attributes,
            table,
            &format!("ALTER COLUMN {name} DROP NOT NULL"),
        );
    } else if is_due && !not_null && inherited.all(|column| column.nullable) {
        let action = if table.version.has(Feature::NamedNotNull) {
            format!("ADD{}", not_null_clause(table, column, &format!(" {name}")))
        } else {
            format!("ALTER COLUMN {name} SET NOT NULL")
        };
        script.alter(Phase::Attributes, table, &action);
    } else if let Some(found) =
        existing.filter(|found| !found.is_inherited && table.after.is_native())
        && let Some(from) = &found.not_null_name
        && *from == table.before.not_null_name(&found.name)
    {
        let to = table.after.not_null_name(&column.name);
        if *from != to {
            script.alter(
                Phase::RenameRelations,
                table,
                &format!("RENAME CONSTRAINT {} TO {}", ident(from), ident(&to)),
            );
        }
    }
}

fn set_generation(
    script: &mut Script,
    table: &AlteredTable<'_>,
    column: &Column,
    existing: &ExistingColumn,
) {
    let change = TableChange::Generation(column.name.clone());
    let action = match &column.generated {
        _ if !table.change.has(&change) || table.inherits(&change) => return,
        Some(generated) => format!("SET EXPRESSION AS ({})", generated.expression),
        None if existing.is_generated => "DROP EXPRESSION".to_owned(),
        None => return,
    };
    script.alter(
        Phase::Attributes,
        table,
        &format!("ALTER COLUMN {} {action}", ident(&column.name)),
    );
}

/// Sets a column's default, storage settings and comment.
fn set_attributes(
    script: &mut Script,
    table: &AlteredTable<'_>,
    column: &Column,
    is_converted: bool,
    has_default: bool,
) {
    let (name, old) = (ident(&column.name), table.change.old_column(&column.name));
    let is_reset = is_converted || old.is_none();
    let has_other_default = table.change.changes(TableChange::Default, &column.name);
    let lacks_default =
        is_reset && !has_default && !table.change.changes(TableChange::WidenType, &column.name);
    let mut actions = Vec::new();
    match table.after.default_expression(column) {
        _ if table.keeps_identity(column) => {}
        Some(default) if lacks_default || has_other_default => {
            actions.push(format!("SET DEFAULT {default}"))
        }
        None if has_other_default && !column.auto_increment => {
            actions.push("DROP DEFAULT".to_owned())
        }
        _ => {}
    }
    if is_reset
        || table
            .change
            .changes(TableChange::ColumnOptions, &column.name)
    {
        for (setting, initial) in [
            ("COMPRESSION", "DEFAULT"),
            ("STORAGE", "DEFAULT"),
            ("STATISTICS", "-1"),
        ] {
            let was_set =
                old.is_some_and(|old| table.before.column_clause(&old.name, &[setting]).is_some());
            match table.after.column_clause(&column.name, &[setting]) {
                Some([value, ..]) => actions.push(format!("SET {setting} {value}")),
                _ if was_set && (!is_converted || setting == "STATISTICS") => {
                    actions.push(format!("SET {setting} {initial}"))
                }
                _ => {}
            }
        }
        let options = old.and_then(|old| table.before.column_options(&old.name));
        actions.extend(option_actions(
            options,
            table.after.column_options(&column.name),
        ));
    }
    for action in actions {
        script.alter_only(
            Phase::Attributes,
            table,
            &format!("ALTER COLUMN {name} {action}"),
        );
    }
    if table
        .change
        .has(&TableChange::Comment(Some(column.name.clone())))
        || (old.is_none() && !column.comment.is_empty())
    {
        let comment = comment_literal(&column.comment);
        script.push(
            Phase::Attributes,
            format!("COMMENT ON COLUMN {}.{name} IS {comment}", table.name()),
        );
    }
}
