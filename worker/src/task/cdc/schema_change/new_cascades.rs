//! Decides whether CDC can reproduce a new unlogged cascade without a table sync, and builds the index
//! by which the target finds the child rows.

use std::slice::from_ref;

use common::base::error_code::ErrorClass;
use common::base::id::TableNo;
use common::cdc::UnreplicatedTables;
use common::cdc::foreign_key_cascade::{
    Cascade, Cascades, cascading_clause, changes_cascade, unsupported_cascade_reason,
};
use common::plan::{Plan, TablePlan};
use common::schema::ForeignKey;
use common::schema::difference::TableChange;
use common::spec::job::JobSpec;
use connector_base::Result;

use super::row_effects::ChangedTable;
use crate::runtime::work_unit_context::TaskContext;
use crate::task::schema::sync_definitions::create_keys;

/// Returns whether the table has only gained cascades that CDC can reproduce from its position on. The
/// trace has unlogged rows if an earlier change of a parent would trigger one of them.
pub(crate) fn are_reproducible(
    table: &ChangedTable<'_>,
    plan: &Plan,
    spec: &JobSpec,
    unreplicated: &UnreplicatedTables,
) -> bool {
    let child = &table.change.after.source;
    let has_parent = |key: &ForeignKey| {
        (0..).map(TableNo).zip(&plan.tables).any(|(no, parent)| {
            parent.source.place() == key.parent()
                && key
                    .references_columns
                    .iter()
                    .all(|name| parent.source.column(name).is_some())
                && parent.rule.is_none()
                && !plan.is_deferred(no)
                && unsupported_cascade_reason(spec, from_ref(&parent.source), child, key).is_none()
        })
    };
    // Older rows could violate a unique index.
    let has_index = |key: &ForeignKey| {
        child.primary_key.starts_with(&key.columns)
            || child.indexes.iter().any(|index| {
                let names = index.columns.iter().map(|column| &column.name);
                !index.unique && names.take(key.columns.len()).eq(&key.columns)
            })
    };
    let changes = table.change.source.changes.iter();
    table.traced.is_proven()
        && table.change.after.rule.is_none()
        && plan.strategy.untraced_children.is_some()
        && plan.may_rebuild(spec, table.no)
        && unreplicated.aside.values().all(|suspension| suspension.is_gone())
        && changes.filter(|change| changes_cascade(change)).all(|change| {
            matches!(change, TableChange::AddForeignKey(key) if has_parent(key) && has_index(key))
        })
}

/// Returns whether every cascading key of `table` has a parent among `cascades`.
pub(crate) fn is_fully_linked(cascades: &Cascades, no: TableNo, table: &TablePlan) -> bool {
    let keys = table.source.foreign_keys.iter();
    keys.filter_map(cascading_clause).count() == keys_of(cascades, no).count()
}

pub(crate) fn keys_of(cascades: &Cascades, child: TableNo) -> impl Iterator<Item = &Cascade> {
    cascades.keys().iter().filter(move |key| key.child == child)
}

/// Builds the missing indexes on the cascading keys of a table. Returns false if the target refuses.
pub(crate) async fn create_indexes(
    ctx: &TaskContext,
    cascades: &Cascades,
    no: TableNo,
    child: &TablePlan,
) -> Result<bool> {
    let columns = Vec::from_iter(child.rows().copied_columns());
    let leading = Vec::from_iter(keys_of(cascades, no).map(|key| &columns[key.columns[0]].name));
    let mut table = child.definitions();
    table.target.foreign_keys.clear();
    table.target.auto_increment = None;
    table.target.indexes.retain(|index| {
        !index.unique
            && index
                .columns
                .first()
                .is_some_and(|column| leading.contains(&&column.name))
    });
    match Box::pin(create_keys(ctx, vec![table])).await {
        Err(error) if error.class == ErrorClass::Permanent => Ok(false),
        created => created.map(|()| true),
    }
}
