//! Finds the foreign keys that a reload drops, by reading the target's catalog before and after the
//! table swap. Keys in the job's plan are ignored, because the job creates and verifies those.

use std::collections::BTreeSet;

use common::plan::TablePlan;
use common::schema::{ForeignKey, TableSchema};
use connector_base::Result;

use crate::connector;
use crate::runtime::loaded_job::LoadedJob;
use crate::runtime::work_unit_context::TaskContext;

/// Describes the unplanned foreign keys from and to the tables that the job `reload` copied.
pub(crate) async fn find_unplanned_keys(
    ctx: &TaskContext,
    followed: &[&TablePlan],
    reload: &LoadedJob,
) -> Result<Vec<String>> {
    let tables = ctx.target()?.writable()?.schema().definitions().await?;
    let plan = super::reload_plan(reload)?;
    let staged = reload
        .spec
        .reload()
        .map(|reload| connector::staging_plan(plan, reload));
    let planned = followed
        .iter()
        .copied()
        .chain(&plan.tables)
        .chain(staged.iter().flat_map(|plan| &plan.tables));
    let planned: BTreeSet<_> = planned
        .flat_map(|table| keys(&table.target))
        .map(signature)
        .collect();
    let is_reloaded = |name: &str| {
        plan.tables
            .iter()
            .any(|table| table.target.name.eq_ignore_ascii_case(name))
    };
    let found = tables.iter().flat_map(keys).filter(|&(table, key)| {
        (is_reloaded(&table.name) || is_reloaded(&key.references_table))
            && !planned.contains(&signature((table, key)))
    });
    Ok(found.map(describe).collect())
}

/// Returns those of the given foreign keys that no longer exist on the target.
pub(crate) async fn find_dropped_keys(
    ctx: &TaskContext,
    mut at_risk: Vec<String>,
) -> Result<Vec<String>> {
    if !at_risk.is_empty() {
        let tables = ctx.target()?.writable()?.schema().definitions().await?;
        let present: BTreeSet<String> = tables.iter().flat_map(keys).map(describe).collect();
        at_risk.retain(|key| !present.contains(key));
    }
    Ok(at_risk)
}

fn keys(table: &TableSchema) -> impl Iterator<Item = (&TableSchema, &ForeignKey)> {
    table.foreign_keys.iter().map(move |key| (table, key))
}

/// Identifies a key without its name, which the target may have chosen.
fn signature((table, key): (&TableSchema, &ForeignKey)) -> [String; 3] {
    [&table.name, &key.columns.join(","), &key.references_table].map(|name| name.to_lowercase())
}

fn describe((table, key): (&TableSchema, &ForeignKey)) -> String {
    format!(
        "{} ({}) REFERENCES {} ({})",
        table.full_name(),
        key.columns.join(", "),
        key.references_table,
        key.references_columns.join(", ")
    )
}
