//! Keeps the other tables flowing while the target takes long to alter one.

use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use common::base::error_code::{Code, ErrorClass};
use common::base::id::TableNo;
use common::base::{limits, retry};
use common::cdc::CdcWarning;
use common::protocol::task::CdcStopPoint;
use connector_base::api::change_stream_and_applier::SKIP_ALL_CHANGES;
use connector_base::shared::lock_yield::LockOwner;
use connector_base::shared::preflight::check_result_builders::format_name_list;
use connector_base::{Error, Result};
use tokio::time::{sleep, timeout};

use super::alteration::Intent;
use crate::runtime::lock_yields::record_partial_yield;
use crate::task::cdc::spool::bypass::BypassRequest;
use crate::task::cdc::spool::{self, SpoolSchema};
use crate::task::cdc::{ApplyBuffer, CdcTask};
use crate::timers::BYPASS_DELAY;

/// The time after which a lock conflict of an alteration fails the task. It outlasts most dumps.
const LOCK_WAIT_MAX_MS: u64 = 3_600_000;

impl CdcTask<'_> {
    /// Returns the request for a bypass, unless the task has none. The tables of a task that follows
    /// a copy are not consistent yet, and a cutover needs them all at one position.
    pub(crate) fn bypass_request(&self) -> Option<BypassRequest> {
        let mut request = match self.to {
            CdcStopPoint::Open if !self.checkpoints_when_idle => {
                BypassRequest::new(self.ctx, &self.from)?
            }
            CdcStopPoint::EndOfCopy => BypassRequest::for_sync(self.ctx, &self.from)?,
            _ => return None,
        };
        request.waiting.extend(self.suspended.aside.keys());
        Some(request)
    }

    /// Like [`CdcTask::alter_tables`], with a bypass from [`BYPASS_DELAY`] on.
    pub(super) async fn alter_with_bypass(
        &mut self,
        buffer: &mut ApplyBuffer<'_>,
        intent: &mut Intent,
        is_repeated: bool,
    ) -> Result<BTreeMap<TableNo, Error>> {
        let has_ddl = intent.values().any(|table| table.alteration.is_some());
        let Some(request) = self.bypass_request().filter(|_| has_ddl) else {
            return self.alter_tables(buffer, intent, is_repeated).await;
        };
        let schema = self.schema_after(buffer, intent).await?;
        let altered = intent.values().filter(|table| table.alteration.is_some());
        let names = Vec::from_iter(altered.map(|table| table.plan.source.full_name()));
        // Only the holder of the CDC fence may open the spool, and its session is about to be busy.
        let has_opened = buffer.table_editor().set_spool_open(true).await?;
        let (failures, has_spooled) = {
            let mut altering = pin!(self.alter_despite_locks(buffer, intent, is_repeated));
            if let Ok(failures) = timeout(*BYPASS_DELAY, &mut altering).await {
                (failures, false)
            } else {
                let what = format!("{} on {}", format_name_list(&names), self.side_names().1);
                let warning = Some(CdcWarning::Altering(what));
                self.ctx
                    .meter
                    .update_cdc(|progress| progress.warning = warning);
                // A replication slot has one reader at a time.
                self.reader.iter().for_each(|reader| reader.abort());
                tokio::select! {
                    failures = altering => (failures, true),
                    never = Box::pin(spool::append_with_bypass(self.ctx, schema, request)) => match never {},
                }
            }
        };
        if has_spooled {
            (self.stop, self.may_trail_bypass) = (None, true);
        } else if has_opened && failures.is_ok() {
            buffer.table_editor().set_spool_open(false).await?;
        }
        failures
    }

    /// Repeats an alteration that has timed out on a lock, or has yielded one to another session. If the
    /// task itself were to retry or yield, the bypass would stop.
    async fn alter_despite_locks(
        &self,
        buffer: &mut ApplyBuffer<'_>,
        intent: &mut Intent,
        is_repeated: bool,
    ) -> Result<BTreeMap<TableNo, Error>> {
        let (ctx, mut attempt) = (self.ctx, 0_u16);
        loop {
            let owner = Arc::new(LockOwner::default());
            let altering = Arc::clone(&owner).scope(async {
                // A session yields for the owner in whose scope it was opened.
                buffer.table_editor().reconnect(ctx).await?;
                self.alter_tables(buffer, intent, is_repeated || attempt > 0)
                    .await
            });
            let mut result = Box::pin(altering).await;
            // The alteration may have taken its interrupted statement for a rejection.
            if let Some(status) = owner.yielded() {
                result = Err(record_partial_yield(ctx, &status));
            }
            let is_lock_conflict = owner.yielded().is_some() || owner.was_waiting();
            let wait_limit_ms = if is_lock_conflict {
                LOCK_WAIT_MAX_MS
            } else {
                limits::FOLLOW_STALL_MS
            };
            let error = match result {
                Err(error)
                    if error.class == ErrorClass::Transient
                        && error.failure.code == Code::TargetRejected
                        && self.last_progress.elapsed() <= Duration::from_millis(wait_limit_ms) =>
                {
                    error
                }
                ended => {
                    ctx.meter.set_blocker(None);
                    return ended;
                }
            };
            attempt = attempt.saturating_add(1);
            tracing::warn!(lease = %ctx.lease, attempt, %error, "repeating the alteration");
            sleep(Duration::from_millis(retry::backoff_ms(attempt, 0))).await;
        }
    }

    /// Returns the definitions with which the task will read the source once it has carried out `intent`.
    async fn schema_after(
        &self,
        buffer: &mut ApplyBuffer<'_>,
        intent: &Intent,
    ) -> Result<SpoolSchema> {
        let (checkpoints, mut altered) = (&buffer.checkpoints, buffer.pending().altered.clone());
        let mut history = checkpoints.schema().history.clone();
        for (no, adoption) in intent {
            adoption.update_history(*no, buffer.plan(*no), &mut history);
            altered.insert(*no, adoption.plan.clone());
        }
        let plan = self.ctx.altered_plan(&altered).await?;
        let mut request = checkpoints.stream_request(self.ctx, &self.from.identity, &plan.tables);
        let stale = intent.iter().filter(|(_, table)| table.stale.is_some());
        let skipped = stale.map(|(no, _)| (*no, SKIP_ALL_CHANGES));
        request.since.extend(skipped);
        request.strangers.extend(self.ignored_tables.clone());
        Ok(SpoolSchema::new(plan, request, history))
    }
}
