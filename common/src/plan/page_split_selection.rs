//! Decides which tables are copied by page ranges: those that no key splits, and those whose key
//! ranges would read every page many times.

use super::page_ranges::PageSplit;
use super::partitioner::{TableSplit, partition_count};
use super::scope::RowScope;
use super::{Plan, TablePlan, buckets_wanted};
use crate::row::key_range::HeapLayout;
use crate::schema::{Catalog, CellForm};
use crate::spec::job::{FollowMode, JobSpec};

/// The heap layout of each table of a catalog, in table order.
pub(super) struct HeapLayouts(Vec<Option<HeapLayout>>);

impl HeapLayouts {
    pub(super) fn from_catalog(catalog: &Catalog) -> HeapLayouts {
        HeapLayouts(catalog.tables.iter().map(|table| table.key.heap).collect())
    }

    /// Replaces the split of each table that is better read by pages.
    pub(super) fn split_by_pages(self, mut plan: Plan, spec: &JobSpec, writers: u32) -> Plan {
        for (at, heap) in self.0.into_iter().enumerate() {
            let table = &plan.tables[at];
            let Some(heap) = heap.filter(|heap| prefers_pages(&plan, table, *heap, spec)) else {
                continue;
            };
            let bytes = table.source.bytes_estimate;
            let buckets = buckets_wanted(bytes, spec, writers).min(heap.pages);
            let n = partition_count(bytes, spec.partition_bytes, spec.split_bytes_min, writers);
            let file = heap
                .file
                .filter(|_| replay_corrects_moves(&plan, table, spec));
            if buckets > 1 {
                let (pages, n) = (heap.pages, n.min(buckets));
                plan.tables[at].split = TableSplit::Pages(PageSplit {
                    pages,
                    buckets,
                    n,
                    file,
                });
            }
        }
        plan
    }
}

fn prefers_pages(plan: &Plan, table: &TablePlan, heap: HeapLayout, spec: &JobSpec) -> bool {
    // Recovery from a lost snapshot or a rewrite deletes all rows of the target table.
    if spec.shares_tables() || plan.scope(spec, table).target == RowScope::Evaluated {
        return false;
    }
    // Holding a snapshot takes a connection in addition to those that read.
    if spec.parallel.max_source_connections == Some(1) && !plan.snapshot {
        return false;
    }
    if table.split == TableSplit::Whole {
        return true;
    }
    // A target that maintains the primary key during the load is faster in key order.
    let accepts_any_order = plan.target.engine.facts().keys.after_rows && spec.makes_tables();
    // Key ranges of a source that is written to need no long snapshot and resume where they stopped.
    let avoids_snapshot = plan.follow != FollowMode::Off || spec.allow_changing_source;
    heap.is_scattered
        && accepts_any_order
        && (!avoids_snapshot || replay_corrects_moves(plan, table, spec))
}

/// Returns whether rows may move between pages during the copy; see [`PageSplit::file`]. The target
/// must accept duplicate keys during the load, and equal keys there must be equal on the source.
fn replay_corrects_moves(plan: &Plan, table: &TablePlan, spec: &JobSpec) -> bool {
    let builds_key_later = spec.makes_tables()
        && plan.target.archive.is_none()
        && table.target.member.is_none()
        && table.target.native_key.is_some();
    plan.follow != FollowMode::Off
        && builds_key_later
        && table.form == CellForm::Native
        && table.shaped.is_none()
        && table.change_key() == table.source.primary_key
        && !plan
            .source
            .engine
            .dialect()
            .has_deferrable_key(&table.source)
}
