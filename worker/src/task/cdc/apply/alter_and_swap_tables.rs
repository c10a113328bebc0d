//! Changes the replicated tables during CDC: alters, suspends and detaches tables, records new source
//! tables, and swaps in reloaded copies. The state of every table is stored in the checkpoint.

use std::collections::BTreeSet;

use common::base::error_code::ErrorClass;
use common::base::id::TableNo;
use common::cdc::SuspensionKind;
use common::cdc::{PendingSwap, TableSuspension, detach_dropped_partitions};
use connector_base::api::change_stream_and_applier::{SwapGuard, TableSwap};
use connector_base::api::table_alteration::SchemaAlteration;
use connector_base::{Error, Result};

use super::cascade_tracker::{CascadeTracker, VacatedKeys, unlogged_cascades};
use super::checkpoint::Checkpointer;
use super::missed_cascades;
use super::target_session::ApplySession;
use crate::runtime::progress_meter::WaitOn;
use crate::runtime::work_unit_context::TaskContext;
use crate::task::cdc::spool;

/// Changes table definitions and suspension state. Use it only while no row changes are buffered.
pub(crate) struct TableEditor<'s, 'a> {
    pub(super) session: &'s mut ApplySession<'a>,
    pub(super) checkpoints: &'s mut Checkpointer,
    pub(super) cascades: &'s mut CascadeTracker,
}

impl TableEditor<'_, '_> {
    /// Detaches the target partitions that were removed from their table on the source.
    pub(crate) async fn detach_removed_partitions(&mut self, ctx: &TaskContext) -> Result<()> {
        if self.checkpoints.committed().apart.aside.is_empty() {
            return Ok(());
        }
        let (plans, target) = (self.session.plans(), ctx.plan()?.target.engine);
        for no in detach_dropped_partitions::partitions_to_detach(
            &ctx.job.spec,
            target,
            plans,
            &self.checkpoints.committed().apart,
        ) {
            self.session
                .applier
                .lock()
                .await
                .ddl()
                .detach(&plans[no.0 as usize])
                .await?;
        }
        Ok(())
    }

    /// Prepares the cascades of a replay. Without the `history` of its earlier part, it cannot tell
    /// the children of a reused key from those of the key's former owner, so they become stale.
    pub(crate) fn resume_replay(&mut self, ctx: &TaskContext, history: Option<VacatedKeys>) {
        let (plan, pending) = (&self.session.plan, &mut self.checkpoints.pending);
        if let Some(history) = history {
            self.cascades.history = history;
        } else {
            self.cascades.history.is_incomplete = !pending.orphaned.is_empty();
            let (children, detail) = (pending.orphaned.clone(), "the replay was interrupted");
            missed_cascades::mark_stale(plan, &ctx.job.spec, pending, children, detail);
        }
    }

    /// Records the source tables that match the job's patterns but are not in its plan.
    pub(crate) async fn record_new_tables(
        &mut self,
        new_table_names: BTreeSet<String>,
    ) -> Result<()> {
        self.checkpoints.pending.apart.newcomers = new_table_names;
        if self.checkpoints.pending.apart == self.checkpoints.committed().apart {
            Ok(())
        } else {
            self.checkpoints.commit(self.session).await
        }
    }

    /// Commits the pending checkpoint and schema state.
    pub(crate) async fn commit(&mut self) -> Result<()> {
        self.checkpoints.commit(self.session).await
    }

    /// Marks the spool as open, or as closed again if it has had no writer since. Returns whether that is
    /// a change.
    pub(crate) async fn set_spool_open(&mut self, is_open: bool) -> Result<bool> {
        let mut applier = self.session.applier.lock().await;
        spool::set_open(&mut **applier, is_open).await
    }

    /// Alters target tables in place. Returns the error with which the target rejects that, if it does.
    pub(crate) async fn alter_tables(
        &mut self,
        ctx: &TaskContext,
        request: &SchemaAlteration,
    ) -> Result<Option<Error>> {
        let mut applier = self.session.applier.lock().await;
        let altered = ctx
            .meter
            .timed(WaitOn::Target, applier.ddl().alter_tables(request))
            .await;
        drop(applier);
        match altered {
            Err(error) if error.class == ErrorClass::Permanent => {
                // The error closed the session.
                self.session.reconnect(ctx).await?;
                Ok(Some(error))
            }
            altered => altered.map(|()| None),
        }
    }

