//! Records which conditions of a job its webhook has received, so that a new leader neither repeats
//! nor omits a notification.

use crate::state::{Applied, Rejected, State};
use common::base::id::{JobId, Millis};
use common::spec::job::NotifyEvent;

impl State {
    pub(crate) fn record_notified(
        &mut self,
        id: JobId,
        event: NotifyEvent,
        observed_at: Option<Millis>,
    ) -> Result<Applied, Rejected> {
        let notified = &mut self.job_mut(id)?.monitoring.notified;
        match observed_at {
            Some(at) => notified.insert(event, at),
            None => notified.remove(&event),
        };
        Ok(Applied::Done)
    }
}
