//! Lists what only the new side of a switch has, and reverse replication must therefore exclude.

use std::collections::BTreeSet;

use common::cutover::block_scope::table_on_side;
use common::cutover::translated_schema::can_translate_schema;
use common::cutover::{CutoverTask, UnrelatedObjects, reverse_replication_plan};
use common::plan::naming;
use common::schema::TableSchema;
use connector_base::Result;

use super::endpoint::CutoverEndpoint;
use super::prechecks;
use crate::runtime::work_unit_context::TaskContext;
use crate::task::schema::retained_tables;

pub(super) async fn list(
    ctx: &TaskContext,
    step: &CutoverTask,
    old: &CutoverEndpoint,
    new: &CutoverEndpoint,
) -> Result<UnrelatedObjects> {
    let (spec, plan) = (&ctx.job.spec, ctx.plan()?);
    let databases = unrelated_databases(ctx, old, new).await?;
    let mut unrelated = UnrelatedObjects::default();
    if reverse_replication_plan::can_mirror_schema(spec, plan) || can_translate_schema(spec, plan) {
        let (from, to) = (plan.source.engine, plan.target.engine);
        let mut tables =
            naming::selectable_tables(new.connector.source_tables(spec).await?, from, to);
        tables.retain(|table| table.schema.iter().all(|name| !databases.contains(name)));
        let mut chosen = spec.choose(if step.to.is_source() { from } else { to }, &tables);
        for name in new.work.tables.iter().map(TableSchema::full_name) {
            chosen.remove(&name);
        }
        let dropped = step
            .dropped
            .iter()
            .filter_map(|no| plan.tables.get(no.0 as usize));
        let dropped =
            BTreeSet::from_iter(dropped.map(|table| table_on_side(table, step.to).full_name()));
        let retained = &dropped & &chosen;
        if prechecks::needs_reverse(ctx, step) {
            for table in tables
                .iter()
                .filter(|table| retained.contains(&table.full_name()))
            {
                let recorded = retained_tables::record(&*new.connector, table).await?;
                unrelated.retained_tables.extend(recorded);
            }
        }
        unrelated.tables.extend(chosen);
    }
    if prechecks::needs_reverse(ctx, step) {
        unrelated.columns = prechecks::find_target_only_columns(old, new).await?;
    }
    Ok(UnrelatedObjects {
        databases,
        ..unrelated
    })
}

/// If databases are the job's schemas, returns those that only the new side has.
async fn unrelated_databases(
    ctx: &TaskContext,
    old: &CutoverEndpoint,
    new: &CutoverEndpoint,
) -> Result<Vec<String>> {
    let Some(selection) = ctx.job.spec.source.databases() else {
        return Ok(Vec::new());
    };
    let mut names = new.connector.database_server()?.list_databases().await?;
    let moved = old.connector.database_server()?.list_databases().await?;
    names.retain(|name| selection.selects(name) && !moved.contains(name));
    Ok(names)
}
