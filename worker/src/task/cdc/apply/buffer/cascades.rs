//! Orders a buffered change and the unlogged foreign key actions that it triggers.

use std::collections::BTreeSet;

use common::base::id::TableNo;
use common::cdc::ChangeOp;
use common::cdc::foreign_key_cascade::PendingCascades;
use connector_base::api::change_stream_and_applier::is_change_skipped;
use connector_base::{CdcSource, Connector, Result};

use super::ApplyBuffer;
use crate::task::cdc::apply::{
    cascade_recopy, cascade_tracker, orphan_row_cleanup, reused_keys, text_keys,
};
use crate::task::cdc::row_transform::RowChange;

impl ApplyBuffer<'_> {
    /// Buffers a change and its foreign key actions. `checked` is whether the source enforced foreign keys.
    /// `cause` is the change before the row filter, if that may have altered or removed it.
    pub(super) async fn add_with_cascades(
        &mut self,
        source: &dyn Connector,
        no: TableNo,
        image: Option<RowChange>,
        cause: Option<RowChange>,
        checked: bool,
    ) -> Result<()> {
        let Some(cause) = cause.as_ref().or(image.as_ref()) else {
            return Ok(());
        };
        let is_ordered = self.ordered_tables.contains(&no);
        // Only strict mode rejects a change that has wrongly overtaken an action.
        let may_reorder = self.session.tables[&no].is_strict(self.strict) && checked && !is_ordered;
        if self
            .cascades
            .must_run_before(&self.session.tables, no, cause, may_reorder)
        {
            self.flush().await?;
        }
        let mut actions = self.cascades.triggered_by(no, cause, checked);
        if self.cascades.is_merged && !self.strict && !actions.is_empty() {
            Box::pin(self.update_copied_ahead(source)).await?;
        }
        let resumed = self.cascades.take_deferred(no, cause.new.as_ref());
        let (op, text) = (cause.op, self.cascades.text_values(no, image.as_ref()));
        self.track_change(no, image.as_ref().unwrap_or(cause), &mut actions);
        let added = match image {
            Some(image) => self.add_change(no, image).await,
            None => Ok(()),
        };
        if added.is_err() && self.cascades.affects(no) && !is_ordered {
            self.order_conflict.get_or_insert(no);
        }
        added?;
        self.bytes += self.cascades.schedule(resumed);
        let keys = self.cascades.foreign_keys.keys();
        for (action, values) in std::mem::take(&mut actions) {
            if !self.keyless.skips(source, keys[action.0].child)? {
                actions.insert(action, values);
            }
        }
        if self.checkpoints.is_for_archive()
            && let Some((number, _)) = actions.keys().next()
        {
            return Err(cascade_tracker::unsupported_in_archive(
                &self.session.tables,
                &keys[*number],
            ));
        }
        if self.strict {
            self.cascades.written_text.extend(text);
        } else if !self.cascades.is_merged {
            self.cascades
                .record_vacated(&actions, &mut self.checkpoints.pending);
        }
        if op == ChangeOp::Delete {
            if !self.strict && !self.cascades.is_merged {
                self.cascades.defer(&mut actions, &self.keyless);
            }
            self.bytes += self.cascades.schedule(actions);
        } else if !actions.is_empty() {
            Box::pin(self.run_update_actions(source, actions)).await?;
        }
        Ok(())
    }

    /// Records the child tables whose copies contain the current transaction. If they have changed,
    /// the actions of earlier transactions run first.
    async fn update_copied_ahead(&mut self, source: &dyn Connector) -> Result<()> {
        let mut ahead = BTreeSet::new();
        for key in self.cascades.foreign_keys.keys() {
            if self.keyless.skips(source, key.child)? {
                ahead.insert(key.child);
            }
        }
        if ahead != self.cascades.copied_ahead {
            self.flush().await?;
            self.cascades.copied_ahead = ahead;
        }
        Ok(())
    }

    /// Runs actions at once, because they may change the keys by which later changes find their rows.
    async fn run_update_actions(
        &mut self,
        source: &dyn Connector,
        actions: PendingCascades,
    ) -> Result<()> {
        let written = std::mem::take(&mut self.cascades.written_text);
        self.flush().await?;
        let mut writer = self.cascade_writer();
        writer.run(actions.clone()).await?;
        if writer.is_exact() {
            return text_keys::check(&mut writer, written).await;
        }
        let copying = cascade_recopy::recopy_children(&mut writer, source.change_log()?, &actions);
        if let Some(position) = copying.await? {
            self.rereader.record_read_ahead(position);
        }
        Ok(())
    }

    /// Removes the `actions` that a sync has made unnecessary, and records the keys that a replay writes.
    fn track_change(&mut self, no: TableNo, change: &RowChange, actions: &mut PendingCascades) {
        let (tracker, pending) = (&mut self.cascades, &self.checkpoints.pending);
        let (keys, order) = (&tracker.foreign_keys, tracker.order);
        // A synced child already has these actions, and the log's later changes to it are skipped.
        actions
            .retain(|(at, _), _| !is_change_skipped(&pending.since, keys.keys()[*at].child, order));
        if !self.strict {
            let (reused, table) = (&mut tracker.history.reused, &self.session.tables[&no]);
            reused.record(keys, pending, order, table, change);
        }
    }

    /// Runs and commits any scheduled orphan cleanup. The buffer must be empty.
    pub(crate) async fn clean_up_orphans(&mut self, source: &dyn CdcSource) -> Result<()> {
        let (ctx, mut writer) = (self.ctx, self.cascade_writer());
        let stale = Box::pin(reused_keys::stale_tables(ctx, &mut writer)).await?;
        if orphan_row_cleanup::clean_up(&mut writer, source).await? || !stale.is_empty() {
            for (no, suspension) in stale {
                self.checkpoints
                    .pending
                    .apart
                    .aside
                    .entry(no)
                    .or_insert(suspension);
            }
            self.checkpoints.commit(&mut self.session).await?;
        }
        Ok(())
    }
}
