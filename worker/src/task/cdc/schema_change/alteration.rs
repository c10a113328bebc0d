//! Alters target tables and adopts their plans. DDL cannot share the checkpoint's transaction, so an
//! intent is committed first, and a task that finds it runs the DDL again.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use common::archive::{ArchiveTimestamp, SchemaChange, SchemaChangeEffect};
use common::base::error_code::Code;
use common::base::fault_injection::Fault;
use common::base::id::{Millis, TableNo};
use common::cdc::foreign_key_cascade::Cascades;
use common::cdc::{StaleCause, TableSuspension, UnreplicatedTables};
use common::schema::SchemaObject;
use common::schema::difference::{TableChange, TableDifference};
use connector_base::api::table_alteration::{SchemaAlteration, TableAlteration};
use connector_base::shared::clock::now_ms;
use connector_base::shared::fault_injection;
use connector_base::{Error, Result};

use super::new_cascades::{create_indexes, is_fully_linked, keys_of};
use super::reconcile::Progress;
use super::state::{Adoption, Ahead, set_constraints};
use crate::task::cdc::{ApplyBuffer, CdcTask, unlogged_cascades};
use crate::task::cutover::endpoint::block_reloaded_tables;
use crate::task::schema::{mirror_objects, port_objects, saved_access};

pub(super) type Intent = BTreeMap<TableNo, Adoption>;

