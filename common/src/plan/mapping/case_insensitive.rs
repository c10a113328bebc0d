//! Keeps text columns case-insensitive on another engine, and reports those that stop being so.
//!
//! A column gets the target's case-insensitive type or collation. That type has no length, so the column
//! keeps its length in its canonical type, against which values are checked, and in a CHECK constraint.

use std::collections::BTreeSet;

use super::casts::{find_cast, find_origin};
use super::existing_tables::find_existing_table;
use crate::engine::mapping::{foreign_key_types, indexes_and_keys};
use crate::engine::{MappingContext, MappingDiagnostics};
use crate::plan::{Plan, TablePlan};
use crate::schema::inventory::{Consequence, Item, Reason};
use crate::schema::table_index::TableIndex;
use crate::schema::{CanonicalType, CheckConstraint, Column, Engine, TableSchema};
use crate::spec::job::JobSpec;
use crate::spec::job::cast_settings::CASE_SENSITIVE;
use crate::spec::transform_rules::TableRule;

/// Name of the item that stands for all columns that ignore case on only one side.
const ITEM_NAME: &str = "case-sensitivity";

/// Number of key columns that the item's note lists.
const KEYS_SHOWN_MAX: usize = 8;

/// A column that ignores case on the source, but not on the target.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LostColumn {
    /// The name after rules.
    pub column: String,
    /// Whether the column is part of a unique key on the source.
    pub is_unique: bool,
}

/// Returns the columns that become case-sensitive on another engine.
pub fn lost_columns(plan: &Plan, table: &TablePlan) -> Vec<LostColumn> {
    let (engines, rows) = ((plan.source.engine, plan.target.engine), table.rows());
    let lost = find_lost(engines, (rows, &table.target), table.rule.as_ref());
    Vec::from_iter(lost.into_iter().map(|column| LostColumn {
        column: column.name.clone(),
        is_unique: indexes_and_keys::is_in_unique_key(rows, &column.name),
    }))
}

/// Returns one item for the columns that ignore case on only one side, because of a cast, the job's
/// setting, or a table among the `existing` ones. It needs acceptance if one of them is in a unique key.
pub(crate) fn changed_sensitivity(
    plan: &Plan,
    spec: &JobSpec,
    existing: &TableIndex<'_>,
) -> Option<Item> {
    let (from, to) = (plan.source.engine, plan.target.engine);
    if from == to || !spec.moves_rows() {
        return None;
    }
    let (mut keys, mut is_changed) = (Vec::new(), false);
    for table in &plan.tables {
        let rows = table.rows();
        let origin = find_origin(spec, rows);
        let found = find_existing_table(&table.target, existing, &plan.target);
        let definition = found.unwrap_or(&table.target);
        for (row, target) in rows.columns.iter().zip(&table.target.columns) {
            let before = ignores_case(from, rows, table.rule.as_ref(), row);
            // The plan does not adopt the columns of a dynamically typed target.
            let mut columns = definition.columns.iter();
            let own = columns.find(|own| to.facts().names.alike(&own.name, &target.name));
            let after = ignores_case(to, definition, None, own.unwrap_or(target));
            if before == after
                || !matches!(row.canonical, CanonicalType::Text { .. })
                || (before && !is_text(to, target))
                || to.sql_dialect().has_custom_collation(target)
            {
                continue;
            }
            // With such a cast, the user has chosen how the column compares.
            let cast = find_cast(spec, &origin, row);
            if cast.is_some_and(|cast| after || cast.to_ascii_lowercase().contains("collate")) {
                continue;
            }
            is_changed = true;
            if indexes_and_keys::is_in_unique_key(rows, &row.name)
                || indexes_and_keys::is_in_unique_key(definition, &target.name)
            {
                let column = table.source_name(&row.name);
                keys.push(format!("{}.{column}", table.source.full_name()));
            }
        }
    }
    let is_chosen = spec.case_insensitive_type() == Some(CASE_SENSITIVE);
    is_changed.then(|| item(describe_keys(&keys, spec)).implied_if(keys.is_empty() || is_chosen))
}

/// Returns the item that stands for all columns that ignore case on only one side.
pub fn item(note: String) -> Item {
    let (reason, consequence) = (Reason::NoEquivalent, Consequence::Results);
    Item::omitted("text", ITEM_NAME, reason, consequence).with_note(note)
}

/// Returns the note that names the key columns and the remedy; empty if there are none.
fn describe_keys(keys: &[String], spec: &JobSpec) -> String {
    let names = match keys.split_at(keys.len().min(KEYS_SHOWN_MAX)) {
        ([], _) => return String::new(),
        (all, []) => all.join(", "),
        (first, others) => format!("{} and {} more", first.join(", "), others.len()),
    };
    let remedy = match spec.makes_tables() {
        true => "cast them to a matching type or collation",
        false => "give the target columns a matching type or collation",
    };
    format!(
        "lookups and unique keys on {names} ignore case on only one side: to keep their behavior, \
         {remedy}"
    )
}

