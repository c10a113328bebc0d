//! Generates the statements for a table's constraints, indexes, parents and options.

use common::schema::difference::TableChange;
use common::schema::{CheckConstraint, Column, Engine};
use common::sql::condition::references_column;
use connector_base::Result;
use connector_base::shared::pending_changes::{
    added_check, matching_checks, pending_indexes, with_suffix,
};

use super::native_definition::inside_parentheses;
use super::script::{AlteredTable, Phase, Script};
use crate::connection::quote::{ident, quote_literal};
use crate::ddl::column_sequences::SYNTAX;
use crate::ddl::sql_builder;

pub(crate) fn alter_table(script: &mut Script, table: &AlteredTable<'_>) -> Result<()> {
    let change = table.change;
    change.require_alterable(false)?;
    let is_new = change
        .after
        .target
        .columns
        .iter()
        .map(|column| change.backfill(&column.name).is_some());
    let keeps_order = is_new.is_sorted() && !change.has(&TableChange::ColumnOrder);
    if !keeps_order && table.after.is_native() {
        return Err(change.unsupported("PostgreSQL cannot reorder columns"));
    }
    let keys = sql_builder::foreign_key_statements(&change.before, false, &table.host.schema);
    for (position, (name, _)) in keys.iter().enumerate() {
        if change.drops_foreign_key(position) && table.existing.has_constraint(name, "f") {
            script.alter(Phase::DropForeignKeys, table, &drop_constraint(name));
        }
    }
    alter_indexes(script, table);
    alter_checks(script, table)?;
    if table.is_reparented() {
        alter_parents(script, table);
    }
    if change.has(&TableChange::Options) {
        alter_options(script, table);
    }
    if change.has(&TableChange::Comment(None)) {
        let comment = comment_literal(&change.after.target.comment);
        script.push(
            Phase::Attributes,
            format!("COMMENT ON TABLE {} IS {comment}", table.name()),
        );
    }
    Ok(())
}

/// An empty comment removes the existing one.
pub(crate) fn comment_literal(comment: &str) -> String {
    quote_literal(&comment.replace('\0', ""))
}

/// The statement of a parent table may already have dropped the constraint.
fn drop_constraint(name: &str) -> String {
    format!("DROP CONSTRAINT IF EXISTS {}", ident(name))
}

fn alter_indexes(script: &mut Script, table: &AlteredTable<'_>) {
    let existing = Vec::from_iter(table.existing.indexes.iter().map(String::as_str));
    let (dropped, renamed) = pending_indexes(table.change, &existing);
    for name in dropped {
        if table.existing.has_constraint(name, "ux") {
            script.alter(Phase::DropConstraints, table, &drop_constraint(name));
        } else {
            script.push(
                Phase::DropConstraints,
                format!("DROP INDEX IF EXISTS {}", table.qualify(name)),
            );
        }
    }
    for (from, to) in renamed {
        script.rename_relation(table, from, to);
    }
    let key = table
        .existing
        .constraints
        .iter()
        .find(|constraint| constraint.kind == 'p');
    if !table.change.has(&TableChange::PrimaryKey) {
        // A later table with the old name would get the same generated name for its key.
        let [from, to] = [&table.change.before, &table.change.after]
            .map(|plan| format!("{}_pkey", plan.target.name));
        if !table.after.is_native() && key.is_some_and(|key| key.name == from) {
            script.rename_relation(table, &from, &to);
        }
        return;
    }
    let planned = table.after.primary_key_clause();
    let is_done = table.pending.dropped.is_empty()
        && table.pending.renamed.is_empty()
        && planned == key.map(|key| format!("CONSTRAINT {} {}", ident(&key.name), key.definition));
    if is_done || (table.existing.bounds.is_some() && table.inherits(&TableChange::PrimaryKey)) {
        return;
    }
    if let Some(key) = key {
        script.alter(Phase::DropConstraints, table, &drop_constraint(&key.name));
    }
    if let Some(planned) = planned {
        script.alter(Phase::AddConstraints, table, &format!("ADD {planned}"));
    }
}

/// Returns the CHECK constraints to drop and to add, with those that stand for another engine's enums.
fn changed_checks(table: &AlteredTable<'_>) -> (Vec<CheckConstraint>, Vec<CheckConstraint>) {
    let (before, after) = (&table.change.before.target, &table.change.after.target);
    let enum_check = |column: Option<&Column>| column.and_then(sql_builder::enum_check);
    let (mut dropped, mut added) = (Vec::new(), Vec::new());
    for change in &table.change.difference.changes {
        match change {
            TableChange::DropCheck(check) => dropped.push(check.clone()),
            TableChange::AddCheck(check) if !table.inherits(change) => added.push(check.clone()),
            TableChange::DropColumn(name) => dropped.extend(enum_check(before.column(name))),
            _ => {}
        }
    }
    for column in &after.columns {
        let old = table.change.old_column(&column.name);
        if old.is_none_or(|old| old.canonical != column.canonical) {
            dropped.extend(enum_check(old));
            added.extend(enum_check(Some(column)));
        }
    }
    (dropped, added)
}

