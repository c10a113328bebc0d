//! Maps onto target tables that already exist. The plan adopts their column types, keys and
//! indexes, and values are checked against those types.

use super::type_compatibility::is_wide_number;
use crate::engine::{IdentifierRules, MappingDiagnostics, type_name_parser};
use crate::schema::table_index::TableIndex;
use crate::schema::{CanonicalType, Column, EndpointFacts, Engine, StoredForm, TableSchema};
use crate::spec::job::JobSpec;
use crate::transform::uuid_format::UuidFormat;

/// Finds the existing target table that corresponds to `table`.
pub(crate) fn find_existing_table<'a>(
    table: &TableSchema,
    existing: &TableIndex<'a>,
    target: &EndpointFacts,
) -> Option<&'a TableSchema> {
    let names = &target.engine.facts().names;
    existing.find(table, |left, right| {
        names.alike_tables(left, right, target.folds_names)
    })
}

/// On a dynamically typed target, adopts the existing column types that decide how values are stored.
fn adopt_declared_types(
    table: &mut TableSchema,
    found: &TableSchema,
    engine: Engine,
    spec: &JobSpec,
) {
    adopt_uuid_formats(table, found, &engine.facts().names);
    adopt_number_storage(table, found, engine);
    if !spec.is_reverse() && spec.source.engine() != Some(engine) {
        adopt_integers(table, found, engine);
    }
}

/// On a dynamically typed target, adopts only those existing column types that imply UUIDs without
/// hyphens.
fn adopt_uuid_formats(table: &mut TableSchema, found: &TableSchema, names: &IdentifierRules) {
    for column in &mut table.columns {
        let own = { found.columns.iter() }.find(|own| names.alike(&own.name, &column.name));
        let own = own.filter(|own| UuidFormat::new(column, own) == Some(UuidFormat::Bare));
        if let Some(own) = own {
            column.native_type.clone_from(&own.native_type);
            column.canonical.clone_from(&own.canonical);
        }
    }
}

/// On a dynamically typed target, lets each existing column decide whether a wide number is stored as
/// text, or as an integer or a double.
fn adopt_number_storage(table: &mut TableSchema, found: &TableSchema, engine: Engine) {
    let is_decimal = |column: &Column| {
        matches!(
            column.canonical,
            CanonicalType::Decimal { .. } | CanonicalType::Numeric
        )
    };
    let is_text = |column: &Column| engine.dialect().is_called_text(column);
    for column in &mut table.columns {
        let mut existing = found.columns.iter();
        let Some(own) = existing.find(|own| engine.facts().names.alike(&own.name, &column.name))
        else {
            continue;
        };
        if is_text(own) && !is_text(column) && is_wide_number(&column.canonical) {
            column.native_type.clone_from(&own.native_type);
            column.stored_as = None;
        } else if !is_text(own) && is_text(column) && is_decimal(own) && is_decimal(column) {
            column.native_type.clone_from(&own.native_type);
            column.stored_as = Some(StoredForm::Number);
        }
    }
}

/// On a dynamically typed target, adopts an existing integer type for values that would be written as
/// text, which that column would store although the application cannot read it.
fn adopt_integers(table: &mut TableSchema, found: &TableSchema, engine: Engine) {
    let is_text = |column: &Column| {
        matches!(column.canonical, CanonicalType::Text { .. }) || column.canonical.is_dated()
    };
    for column in table.columns.iter_mut().filter(|column| is_text(column)) {
        let mut existing = found.columns.iter();
        let Some(own) = existing.find(|own| engine.facts().names.alike(&own.name, &column.name))
        else {
            continue;
        };
        let declared = type_name_parser::parse_canonical_type(engine, &own.native_type);
        if let Some(declared @ CanonicalType::Int { .. }) = declared {
            column.native_type.clone_from(&own.native_type);
            column.canonical = declared;
        }
    }
}

