//! Divides the tables of a sync into parts, and runs them in rounds until the target accepts all.
//!
//! Invariant: no worker can still write a part when the replay starts. Each part has its own fence
//! row, which its next owner raises or, if it has none, the next `Start` or `Seal` task.

use std::collections::{BTreeMap, BTreeSet};

use crate::state::{Job, Phase, ResyncStep};
use common::base::error_code::{Code, Failure};
use common::base::id::TableNo;
use common::cdc::StaleCause;
use common::protocol::job_context::RewriteStage;
use common::protocol::lease::Epoch;
use common::protocol::recovery_task::{ResyncPart, ResyncTask, RewrittenRows};
use common::protocol::table_sync::SyncMode;
use common::protocol::task::TaskKind;
use common::schema::KeyRange;
use common::schema::RangeKey;
use common::spec::job::JobPurpose;
use common::verify::TableRange;

/// Lane 0 applies changes and lane 1 spools them.
const FIRST_LANE: u32 = 2;
/// The number of times that a rejected part is tried, each time after all other parts.
const ROUNDS_MAX: u32 = 3;

impl Job {
    /// Returns the parts of replicated tables that are not repaired yet.
    pub(crate) fn pending_resync_parts(&self) -> impl Iterator<Item = &ResyncPart> {
        let parts = self
            .syncs
            .running()
            .into_iter()
            .flat_map(|sync| sync.pending.values());
        parts.filter(|part| self.is_syncing(part.table))
    }

    fn is_syncing(&self, table: TableNo) -> bool {
        !self.tables.is_skipped(table) && self.sync_cause(table).is_some()
    }

    /// Returns the lanes of the parts that were assigned to a worker but never finished, in order.
    pub(super) fn abandoned_lanes(&self) -> Vec<u32> {
        let is_pending = |lane: &u32| {
            self.syncs
                .latest
                .iter()
                .any(|resync| resync.pending.contains_key(lane))
        };
        let assigned = self
            .units
            .task_list()
            .iter()
            .filter(|task| task.epoch > Epoch(0));
        let parts = assigned
            .flat_map(|task| task.kind.members())
            .filter_map(TaskKind::resync_part);
        let mut lanes: Vec<u32> = parts.map(|part| part.lane).filter(is_pending).collect();
        lanes.sort_unstable();
        lanes.dedup();
        lanes
    }

    pub(super) fn has_unique_indexes(&self) -> bool {
        self.phase() != Phase::Copying || !self.spec.makes_tables()
    }

    /// Returns the ranges to which the sync restricts the tables whose cause is `Requested`.
    pub(crate) fn requested_ranges(&self) -> &[TableRange] {
        let request = self.syncs.running().and_then(|sync| sync.request.as_ref());
        match (&self.spec.purpose, request) {
            (JobPurpose::Repair(options), _) => options.ranges.as_slice(),
            (_, Some(request)) => request.ranges.as_slice(),
            _ => &[],
        }
    }

    pub(super) fn plan_sync_parts(&mut self) {
        let plan = self.plan.clone().expect("a sync follows planning");
        let scope = self.sync_context().unwrap_or_default();
        let mut requested: BTreeMap<&str, Vec<&TableRange>> = BTreeMap::new();
        let listed = self.requested_ranges().to_vec();
        for range in &listed {
            requested
                .entry(range.table.as_str())
                .or_default()
                .push(range);
        }
        for (no, table) in (0u32..).map(TableNo).zip(&plan.tables) {
            if !self.is_syncing(no) {
                continue;
            }
            let (name, is_keyless) = (table.source.full_name(), table.change_key().is_empty());
            let ranges = requested.get(name.as_str()).filter(|all| {
                scope.cause(no) == Some(StaleCause::Requested)
                    && (!is_keyless || scope.mode == SyncMode::NoReplay)
                    && all.iter().all(|request| {
                        !request.key.columns.is_empty() && !request.ranges.is_empty()
                    })
            });
            if let Some(ranges) = ranges {
                for TableRange { key, ranges, .. } in ranges {
                    for range in ranges {
                        self.add_pending_part(no, Some((key.clone(), range.clone())));
                    }
                }
            } else {
                self.add_pending_part(no, None);
            }
        }
        self.resync_mut().step = ResyncStep::Repairing;
    }

