//! Decides whether a table swap leaves its catch-up to the next CDC task.
//!
//! The catch-up has no bypass. If a table is being altered, or trails the bypass afterwards, all tables
//! would therefore wait for it.

use std::collections::BTreeMap;

use common::base::id::TableNo;
use common::plan::TablePlan;
use common::schema::TableSchema;
use common::schema::table_hierarchy::direct_parent_names;
use connector_base::Result;

use crate::runtime::work_unit_context::TaskContext;
use crate::task::cdc::apply::bypass_progress::BypassProgress;
use crate::task::cdc::apply::target_session::hold_fence;
use crate::task::cdc::schema_change::state::SchemaState;

/// Returns whether some tables wait for an alteration, and the swap of the `reloaded` ones needs none of
/// their new definitions.
pub(super) async fn can_swap_ahead(
    ctx: &TaskContext,
    reloaded: &BTreeMap<TableNo, TablePlan>,
) -> Result<bool> {
    // A mirror creates the source's current views after the swap, whichever tables they read.
    if ctx.job.spec.mirrors_schema() || !ctx.plan()?.supports_bypass(&ctx.job.spec) {
        return Ok(false);
    }
    let (_, stored, checkpoint) = hold_fence(ctx).await?;
    let checkpoint = checkpoint.unwrap_or_default();
    let plan = ctx.altered_plan(&checkpoint.altered).await?;
    let mut intent = SchemaState::parse(&stored.lanes)?.intent;
    intent.retain(|_, adoption| adoption.alteration.is_some());
    let mut trailing = BypassProgress::resume(&stored, &checkpoint.position)?.waiting;
    if intent.is_empty() && trailing.is_empty() {
        return Ok(false);
    }
    trailing.retain(|no, _| !checkpoint.apart.aside.contains_key(no));
    let old = trailing.keys().chain(intent.keys());
    let old = old.filter_map(|no| Some((no, plan.tables.get(no.0 as usize)?)));
    let new = intent.iter().map(|(no, adoption)| (no, &adoption.plan));
    let waiting = old.chain(new).filter(|(no, _)| !reloaded.contains_key(no));
    let waiting = Vec::from_iter(waiting.map(|(_, table)| &table.source));

    let swapped = Vec::from_iter(reloaded.values().map(|table| &table.source));
    let all = waiting.iter().chain(&swapped).copied();
    let parents = direct_parent_names(plan.source.engine, all);
    let depends_on = |table: &TableSchema, other: &TableSchema| {
        let above = parents.get(&table.full_name());
        above.is_some_and(|above| above.contains(&other.full_name()))
            || (table.member.is_some() && other.member.is_some())
            || table
                .foreign_keys
                .iter()
                .any(|key| key.parent() == other.place())
    };
    Ok(!swapped.iter().any(|table| {
        let mut others = waiting.iter();
        others.any(|other| depends_on(table, other) || depends_on(other, table))
    }))
}
