//! Maps schemas and validates table and column names for the target. Tables and columns are never
//! renamed automatically: an invalid or colliding name is an error that suggests a rename rule.

use std::collections::{BTreeMap, BTreeSet};

use crate::engine::{MappingContext, MappingDiagnostics};
use crate::plan::naming::{self, UnmappedSchema};
use crate::schema::TableSchema;
use crate::spec::job::JobSpec;

/// Assigns target schemas to tables and foreign keys. Rename rules have already been applied and
/// must not be applied again, which would undo a swap of two names.
pub(crate) fn map_schemas(
    sources: &[&TableSchema],
    tables: &mut [TableSchema],
    context: &MappingContext<'_>,
    spec: &JobSpec,
    mapping: &mut MappingDiagnostics,
) {
    let default = naming::default_schema(&spec.source);
    let mut unmapped = BTreeSet::new();
    let mut known: BTreeSet<String> = default.into_iter().collect();
    let mut map_schema = |schema: &Option<String>| {
        known.extend(schema.clone());
        match naming::schema_in_target(spec, schema.as_deref(), context.from, context.to) {
            Ok(schema) => schema,
            Err(UnmappedSchema) => {
                unmapped.extend(schema.clone());
                schema.clone()
            }
        }
    };
    let parents = naming::ParentTableIndex::among(sources);
    for (source, table) in sources.iter().zip(tables.iter_mut()) {
        for key in &mut table.foreign_keys {
            let refers = parents.of(key, source);
            key.references_schema = match refers {
                Some(parent) => map_schema(&parent.schema),
                None => map_schema(&key.references_schema),
            };
            if let Some(parent) = refers {
                key.references_table.clone_from(&parent.name);
            }
        }
        table.schema = map_schema(&table.schema);
    }
    for schema in &unmapped {
        mapping.tables.push(format!(
            "source schema {schema} is not mapped to a schema in {}",
            context.to.title()
        ));
        let to = context.to.facts().names.schema;
        let map = naming::shell_word(&format!("{schema}={to}"));
        mapping.fixes.insert(format!("--map-schema {map}"));
    }
    for (from, to) in &spec.schema_map {
        if !known.contains(from) {
            mapping.spec.push(format!(
                "--map-schema {from}={to}: the job has no table in schema {from}"
            ));
        }
        if let Some(only) = context
            .to
            .facts()
            .names
            .only_schema
            .filter(|only| to != only)
        {
            let title = context.to.title();
            mapping.spec.push(format!(
                "--map-schema {from}={to}: {title} has only the schema {only}"
            ));
        }
    }
}

/// Reports table and column names that are invalid or collide on the target, and tables with an
/// unsupported number of columns.
pub(crate) fn validate_names(
    tables: &[TableSchema],
    context: &MappingContext<'_>,
    default_schema: Option<&str>,
    mapping: &mut MappingDiagnostics,
) {
    let names = &context.to.facts().names;
    let mut seen: BTreeMap<(Option<String>, String), String> = BTreeMap::new();
    for table in tables {
        let folded = names.folded_table(&table.name, context.folds_names);
        // The default schema may also be named explicitly.
        let schema = table.schema.clone();
        let schema = schema.filter(|schema| default_schema != Some(schema.as_str()));
        if let Some(other) = seen.insert((schema, folded), table.full_name()) {
            mapping.tables.push(format!(
                "the table names {other} and {} collide in {}",
                table.full_name(),
                context.to.title()
            ));
            suggest_table_rename(&table.full_name(), mapping);
        }
        if context.from != context.to || !names.fits(&table.name) {
            validate_table(table, context, mapping);
        }
        validate_columns(table, context, mapping);
    }
}

fn validate_table(
    table: &TableSchema,
    context: &MappingContext<'_>,
    mapping: &mut MappingDiagnostics,
) {
    let names = &context.to.facts().names;
    if !names.fits(&table.name) {
        mapping.tables.push(format!(
            "{:?} is not a valid table name in {}",
            table.name,
            context.to.title()
        ));
        suggest_table_rename(&table.full_name(), mapping);
    }
    let lower = table.name.to_ascii_lowercase();
    if names.reserved.iter().any(|taken| lower.starts_with(taken)) {
        let what = format!("{}: this table name is reserved on the target", table.name);
        mapping.tables.push(what);
        suggest_table_rename(&table.full_name(), mapping);
    }
    if table.columns.is_empty() {
        let what = format!(
            "has no columns, but {} requires at least one",
            context.to.title()
        );
        mapping.refuse_table(&table.full_name(), &what);
    }
    let max = names.columns_max;
    if table.columns.len() > max {
        mapping.tables.push(format!(
            "{} has {} columns, but {} allows at most {max}",
            table.full_name(),
            table.columns.len(),
            context.to.title()
        ));
    }
}

fn validate_columns(
    table: &TableSchema,
    context: &MappingContext<'_>,
    mapping: &mut MappingDiagnostics,
) {
    let mut seen: BTreeMap<String, &str> = BTreeMap::new();
    let (shown, names) = (table.full_name(), &context.to.facts().names);
    for column in &table.columns {
        let folded = names.folded(&column.name);
        let title = context.to.title();
        let what = if let Some(other) = seen.insert(folded, &column.name) {
            format!(
                "{shown}: the column names {other} and {} collide in {title}",
                column.name
            )
        } else if context.from == context.to {
            continue;
        } else if !names.fits(&column.name) {
            format!(
                "{shown}: {:?} is not a valid column name in {title}",
                column.name
            )
        } else if names.system_columns.contains(&column.name.as_str()) {
            format!(
                "{shown}.{}: {title} has a system column of that name",
                column.name
            )
        } else {
            continue;
        };
        mapping.tables.push(what);
        mapping.fixes.insert(format!(
            "add a `rename` rule for column {:?} of {shown} to the job file",
            column.name
        ));
    }
}

fn suggest_table_rename(table: &str, mapping: &mut MappingDiagnostics) {
    let fix =
        format!("add a `rename` rule for {table} to the job file, or exclude the table with -x");
    mapping.fixes.insert(fix);
}