fn find_lost<'a>(
    (from, to): (Engine, Engine),
    (source, table): (&'a TableSchema, &TableSchema),
    rule: Option<&TableRule>,
) -> Vec<&'a Column> {
    let pairs = source.columns.iter().zip(&table.columns);
    let lost = pairs.filter(|(column, target)| {
        from != to
            && is_text(to, target)
            && !to.dialect().folds_case(target)
            && !to.sql_dialect().has_custom_collation(target)
            && ignores_case(from, source, rule, column)
    });
    lost.map(|(column, _)| column).collect()
}

fn is_text(engine: Engine, column: &Column) -> bool {
    matches!(column.canonical, CanonicalType::Text { .. })
        && engine.dialect().is_called_text(column)
}

/// Returns the column under the name that it has in the table's native DDL.
fn before_rule(rule: Option<&TableRule>, column: &Column) -> Column {
    let mut original = column.clone();
    // Such a rule has given the DDL the new names.
    let rule = rule.filter(|rule| !rule.renames_in_expressions);
    if let Some(rule) = rule.and_then(|rule| rule.behind(&column.name)) {
        original.name.clone_from(&rule.column);
    }
    original
}

fn ignores_case(
    from: Engine,
    table: &TableSchema,
    rule: Option<&TableRule>,
    column: &Column,
) -> bool {
    matches!(column.canonical, CanonicalType::Text { .. })
        && from
            .dialect()
            .case_folding(table, &before_rule(rule, column))
            .is_some()
}

/// Refuses a type that neither side has, or that would have no effect.
pub(super) fn validate(
    context: &MappingContext<'_>,
    spec: &JobSpec,
    mapping: &mut MappingDiagnostics,
) {
    let stated = spec.case_insensitive_type();
    let Some(wanted) = stated.filter(|name| *name != CASE_SENSITIVE) else {
        return;
    };
    let known = [context.to, context.from].map(|engine| engine.dialect().case_insensitive_type());
    let problem = match known.into_iter().flatten().next() {
        _ if context.from == context.to => "it applies only between different engines".to_owned(),
        Some(name) if name.eq_ignore_ascii_case(wanted) => return,
        Some(name) => format!("the supported values are {name} and {CASE_SENSITIVE}"),
        None => format!("neither engine has such a type; the only other value is {CASE_SENSITIVE}"),
    };
    mapping
        .spec
        .push(format!("case_insensitive = {wanted:?}: {problem}"));
}

/// Makes the columns without a cast ignore case if their source columns do.
pub(super) fn assign_types(
    sources: &[&TableSchema],
    tables: &mut [TableSchema],
    context: &MappingContext<'_>,
    spec: &JobSpec,
) {
    if !spec.keeps_case_insensitivity() {
        return;
    }
    let (from, to) = (context.from, context.to);
    let type_name = to.dialect().case_insensitive_type();
    let collation = to.sql_dialect().case_insensitive_collation(context.version);
    let mut assigned = BTreeSet::new();
    for (no, (source, table)) in sources.iter().zip(&*tables).enumerate() {
        let origin = find_origin(spec, source);
        for (position, column) in source.columns.iter().enumerate() {
            // Where only a key ignores case, lookups would change too, so the user must name the type.
            let is_wanted = || {
                let original = before_rule(origin.rule, column);
                spec.case_insensitive_type().is_some()
                    || (from.sql_dialect().collation(source, &original)).is_insensitive
            };
            if is_text(to, &table.columns[position])
                && ignores_case(from, source, origin.rule, column)
                && find_cast(spec, &origin, column).is_none()
                && is_wanted()
            {
                assigned.insert((no, position));
            }
        }
    }
    if !to.facts().takes_any_value {
        follow_references(tables, to, &mut assigned);
    }
    for (no, position) in assigned {
        let column = &mut tables[no].columns[position];
        match type_name {
            Some(name) => name.clone_into(&mut column.native_type),
            None => column.collation = collation.map(str::to_owned),
        }
    }
}

/// Makes each column of a foreign key compare like the column that it references, because the target
/// could not create the key otherwise. `assigned` has the table and column numbers that will ignore case.
fn follow_references(tables: &[TableSchema], to: Engine, assigned: &mut BTreeSet<(usize, usize)>) {
    let column = |(no, position): (usize, usize)| &tables[no].columns[position];
    let mut pairs = foreign_key_types::foreign_key_column_pairs(tables);
    pairs.retain(|(child, _)| is_text(to, column(*child)));
    // Columns are first removed and then added, so that one with two different parents settles.
    for ignores_case in [false, true] {
        let mut is_changed = true;
        while std::mem::take(&mut is_changed) {
            for (child, parent) in &pairs {
                let has_type = to.dialect().case_insensitive_type()
                    == Some(column(*parent).native_type.as_str());
                is_changed |= match (ignores_case, has_type || assigned.contains(parent)) {
                    (false, false) => assigned.remove(child),
                    (true, true) => assigned.insert(*child),
                    _ => false,
                };
            }
        }
    }
}

