//! Polls the source's catalog for what its change log may omit: new tables, other objects, and changes
//! of defaults, indexes and constraints.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use common::cdc::{DriftMode, refresh_planned_objects};
use common::cutover::schema_changes::manages_target_keys;
use common::plan::Plan;
use common::plan::objects::changed_objects;
use common::protocol::task::CdcStopPoint;
use connector_base::{Inspection, Result};
use futures::future::BoxFuture;
use tokio::time::{Instant, timeout};

use super::reconcile::Progress;
use super::trace::{Observed, Trigger};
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
/// Interval at which a running or postponed poll checks whether the source has locked a table.
const LOCK_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Abandoned reads hold up the tables for at most one part in this many of the time.
const ABANDONED_DURATION_FACTOR: u32 = 10;

enum PolledCatalog {
    /// With the changes of the job's tables, which the task applies.
    Traced(Box<Observed>),
    Listed(Box<Inspection>),
}

/// Runs `reading`, but returns `None` if the catalog is locked at the start or becomes so meanwhile.
async fn unless_locked<'a, T>(
    mut is_locked: impl FnMut() -> BoxFuture<'a, Result<bool>>,
    mut reading: BoxFuture<'_, Result<T>>,
) -> Result<Option<T>> {
    while !is_locked().await? {
        if let Ok(read) = timeout(LOCK_CHECK_INTERVAL, &mut reading).await {
            return read.map(Some);
        }
    }
    Ok(None)
}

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
        let reads_source = self.spool_end.is_none() && self.poll_not_before <= Instant::now();
        is_due && reads_source && self.to == CdcStopPoint::Open && self.accepts_new_tables()
    }

    /// Returns whether the job must pick up new source tables. A reload has a fixed table list.
    fn accepts_new_tables(&self) -> bool {
        let spec = &self.ctx.job.spec;
        !spec.is_reload() && !spec.has_fixed_tables()
    }

    /// Polls the catalog between two batches, unless that would hold up all tables until the source has
    /// altered one. Returns whether the buffer must be reopened.
    pub(crate) async fn poll_unlocked_schema(
        &mut self,
        buffer: &mut ApplyBuffer<'_>,
    ) -> Result<bool> {
        let (source, started) = (Arc::clone(&self.source), Instant::now());
        let reading = Box::pin(self.read_for_poll(buffer));
        let tracer = source.change_log()?.schema_tracing();
        let Some(read) = unless_locked(|| tracer.is_catalog_locked(), reading).await? else {
            tracing::debug!(lease = %self.ctx.lease, "the schema poll waits for a lock on the source");
            let delay = LOCK_CHECK_INTERVAL.max(started.elapsed() * ABANDONED_DURATION_FACTOR);
            self.poll_not_before = Instant::now() + delay;
            return Ok(false);
        };
        self.finish_poll(buffer, read, started).await
    }

    /// Polls the catalog. Returns whether the buffer must be reopened, after which the task polls again.
    pub(crate) async fn poll_schema(&mut self, buffer: &mut ApplyBuffer<'_>) -> Result<bool> {
        let started = Instant::now();
        let read = Box::pin(self.read_for_poll(buffer)).await?;
        self.finish_poll(buffer, read, started).await
    }

    /// Leaves the task and the buffer unchanged, so that the caller may abandon the read.
    async fn read_for_poll(&mut self, buffer: &mut ApplyBuffer<'_>) -> Result<PolledCatalog> {
        let (ctx, cuts_over) = (self.ctx, self.to == CdcStopPoint::BeforeCutover);
        if self.applies_drift() || (cuts_over && manages_target_keys(ctx.plan()?, &ctx.job.spec)) {
            let observed = Box::pin(self.observe(buffer, Trigger::Poll)).await?;
            Ok(PolledCatalog::Traced(Box::new(observed)))
        } else {
            Ok(PolledCatalog::Listed(Box::new(
                self.inspect_source().await?,
            )))
        }
    }

    async fn finish_poll(
        &mut self,
        buffer: &mut ApplyBuffer<'_>,
        read: PolledCatalog,
        started: Instant,
    ) -> Result<bool> {
        let (ctx, cuts_over) = (self.ctx, self.to == CdcStopPoint::BeforeCutover);
        let (seen, renamed) = match read {
            PolledCatalog::Traced(observed) => {
                let reconciling = self.reconcile_observed(buffer, Trigger::Poll, *observed, None);
                let (progress, observed) = Box::pin(reconciling).await?;
                if progress != Progress::Unchanged {
                    return Ok(true);
                }
                let catalog = observed.catalog.expect("a poll reads the catalog");
                (catalog, observed.new_names)
            }
            PolledCatalog::Listed(catalog) => (*catalog, BTreeSet::new()),
        };
        let reused = Box::pin(retained_tables::find_changed(ctx, &seen.tables, cuts_over)).await?;
        let mut interval = *crate::timers::SCHEMA_POLL;
        if ctx.job.spec.is_reverse() {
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

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    /// Runs a read of `duration` while the checks for locks give the `answers`.
    async fn read(duration: Duration, answers: &[bool]) -> Option<()> {
        let mut answers = answers.iter().copied();
        let is_locked = || std::future::ready(Ok(answers.next().expect("an answer"))).boxed();
        let reading = tokio::time::sleep(duration).map(Ok).boxed();
        unless_locked(is_locked, reading).await.expect("no error")
    }

    #[tokio::test]
    async fn a_lock_that_is_taken_during_the_read_postpones_the_poll() {
        assert_eq!(read(Duration::ZERO, &[false]).await, Some(()));
        assert_eq!(read(Duration::ZERO, &[true]).await, None);
        assert_eq!(read(LOCK_CHECK_INTERVAL * 20, &[false, true]).await, None);
    }
}