fn alter_checks(script: &mut Script, table: &AlteredTable<'_>) -> Result<()> {
    let before = &table.change.before.target;
    let (dropped, added) = changed_checks(table);
    let mut existing = table.existing.checks.clone();
    let comparisons =
        |check: &CheckConstraint| String::from_iter(check.expression.matches(['<', '=', '>']));
    for check in &dropped {
        let mut similar = matching_checks(Engine::Postgres, before, check, &existing);
        // An unsigned column may have `n > 0` beside the `n >= 0` that stands for its type.
        let is_alike = |found: &&CheckConstraint| comparisons(found) == comparisons(check);
        if similar.iter().any(is_alike) {
            similar.retain(is_alike);
        }
        let name = match similar[..] {
            [] => continue,
            [found] => found.name.clone(),
            _ => {
                return Err(table.change.blocked(&format!(
                    "several constraints resemble CHECK ({})",
                    check.expression
                )));
            }
        };
        script.remove(Phase::DropConstraints, table, &drop_constraint(&name));
        existing.retain(|other| other.name != name);
    }
    for mut check in added {
        let found = added_check(Engine::Postgres, table.change, &check, &existing).cloned();
        if let Some(found) = found {
            check = found;
        } else {
            if check.name.is_empty() {
                check.name = generated_check_name(table, &check, &existing);
            }
            script.alter(
                Phase::AddConstraints,
                table,
                &format!("ADD {} NOT VALID", table.after.check_clause(&check)),
            );
            existing.push(check.clone());
        }
        // A table can only be attached with valid constraints.
        let phase = if table.is_reparented() {
            Phase::AddConstraints
        } else {
            Phase::Validate
        };
        script.alter(
            phase,
            table,
            &format!("VALIDATE CONSTRAINT {}", ident(&check.name)),
        );
    }
    Ok(())
}

/// Names a constraint as CREATE TABLE would, so that it can be validated.
fn generated_check_name(
    table: &AlteredTable<'_>,
    check: &CheckConstraint,
    existing: &[CheckConstraint],
) -> String {
    let after = &table.change.after.target;
    let is_used =
        |column: &&Column| references_column(&check.expression, Engine::Postgres, &column.name);
    let stem = match Vec::from_iter(after.columns.iter().filter(is_used))[..] {
        [column] => format!("{}_{}", after.name, column.name),
        _ => after.name.clone(),
    };
    let (mut name, mut number) = (with_suffix(&stem, "check"), 0);
    while existing
        .iter()
        .chain(&after.checks)
        .any(|other| other.name == name)
    {
        number += 1;
        name = with_suffix(&stem, &format!("check{number}"));
    }
    name
}

fn alter_parents(script: &mut Script, table: &AlteredTable<'_>) {
    let (name, (planned, bounds)) = (table.name(), table.after.parents());
    for parent in table
        .parents
        .iter()
        .filter(|parent| !table.keeps_parent(parent))
    {
        script.push(
            Phase::Detach,
            match table.existing.bounds {
                Some(_) => format!("ALTER TABLE {parent} DETACH PARTITION {name}"),
                None => format!("ALTER TABLE {name} NO INHERIT {parent}"),
            },
        );
    }
    for parent in planned
        .iter()
        .filter(|parent| !table.parents.contains(parent) || !table.keeps_parent(parent))
    {
        script.push(
            Phase::Attach,
            match &bounds {
                Some(bounds) => format!("ALTER TABLE {parent} ATTACH PARTITION {name} {bounds}"),
                None => format!("ALTER TABLE {name} INHERIT {parent}"),
            },
        );
    }
}

fn alter_options(script: &mut Script, table: &AlteredTable<'_>) {
    let (before, after) = (&table.before, &table.after);
    let mut actions = option_actions(before.table_option("WITH"), after.table_option("WITH"));
    for (keywords, action, initial) in [
        (
            &["USING"][..],
            "SET ACCESS METHOD",
            "SET ACCESS METHOD heap",
        ),
        (
            &["REPLICA", "IDENTITY"][..],
            "REPLICA IDENTITY",
            "REPLICA IDENTITY DEFAULT",
        ),
        (&["OF"][..], "OF", "NOT OF"),
    ] {
        let [old, new] =
            [before, after].map(|definition| definition.clause(keywords)?.first().copied());
        if old != new {
            actions.push(new.map_or(initial.to_owned(), |value| format!("{action} {value}")));
        }
    }
    match [before, after].map(|definition| definition.table_option("UNLOGGED")) {
        [None, Some(_)] => actions.push("SET UNLOGGED".to_owned()),
        [Some(_), None] => actions.push("SET LOGGED".to_owned()),
        _ => {}
    }
    for action in actions {
        script.alter_only(Phase::AddConstraints, table, &action);
    }
    let [old, new] = [before, after].map(|definition| definition.clause(&["ALTER", "INDEX"]));
    if let Some([key, ..]) = new.or(old) {
        let [old, new] = [old, new].map(|words| words?.last().copied());
        for action in option_actions(old, new) {
            script.push(
                Phase::AddConstraints,
                format!("ALTER INDEX IF EXISTS {key} {action}"),
            );
        }
    }
}

/// Returns the actions that replace one parenthesized list of options with another.
pub(crate) fn option_actions(old: Option<&str>, new: Option<&str>) -> Vec<String> {
    if old == new {
        return Vec::new();
    }
    let reset = old.map(|list| {
        let options = SYNTAX.split(inside_parentheses(list), ", ").into_iter();
        let names = Vec::from_iter(options.filter_map(|option| option.split('=').next()));
        format!("RESET ({})", names.join(", "))
    });
    reset
        .into_iter()
        .chain(new.map(|list| format!("SET {list}")))
        .collect()
}
