//! Routes each batch of source changes: it is skipped, left to the bypass, or merged into the net
//! changes of its table.

use common::base::error_code::Code;
use common::base::id::TableNo;
use common::base::limits;
use common::cdc::net_changes::{InconsistentChange, NetChangeBuilder};
use common::cdc::{ChangeBatch, ChangeOp};
use connector_base::{CdcSource, Connector, Error, Result};

use super::{ApplyBuffer, BatchSummary};
use crate::task::cdc::apply::cascade_tracker::unfiltered_changes;
use crate::task::cdc::apply::deferrable_keys::Released;
use crate::task::cdc::apply::table_errors;
use crate::task::cdc::row_transform::RowChange;

impl ApplyBuffer<'_> {
    /// Buffers row changes of the current source transaction, and flushes at the memory limit.
    pub(super) async fn add_batch(
        &mut self,
        source: &dyn Connector,
        batch: ChangeBatch,
    ) -> Result<()> {
        let no = batch.table;
        if self.session.is_deferred(no)
            || self.keyless.skips(source, no)?
            || self.checkpoints.pending.apart.aside.contains_key(&no)
        {
            return Ok(());
        }
        if self.is_bypassed(no) {
            self.record_bypassed(&batch);
            return Ok(());
        }
        let schema = self.checkpoints.schema();
        if schema.expects_no_rows(no, self.cascades.order) {
            let what = "the table had rows while it was altered";
            let error = Error::permanent(Code::ReplayMismatch, what);
            return Err(self.session.table_error(no, error));
        }
        if !batch.unknown.is_empty() {
            Box::pin(self.ensure_snapshot(source.change_log()?)).await?;
        }
        let is_last = !batch.rows.is_full();
        self.prepare_unordered(&batch).await?;
        let Some(table) = self.session.tables.get_mut(&no) else {
            let message = format!("received changes for {no}, which is not in the plan");
            return Err(Error::permanent(Code::Internal, message));
        };
        if table.scope.is_unknown() && batch.ops.contains(&ChangeOp::Truncate) {
            return Err(table_errors::shared_table_truncated(&table.plan));
        }
        let (pending, old_is_key) = (&mut self.checkpoints.pending, batch.old_is_key);
        let (checked, counted) = (!batch.unchecked, pending.counts);
        self.rereader.keep_source_keys(table, &batch);
        let causes = unfiltered_changes(&self.cascades.foreign_keys, table, &batch)?;
        let images = self
            .keyless
            .remove_copied_rows(source, &table.plan, batch, &mut pending.truncated)
            .and_then(|batch| table.row_changes(&batch, &mut pending.counts))
            .and_then(|images| self.deferred.reorder(table, images, old_is_key));
        let images = images.map_err(|error| self.session.table_error(no, error))?;
        pending.touched.insert(no);
        self.checkpoints.counter.add(no, counted, pending.counts);
        let mut images = images.into_iter();
        for (cause, is_kept) in causes {
            let image = if is_kept { images.next() } else { None };
            Box::pin(self.add_with_cascades(source, no, image, Some(cause), checked)).await?;
        }
        for image in images {
            if self.cascades.foreign_keys.keys().is_empty() {
                self.add_change(no, image).await?;
            } else {
                Box::pin(self.add_with_cascades(source, no, Some(image), None, checked)).await?;
            }
        }
        if is_last && self.deferred.unordered_table.is_some() {
            Box::pin(self.release_held_rows()).await?;
        }
        if self.bytes >= limits::APPLY_BUFFER_BYTES {
            self.flush().await?;
            if self.deferred.is_empty() {
                self.rereader.forget_source_keys();
            }
        }
        Ok(())
    }

    /// Records whether `batch` has the updates, or only some of the changes, of an unordered table.
    async fn prepare_unordered(&mut self, batch: &ChangeBatch) -> Result<()> {
        let table = self.session.tables.get(&batch.table);
        let no = table
            .filter(|table| table.is_unordered)
            .map(|table| table.no);
        let updated = no.filter(|_| batch.ops.iter().all(|op| *op == ChangeOp::Update));
        if std::mem::replace(&mut self.deferred.unordered_table, updated) != updated {
            Box::pin(self.release_held_rows()).await?;
        }
        let is_partial = batch.rows.is_full() && !self.checkpoints.is_for_archive();
        if no.is_some() && is_partial && self.partial_table != no {
            // Rows of earlier transactions may change again, so they must not be postponed.
            Box::pin(self.flush()).await?;
            self.partial_table = no;
        }
        Ok(())
    }

    pub(super) async fn release_held_rows(&mut self) -> Result<()> {
        while let Some((no, released)) = self.deferred.release()? {
            match released {
                Released::Row(image) => self.add_change(no, image).await?,
                Released::Updates(updates) => {
                    self.rows += updates.len() as u64;
                    let net = self.accumulator(no, true).await?;
                    let (before, added) = (net.bytes(), net.add_updates(updates));
                    let after = net.bytes();
                    self.bytes += after - before;
                    added.map_err(|contradiction| self.mismatch_error(no, &contradiction))?;
                }
                Released::Part(part) => {
                    let strict = self.accumulator(no, true).await?.is_strict();
                    self.flush().await?;
                    let table = &self.session.tables[&no];
                    let batch = vec![self.deferred.postpone(table, part, strict)?];
                    self.write_batch(batch, BatchSummary::default()).await?;
                }
            }
            if self.bytes >= limits::APPLY_BUFFER_BYTES {
                self.flush().await?;
            }
        }
        Ok(())
    }

    /// Ensures that values omitted from the current transaction can be re-read.
    async fn ensure_snapshot(&mut self, source: &dyn CdcSource) -> Result<()> {
        if let Some(snapshot) = self.rereader.open_snapshot(source).await? {
            // The changes buffered so far may still need the previous snapshot.
            self.flush().await?;
            self.rereader.switch_snapshot(snapshot);
            // Querying the end of the log makes an idle log advance past the snapshot.
            source.log_end().await?;
        }
        Ok(())
    }

    /// Merges a change into the table's net changes, flushing first if they cannot be combined.
    pub(super) async fn add_change(&mut self, no: TableNo, image: RowChange) -> Result<()> {
        let RowChange {
            op,
            old,
            new,
            unchanged,
            unknown,
        } = image;
        let Some(table) = self.session.tables.get(&no) else {
            return Ok(());
        };
        let key = { new.as_ref().filter(|_| !unknown.is_empty()) }.map(|new| table.key_of(new));
        let has_room = self
            .nets
            .get(&no)
            .is_some_and(|net| net.has_room(old.as_ref(), new.as_ref(), &unchanged));
        let net = self.accumulator(no, has_room).await?;
        let before = net.bytes();
        let added = net.add(op, old, new, &unchanged);
        let after = net.bytes();
        self.bytes += after.saturating_sub(before);
        self.rows += 1;
        if let Some(key) = key {
            self.rereader.schedule(no, key, unknown);
        }
        added.map_err(|contradiction| self.mismatch_error(no, &contradiction))
    }

    /// Returns the net changes of a table, after a flush if they lack room or have another mode.
    async fn accumulator(&mut self, no: TableNo, has_room: bool) -> Result<&mut NetChangeBuilder> {
        let (table, is_archive) = (&self.session.tables[&no], self.checkpoints.is_for_archive());
        // After catch-up, no row of a table with an unknown scope is copied ahead of the log.
        let stays_strict = self.strict && table.scope.is_unknown();
        let strict = table.is_strict(stays_strict || self.is_strict(no));
        let exact = strict || (self.is_strict(no) && !is_archive);
        let fits = self
            .nets
            .get(&no)
            .is_some_and(|net| (net.is_strict(), net.is_exact()) == (strict, exact));
        if !(has_room && fits) {
            let mut net = table.new_accumulator(strict, self.ordered_tables.contains(&no));
            if !is_archive {
                net = net.with_updates(exact);
            }
            if self.nets.get(&no).is_some_and(|net| !net.is_empty()) {
                self.flush().await?;
            }
            self.nets.insert(no, net);
        }
        Ok(self.nets.get_mut(&no).expect("found or inserted above"))
    }

    /// Returns whether changes must match the target rows exactly. A table without a key is exact from
    /// its snapshot on. An incremental backup is always strict, because a row from a later snapshot
    /// would be wrong in a restore to an earlier time.
    fn is_strict(&self, no: TableNo) -> bool {
        self.rereader.is_exact() || self.keeps_transactions || self.keyless.contains(no)
    }

    fn mismatch_error(&self, no: TableNo, contradiction: &InconsistentChange) -> Error {
        let plan = self.plan(no);
        let table = plan.map_or_else(|| no.to_string(), |plan| plan.source.full_name());
        let message = format!("table {table}: the change log contains {contradiction}");
        let error = Error::permanent(Code::ReplayMismatch, message);
        self.session.table_error(no, error)
    }
}