/// Returns whether two columns of one engine have the same type, ignoring notation such as
/// `int(11)` and `int`.
pub(crate) fn is_same_type(left: &Column, right: &Column, engine: Engine) -> bool {
    let signature = |column: &Column| {
        let word = column
            .native_type
            .chars()
            .take_while(char::is_ascii_alphabetic);
        let word = word.collect::<String>().to_ascii_lowercase();
        (
            word,
            type_name_parser::parse_canonical_type(engine, &column.native_type),
        )
    };
    signature(left) == signature(right) && (left.charset.is_none() || left.charset == right.charset)
}

/// Returns whether the existing target table differs from the planned one in column types or
/// nullability.
pub(crate) fn existing_table_differs(
    table: &TableSchema,
    existing: &TableIndex<'_>,
    target: &EndpointFacts,
) -> bool {
    let Some(found) = find_existing_table(table, existing, target) else {
        return false;
    };
    table.columns.iter().any(|column| {
        found.column(&column.name).is_some_and(|own| {
            !is_same_type(column, own, target.engine) || column.nullable != own.nullable
        })
    })
}

/// Replaces the planned columns, keys and indexes with those of the existing target table. Returns
/// false if there is none or the target is dynamically typed.
pub(crate) fn adopt_existing_table(
    table: &mut TableSchema,
    existing: &TableIndex<'_>,
    target: &EndpointFacts,
    spec: &JobSpec,
    mapping: &mut MappingDiagnostics,
) -> bool {
    let Some(found) = find_existing_table(table, existing, target) else {
        return false;
    };
    let name = table.full_name();
    let facts = target.engine.facts();
    let names = &facts.names;
    if facts.takes_any_value {
        adopt_declared_types(table, found, target.engine, spec);
        return false;
    }
    let is_stored = |column: &Column| found.column(&column.name).is_some();
    (table.columns).retain(|column| !column.is_index_selector() || is_stored(column));
    let (mut problems, mut strict) = (Vec::new(), Vec::new());
    for column in &mut table.columns {
        let same = |own: &&Column| names.alike(&own.name, &column.name);
        match found.columns.iter().find(same) {
            // The plan later requires that a generated column is also generated on the source.
            Some(own) if own.generated.is_some() || column.generated.is_none() => {
                if column.nullable && !own.nullable && !found.primary_key.contains(&own.name) {
                    strict.push(own.name.clone());
                }
                column.clone_from(own);
            }
            Some(own) => problems.push(format!(
                "column {} is not generated, unlike on the source",
                own.name
            )),
            None => problems.push(format!(
                "column {} is missing (planned type {})",
                column.name, column.native_type
            )),
        }
    }
    if !problems.is_empty() {
        let difference = format!("target table {name}: {}", problems.join(", "));
        mapping.differing.push(difference);
        mapping.fixes.insert(format!(
            "alter {name} on the target, omit the columns with a `drop` rule, or exclude the \
             table with -x"
        ));
        return true;
    }
    if !strict.is_empty() {
        mapping.notes.push(format!(
            "{name}: the target does not allow NULL in {}; a NULL value stops the job",
            strict.join(", ")
        ));
    }
    adopt_constraints(table, found, spec);
    true
}

fn adopt_constraints(table: &mut TableSchema, found: &TableSchema, spec: &JobSpec) {
    table.admits_violations = false;
    table.primary_key.clone_from(&found.primary_key);
    table.auto_increment = table.auto_increment.max(found.auto_increment);
    table.foreign_keys.clone_from(&found.foreign_keys);
    // The mapped constraints stand for the original ones, so that dropping one reaches this table.
    table.checks.retain(|_| spec.translates_schema());
    // Indexes that need native DDL already exist, so the plan can omit them.
    let plain = found
        .indexes
        .iter()
        .filter(|index| !index.columns.is_empty());
    table.indexes = plain.cloned().collect();
    for index in &mut table.indexes {
        index.native = None;
    }
}
