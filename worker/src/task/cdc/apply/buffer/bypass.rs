//! The two sides of a [bypass](crate::task::cdc::spool::bypass): the buffer that applies changes ahead
//! of the checkpoint, and the handling of those changes when the checkpoint reaches them.

use std::collections::BTreeSet;

use common::base::id::TableNo;
use common::cdc::{
    ChangeBatch, ChangeOp, StaleCause, StartPosition, TableSuspension, UnreplicatedTables,
};
use connector_base::Result;
use connector_base::api::change_stream_and_applier::{BYPASS_LANE, is_change_skipped};

use super::{ApplyBuffer, unlogged_cascades};
use crate::runtime::work_unit_context::TaskContext;
use crate::task::cdc::apply::bypass_progress::BypassProgress;
use crate::task::cdc::apply::checkpoint::Checkpointer;
use crate::task::cdc::apply::target_session::{ApplySession, connect_lane};
use crate::task::cdc::schema_change::state::SchemaState;

impl<'a> ApplyBuffer<'a> {
    /// Takes the fence of the bypass and resumes at its position. The buffer treats the `waiting`
    /// tables as suspended, and its commits store only the progress of the bypass.
    pub(crate) async fn open_bypass(
        ctx: &'a TaskContext,
        from: &StartPosition,
        waiting: &BTreeSet<TableNo>,
    ) -> Result<Self> {
        let (applier, stored, mut checkpoint, plan) = connect_lane(ctx, BYPASS_LANE, from).await?;
        let cascades = Box::pin(unlogged_cascades(ctx, &plan.tables)).await?;
        // Strict apply needs tables whose cascades and alterations are complete.
        let mut waiting = waiting | &checkpoint.orphaned;
        waiting.extend(SchemaState::parse(&stored.lanes)?.intent.keys());
        let suspended = &mut checkpoint.apart.aside;
        waiting.extend(suspended.keys());
        let exists = |table| !suspended.get(table).is_some_and(TableSuspension::is_gone);
        let mut links = Vec::from_iter(cascades.keys());
        links.retain(|key| exists(&key.parent) && exists(&key.child));
        let mut progress = BypassProgress::resume(&stored, &checkpoint.position)?;
        progress.hold_back(waiting, &links);
        let suspension = TableSuspension::altered(String::new(), false);
        suspended.extend(progress.waiting.keys().map(|no| (*no, suspension.clone())));
        checkpoint.position.clone_from(&progress.position);

        let none = UnreplicatedTables::default();
        let resuming = Checkpointer::resume(ctx, checkpoint, from, &none, None, &stored);
        let mut checkpoints = Box::pin(resuming).await?;
        checkpoints.bypass = Some(progress);
        let session = ApplySession::new(ctx, applier, plan)?;
        let mut buffer = Self::new(ctx, true, session, checkpoints, cascades, stored)?;
        buffer.set_spooled(true);
        Ok(buffer)
    }

    /// Returns whether the bypass has applied a table's changes in the current source transaction.
    pub(super) fn is_bypassed(&self, table: TableNo) -> bool {
        let progress = self.bypass.as_ref();
        progress.is_some_and(|progress| progress.borrow().has_applied(table, self.cascades.order))
    }

    /// Adds a batch that the bypass has applied to the checkpoint. A cascade that was created meanwhile
    /// may lead to a table that the bypass has left out, which then becomes stale.
    pub(super) fn record_bypassed(&mut self, batch: &ChangeBatch) {
        let mut changed = BTreeSet::new();
        if batch.ops.iter().any(|op| *op != ChangeOp::Insert) {
            self.cascades.foreign_keys.reach(batch.table, &mut changed);
        }
        changed.insert(batch.table);
        let missed = Vec::from_iter(changed.extract_if(.., |table| !self.is_bypassed(*table)));
        let pending = &mut self.checkpoints.pending;
        pending.touched.extend(changed);
        for table in missed {
            if !is_change_skipped(&pending.since, table, self.cascades.order) {
                let detail = "a table that it references was replicated ahead of it";
                let suspension = TableSuspension::stale(StaleCause::MissedCascade, detail);
                pending.apart.aside.entry(table).or_insert(suspension);
            }
        }
        let before = pending.counts;
        batch.ops.iter().for_each(|op| pending.counts.count(*op));
        let counter = &mut self.checkpoints.counter;
        counter.add(batch.table, before, pending.counts);
    }
}
