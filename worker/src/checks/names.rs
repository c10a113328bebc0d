//! Names of indexes and foreign keys that other tables at the target have. Both are made when all rows are there: too
//! late to learn of it.

use std::collections::{BTreeMap, BTreeSet};

use common::check::{Check, End};
use common::code::Code;
use common::job::JobSpec;
use common::naming;
use common::schema::{Catalog, EndpointFacts, InspectedTable, KeySample, TableRef, TableSchema};
use common::verify::since;

use crate::connector::{Connector, Role, listed};

const NAME: &str = "names";

/// `there` are the target's tables. None: the job makes none, has the target to itself, or can't be planned, of which
/// others tell.
pub async fn check(
    target: &dyn Connector,
    spec: &JobSpec,
    (tables, there): (&[TableSchema], &[TableRef]),
    (from, to): (&EndpointFacts, &EndpointFacts),
) -> Option<Check> {
    let makes = spec.purpose.is_migration() && spec.reload.is_none() && spec.makes_tables();
    let named = |table| naming::target(spec, table, from.engine, to.engine).to_string();
    let own: BTreeSet<String> = tables.iter().map(named).collect();
    let is_alone = there.iter().all(|table| own.contains(&table.to_string()));
    if !makes || spec.target.is_archive() || is_alone {
        return None;
    }
    let mut others = target.inspect(Role::Source, spec).await.ok()?.tables;
    others.retain(|table| !own.contains(&table.full_name()));
    let dialect = to.engine.dialect();
    let mut taken = BTreeMap::new();
    for other in &others {
        for part in dialect.shared_names(other, &to.version) {
            taken.insert((&other.schema, part), other.full_name());
        }
    }
    let plan = since::replan(catalog(tables, (from, to)), spec).ok()?;
    let mut found = Vec::new();
    for table in plan.tables.iter().map(|table| &table.target) {
        for (kind, name) in dialect.shared_names(table, &to.version) {
            if let Some(other) = taken.get(&(&table.schema, (kind, name.clone()))) {
                let table = table.full_name();
                found.push(format!(
                    "{table} is to get the {kind} {name}, and {other} has one of that name"
                ));
            }
        }
    }
    if found.is_empty() {
        return Some(Check::passed(
            NAME,
            End::Target,
            "other tables have no name that the job's need",
        ));
    }
    let check = Check::failed(NAME, End::Target, Code::TargetNotEmpty, listed(&found));
    let check =
        check.means("a schema has such a name once: the job would stop when all rows are copied");
    Some(check.fix(
        "-- give those of the other tables other names, or copy to another database or schema",
    ))
}

fn catalog(tables: &[TableSchema], (from, to): (&EndpointFacts, &EndpointFacts)) -> Catalog {
    let whole = |schema: &TableSchema| InspectedTable {
        schema: schema.clone(),
        key: KeySample::default(),
    };
    Catalog {
        source: from.clone(),
        target: to.clone(),
        tables: tables.iter().map(whole).collect(),
        objects: Vec::new(),
        mark: None,
        log: None,
        there: None,
        notes: Vec::new(),
    }
}