/// Keeps CDC from bringing the type's extension to a schema that the job has not created. `tables` are the
/// job's current ones.
pub fn avoid_new_type(spec: &mut JobSpec, plan: &Plan, tables: &[TablePlan]) {
    let dialect = plan.target.engine.dialect();
    let mut columns = tables.iter().flat_map(|table| &table.target.columns);
    if !spec.makes_tables()
        && spec.case_insensitive_type().is_none()
        && plan.source.engine != plan.target.engine
        && dialect.case_insensitive_type().is_some()
        && !columns.any(|column| dialect.folds_case(column))
    {
        spec.set_case_insensitive_type(CASE_SENSITIVE);
    }
}

/// Adds a CHECK constraint for each length that [`assign_types`] took out of a type.
pub(super) fn add_length_checks(tables: &mut [TableSchema], to: Engine) {
    let (name, lexis) = (to.dialect().case_insensitive_type(), &to.facts().lexis);
    for table in tables {
        for column in &table.columns {
            if let CanonicalType::Text {
                max_chars: Some(max),
            } = column.canonical
                && name == Some(column.native_type.as_str())
            {
                let quoted = lexis.quoted(&column.name);
                table.checks.push(CheckConstraint {
                    name: String::new(),
                    expression: format!("({}({quoted}) <= {max})", lexis.char_length),
                });
            }
        }
    }
}

/// The inverse of [`add_length_checks`]: returns the position and the length of each source column that
/// such a constraint limits.
pub(crate) fn checked_lengths(table: &TableSchema, from: Engine) -> Vec<(usize, u32)> {
    let (name, lexis) = (from.dialect().case_insensitive_type(), &from.facts().lexis);
    // The server adds parentheses and a cast, and quotes a name only if it must.
    let bare = |sql: &str| sql.replace("::text", "").replace(['(', ')', ' ', '"'], "");
    let length = |(position, column): (usize, &Column)| {
        let test = bare(&format!("{}({}) <=", lexis.char_length, column.name));
        let limit =
            |check: &CheckConstraint| bare(&check.expression).strip_prefix(&test)?.parse().ok();
        Some((position, table.checks.iter().filter_map(limit).min()?))
    };
    let columns = table.columns.iter().enumerate();
    let typed = columns.filter(|(_, column)| name == Some(column.native_type.as_str()));
    typed.filter_map(length).collect()
}

/// Notes how a created or existing table on another engine compares text differently.
pub(super) fn note_differences(
    source: &TableSchema,
    table: &TableSchema,
    rule: Option<&TableRule>,
    &MappingContext { from, to, .. }: &MappingContext<'_>,
    mapping: &mut MappingDiagnostics,
) {
    if from == to {
        return;
    }
    let mut sensitive = TableSchema {
        name: source.name.clone(),
        ..TableSchema::default()
    };
    let mut keys = Vec::new();
    for (column, target) in source.columns.iter().zip(&table.columns) {
        if to.sql_dialect().has_custom_collation(target) && ignores_case(from, source, rule, column)
        {
            mapping.notes.push(format!("{}.{}: the source ignores case; check that the target's user-defined collation does too", source.name, column.name));
        } else if !to.dialect().folds_case(target) {
            // The labels of an enum are not free text.
            let is_free_text = matches!(column.canonical, CanonicalType::Text { .. });
            sensitive
                .columns
                .extend(is_free_text.then(|| column.clone()));
        } else if (from.dialect().ignores_accents(column) || from.dialect().pads(column))
            && indexes_and_keys::is_in_unique_key(source, &column.name)
        {
            keys.push(column.name.as_str());
        }
    }
    indexes_and_keys::note_collations(&sensitive, table, from, mapping);
    if !keys.is_empty() {
        mapping.notes.push(format!(
            "{}: a unique key on {} ignores case, but not accents or trailing spaces",
            source.name,
            keys.join(" or ")
        ));
    }
    let pairs = source.columns.iter().zip(&table.columns);
    let gained = pairs.filter(|(column, target)| {
        to.dialect().case_insensitive_type() == Some(target.native_type.as_str())
            && !from
                .sql_dialect()
                .collation(source, &before_rule(rule, column))
                .is_insensitive
    });
    mapping.notes.extend(gained.map(|(column, _)| {
        format!("{}.{}: lookups and keys ignore case on the target, although the source's column does not", source.name, column.name)
    }));
    // These collations appear only in the table's DDL.
    let mut declared = find_lost((from, to), (source, table), rule);
    declared.retain(|column| !from.dialect().folds_case(column));
    if !declared.is_empty() {
        let names = Vec::from_iter(declared.iter().map(|column| column.name.as_str()));
        mapping.notes.push(format!(
            "{}: the source ignores case in {}, but the target compares bytewise",
            source.name,
            names.join(", ")
        ));
    }
}
