//! Waits for an unreachable database, or a replica that is not ready, instead of failing the job.
//!
//! During an outage, the whole job backs off and its work units keep their attempts. The outage ends
//! with the next finished work unit.

use serde::{Deserialize, Serialize};

use crate::state::{Applied, EventKind, Job, Rejected, State};
use common::base::count_formatting::format_seconds;
use common::base::error_code::{Code, ErrorClass, Failure};
use common::base::id::Millis;
use common::base::retry;
use common::protocol::lease::{Lease, WorkUnit};
use common::protocol::task::TaskKind;

/// A failure this long after the previous one starts a new outage. CDC finishes no work unit that
/// could end one, and no attempt to reach a server takes this long.
const SEPARATION_MS: u64 = 600_000;

/// A period in which a job's work units cannot reach a database.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Outage {
    pub since: Millis,
    /// No work is assigned before this time.
    pub retry_at: Millis,
    pub retries: u16,
    /// The latest error.
    pub failure: Failure,
}

impl Job {
    /// Returns whether a work unit's failure is an outage to wait out. Before planning, the address
    /// may simply be wrong. Cutovers, table swaps, snapshots and cleanup have their own limits.
    pub(crate) fn waits_out(&self, lease: Lease, class: ErrorClass, failure: &Failure) -> bool {
        let has_own_limit = match lease.unit {
            WorkUnit::Partition(_) => false,
            WorkUnit::Task(no) => self.units.task(no).is_none_or(|task| {
                matches!(
                    task.kind,
                    TaskKind::Cutover(_) | TaskKind::Drain(_) | TaskKind::Join(_)
                )
            }),
        };
        // The replica may still catch up or be promoted.
        let awaits_replica = failure.code == Code::SourceOther && self.awaits_source();
        class == ErrorClass::Transient
            && (failure.code == Code::Unreachable || awaits_replica)
            && self.spec.max_outage_ms > 0
            && self.plan.is_some()
            && self.ending().is_none()
            && self.restore.stage.is_none()
            && !self.is_cutting_over()
            && !has_own_limit
            && self.failed_holder(lease, failure).is_none()
    }

    /// Returns the outage for which the job's work is held back at `now`.
    pub(crate) fn current_outage(&self, now: Millis) -> Option<&Outage> {
        let is_waiting =
            self.ending().is_none() && !self.phase().is_ended() && !self.is_cutting_over();
        let outage = self.servers.outage.as_deref().filter(|_| is_waiting);
        outage.filter(|outage| now.since(outage.retry_at) < SEPARATION_MS)
    }
}

impl State {
    pub(crate) fn record_outage(
        &mut self,
        lease: Lease,
        failure: Failure,
    ) -> Result<Applied, Rejected> {
        let now = self.now;
        let unit = self.return_unit(lease)?;
        let job = self.job_mut(lease.job)?;
        job.units
            .record_last_failure(lease.unit, Some(failure.clone()));
        let (since, mut retry_at, mut retries) = match job.current_outage(now) {
            Some(outage) => (outage.since, outage.retry_at, outage.retries),
            None => (now, now, 0),
        };
        // Work units that fail together count once.
        if retry_at <= now {
            retries = retries.saturating_add(1);
            retry_at = now.plus(retry::backoff_ms(retries, lease.job.0));
        }
        let limit_ms = job.spec.max_outage_ms;
        job.servers.outage = (now.since(since) < limit_ms).then(|| {
            Box::new(Outage {
                since,
                retry_at,
                retries,
                failure: failure.clone(),
            })
        });
        if job.servers.outage.is_none() {
            let mut failure = self.annotate_failure(lease, failure);
            let limit = format_seconds(limit_ms);
            failure.what += &format!("; the outage has exceeded max_outage ({limit})");
            self.fail(lease.job, failure);
            return Ok(Applied::Done);
        }
        let kind = EventKind::Retry {
            unit,
            epoch: lease.epoch,
            attempt: retries,
            failure,
        };
        self.log(Some(lease.job), kind);
        Ok(Applied::Done)
    }
}
