//! Makes the foreign keys of one table, after every table has its rows and indexes.

use common::id::TableNo;
use common::plan::TablePlan;
use common::schema::{ForeignKey, TableSchema};
use common::task::{TaskKind, TaskResult};

use crate::connector::Result;
use crate::meter::Wait;
use crate::task::catalogue;
use crate::unit::TaskContext;

pub async fn run(ctx: &TaskContext, table: TableNo) -> Result<TaskResult> {
    let (plan, left) = (ctx.plan()?, left(ctx).await?);
    let (mut tables, at) = (plan.tables.clone(), table.0 as usize);
    let mut notes = tables
        .get_mut(at)
        .map_or_else(Vec::new, |own| cut(own, &left));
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

/// The target's tables that aren't followed any more. They may never have got all their rows, nor their keys.
async fn left(ctx: &TaskContext) -> Result<Vec<&TableSchema>> {
    let aside = catalogue::followed(ctx).await?.apart.aside;
    let tables = &ctx.plan()?.tables;
    let left = aside.keys().filter_map(|no| tables.get(no.0 as usize));
    Ok(left.map(|table| &table.target).collect())
}

/// Removes the keys that refer to one of `left`, and says which.
fn cut(table: &mut TablePlan, left: &[&TableSchema]) -> Vec<String> {
    let is_to_left = |key: &mut ForeignKey| {
        let schema = &key.references_schema;
        left.iter().any(|one| {
            one.name == key.references_table && (schema.is_none() || *schema == one.schema)
        })
    };
    let name = table.target.full_name();
    let told = |key: ForeignKey| {
        format!(
            "the foreign key {} of {name} references {}, which is gone or left out: the target may lack it",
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
