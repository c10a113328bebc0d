//! Creates the foreign keys of one table, after all tables have their rows and indexes.

use common::engine::keys;
use common::id::TableNo;
use common::plan::{Plan, TablePlan};
use common::schema::{ForeignKey, TableSchema};
use common::task::{TaskKind, TaskResult};

use crate::connector::Result;
use crate::meter::Wait;
use crate::task::catalogue;
use crate::unit::TaskContext;

pub async fn run(ctx: &TaskContext, table: TableNo) -> Result<TaskResult> {
    let (plan, mark) = (ctx.plan()?, catalogue::followed(ctx).await?);
    let (mut tables, at) = (plan.tables.clone(), table.0 as usize);
    let mut notes = Vec::new();
    if let Some(own) = tables.get_mut(at) {
        // Suspended tables may lack rows or keys, so they cannot be referenced.
        notes = cut(own, &at_target(plan, mark.apart.aside.keys()));
        let altered = at_target(plan, mark.altered.keys());
        notes.extend(cut_unfit(&mut own.target, &altered, plan));
    }
    let own = tables.get(at).cloned();
    ctx.define_with(
        TaskKind::ForeignKeys { table },
        tables,
        plan.objects.clone(),
    )
    .await?;
    if let Some(own) = &own {
        let target = ctx.target()?;
        let asking = target.writable()?.broken_keys(own);
        notes.extend(ctx.meter.timed(Wait::Target, asking).await?);
    }
    Ok(if notes.is_empty() {
        TaskResult::Done
    } else {
        TaskResult::Noted(notes)
    })
}

fn at_target<'a, 'b>(
    plan: &'a Plan,
    tables: impl Iterator<Item = &'b TableNo>,
) -> Vec<&'a TableSchema> {
    let planned = tables.filter_map(|no| plan.tables.get(no.0 as usize));
    planned.map(|table| &table.target).collect()
}

fn refers(key: &ForeignKey, table: &TableSchema) -> bool {
    let schema = &key.references_schema;
    table.name == key.references_table && (schema.is_none() || *schema == table.schema)
}

/// Removes the foreign keys that the target engine cannot create because their parent table was
/// altered, as a new plan would. Returns a note for each.
fn cut_unfit(table: &mut TableSchema, altered: &[&TableSchema], plan: &Plan) -> Vec<String> {
    let (mut notes, to) = (Vec::new(), plan.target.engine);
    if plan.source.engine == to || plan.target.archive.is_some() {
        return notes;
    }
    for key in std::mem::take(&mut table.foreign_keys) {
        let parent = altered.iter().find(|one| refers(&key, one));
        match parent.and_then(|parent| keys::obstacle(&key, table, parent, to)) {
            Some(why) => notes.push(keys::not_made(&key, table, &why)),
            None => table.foreign_keys.push(key),
        }
    }
    notes
}

/// Removes the foreign keys that reference one of the given suspended tables. Returns a note for
/// each.
fn cut(table: &mut TablePlan, left: &[&TableSchema]) -> Vec<String> {
    let is_to_left = |key: &mut ForeignKey| left.iter().any(|one| refers(key, one));
    let name = table.target.full_name();
    let told = |key: ForeignKey| {
        format!(
            "foreign key {} of {name} references {}, which was dropped or is no longer \
             replicated: the foreign key may be missing on the target",
            key.name, key.references_table
        )
    };
    table
        .target
        .foreign_keys
        .extract_if(.., is_to_left)
        .map(told)
        .collect()
}
