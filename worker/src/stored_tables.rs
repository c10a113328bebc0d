//! Finds the current definitions of planned tables in a database that the job writes.

use std::collections::{BTreeMap, BTreeSet};

use common::plan::{TablePlan, naming};
use common::schema::{Column, SchemaObject, TableSchema};
use common::spec::job::{JobSpec, exact_pattern};
use connector_base::{Connector, Inspection, Result, Role};

/// Returns the tables of the other databases into which the job maps schemas.
pub(crate) async fn mapped_definitions(
    target: &dyn Connector,
    spec: &JobSpec,
) -> Result<Vec<TableSchema>> {
    let mut tables = Vec::new();
    if !spec.target.is_archive() {
        let schemas = BTreeSet::from_iter(spec.schema_map.iter().map(|(_, to)| to));
        for schema in schemas {
            tables.extend(
                target
                    .writable()?
                    .schema()
                    .other_definitions(schema)
                    .await?,
            );
        }
    }
    Ok(tables)
}

/// Returns the target's tables, including [`mapped_definitions`].
pub(crate) async fn all_definitions(
    target: &dyn Connector,
    spec: &JobSpec,
) -> Result<Vec<TableSchema>> {
    let mut tables = target.writable()?.schema().definitions().await?;
    tables.extend(mapped_definitions(target, spec).await?);
    Ok(tables)
}

/// Inspects the target like a source, including [`mapped_definitions`].
pub(crate) async fn inspect_target_fully(
    target: &dyn Connector,
    spec: &JobSpec,
) -> Result<Inspection> {
    let mapped = mapped_definitions(target, spec).await?;
    let mut full = target.inspect(Role::Source, spec).await?;
    full.tables.extend(mapped);
    Ok(full)
}

/// Returns the target's objects, except those that need other tables than `tables`. The job's own
/// patterns would miss the tables that have another name on the target.
pub(crate) async fn target_objects<'a>(
    target: &dyn Connector,
    spec: &JobSpec,
    tables: impl IntoIterator<Item = &'a TablePlan>,
) -> Result<Vec<SchemaObject>> {
    let pattern = |table: &TablePlan| exact_pattern(&table.target.full_name());
    let spec = JobSpec {
        include: tables.into_iter().map(pattern).collect(),
        exclude: Vec::new(),
        ..spec.clone()
    };
    Ok(target.inspect(Role::Source, &spec).await?.objects)
}

/// The tables that exist on the job's target.
pub(crate) struct TargetTables {
    default_schema: Option<String>,
    by_name: BTreeMap<(Option<String>, String), TableSchema>,
}

impl TargetTables {
    pub(crate) async fn read(target: &dyn Connector, spec: &JobSpec) -> Result<TargetTables> {
        Ok(TargetTables::new(
            all_definitions(target, spec).await?,
            spec,
        ))
    }

    pub(crate) fn new(tables: Vec<TableSchema>, spec: &JobSpec) -> TargetTables {
        let (default_schema, mut by_name) = (naming::default_schema(&spec.target), BTreeMap::new());
        for table in tables {
            let schema = table.schema.as_ref().or(default_schema.as_ref()).cloned();
            by_name.insert((schema, table.name.clone()), table);
        }
        TargetTables {
            default_schema,
            by_name,
        }
    }

    pub(crate) fn all(&self) -> impl Iterator<Item = &TableSchema> {
        self.by_name.values()
    }

    pub(crate) fn find(&self, table: &TablePlan) -> Option<&TableSchema> {
        self.named(table.target.schema.as_ref(), &table.target.name)
    }

    pub(crate) fn named(&self, schema: Option<&String>, name: &str) -> Option<&TableSchema> {
        let schema = schema.or(self.default_schema.as_ref());
        // A server may store names in lowercase.
        let mut names = [name.to_owned(), name.to_lowercase()].into_iter();
        names.find_map(|name| self.by_name.get(&(schema.cloned(), name)))
    }
}

/// Returns the target-only columns of the `stored` table, except generated ones.
pub(crate) fn unwritten_columns(table: &TablePlan, stored: &TableSchema) -> Vec<Column> {
    let is_unwritten = |column: &&Column| {
        !table
            .written()
            .any(|written| written.name.eq_ignore_ascii_case(&column.name))
    };
    stored
        .copied_columns()
        .filter(is_unwritten)
        .cloned()
        .collect()
}
