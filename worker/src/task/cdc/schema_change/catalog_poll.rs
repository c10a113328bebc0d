//! Polls the source's catalog for what its change log may omit: new tables, other objects, and changes
//! of defaults, indexes and constraints.

use std::collections::BTreeSet;
use std::time::Duration;

use common::cdc::{DriftMode, refresh_planned_objects};
use common::cutover::schema_changes::manages_target_keys;
use common::plan::Plan;
use common::plan::objects::changed_objects;
use common::protocol::task::CdcStopPoint;
use connector_base::{Inspection, Result};
use tokio::time::Instant;

use super::reconcile::Progress;
use super::trace::Trigger;
use crate::task::cdc::{ApplyBuffer, CdcTask};
use crate::task::inspect::schema_drift;
use crate::task::schema::replicate_drop_table::unlink_old_copies;
use crate::task::schema::retained_tables;
use crate::task::schema::saved_access::replicate_restrictions;
use crate::task::verify::schema_check;

/// A new table prevents a failback until a poll has found it, so reverse replication polls this often,
/// unless that would take more than one part in [`POLL_DURATION_FACTOR`] of its time.
const REVERSE_POLL_MIN: Duration = Duration::from_secs(5);
const POLL_DURATION_FACTOR: u32 = 50;
const LOCKED_RETRY_DELAY: Duration = Duration::from_secs(1);

impl CdcTask<'_> {
    /// Returns whether the source's schema must be polled before the change stream is opened.
    pub(crate) fn polls_schema_on_open(&self, buffer: &ApplyBuffer<'_>) -> bool {
        match self.to {
            _ if self.stop_exactly => false,
            // The keys created after the copy must be those that the source has at that time.
            CdcStopPoint::EndOfCopy => self.applies_drift(),
            CdcStopPoint::Open => !self.alterable_stale_tables(buffer).is_empty(),
            _ => self.accepts_new_tables(),
        }
    }

    /// Returns whether a continuous CDC task should poll the source's catalog. Reading a large
    /// catalog is slow, so the task polls once after catching up, and with `--drift apply` also
    /// periodically while idle.
    pub(crate) fn is_schema_poll_due(&self, idle: bool) -> bool {
        let spec = &self.ctx.job.spec;
        let is_due = self.next_schema_poll.is_none_or(|due_at| {
            idle && spec.drift == DriftMode::Apply && due_at <= Instant::now()
        });
        let reads_source = self.spool_end.is_none();
        is_due && reads_source && self.to == CdcStopPoint::Open && self.accepts_new_tables()
    }

    /// Returns whether the job must pick up new source tables. A reload has a fixed table list.
    fn accepts_new_tables(&self) -> bool {
        let spec = &self.ctx.job.spec;
        spec.reload.is_none() && !spec.has_fixed_tables()
    }

    /// Delays a poll that would hold up all tables until the source has altered one. Returns whether it
    /// did.
    pub(crate) async fn delay_locked_poll(&mut self) -> Result<bool> {
        let tracer = self.source.change_log()?.schema_tracing();
        if self.poll_not_before <= Instant::now() && tracer.is_catalog_locked().await? {
            self.poll_not_before = Instant::now() + LOCKED_RETRY_DELAY;
        }
        Ok(self.poll_not_before > Instant::now())
    }

    /// Polls the catalog. Returns whether the buffer must be reopened, after which the task polls again.
    pub(crate) async fn poll_schema(&mut self, buffer: &mut ApplyBuffer<'_>) -> Result<bool> {
        let (ctx, cuts_over) = (self.ctx, self.to == CdcStopPoint::BeforeCutover);
        let started = Instant::now();
        let (mut catalog, mut renamed) = (None, BTreeSet::new());
        if self.applies_drift() || (cuts_over && manages_target_keys(ctx.plan()?, &ctx.job.spec)) {
            let (progress, observed) = Box::pin(self.reconcile(buffer, Trigger::Poll)).await?;
            if progress != Progress::Unchanged {
                return Ok(true);
            }
            (catalog, renamed) = (observed.catalog, observed.new_names);
        }
        let seen = match catalog {
            Some(seen) => seen,
            None => self.inspect_source().await?,
        };
        let reused = Box::pin(retained_tables::find_changed(ctx, &seen.tables, cuts_over)).await?;
        let mut interval = *crate::timers::SCHEMA_POLL;
        if ctx.job.spec.reverse.is_some() {
            interval = interval.min(REVERSE_POLL_MIN.max(started.elapsed() * POLL_DURATION_FACTOR));
        }
        self.next_schema_poll = Some(Instant::now() + interval);
        if self.to != CdcStopPoint::Open {
            self.revise_objects(buffer.job_plan(), &seen)?;
        }
        if cuts_over || self.to == CdcStopPoint::Now {
            let (plans, unreplicated) = (buffer.plans(), &buffer.pending().apart);
            Box::pin(unlink_old_copies(ctx, plans, unreplicated)).await?;
        }
        let checkpoint = buffer.checkpoint();
        Box::pin(replicate_restrictions(ctx, checkpoint, &seen)).await?;
        if ctx.job.spec.since().is_some() {
            self.backup.source_tables = Some(seen.tables.clone());
        }
        let new = &self.new_tables(buffer, seen.tables, &renamed)? | &reused;
        if self.strict() {
            buffer.table_editor().record_new_tables(new).await?;
        }
        Ok(false)
    }

    fn revise_objects(&mut self, plan: &Plan, seen: &Inspection) -> Result<()> {
        let ctx = self.ctx;
        if refresh_planned_objects::revises_objects(plan, &ctx.job.spec) {
            self.revised_objects = None;
            // The final schema verification reports planning errors.
            if !schema_drift::is_as_planned(ctx, seen)?
                && let Ok((now, _)) = schema_check::replan(ctx, seen.clone())
            {
                self.revised_objects = refresh_planned_objects::revised_objects(plan, now.objects);
            }
        }
        if plan.strategy.ports_objects {
            self.revised_objects =
                changed_objects(plan, &ctx.job.spec, &seen.tables, &seen.objects);
        }
        Ok(())
    }
}
