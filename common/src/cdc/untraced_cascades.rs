//! Finds the tables that unlogged foreign key cascades can change without the job noticing.
//!
//! A cascade is either reproduced exactly, or the tables that it reaches are synced when writes stop.
//! They are *untraced* if only some cascades are lost, as from a parent that is not replicated, and
//! their logged changes are still applied. They are *deferred* if the key cannot be reproduced at
//! all, or once a logged change conflicts with a row that a cascade should have changed.

use std::collections::BTreeSet;

use super::foreign_key_cascade::{Cascade, Cascades, cascading_clause, unsupported_cascade_reason};
use crate::base::id::TableNo;
use crate::plan::Plan;
use crate::plan::foreign_keys::ParentSet;
use crate::schema::ForeignKey;
use crate::schema::log_gap::LogGap;
use crate::spec::job::{FollowMode, JobSpec};

impl Plan {
    fn reproduces(&self, spec: &JobSpec, key: &Cascade) -> bool {
        let (parent, child) = (&self.table(key.parent).source, self.table(key.child));
        unsupported_cascade_reason(spec, std::slice::from_ref(parent), &child.source, &key.key)
            .is_none()
            && (!child.has_filter() || child.target_predicate(self.target.engine).is_some())
    }

    /// Defers the children of the keys that cannot be reproduced, the `conflicting` tables, and the
    /// descendants of both.
    pub fn defer_cascades(&mut self, spec: &JobSpec, conflicting: &BTreeSet<TableNo>) {
        if self.strategy.untraced_children.is_none() || self.follow == FollowMode::Off {
            return;
        }
        if self.target.archive.is_some() {
            // An archive cannot be synced, so each backup of a chain copies these tables.
            let names = self.strategy.untraced_children.iter().flatten();
            let gaps = names.map(|name| (name.clone(), LogGap::Cascades));
            return self.strategy.assigned_log_gaps.extend(gaps);
        }
        let (cascades, mut reached) = (Cascades::of(&self.tables), BTreeSet::new());
        let exact = cascades
            .keys()
            .iter()
            .filter(|key| self.reproduces(spec, key));
        let exact = BTreeSet::from_iter(exact.map(|key| (key.child, &key.key.name)));
        let planned = ParentSet::of(self.tables.iter().map(|table| &table.source));
        for (no, table) in (0u32..).map(TableNo).zip(&self.tables) {
            let is_lost = |key: &ForeignKey| {
                cascading_clause(key).is_some()
                    && planned.has_parent_of(key)
                    && !exact.contains(&(no, &key.name))
            };
            if conflicting.contains(&no) || table.source.foreign_keys.iter().any(is_lost) {
                cascades.reach(no, &mut reached);
            }
        }
        for name in self.source_names(reached) {
            self.strategy
                .assigned_log_gaps
                .entry(name)
                .or_insert(LogGap::Cascades);
        }
    }

    /// Has a merge without shards copy parents before their children. A child's copy then lacks a
    /// cascade only if the copies of all its ancestors do, so the replay leaves no orphans.
    pub(crate) fn order_cascading_copies(&mut self, spec: &JobSpec) {
        let replays = self.strategy.untraced_children.is_some() && self.follow != FollowMode::Off;
        if !replays || !spec.is_merged_without_shards() {
            return;
        }
        let cascades = Cascades::of(&self.tables);
        for key in cascades.keys().iter().filter(|key| key.parent != key.child) {
            let parents = self.strategy.copied_after.entry(key.child).or_default();
            parents.insert(key.parent);
        }
    }

    /// Returns whether `spec` excludes such a parent but not its child, which the merge cannot sync.
    pub fn loses_merged_cascades(&self, spec: &JobSpec) -> bool {
        let is_excluded = |no: &TableNo| spec.excludes(&self.table(*no).source.full_name());
        let mut children = self.strategy.copied_after.iter();
        children.any(|(child, parents)| !is_excluded(child) && parents.iter().any(is_excluded))
    }

    /// Returns the tables that a cascade can reach along a path that the job cannot follow.
    pub fn untraced_tables(&self) -> BTreeSet<TableNo> {
        let mut reached = BTreeSet::new();
        let (Some(named), None) = (&self.strategy.untraced_children, &self.target.archive) else {
            return reached;
        };
        let cascades = Cascades::of(&self.tables);
        for (no, table) in (0u32..).map(TableNo).zip(&self.tables) {
            if named.contains(&table.source.full_name()) {
                cascades.reach(no, &mut reached);
            }
        }
        let children = BTreeSet::from_iter(cascades.keys().iter().map(|key| key.child));
        for key in cascades.keys() {
            let is_filtered = children.contains(&key.parent) && self.table(key.parent).has_filter();
            if is_filtered || self.is_deferred(key.parent) {
                cascades.reach(key.child, &mut reached);
            }
        }
        reached
    }
}