impl CdcTask<'_> {
    /// Commits the `suspended` tables and the intent, and carries it out.
    pub(super) async fn adopt(
        &mut self,
        buffer: &mut ApplyBuffer<'_>,
        intent: Intent,
        objects: Vec<SchemaObject>,
        suspended: &UnreplicatedTables,
    ) -> Result<Progress> {
        let is_new = |(no, adoption): (&TableNo, &Adoption)| {
            adoption.alteration.is_some()
                || adoption.is_unverified
                || buffer
                    .plan(*no)
                    .is_some_and(|known| known.without_bounds() != adoption.plan)
                || (adoption.stale.is_some() && !buffer.pending().apart.aside.contains_key(no))
        };
        if !intent.iter().any(is_new) && suspended.is_empty() {
            for (no, adoption) in intent {
                self.record_adoption(buffer, no, adoption);
            }
            return Ok(Progress::Unchanged);
        }
        buffer.is_outdated = true;
        buffer.checkpoints.pending.apart.merge(suspended);
        let state = buffer.checkpoints.schema_mut();
        (state.intent, state.objects) = (intent, objects);
        buffer.table_editor().commit().await?;
        buffer
            .table_editor()
            .detach_removed_partitions(self.ctx)
            .await?;
        self.finish_intent(buffer, false).await
    }

    /// Carries out the stored intent. With `is_repeated`, its DDL may have run before.
    pub(crate) async fn finish_intent(
        &mut self,
        buffer: &mut ApplyBuffer<'_>,
        is_repeated: bool,
    ) -> Result<Progress> {
        let (ctx, mut intent) = (self.ctx, buffer.checkpoints.schema().intent.clone());
        buffer.is_outdated = true;
        let suspended = &buffer.pending().apart.aside;
        intent.retain(|no, _| {
            suspended
                .get(no)
                .is_none_or(|suspension| suspension.stale_cause().is_some())
        });
        Box::pin(saved_access::record_renames(ctx, renames(&intent))).await?;
        self.progress.record_schema_change();
        let failures = Box::pin(self.alter_with_bypass(buffer, &mut intent, is_repeated)).await?;
        fault_injection::point(Fault::FollowAfterApply).await?;
        Box::pin(self.block_moved_tables(&intent, &failures)).await?;
        for (no, error) in &failures {
            // A reload would lose what only the target has, as the refused statement would.
            if !intent[no].may_rebuild || error.failure.code == Code::TargetDiffers {
                let objects = buffer.checkpoints.schema().objects.clone();
                let tables = Vec::from_iter(intent[no].alteration.clone());
                Box::pin(self.await_alteration(buffer, tables, objects, Some(error))).await?;
                return Ok(Progress::Waited);
            }
        }
        let mut changes_layout = false;
        for (no, adoption) in intent {
            let Some(error) = failures.get(&no) else {
                changes_layout |= adoption.alteration.iter().any(may_drop_views);
                self.record_adoption(buffer, no, adoption);
                continue;
            };
            let name = adoption.plan.source.full_name();
            let gone = buffer
                .plan(no)
                .is_some_and(|plan| plan.source.full_name() != name);
            let why = format!(
                "{}; could not alter the table in place: {}",
                adoption.statement, error.failure.what
            );
            let suspension = TableSuspension::altered(why, gone);
            self.log_suspension(buffer, no, &suspension);
            let unreplicated = &mut buffer.checkpoints.pending.apart;
            unreplicated.aside.insert(no, suspension);
            unreplicated.newcomers.extend(gone.then_some(name));
        }
        Box::pin(self.suspend_relinked_children(buffer)).await?;
        let state = buffer.checkpoints.schema_mut();
        (state.intent, state.objects) = (Intent::new(), Vec::new());
        buffer.table_editor().commit().await?;
        // The next cutover mirrors the objects again.
        if changes_layout && let Err(error) = Box::pin(mirror_objects::sync_after_reload(ctx)).await
        {
            tracing::warn!(lease = %ctx.lease, %error, "cannot update the views of altered tables");
        }
        (self.has_altered, self.pending_ddl) = (true, None);
        // The task must pass the changes that the plans include.
        self.stop = self.stop.take().filter(|_| self.stop_exactly);
        self.record_schema_progress(buffer);
        Ok(Progress::Changed)
    }

    /// Restores the write block of tables that were renamed into another database without their triggers.
    async fn block_moved_tables(
        &mut self,
        intent: &Intent,
        failures: &BTreeMap<TableNo, Error>,
    ) -> Result<()> {
        let ctx = self.ctx;
        for (no, adoption) in intent {
            let Some(change) = &adoption.alteration else {
                continue;
            };
            let (before, after) = (&change.before.target, &change.after.target);
            if before.schema == after.schema || ctx.job.spec.target.databases().is_none() {
                continue;
            }
            if !failures.contains_key(no) {
                block_reloaded_tables(ctx, vec![after.clone()]).await?;
            } else if let Err(error) = block_reloaded_tables(ctx, vec![before.clone()]).await {
                // The rename may have failed because the table is missing.
                tracing::warn!(lease = %ctx.lease, %error, "cannot restore a table's write block");
            }
        }
        Ok(())
    }

    /// Runs the intent's DDL, and returns the error for each table that the target cannot alter.
    pub(super) async fn alter_tables(
        &self,
        buffer: &mut ApplyBuffer<'_>,
        intent: &mut Intent,
        mut is_repeated: bool,
    ) -> Result<BTreeMap<TableNo, Error>> {
        let (ctx, mut failures, mut request) =
            (self.ctx, BTreeMap::new(), SchemaAlteration::default());
        request
            .objects
            .clone_from(&buffer.checkpoints.schema().objects);
        let alterations = intent.values().flat_map(|adoption| &adoption.alteration);
        let redefined = Vec::from_iter(
            alterations
                .filter(|alteration| may_drop_views(alteration))
                .map(|alteration| &alteration.before),
        );
        if !redefined.is_empty() {
            let plans = buffer.plans();
            Box::pin(port_objects::drop_dependents(ctx, plans, &redefined)).await?;
            let views = Box::pin(mirror_objects::mirrored_views(ctx)).await?;
            request.recreated = views.map(|views| views.to_vec());
        }
        let altered = Vec::from_iter(
            intent
                .keys()
                .copied()
                .filter(|no| intent[no].alteration.is_some()),
        );
        let mut batches = vec![altered];
        while let Some(batch) = batches.pop().filter(|batch| !batch.is_empty()) {
            if std::mem::take(&mut is_repeated) {
                for adoption in intent.values_mut() {
                    self.make_repeatable(adoption)?;
                }
            }
            request.tables = batch
                .iter()
                .filter_map(|no| intent[no].alteration.clone())
                .collect();
            let Some(error) = buffer.table_editor().alter_tables(ctx, &request).await? else {
                continue;
            };
            // The tables of a hierarchy share their columns, so they stay together.
            let (members, others): (Vec<TableNo>, Vec<TableNo>) = batch
                .iter()
                .partition(|no| intent[*no].plan.target.member.is_some());
            if let [no] = batch[..]
                && let Some(adoption) = intent.get_mut(&no)
                && self.allow_lossy_conversion(adoption, &error)?
            {
                // After a crash, the converted column would not show that it needs the sync.
                buffer.checkpoints.schema_mut().intent.clone_from(intent);
                buffer.table_editor().commit().await?;
                batches.push(batch);
            } else if batch.len() == 1 || others.is_empty() {
                failures.extend(batch.into_iter().map(|no| (no, error.clone())));
            } else {
                batches.extend(others.into_iter().map(|no| vec![no]));
                batches.extend((!members.is_empty()).then_some(members));
                is_repeated = true;
            }
        }
        Ok(failures)
    }

    /// Adds a sync after a rejected conversion, because the target may still have values that the source
    /// changed before it converted them. Returns whether it did.
    fn allow_lossy_conversion(&self, adoption: &mut Adoption, error: &Error) -> Result<bool> {
        let can_sync = self
            .ctx
            .plan()?
            .syncs_when_stale(&self.ctx.job.spec, &adoption.plan);
        let Some(alteration) = adoption.alteration.as_mut().filter(|alteration| {
            can_sync
                && !matches!(error.failure.code, Code::TargetDiffers | Code::Privileges)
                && !alteration.is_synced
                && alteration
                    .difference
                    .changes
                    .iter()
                    .any(|change| matches!(change, TableChange::ChangeType(_)))
        }) else {
            return Ok(false);
        };
        alteration.is_synced = true;
        let why = format!("{}; {}", adoption.statement, error.failure.what);
        adoption.stale = Some(TableSuspension::stale(StaleCause::SchemaChange, &why));
        Ok(true)
    }

    /// If the column names do not show whether the DDL has run, matches columns by name and syncs.
    fn make_repeatable(&self, adoption: &mut Adoption) -> Result<()> {
        let Some(alteration) = &mut adoption.alteration else {
            return Ok(());
        };
        let (before, after) = (&alteration.before.target, &alteration.after.target);
        let [old, new] = [before, after]
            .map(|table| BTreeSet::from_iter(table.columns.iter().map(|column| &column.name)));
        let frees_name = |change: &TableChange| {
            matches!(
                change,
                TableChange::DropColumn(_) | TableChange::RenameColumn { .. }
            )
        };
        if old == new && alteration.difference.changes.iter().any(frees_name) {
            alteration.difference =
                TableDifference::by_name(self.ctx.plan()?.target.engine, before, after);
            // A stale table that the job cannot sync needs a reload.
            alteration.is_synced = self
                .ctx
                .plan()?
                .syncs_when_stale(&self.ctx.job.spec, &adoption.plan);
            let why = format!("{}; its alteration was interrupted", adoption.statement);
            adoption
                .stale
                .get_or_insert(TableSuspension::stale(StaleCause::SchemaChange, &why));
        }
        Ok(())
    }

    /// Lists an unverified table in the checkpoint under its current name, where the leader finds it.
    fn record_unverified(&self, buffer: &mut ApplyBuffer<'_>, no: TableNo, adoption: &Adoption) {
        let [old, table] =
            [buffer.job_plan().table(no), &adoption.plan].map(|plan| plan.source.full_name());
        let pending = &mut buffer.checkpoints.pending;
        let is_own = |change: &SchemaChange| change.tables.contains(&old);
        let is_renamed = old != table && pending.schema_changes.iter().any(is_own);
        if !(adoption.is_unverified || is_renamed) || self.ctx.job.spec.target.is_archive() {
            return;
        }
        tracing::warn!(lease = %self.ctx.lease, table, why = adoption.statement.as_str(), "the table cannot be synced, and is unverified until `sterna verify -j JOB` finds it equal");
        pending.touched.insert(no);
        pending.schema_changes.retain(|change| !is_own(change));
        pending.schema_changes.push(SchemaChange {
            tables: BTreeSet::from([table]),
            effect: SchemaChangeEffect::Outdated,
            statement: String::new(),
            position: pending.position.clone(),
            at: ArchiveTimestamp(Millis(now_ms())),
            is_exact: false,
        });
    }

    fn record_adoption(&self, buffer: &mut ApplyBuffer<'_>, no: TableNo, adoption: Adoption) {
        self.record_unverified(buffer, no, &adoption);
        let known = Arc::clone(buffer.job_plan());
        let history = &mut buffer.checkpoints.schema_mut().history;
        adoption.update_history(no, known.tables.get(no.0 as usize), history);
        let Adoption {
            plan,
            alteration,
            stale,
            ahead,
            statement,
            ..
        } = adoption;
        let state = buffer.checkpoints.schema_mut();
        state.ahead.extend(ahead.map(|ahead| (no, ahead)));
        let is_replanned = buffer
            .plan(no)
            .is_some_and(|known| known.without_bounds() != plan);
        let table = plan.source.full_name();
        if let Some(stale) = stale {
            self.suspend_stale_table(buffer, no, stale);
        } else if is_replanned {
            let action = if alteration.is_some() {
                "altered in place"
            } else {
                "replanned"
            };
            tracing::info!(lease = %self.ctx.lease, table, action, why = statement, "schema change");
        }
        if is_replanned || alteration.is_some() {
            let pending = &mut buffer.checkpoints.pending;
            // The digest of the copy does not cover the new definition.
            pending.touched.insert(no);
            pending.apart.newcomers.remove(&table);
            pending.altered.insert(no, plan);
        }
    }

    /// Suspends a table in the pending checkpoint, unless it already is.
    fn suspend_stale_table(
        &self,
        buffer: &mut ApplyBuffer<'_>,
        no: TableNo,
        stale: TableSuspension,
    ) {
        if !buffer.pending().apart.aside.contains_key(&no) {
            self.log_suspension(buffer, no, &stale);
            buffer.checkpoints.pending.apart.aside.insert(no, stale);
        }
    }

    pub(super) fn log_suspension(
        &self,
        buffer: &ApplyBuffer<'_>,
        no: TableNo,
        suspension: &TableSuspension,
    ) {
        let action = match suspension.stale_cause() {
            Some(_) => "synced",
            None if suspension.is_gone() => "dropped",
            None => "rebuilt",
        };
        let table = buffer.plan(no).map(|plan| plan.source.full_name());
        tracing::info!(lease = %self.ctx.lease, table, action, why = %suspension.why, "schema change");
    }

    /// Unlogged cascades are found by name, so they break if only one of two tables adopts a rename.
    /// The children of new cascades get their indexes.
    async fn suspend_relinked_children(&mut self, buffer: &mut ApplyBuffer<'_>) -> Result<()> {
        let altered = &buffer.checkpoints.pending.altered;
        let plan = self.ctx.altered_plan(altered).await?;
        let now = unlogged_cascades(self.ctx, &plan.tables).await?;
        let links = |all: &Cascades| {
            BTreeSet::from_iter(all.keys().iter().map(|key| (key.child, key.parent)))
        };
        let before = buffer.cascades.foreign_keys.clone();
        let (old_links, new_links) = (links(&before), links(&now));
        let mut relinked = BTreeSet::from_iter(old_links.difference(&new_links).map(|link| link.0));
        for no in BTreeSet::from_iter(new_links.iter().map(|link| link.0)) {
            if keys_of(&now, no).count() > keys_of(&before, no).count()
                && !buffer.pending().apart.aside.contains_key(&no)
            {
                let has_new_key = buffer
                    .plan(no)
                    .is_some_and(|plan| is_fully_linked(&before, no, plan));
                if !has_new_key || !create_indexes(self.ctx, &now, no, plan.table(no)).await? {
                    relinked.insert(no);
                }
            }
        }
        for child in relinked {
            let stale = TableSuspension::stale(
                StaleCause::ChangedCascade,
                "a table that it references was altered",
            );
            self.suspend_stale_table(buffer, child, stale);
        }
        Ok(())
    }

    /// Adds the constraints that every row satisfies by now. The target must be consistent.
    pub(crate) async fn release_constraints(
        &mut self,
        buffer: &mut ApplyBuffer<'_>,
    ) -> Result<Progress> {
        let mut intent = Intent::new();
        for no in releasable_tables(buffer) {
            let (plan, held_back) = (buffer.job_plan(), buffer.checkpoints.schema().held_back(no));
            let (before, mut after) = (
                plan.table(no).definitions(),
                plan.table(no).without_bounds(),
            );
            set_constraints(&mut after.target, held_back, true);
            let difference = held_back.iter().cloned().collect();
            let adoption = Adoption {
                alteration: Some(TableAlteration::new(
                    before,
                    after.definitions(),
                    difference,
                )),
                plan: after,
                history: None,
                stale: None,
                is_unverified: false,
                ahead: Some(Ahead::default()),
                may_rebuild: plan.may_rebuild(&self.ctx.job.spec, no),
                statement: "its new constraints hold for all rows".to_owned(),
            };
            intent.insert(no, adoption);
        }
        Box::pin(self.adopt(buffer, intent, Vec::new(), &UnreplicatedTables::default())).await
    }
}

