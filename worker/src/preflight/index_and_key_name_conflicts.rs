//! Detects planned index and foreign key names that other tables on the target already use.
//!
//! Indexes and foreign keys are created after the copy, so a conflict would otherwise appear only
//! after all rows were copied.

use std::collections::{BTreeMap, BTreeSet};

use common::base::error_code::Code;
use common::plan::naming;
use common::plan::preflight_result::{Check, CheckScope};
use common::schema::{
    Catalog, EndpointFacts, ForeignKey, InspectedTable, KeySample, TableRef, TableSchema,
};
use common::spec::job::{JobSpec, TargetMode};
use common::verify::schema_drift_and_failures;
use connector_base::shared::preflight::check_result_builders::format_name_list;
use connector_base::{Connector, NotVisible, Role};

const NAME: &str = "names";

/// Checks the planned index and foreign key names for conflicts. `existing` lists all tables of the
/// target.
///
/// Returns `None` if the job creates no tables, if the target has no other tables, or if planning
/// fails, which is reported elsewhere.
pub(super) async fn check(
    target: &dyn Connector,
    spec: &JobSpec,
    (tables, existing): (&[TableSchema], &[TableRef]),
    (from, to): (&EndpointFacts, &EndpointFacts),
) -> Option<Check> {
    let loads = spec.is_initial_copy();
    let named = |table| naming::target_table_ref(spec, table, from.engine, to.engine).to_string();
    let own: BTreeSet<String> = tables.iter().map(named).collect();
    let existing: BTreeSet<String> = existing.iter().map(TableRef::to_string).collect();
    // A job that keeps the target's tables still creates the missing ones. A server may store names
    // in lowercase.
    let is_created = |name: &String| {
        spec.makes_tables() || !(existing.contains(name) || existing.contains(&name.to_lowercase()))
    };
    let (creates, is_alone) = (
        loads && own.iter().any(is_created),
        existing.is_subset(&own),
    );
    if !creates || spec.target.is_archive() || is_alone {
        return None;
    }
    let mut others = match target.inspect(Role::Source, spec).await {
        Ok(inspection) => inspection.tables,
        Err(error) => {
            let subject = format!("the definitions of other tables ({})", error.failure.what);
            let unknown = NotVisible::new(
                subject,
                "-- grant the target account SELECT on the other tables of the target",
            );
            let impact = "a duplicate index or foreign key name is found only after the copy";
            return Some(unknown.warning(NAME, CheckScope::Target, impact));
        }
    };
    others.retain(|table| !own.contains(&table.full_name()));
    let plan = schema_drift_and_failures::replan(build_catalog(tables, (from, to)), spec).ok()?;
    let planned = plan.tables.iter().map(|table| &table.target);
    let created = planned.filter(|table| is_created(&table.full_name()));
    let (found, mut holders) = find_conflicts(created, &others, to);
    if found.is_empty() {
        return Some(Check::passed(
            NAME,
            CheckScope::Target,
            "no index or foreign key name conflicts with other tables on the target",
        ));
    }
    let check = conflict_failure(&found);
    if spec.target_mode != TargetMode::Recreate || spec.include.is_empty() {
        return Some(check);
    }
    // A table that was renamed on the source keeps its index and key names, which then conflict
    // with its older copy on the target.
    add_referencing_tables(&mut holders, &others);
    holders.extend(tables.iter().map(TableSchema::full_name));
    let together =
        schema_drift_and_failures::recopy_remedy(&Vec::from_iter(holders).join(","), spec, false);
    Some(check.fix(format!(
        "-- or, if the conflicting tables are older copies of source tables, {together}"
    )))
}

/// Returns a description of each conflict, and the tables among `others` that hold the names.
fn find_conflicts<'a>(
    created: impl Iterator<Item = &'a TableSchema>,
    others: &[TableSchema],
    to: &EndpointFacts,
) -> (Vec<String>, BTreeSet<String>) {
    let dialect = to.engine.dialect();
    let mut taken = BTreeMap::new();
    for other in others {
        for part in dialect.shared_names(other, &to.version) {
            taken.insert((&other.schema, part), other.full_name());
        }
    }
    let (mut found, mut holders) = (Vec::new(), BTreeSet::new());
    for table in created {
        for (kind, name) in dialect.shared_names(table, &to.version) {
            if let Some(other) = taken.get(&(&table.schema, (kind, name.clone()))) {
                let table = table.full_name();
                holders.insert(other.clone());
                found.push(format!(
                    "table {table} needs the {kind} name {name}, which table {other} already uses"
                ));
            }
        }
    }
    (found, holders)
}

/// Builds the failed check from the descriptions of the conflicts.
fn conflict_failure(conflicts: &[String]) -> Check {
    let check = Check::failed(
        NAME,
        CheckScope::Target,
        Code::TargetNotEmpty,
        format_name_list(conflicts),
    );
    let check = check.means(
        "these names must be unique within a schema, so the job would fail after copying \
             all rows",
    );
    check.fix(
        "-- rename the conflicting indexes or foreign keys on the target, or copy to a \
         different database or schema",
    )
}

/// Adds to `names` all tables that reference them, directly or indirectly. A table cannot be
/// dropped without the tables that reference it.
fn add_referencing_tables(names: &mut BTreeSet<String>, tables: &[TableSchema]) {
    let mut next: Vec<&TableSchema> = tables
        .iter()
        .filter(|table| names.contains(&table.full_name()))
        .collect();
    while let Some(parent) = next.pop() {
        let refers = |key: &ForeignKey| {
            key.references_table == parent.name && key.references_schema == parent.schema
        };
        let children = tables
            .iter()
            .filter(|table| table.foreign_keys.iter().any(refers));
        next.extend(children.filter(|child| names.insert(child.full_name())));
    }
}

fn build_catalog(tables: &[TableSchema], (from, to): (&EndpointFacts, &EndpointFacts)) -> Catalog {
    let unsplit = |schema: &TableSchema| InspectedTable {
        schema: schema.clone(),
        key: KeySample::default(),
    };
    Catalog {
        source: from.clone(),
        target: to.clone(),
        tables: tables.iter().map(unsplit).collect(),
        objects: Vec::new(),
        mark: None,
        log: None,
        there: None,
        notes: Vec::new(),
        servers: None,
        findings: Default::default(),
    }
}
