//! Records the reasons for sustained throttling, as events for users and in the state so that a new
//! leader knows when each began.

use crate::state::{Applied, Event, EventKind, Rejected, State};
use common::base::id::JobId;
use common::throttle::{ThrottleReason, ThrottleRecord};

impl State {
    pub(crate) fn record_throttling(
        &mut self,
        id: JobId,
        reasons: Vec<ThrottleReason>,
    ) -> Result<Applied, Rejected> {
        let now = self.now;
        let job = self.job_mut(id)?;
        let before = job
            .monitoring
            .throttled
            .take()
            .map_or_else(Vec::new, |known| known.reasons);
        let known = |reason: &ThrottleReason| {
            let same = |other: &ThrottleReason| {
                (other.reason, other.pauses) == (reason.reason, reason.pauses)
            };
            before.iter().any(same)
        };
        let fresh: Vec<EventKind> = { reasons.iter() }
            .filter(|reason| !known(reason))
            .map(|reason| EventKind::Throttled {
                reason: reason.reason,
                what: reason.what.clone(),
                pauses: reason.pauses,
            })
            .collect();
        let over = reasons.is_empty() && !before.is_empty();
        job.monitoring.throttled = Some(ThrottleRecord {
            reasons,
            noted_at: now,
        });
        for kind in fresh {
            self.log(Some(id), kind);
        }
        if over {
            self.log(Some(id), EventKind::Unthrottled);
        }
        Ok(Applied::Done)
    }

    /// Returns the events, newest first.
    pub(crate) fn newest_events(&self) -> impl Iterator<Item = &Event> {
        self.events.iter().rev()
    }
}