/// Returns the streaming tables whose held-back constraints the pending position has passed.
pub(crate) fn releasable_tables(buffer: &ApplyBuffer<'_>) -> Vec<TableNo> {
    let (pending, state) = (buffer.pending(), buffer.checkpoints.schema());
    let is_member = |no: &TableNo| {
        buffer
            .plan(*no)
            .is_some_and(|plan| plan.target.member.is_some())
    };
    let is_behind = |no: &TableNo| {
        state.is_ahead(*no, pending.position.order)
            || pending
                .apart
                .aside
                .get(no)
                .is_some_and(|suspension| !suspension.is_gone())
    };
    let waiting = || {
        state
            .ahead
            .keys()
            .filter(|no| !state.held_back(**no).is_empty())
    };
    // The constraint of a partitioned table also applies to the rows of its table partitions.
    let has_member_behind = waiting().any(|no| is_member(no) && is_behind(no));
    let is_blocked = |no: &TableNo| {
        pending.apart.aside.contains_key(no)
            || is_behind(no)
            || (has_member_behind && is_member(no))
    };
    waiting().filter(|no| !is_blocked(no)).copied().collect()
}

/// Returns the old and new target names of the tables that `intent` renames.
fn renames(intent: &Intent) -> Vec<(TableNo, [String; 2])> {
    let renames = intent.iter().filter_map(|(no, adoption)| {
        let change = adoption.alteration.as_ref()?;
        let names = [&change.before, &change.after].map(|plan| plan.target.full_name());
        (names[0] != names[1]).then_some((*no, names))
    });
    renames.collect()
}

fn may_drop_views(alteration: &TableAlteration) -> bool {
    alteration
        .difference
        .changes
        .iter()
        .any(TableChange::redefines_existing)
}
