//! Determines which parts of an alteration a target still lacks, from the names that it has. A target
//! changes all column names of a table in one atomic step, and all table names in another.

use std::collections::BTreeSet;

use common::schema::difference::TableChange;
use common::schema::{CheckConstraint, Engine, TableRef, TableSchema};
use common::sql::lexer::{Token, TokenKind};

use crate::Result;
use crate::api::table_alteration::{SchemaAlteration, TableAlteration};

/// Leaves room for a suffix within every engine's limit on names.
const NAME_STEM_BYTES_MAX: usize = 50;

/// The columns that a target table has yet to drop, rename and add.
#[derive(Debug, Default)]
pub struct PendingColumns<'a> {
    pub dropped: Vec<&'a str>,
    pub renamed: Vec<(&'a str, &'a str)>,
    pub added: Vec<&'a str>,
}

impl<'a> PendingColumns<'a> {
    /// Compares an alteration with the names of the table's `existing` columns. If it only swaps
    /// or reuses names, all of it is pending: the target's column order may differ from the plan's.
    pub fn new(table: &'a TableAlteration, existing: &[&str]) -> Result<Self> {
        let [before, after] = [&table.before, &table.after].map(|plan| {
            BTreeSet::from_iter(
                plan.target
                    .columns
                    .iter()
                    .map(|column| column.name.as_str()),
            )
        });
        let planned = existing
            .iter()
            .copied()
            .filter(|name| before.contains(*name) || after.contains(*name));
        let mut pending = Self::default();
        if before != after && BTreeSet::from_iter(planned) == after {
            return Ok(pending);
        }
        for change in &table.difference.changes {
            match change {
                TableChange::DropColumn(name) => pending.dropped.push(name),
                TableChange::RenameColumn { from, to } => pending.renamed.push((from, to)),
                TableChange::AddColumn { name, .. } => pending.added.push(name),
                _ => {}
            }
        }
        let Self {
            dropped,
            renamed,
            added,
        } = &mut pending;
        dropped.retain(|name| {
            existing.contains(name)
                && renamed
                    .iter()
                    .all(|(from, to)| to != name || existing.contains(from))
        });
        let mut kept = existing.to_vec();
        kept.retain(|name| !dropped.contains(name));
        for (from, to) in retain_possible_renames(renamed, &kept) {
            if !after.contains(&from) {
                return Err(
                    table.blocked(&format!("column {to} has the new name of column {from}"))
                );
            }
        }
        added.retain(|name| !kept.contains(name) || renamed.iter().any(|(from, _)| from == name));
        Ok(pending)
    }

    /// Returns the name that a column of the new definition has on the target, unless it is missing.
    pub fn current_name<'b>(&'b self, name: &'b str) -> Option<&'b str> {
        let renamed = self.renamed.iter().find(|(_, to)| *to == name);
        (!self.added.contains(&name)).then_some(renamed.map_or(name, |(from, _)| *from))
    }

    /// Returns the name that an existing column will have.
    pub fn new_name<'b>(&'b self, name: &'b str) -> &'b str {
        let renamed = self.renamed.iter().find(|(from, _)| *from == name);
        renamed.map_or(name, |(_, to)| *to)
    }
}

/// Keeps the renames whose old name exists and whose new name is or becomes free. Returns those whose
/// new name stays taken.
fn retain_possible_renames<'a>(
    renames: &mut Vec<(&'a str, &'a str)>,
    existing: &[&str],
) -> Vec<(&'a str, &'a str)> {
    renames.retain(|(from, _)| existing.contains(from));
    let mut taken = Vec::new();
    while let Some(position) = renames
        .iter()
        .position(|(_, to)| existing.contains(to) && renames.iter().all(|(from, _)| from != to))
    {
        taken.push(renames.remove(position));
    }
    taken
}

/// Returns those of a table's `existing` indexes that it has yet to drop, and to rename.
pub fn pending_indexes<'a>(
    table: &'a TableAlteration,
    existing: &[&str],
) -> (Vec<&'a str>, Vec<(&'a str, &'a str)>) {
    let (mut dropped, mut renamed) = (Vec::new(), Vec::new());
    for change in &table.difference.changes {
        match change {
            TableChange::DropIndex(name) if existing.contains(&name.as_str()) => {
                dropped.push(name.as_str())
            }
            TableChange::RenameIndex { from, to } => renamed.push((from.as_str(), to.as_str())),
            _ => {}
        }
    }
    let mut kept = existing.to_vec();
    kept.retain(|name| !dropped.contains(name));
    retain_possible_renames(&mut renamed, &kept);
    (dropped, renamed)
}

