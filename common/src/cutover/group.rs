//! Decides how the members of a split or merge divide the database that they share.
//!
//! Each member writes only the rows of its shard there, and only the primary writes reference tables.

use super::{Side, WriteBlockMethod};
use crate::plan::{Plan, TablePlan};
use crate::spec::group::{GroupKind, GroupMember};
use crate::spec::job::JobSpec;

impl GroupMember {
    /// Returns the side on which all members have the same database.
    pub fn shared_side(&self) -> Option<Side> {
        match self.kind {
            GroupKind::Server(_) => None,
            GroupKind::Split(_) => Some(Side::Source),
            GroupKind::Merge(_) => Some(Side::Target),
        }
    }

    /// Returns whether every row belongs to one known member, so that the group owns whole tables.
    pub fn has_shards(&self) -> bool {
        self.shard_map().is_some_and(|map| map.method.is_some())
    }

    /// Returns whether the primary has the same tables on `side`, and acts on them for this member.
    pub fn leaves_to_primary(&self, side: Side) -> bool {
        !self.is_primary() && side.is_source() && self.shared_side() == Some(side)
    }

    /// Returns whether the primary's write block on `side` also covers this member.
    pub fn delegates_write_block(&self, spec: &JobSpec, side: Side) -> bool {
        // An engine without schemas can make only its whole server read-only.
        let blocks_server = matches!(self.kind, GroupKind::Server(_))
            && spec.cutover.stop == WriteBlockMethod::ReadOnly
            && spec
                .source
                .engine()
                .is_some_and(|engine| !engine.facts().has_schemas);
        self.leaves_to_primary(side) || (blocks_server && side.is_source() && !self.is_primary())
    }

    /// Returns the series of keys that the target of a split's member generates.
    pub fn key_series(&self) -> Option<KeySeries> {
        let (offset, shards) = (self.index as u64 + 1, self.members.len() as u64);
        (self.shared_side() == Some(Side::Source) && shards > 1)
            .then_some(KeySeries { offset, shards })
    }
}

impl Plan {
    /// Returns whether the job replicates a shard into the database that its siblings also write.
    pub fn merges_shard(&self, spec: &JobSpec) -> bool {
        let feeds = spec.fed_side();
        let mut group = self.strategy.group.iter();
        spec.moves_rows()
            && group.any(|group| group.has_shards() && group.shared_side() == Some(feeds))
    }

    /// Returns the CEL condition for all rows of a source table, if the source is a shard.
    pub fn placement_filter(&self, spec: &JobSpec, table: &TablePlan) -> Option<String> {
        let group = self
            .strategy
            .group
            .as_ref()
            .filter(|_| !spec.fills_shard())?;
        let filter = table.rule.as_ref()?.filter.as_ref()?;
        if !spec.is_sharded() {
            return self.merges_shard(spec).then(|| filter.clone());
        }
        // A merge may omit rows on purpose, by a filter that is combined with the shard's.
        table.shard_condition(group).map(|(condition, _)| condition)
    }
}

/// One shard's part of each sequence: the value number `offset` of every `shards` values.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeySeries {
    /// Starts at 1.
    pub offset: u64,
    pub shards: u64,
}
