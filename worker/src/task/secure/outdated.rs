//! Finds tables that were altered between planning and the CDC start position. The change log does
//! not cover that period, so the source's catalog is read again.

use std::collections::{BTreeMap, BTreeSet};

use common::id::TableNo;
use common::mapping;
use common::schema::{Column, TableSchema};

use crate::connector::{Connector, Result, Role};
use crate::task::altered;
use crate::unit::TaskContext;

/// Returns the planned tables whose source definitions have changed. If the job cannot recreate its
/// tables, a changed column type is an error instead, and final verification reports other
/// differences.
pub async fn tables(ctx: &TaskContext, source: &dyn Connector) -> Result<BTreeSet<TableNo>> {
    let (plan, spec) = (ctx.plan()?, &ctx.job.spec);
    if spec.reverse.is_some() {
        return Ok(BTreeSet::new());
    }
    let seen = source.inspect(Role::Source, spec).await?.tables;
    if !spec.makes_tables() || spec.target.is_archive() {
        return altered::refuse_retyped(ctx, &seen).map(|()| BTreeSet::new());
    }
    let named = seen.into_iter().map(|table| (table.full_name(), table));
    let mut present: BTreeMap<String, TableSchema> = named.collect();
    let mut outdated = BTreeSet::new();
    for (no, planned) in (0u32..).map(TableNo).zip(&plan.tables) {
        // A dropped table is reported by the work unit that tries to read it.
        let Some(mut now) = present.remove(&planned.source.full_name()) else {
            continue;
        };
        mapping::as_read(&mut now, spec, plan.source.engine, plan.target.engine);
        if !still_holds(&planned.source, &now) {
            outdated.insert(no);
        }
    }
    Ok(outdated)
}

/// Returns whether the table still has its planned columns, keys and constraints. Keys added since
/// planning are handled like keys added during CDC.
fn still_holds(planned: &TableSchema, now: &TableSchema) -> bool {
    let mut columns = planned.columns.iter().zip(&now.columns);
    let mut keys = planned.foreign_keys.iter();
    planned.columns.len() == now.columns.len()
        && columns.all(|(one, two)| is_declared_alike(one, two))
        && planned.primary_key == now.primary_key
        && planned.native_key == now.native_key
        && planned.checks == now.checks
        && planned.indexes.iter().all(|one| now.indexes.contains(one))
        && keys.all(|key| now.foreign_keys.iter().any(|one| one.name == key.name))
}

/// Returns whether two columns have the same declaration. Ignores the canonical type, which may be
/// inferred from values that are still changing.
fn is_declared_alike(one: &Column, two: &Column) -> bool {
    one.name == two.name
        && one.native_type == two.native_type
        && one.nullable == two.nullable
        && one.auto_increment == two.auto_increment
        && one.collation == two.collation
        && one.generated == two.generated
}