    pub(super) fn add_pending_part(
        &mut self,
        table: TableNo,
        range: Option<(RangeKey, KeyRange)>,
    ) -> ResyncPart {
        let resync = self.resync_mut();
        let part = ResyncPart {
            table,
            lane: FIRST_LANE + resync.lanes,
            range,
            rejections: 0,
            displaces: false,
            is_new: false,
        };
        resync.lanes += 1;
        resync.pending.insert(part.lane, part.clone());
        part
    }

    /// Before their last round, replaces the rejected parts of a table by one part for the whole
    /// table, in which rows of different ranges can exchange unique values in one transaction.
    fn merge_rejected_parts(&mut self) {
        let parts: Vec<ResyncPart> = self.pending_resync_parts().cloned().collect();
        let mut tables: BTreeSet<TableNo> = parts.iter().map(|part| part.table).collect();
        for part in &parts {
            if part.range.is_none() || part.rejections + 1 < ROUNDS_MAX {
                tables.remove(&part.table);
            }
        }
        for part in parts.iter().filter(|part| tables.contains(&part.table)) {
            self.resync_mut().pending.remove(&part.lane);
            self.syncs.rewrite.forget_part(part.lane);
        }
        for table in tables {
            let mut whole = self.add_pending_part(table, None);
            whole.rejections = ROUNDS_MAX - 1;
            self.resync_mut().pending.insert(whole.lane, whole);
        }
    }

    /// Adds a task for each pending part of a replicated table. Returns false if there is none.
    pub(super) fn add_repair_round(&mut self) -> bool {
        if self.rewrite_stage() == RewriteStage::Approved {
            self.merge_rejected_parts();
        }
        let parts: Vec<ResyncPart> = self.pending_resync_parts().cloned().collect();
        if parts.is_empty() {
            return false;
        }
        let writes = self.rewrite_stage() != RewriteStage::Comparing;
        self.resync_mut().may_have_written |= writes;
        let may_displace =
            self.has_unique_indexes() && self.syncs.mode() != Some(SyncMode::NoReplay);
        // A part that has not run may hold stale rows. The replay would not restore their repaired
        // versions if a slow worker displaced those instead.
        let unrepaired = parts.iter().filter(|part| part.rejections == 0);
        let unrepaired: BTreeSet<TableNo> = unrepaired.map(|part| part.table).collect();
        let assigned = self.abandoned_lanes();
        for mut part in parts {
            part.displaces = may_displace && !unrepaired.contains(&part.table);
            part.is_new = assigned.binary_search(&part.lane).is_err();
            self.add_resync_task(ResyncTask::Repair(part));
        }
        true
    }

    /// Leaves a rejected part to the next round, and returns whether it did. Another part may still
    /// hold one of its unique values.
    pub(crate) fn defer_rejected_part(&mut self, kind: &TaskKind, failure: &Failure) -> bool {
        let is_rejection = matches!(failure.code, Code::TargetRejected | Code::ReplayMismatch);
        let Some(lane) = kind
            .resync_part()
            .filter(|_| is_rejection)
            .map(|part| part.lane)
        else {
            return false;
        };
        self.resync_mut()
            .pending
            .get_mut(&lane)
            .is_some_and(|part| {
                part.rejections += 1;
                part.rejections < ROUNDS_MAX
            })
    }

    pub(super) fn record_repaired_part(
        &mut self,
        part: &ResyncPart,
        rows: RewrittenRows,
        snapshot: Option<String>,
    ) {
        let sync = self.resync_mut();
        sync.pending.remove(&part.lane);
        sync.parts_done += 1;
        sync.snapshots
            .extend(snapshot.map(|snapshot| (part.table, snapshot)));
        sync.rows += rows;
        if let Some(findings) = self.kind.findings_mut() {
            findings.record_repaired_rows(part.table, rows);
        }
        if self
            .syncs
            .queue
            .outcome
            .iter()
            .any(|outcome| !outcome.is_finished)
        {
            *self.syncs.queue.repaired.entry(part.table).or_default() += rows;
        }
    }
}