    /// Replaces the session that a transient error has closed.
    pub(crate) async fn reconnect(&mut self, ctx: &TaskContext) -> Result<()> {
        self.session.reconnect(ctx).await
    }

    /// Returns the statements that [`Self::alter_tables`] would run. An error closes the session.
    pub(crate) async fn alteration_sql(
        &mut self,
        request: &SchemaAlteration,
    ) -> Result<Vec<String>> {
        self.session
            .applier
            .lock()
            .await
            .ddl()
            .alteration_sql(request)
            .await
    }

    /// Records that reloaded copies are about to replace their tables.
    pub(crate) async fn begin_swap(&mut self, joining: PendingSwap) -> Result<()> {
        for no in joining.tables.keys() {
            // Stop replicating to the old copy while the outcome of the swap is unknown.
            let suspension = TableSuspension {
                kind: SuspensionKind::Swapping,
                why: "its new copy was being put in place".to_owned(),
            };
            self.checkpoints
                .pending
                .apart
                .aside
                .entry(*no)
                .or_insert(suspension);
        }
        self.checkpoints.pending.joining = Some(Box::new(joining));
        self.checkpoints.commit(self.session).await
    }

    /// Resumes replication to the old copies after a swap that replaced no table.
    pub(crate) async fn abort_swap(&mut self) -> Result<()> {
        let pending = &mut self.checkpoints.pending;
        let swapped = pending
            .joining
            .take()
            .map(|swap| swap.tables)
            .unwrap_or_default();
        pending.apart.aside.retain(|no, suspension| {
            suspension.kind != SuspensionKind::Swapping || !swapped.contains_key(no)
        });
        self.checkpoints.commit(self.session).await
    }

    /// Replaces target tables with their reloaded copies.
    pub(crate) async fn swap(
        &mut self,
        ctx: &TaskContext,
        tables: &[TableSwap],
        guard: &dyn SwapGuard,
    ) -> Result<()> {
        let mut applier = self.session.applier.lock().await;
        let swapping = applier.ddl().swap_tables(tables, guard);
        ctx.meter.timed(WaitOn::Target, swapping).await
    }

    /// Records that the reloaded copies are in place and resumes their replication.
    pub(crate) async fn finish_swap(
        &mut self,
        ctx: &TaskContext,
        dropped_foreign_keys: Vec<String>,
    ) -> Result<()> {
        let Some(mut joining) = self.checkpoints.pending.joining.take() else {
            return Ok(());
        };
        let reloaded: Vec<TableNo> = joining.tables.keys().copied().collect();
        for (no, table) in std::mem::take(&mut joining.tables) {
            self.checkpoints.pending.apart.aside.remove(&no);
            self.checkpoints
                .pending
                .apart
                .newcomers
                .remove(&table.source.full_name());
            self.checkpoints.schema_mut().forget(no);
            self.checkpoints.pending.touched.insert(no);
            self.checkpoints.pending.since.insert(no, joining.at);
            self.checkpoints.pending.altered.insert(no, table);
        }
        let plan = ctx.altered_plan(&self.checkpoints.pending.altered).await?;
        let foreign_keys = unlogged_cascades(ctx, &plan.tables).await?;
        *self.cascades = CascadeTracker::new(foreign_keys, &plan, &ctx.job.spec);
        let children = missed_cascades::after_reload(&self.cascades.foreign_keys, &reloaded);
        let (pending, detail) = (
            &mut self.checkpoints.pending,
            "cascades were skipped during a reload",
        );
        let unsynced = missed_cascades::mark_stale(&plan, &ctx.job.spec, pending, children, detail);
        pending.orphaned.extend(unsynced);
        let watched = &self.cascades.text_keys;
        pending
            .orphaned
            .extend(reloaded.iter().filter(|no| watched.contains_key(*no)));
        joining.foreign_keys = dropped_foreign_keys;
        self.checkpoints.pending.joining = Some(joining);
        self.checkpoints.commit(self.session).await
    }
}
