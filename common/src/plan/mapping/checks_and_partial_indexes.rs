//! Maps CHECK constraints and partial indexes to the target. Conditions with the same meaning on
//! both engines are translated; the others are omitted and quoted in a note.

use std::collections::BTreeSet;

use crate::engine::{MappingContext, MappingDiagnostics, identifiers};
use crate::schema::{CheckConstraint, Engine, TableSchema};
use crate::sql::condition::{self, TranslationContext};

fn translation_context<'a>(
    source: &'a TableSchema,
    target: &'a TableSchema,
    context: &MappingContext<'_>,
) -> TranslationContext<'a> {
    TranslationContext {
        from: context.from,
        to: context.to,
        source: &source.columns,
        target: &target.columns,
        exact_texts: context.from.dialect().compares_bytes(source),
    }
}

/// Translates the CHECK constraints of each table. Columns must already have their target types.
pub fn map_check_constraints(
    sources: &[&TableSchema],
    tables: &mut [TableSchema],
    context: &MappingContext<'_>,
    mapping: &mut MappingDiagnostics,
) {
    // MySQL requires CHECK constraint names to be unique per database.
    let mut seen = BTreeSet::new();
    // Native DDL already includes the constraints.
    let is_rebuilt = |(_, table): &(&&TableSchema, &mut TableSchema)| table.native_ddl.is_none();
    for (source, table) in sources.iter().zip(tables).filter(is_rebuilt) {
        let mut checks = Vec::new();
        let mut lost = Vec::new();
        for check in std::mem::take(&mut table.checks) {
            let translation = translation_context(source, table, context);
            let translated = condition::translate_condition(&check.expression, &translation);
            let Some((expression, _)) =
                translated.filter(|(_, columns)| allows_check_on(table, columns, context.to))
            else {
                lost.push(describe_check(&check));
                continue;
            };
            let mut name = check.name;
            identifiers::shorten_identifier(
                &mut name,
                context.to,
                "CHECK constraint",
                &table.name,
                mapping,
            );
            if !seen.insert((table.schema.clone(), name.to_lowercase())) {
                name = String::new();
            }
            checks.push(CheckConstraint { name, expression });
        }
        table.checks = checks;
        if !lost.is_empty() {
            mapping.notes.push(format!(
                "{}: these CHECK constraints are not migrated, because they cannot be \
                 translated reliably: {}",
                source.full_name(),
                lost.join("; ")
            ));
        }
    }
}

/// Returns whether the target allows a CHECK on these columns. MySQL forbids AUTO_INCREMENT columns
/// and columns that a foreign key action modifies.
fn allows_check_on(table: &TableSchema, columns: &[String], to: Engine) -> bool {
    let acts = |action: &str| !matches!(action, "" | "NO ACTION" | "RESTRICT");
    let is_changed = |name: &String| {
        let counts = table
            .column(name)
            .is_some_and(|column| column.auto_increment);
        let mut keys = table.foreign_keys.iter();
        counts
            || keys.any(|key| {
                key.columns.contains(name) && (acts(&key.on_update) || acts(&key.on_delete))
            })
    };
    to.facts().keys.check_changing_columns || !columns.iter().any(is_changed)
}

fn describe_check(check: &CheckConstraint) -> String {
    match check.name.as_str() {
        "" => format!("({})", check.expression),
        name => format!("{name} ({})", check.expression),
    }
}

/// Translates the predicates of partial indexes. On a target without partial indexes, a non-unique
/// one becomes a full index and a unique one is omitted.
pub fn map_partial_indexes(
    source: &TableSchema,
    table: &mut TableSchema,
    context: &MappingContext<'_>,
    mapping: &mut MappingDiagnostics,
) {
    let has_partial = context.to.facts().keys.partial;
    let mut indexes = std::mem::take(&mut table.indexes);
    indexes.retain_mut(|index| {
        let Some(partial) = &mut index.partial else {
            return true;
        };
        if !has_partial && !index.unique && !partial.columns.is_empty() {
            // A full index serves the same queries.
            index.columns = std::mem::take(&mut partial.columns);
            index.partial = None;
            return true;
        }
        let translation = translation_context(source, table, context);
        let translated = condition::translate_condition(&partial.condition, &translation);
        match translated.filter(|_| has_partial && !partial.columns.is_empty()) {
            Some((condition, _)) => {
                partial.condition = condition;
                true
            }
            None => {
                mapping.notes.push(format!(
                    "index {} of {} is not created: {} has no equivalent of a partial index \
                     with the condition {}",
                    index.name,
                    source.full_name(),
                    context.to.title(),
                    partial.condition
                ));
                false
            }
        }
    });
    table.indexes = indexes;
}
