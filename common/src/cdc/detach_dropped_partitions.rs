//! Finds table partitions and child tables that were dropped or renamed on the source during CDC.
//! The target keeps their rows but detaches them from the parent table, so that the parent matches
//! the source and a new partition can reuse the bounds.

use super::UnreplicatedTables;
use crate::base::id::TableNo;
use crate::plan::TablePlan;
use crate::schema::Engine;
use crate::schema::table_hierarchy::TableHierarchy;
use crate::spec::job::JobSpec;

/// Returns the tables to detach from their parents on the target. Returns none for archives, for
/// target tables that may hold rows from other sources, and for reverse replication of a fixed
/// list of tables.
pub fn partitions_to_detach(
    spec: &JobSpec,
    target: Engine,
    tables: &[TablePlan],
    unreplicated: &UnreplicatedTables,
) -> Vec<TableNo> {
    let is_dropped = |at: &usize| {
        unreplicated
            .aside
            .get(&TableNo(*at as u32))
            .is_some_and(|suspended| suspended.is_gone())
    };
    let mut dropped: Vec<usize> = (0..tables.len()).filter(is_dropped).collect();
    if dropped.is_empty()
        || spec.shares_tables()
        || spec.has_fixed_tables()
        || spec.target.is_archive()
    {
        return Vec::new();
    }
    let hierarchy = TableHierarchy::new(target, tables.iter().map(|table| &table.target));
    // An excluded partition is still attached on the source, and a hierarchy that was dropped
    // entirely is kept intact.
    dropped.retain(|at| {
        let has_parent = hierarchy.above(*at).any(|parent| !is_dropped(&parent));
        has_parent
            && (spec.fills_shard() || !tables[*at].has_filter())
            && !spec.excludes(&tables[*at].source.full_name())
    });
    dropped.into_iter().map(|at| TableNo(at as u32)).collect()
}
