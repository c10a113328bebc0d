//! Handles the schema changes that a change stream reports, and decides where the stream resumes.
//!
//! An adopted trace silences its event, so the position stays. It moves past the event if no history
//! covers that event. An event that keeps returning makes its tables stale, and finally stops CDC.

use std::collections::BTreeSet;
use std::time::Duration;

use common::cdc::LogOrder;
use common::schema::{PartitionRole, TableSchema};
use connector_base::Result;
use connector_base::api::change_stream_and_applier::{DdlEffect, DdlEvidence, SchemaChangeEvent};
use tokio::time::Instant;

use super::halt::drift_error;
use super::reconcile::Progress;
use super::trace::{Observed, Trigger};
use crate::task::cdc::{ApplyBuffer, CdcTask};

/// Maximum length of a DDL statement in messages, in characters.
pub(super) const STATEMENT_CHARS_MAX: usize = 200;
/// Number of traces after which an event counts as unexplained. A trace may omit a table that is being
/// altered.
const TRACES_MAX: u32 = 2;
const REPEATS_MAX: u32 = 10;
/// The time after which the same finding in the catalog counts as another change.
const REPEAT_WINDOW: Duration = Duration::from_secs(30);

/// The last event that changed no table.
pub(crate) struct RepeatedEvent {
    /// The tables, the statement and, if the change log shows the event, its position.
    key: (String, String, Option<LogOrder>),
    count: u32,
    handled_at: Instant,
}

pub(crate) fn abbreviate(statement: &str) -> String {
    statement.chars().take(STATEMENT_CHARS_MAX).collect()
}

impl CdcTask<'_> {
    /// Handles an event, or fails with the checkpoint still before it. All earlier changes must be
    /// committed, and later ones need a new buffer.
    pub(crate) async fn handle_schema_change(
        &mut self,
        buffer: &mut ApplyBuffer<'_>,
        drift: &SchemaChangeEvent,
    ) -> Result<()> {
        if self.ctx.job.spec.is_reload() {
            return Err(drift_error(self.ctx, drift, "the table was being reloaded"));
        }
        if Box::pin(self.record_backup_change(buffer, drift)).await? {
            return Ok(());
        }
        self.progress.record_schema_change();
        let (spool, keeps_rows) = (self.spool_end.take(), drift.effect == DdlEffect::Beside);
        let has_position = drift.evidence != DdlEvidence::Catalog || spool.is_some() || keeps_rows;
        let key = (
            drift.name.clone(),
            drift.statement.clone(),
            has_position.then_some(drift.position.order),
        );
        let repeated = self.repeated_event.take().filter(|event| {
            event.key == key && (has_position || event.handled_at.elapsed() < REPEAT_WINDOW)
        });
        let count = repeated.map_or(0, |event| event.count + 1);
        if count >= REPEATS_MAX {
            let why =
                "the statement's effect cannot be determined from the table's current columns";
            return Err(drift_error(self.ctx, drift, why));
        }
        let trigger = match &spool {
            Some(end) => end
                .stored_trace()
                .map_or(Trigger::Unexplained(drift), Trigger::Spooled),
            None if count >= TRACES_MAX && !keeps_rows => Trigger::Unexplained(drift),
            None => Trigger::Event(drift),
        };
        let (progress, observed) = Box::pin(self.reconcile(buffer, trigger)).await?;
        match progress {
            Progress::Waited => return Ok(()),
            // The unknown table may be one that was renamed.
            Progress::Changed if drift.tables.is_empty() && drift.new.is_empty() => return Ok(()),
            Progress::Changed => {}
            Progress::Unchanged => {
                self.repeated_event = Some(RepeatedEvent {
                    key,
                    count,
                    handled_at: Instant::now(),
                })
            }
        }
        let pending = &mut buffer.checkpoints.pending;
        if keeps_rows
            && progress == Progress::Unchanged
            && drift.position.order >= pending.position.order
        {
            pending.position.clone_from(&drift.position);
        } else if !observed.is_traced
            || drift
                .tables
                .iter()
                .all(|no| pending.apart.aside.contains_key(no))
        {
            buffer.advance(drift.position.clone());
        }
        self.record_other_tables(buffer, drift, observed)?;
        buffer.table_editor().commit().await?;
        self.record_schema_progress(buffer);
        Ok(())
    }

    pub(super) fn record_schema_progress(&mut self, buffer: &ApplyBuffer<'_>) {
        self.last_progress = Instant::now();
        self.progress.record_applied(buffer.checkpoint());
        self.progress.set_warning(None);
    }

    /// Records the new tables that match the job's patterns. Other tables whose rows are logged, such
    /// as detached partitions and tables renamed out of the job, are ignored from here on.
    fn record_other_tables(
        &mut self,
        buffer: &mut ApplyBuffer<'_>,
        drift: &SchemaChangeEvent,
        observed: Observed,
    ) -> Result<()> {
        let concerns_others =
            drift.tables.is_empty() || !drift.new.is_empty() || self.applies_drift();
        let Some(tables) = observed
            .catalog
            .map(|catalog| catalog.tables)
            .filter(|_| concerns_others)
        else {
            return Ok(());
        };
        let own = tables
            .iter()
            .filter(|table| table.member != Some(PartitionRole::Leaf));
        let listed = BTreeSet::from_iter(own.map(TableSchema::full_name));
        let new = self.new_tables(buffer, tables, &observed.new_names)?;
        // The log qualifies names. It has the rows of a new table once a reload has begun to copy it.
        let is_new = |name: &String| {
            drift.name == *name || drift.name.rsplit('.').next() == Some(name.as_str())
        };
        if drift.tables.is_empty() && drift.new.is_empty() && !new.iter().any(is_new) {
            tracing::info!(lease = %self.ctx.lease, table = %drift.name, "ignoring changes of a table that is not part of the job");
            self.ignored_tables
                .extend(&(&listed - &new) - &observed.new_names);
            self.ignored_tables.insert(drift.name.clone());
        } else if self.applies_drift() {
            buffer.checkpoints.pending.apart.newcomers = new;
        } else {
            buffer.checkpoints.pending.apart.newcomers.extend(new);
        }
        Ok(())
    }
}
