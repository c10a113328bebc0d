//! Streams cluster events or audit records as JSON lines, optionally waiting for new ones.
//!
//! Events are read in small batches, so that a long history is not copied at once and does not keep
//! the state locked.

use std::collections::VecDeque;

use common::base::id::JobId;
use control::state::State;
use control::status::event_to_json;
use futures::{Stream, stream};
use proto::v1;
use tokio::sync::watch;
use tonic::Status;

use crate::shared_context::CoordinatorContext;

/// Maximum number of events read while holding the state lock.
const BATCH_SIZE: usize = 256;

/// The history to stream, optionally of one job or group only.
pub(crate) enum History {
    /// An empty list selects all events.
    Events(Vec<JobId>),
    Audit(Option<String>),
}

/// One client's cursor into the event history.
pub(crate) struct EventReader {
    shared: CoordinatorContext,
    applied: watch::Receiver<u64>,
    after: u64,
    history: History,
    follow: bool,
    lines: VecDeque<Vec<u8>>,
}

impl EventReader {
    pub(super) fn new(
        shared: CoordinatorContext,
        after: u64,
        history: History,
        follow: bool,
    ) -> EventReader {
        EventReader {
            applied: shared.consensus.applied(),
            shared,
            after,
            history,
            follow,
            lines: VecDeque::new(),
        }
    }

    pub(crate) fn into_stream(self) -> impl Stream<Item = Result<v1::JsonReply, Status>> + Send {
        stream::unfold(self, |mut reader| async move {
            let json = reader.next().await?;
            Some((Ok(v1::JsonReply { json }), reader))
        })
    }

    async fn next(&mut self) -> Option<Vec<u8>> {
        loop {
            if let Some(line) = self.lines.pop_front() {
                return Some(line);
            }
            self.applied.borrow_and_update();
            if self.read_batch() {
                continue;
            }
            if !self.follow {
                return None;
            }
            tokio::select! {
                () = self.shared.stop.cancelled() => return None,
                changed = self.applied.changed() => if changed.is_err() { return None },
            }
        }
    }

    /// Reads the next batch of events. Returns false if there are no new events.
    fn read_batch(&mut self) -> bool {
        let (after, mut lines) = (self.after, VecDeque::new());
        let mut read = after;
        self.shared
            .consensus
            .with_state(|state: &State| match &self.history {
                History::Events(jobs) => {
                    for event in state.events_after(after).take(BATCH_SIZE) {
                        read = event.seq;
                        if jobs.is_empty() || event.job.is_some_and(|job| jobs.contains(&job)) {
                            lines.push_back(proto::to_json(&event_to_json(state, event)));
                        }
                    }
                }
                History::Audit(job) => {
                    let members = state.group_members(job.as_deref().unwrap_or_default());
                    let is_member =
                        |name: &String| members.iter().any(|(_, member)| member.spec.name == *name);
                    for record in state.audit_records_after(after).take(BATCH_SIZE) {
                        read = record.seq;
                        if job.is_none()
                            || record.call.job == *job
                            || record.call.job.as_ref().is_some_and(is_member)
                        {
                            lines.push_back(proto::to_json(&record.to_json()));
                        }
                    }
                }
            });
        (self.after, self.lines) = (read, lines);
        read > after
    }
}
