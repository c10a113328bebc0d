//! Lists the existing target tables that a job would drop or truncate, with their row counts.

use std::collections::BTreeSet;

use common::plan::naming;
use common::schema::{TableRef, TableSchema};
use common::spec::job::JobSpec;
use connector_base::shared::connection::secrets::Secrets;
use connector_base::{Result, Role, TargetTableState};

use super::{same_database, selected_tables};
use crate::connector;

/// Limit for counting the rows of a table. A lower bound is enough to warn the user.
const ROWS_MAX: u64 = 100_000;

/// An existing target table that the job would drop or truncate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OverwrittenTable {
    pub name: String,
    pub rows: u64,
    /// Whether counting stopped at the limit, so the table has more than `rows` rows.
    pub more: bool,
}

/// Returns the unqualified names of the target's tables. The source need not exist any longer.
pub async fn list_target_tables(spec: &JobSpec, secrets: &Secrets) -> Result<BTreeSet<String>> {
    let target = connector::open(&spec.target, secrets)?;
    let tables = target.inspect(Role::Target, spec).await?.tables;
    Ok(tables.into_iter().map(|table| table.name).collect())
}

/// Returns the target tables that the job would drop or truncate, without modifying either
/// database. Fails if source and target are the same database.
pub async fn find_overwritten_tables(
    spec: &JobSpec,
    secrets: &Secrets,
) -> Result<Vec<OverwrittenTable>> {
    let source = connector::open(&spec.source, secrets)?;
    let target = connector::open(&spec.target, secrets)?;
    let at_source = source.inspect(Role::Source, spec).await?;
    let at_target = target.inspect(Role::Target, spec).await?;
    let tables = selected_tables(spec, &at_source, Some(&at_target));
    same_database::ensure_distinct(&*source, &*target, spec, &tables).await?;
    let (from, to) = (at_source.facts.engine, at_target.facts.engine);
    let all: Vec<&TableSchema> = tables.iter().collect();
    let spec = &naming::add_case_renames(spec, &all, &at_target.tables, (from, to));
    let names: Vec<TableRef> = { tables.iter() }
        .map(|table| naming::target_table_ref(spec, table, from, to))
        .collect();
    let mut overwritten = Vec::new();
    for (table, occupied) in names.iter().zip(target.writable()?.occupied(&names).await?) {
        let rows = match occupied {
            TargetTableState::Absent => continue,
            TargetTableState::Empty => 0,
            TargetTableState::HoldsRows => target.count(table, ROWS_MAX + 1).await?,
        };
        overwritten.push(OverwrittenTable {
            name: table.to_string(),
            rows: rows.min(ROWS_MAX),
            more: rows > ROWS_MAX,
        });
    }
    Ok(overwritten)
}