/// The current names of the tables of an alteration, and the renames that remain.
#[derive(Debug, Default)]
pub struct PendingTables {
    /// One name for each table, in order.
    pub current: Vec<TableRef>,
    /// In an order in which every new name is free.
    pub renames: Vec<(TableRef, TableRef)>,
}

impl PendingTables {
    /// Returns the names whose existence [`PendingTables::new`] must know.
    pub fn candidates(alteration: &SchemaAlteration) -> BTreeSet<TableRef> {
        let plans = alteration
            .tables
            .iter()
            .flat_map(|table| [&table.before, &table.after]);
        plans.map(|plan| plan.target.place()).collect()
    }

    /// Fails if a table is missing, or if another one has its new name.
    pub fn new(alteration: &SchemaAlteration, existing: &BTreeSet<TableRef>) -> Result<Self> {
        let tables = &alteration.tables;
        let old_names = BTreeSet::from_iter(tables.iter().map(|table| table.before.target.place()));
        let is_done = !old_names.is_subset(existing)
            && tables
                .iter()
                .all(|table| existing.contains(&table.after.target.place()));
        let (mut current, mut renames) = (Vec::new(), Vec::new());
        for table in tables {
            let (old, new) = (table.before.target.place(), table.after.target.place());
            if is_done || old == new || !existing.contains(&old) {
                if !existing.contains(&new) {
                    return Err(table.unsupported("it does not exist on the target"));
                }
                current.push(new);
                continue;
            }
            if existing.contains(&new) && !old_names.contains(&new) {
                return Err(
                    table.blocked(&format!("another table or view has the name {}", new.name))
                );
            }
            current.push(old.clone());
            renames.push((old, new));
        }
        let renames = ordered_renames(renames, |table| &mut table.name);
        Ok(Self { current, renames })
    }
}

/// Returns `name_suffix`, shortened as necessary.
pub fn with_suffix(name: &str, suffix: &str) -> String {
    format!(
        "{}_{suffix}",
        &name[..name.floor_char_boundary(NAME_STEM_BYTES_MAX)]
    )
}

/// Turns simultaneous renames into successive ones. An object whose `name` another one takes first
/// gets a temporary name.
pub fn ordered_renames<T: Clone + Ord>(
    mut renames: Vec<(T, T)>,
    name: fn(&mut T) -> &mut String,
) -> Vec<(T, T)> {
    let taken = BTreeSet::from_iter(renames.iter().map(|(_, to)| to.clone()));
    let mut ordered = Vec::new();
    for (from, _) in renames.iter_mut().filter(|(from, _)| taken.contains(from)) {
        let original = from.clone();
        *name(from) = format!("sterna_renamed_{}", ordered.len());
        ordered.push((original, from.clone()));
    }
    ordered.extend(renames);
    ordered
}

/// Returns the `existing` constraints that may be the planned `check` of `table`. A server names an
/// unnamed constraint and reformats its condition, which leaves only its columns and constants.
pub fn matching_checks<'a>(
    engine: Engine,
    table: &TableSchema,
    check: &CheckConstraint,
    existing: &'a [CheckConstraint],
) -> Vec<&'a CheckConstraint> {
    let is_operand = |token: &Token<'_>| {
        token.kind == TokenKind::String
            || token.text.starts_with(|first: char| first.is_ascii_digit())
            || table.column(&token.value()).is_some()
    };
    let operands = |sql: &str| {
        let tokens = engine.syntax().tokens(sql).filter(is_operand);
        // A type name may equal a column name.
        let tokens = tokens.filter(|token| !sql[..token.start].ends_with("::"));
        BTreeSet::from_iter(tokens.map(|token| token.value().replace(['-', '\\'], "")))
    };
    let matches = |found: &&CheckConstraint| match check.name.as_str() {
        "" => operands(&found.expression) == operands(&check.expression),
        name => found.name == name,
    };
    existing.iter().filter(matches).collect()
}

/// Returns the `existing` constraint that an earlier attempt created for the added `check`. Similar
/// constraints that precede it in the plan, or that the table keeps, account for one match each.
pub fn added_check<'a>(
    engine: Engine,
    table: &TableAlteration,
    check: &CheckConstraint,
    existing: &'a [CheckConstraint],
) -> Option<&'a CheckConstraint> {
    let after = &table.after.target;
    let similar = matching_checks(engine, after, check, &after.checks);
    let own = similar
        .iter()
        .position(|other| *other == check)
        .unwrap_or(similar.len());
    let is_kept = |other: &CheckConstraint| !table.has(&TableChange::AddCheck(other.clone()));
    let kept = similar
        .iter()
        .skip(own + 1)
        .filter(|other| is_kept(other))
        .count();
    matching_checks(engine, after, check, existing)
        .get(own + kept)
        .copied()
}
