//! Decides which notifications are due. The decisions depend only on the replicated state and the
//! leader's view.
//!
//! The notification of a failure omits the database's message, which can quote row values.

use std::collections::BTreeMap;

use common::base::count_formatting::{format_bytes, format_seconds};
use common::base::error_code::Code;
use common::base::failure_json::API_VERSION;
use common::base::id::{JobId, Millis};
use common::spec::job::{NotifyEvent, WebhookUrl};
use control::scheduling::cluster_observations::ClusterView;
use control::state::{Job, Phase, State};
use control::status::{self, FollowStatus};
use serde::Serialize;

/// A change to a job's record of sent notifications.
pub(super) struct Action {
    pub job: JobId,
    pub event: NotifyEvent,
    /// `None` if the condition has ended and only its record must be removed.
    pub notification: Option<Notification>,
}

pub(super) struct Notification {
    pub url: WebhookUrl,
    pub body: Body,
}

/// The JSON body of a webhook request.
#[derive(Serialize)]
pub(super) struct Body {
    api_version: &'static str,
    pub event: NotifyEvent,
    pub job: String,
    uid: String,
    phase: Phase,
    pub at_ms: Millis,
    /// The error code of the event `failed`.
    #[serde(skip_serializing_if = "Option::is_none")]
    code: Option<Code>,
    text: String,
}

/// The state of the condition behind one event. A text continues the sentence "Sterna job NAME".
#[derive(Debug)]
enum Condition {
    /// Something happened at this time. Each occurrence is sent.
    Occurred(Millis, String),
    /// The condition holds. It is sent once, until it has been absent.
    Present(String),
    Absent,
    /// Nothing is sent, and any record is kept.
    Unknown,
}

/// Remembers since when each notified condition has been absent.
#[derive(Default)]
pub(super) struct ConditionMonitor {
    absent_since: BTreeMap<(JobId, NotifyEvent), Millis>,
}

impl ConditionMonitor {
    pub(super) fn decide(&mut self, state: &State, view: &ClusterView) -> Vec<Action> {
        let absent_before = std::mem::take(&mut self.absent_since);
        let mut actions = Vec::new();
        for (id, job) in state.jobs() {
            let Some(notify) = &job.spec.notify else {
                continue;
            };
            for &event in &notify.events {
                let sent_at = job.monitoring.notified.get(&event).copied();
                let (name, condition) =
                    observe_group(event, state, job, view).unwrap_or_else(|| {
                        (
                            job.spec.name.as_str(),
                            observe(event, state, (id, job), view),
                        )
                    });
                let due = match (condition, sent_at) {
                    (Condition::Occurred(at, text), _) if sent_at < Some(at) => Some((at, text)),
                    (Condition::Present(text), None) => Some((view.now, text)),
                    (Condition::Absent, Some(_)) => {
                        let since = *absent_before.get(&(id, event)).unwrap_or(&view.now);
                        self.absent_since.insert((id, event), since);
                        if view.now.since(since) < quiet_period_ms(event, job) {
                            continue;
                        }
                        None
                    }
                    _ => continue,
                };
                let notification = due.map(|(at, text)| Notification {
                    url: notify.url.clone(),
                    body: Body::new(event, name, job, at, &text),
                });
                actions.push(Action {
                    job: id,
                    event,
                    notification,
                });
            }
        }
        actions
    }
}

impl Body {
    fn new(event: NotifyEvent, name: &str, job: &Job, at_ms: Millis, text: &str) -> Body {
        let failure = job.failure().filter(|_| event == NotifyEvent::Failed);
        Body {
            api_version: API_VERSION,
            event,
            job: name.to_owned(),
            uid: job.uid.to_string(),
            phase: job.phase(),
            at_ms,
            code: failure.map(|failure| failure.code),
            text: format!("Sterna job {name} {text}. Details: `sterna status -j {name}`"),
        }
    }
}

/// Returns how long a condition must be absent before it is sent again, so that a measurement near
/// its threshold is sent once. A stall already takes that long to begin.
fn quiet_period_ms(event: NotifyEvent, job: &Job) -> u64 {
    match event {
        NotifyEvent::Stalled => 0,
        _ => job.spec.stall_after_ms,
    }
}

/// Returns the group's name and condition if the event concerns the whole group of `job`: catching up,
/// and a switch that stalls or finds differences. Only the primary sends such an event.
fn observe_group<'a>(
    event: NotifyEvent,
    state: &State,
    job: &'a Job,
    view: &ClusterView,
) -> Option<(&'a str, Condition)> {
    let is_running = job.spec.moves_rows() && !job.spec.is_reload() && !job.phase().is_ended();
    let group = job.group().filter(|_| is_running)?;
    let is_shared = match event {
        NotifyEvent::CaughtUp | NotifyEvent::Differences => true,
        NotifyEvent::Stalled => job.attempt().is_some_and(|attempt| !attempt.step.is_over()),
        NotifyEvent::Failed | NotifyEvent::LowHeadroom => false,
    };
    if !is_shared || !group.is_primary() {
        return is_shared.then_some((group.name.as_str(), Condition::Unknown));
    }
    let members = state.group_members(&group.name).into_iter();
    let peers = members.filter_map(|member| match job.spec.reverse() {
        Some(_) => state.stream_of(member.0),
        None => Some(member),
    });
    // A member that has ended sends its own events.
    let conditions = peers.map(|peer| match peer.1.phase().is_ended() {
        true => Condition::Unknown,
        false => observe(event, state, peer, view),
    });
    let rank = |condition: &Condition| match condition {
        Condition::Absent => 0,
        Condition::Unknown => 1,
        Condition::Present(_) | Condition::Occurred(..) => 2,
    };
    let condition = match event {
        NotifyEvent::CaughtUp => conditions.min_by_key(rank),
        _ => conditions.max_by_key(rank),
    };
    Some((group.name.as_str(), condition?))
}

fn observe(
    event: NotifyEvent,
    state: &State,
    (id, job): (JobId, &Job),
    view: &ClusterView,
) -> Condition {
    let follow = || status::replication_status(state, id, Some(view));
    let condition = match event {
        NotifyEvent::Failed => failure(job).or_else(|| unfit_rows(job)),
        NotifyEvent::Differences => differences(job),
        _ if job.phase().is_ended() => None,
        NotifyEvent::Stalled => stall(state, id, job, view),
        // A table reload catches up as part of its own work.
        NotifyEvent::CaughtUp if job.spec.is_reload() => None,
        NotifyEvent::CaughtUp => follow().map(|follow| caught_up(job, &follow)),
        NotifyEvent::LowHeadroom => follow().and_then(|follow| low_headroom(&follow)),
    };
    condition.unwrap_or(Condition::Unknown)
}

fn failure(job: &Job) -> Option<Condition> {
    // A table reload that fails is cancelled, because it cannot be resumed.
    let is_failed_reload = job.spec.is_reload() && job.phase() == Phase::Cancelled;
    let failure = job.failure();
    let code = { failure.filter(|_| job.phase() == Phase::Failed || is_failed_reload) }?.code;
    let text = format!("has failed: [{code}] {}", code.title());
    Some(Condition::Occurred(job.phase_since, text))
}

fn unfit_rows(job: &Job) -> Option<Condition> {
    let text = "cannot replicate a row, which prevents a switch until the row is corrected";
    (job.spec.is_reverse() && job.phase() == Phase::Following).then(|| {
        if job.has_unfit_tables() {
            Condition::Present(text.to_owned())
        } else {
            Condition::Absent
        }
    })
}

fn differences(job: &Job) -> Option<Condition> {
    let at = match job.attempt() {
        Some(attempt) if !job.phase().is_ended() => attempt.asked_at,
        _ => job.phase_since,
    };
    let text = "found differences between source and target";
    status::has_differences(job).then(|| Condition::Occurred(at, text.to_owned()))
}

fn stall(state: &State, id: JobId, job: &Job, view: &ClusterView) -> Option<Condition> {
    if let Some(stall) = status::stall(state, id, job, view) {
        let time = format_seconds(view.now.since(stall.since_ms));
        let text = format!("has made no progress for {time}: {}", stall.reason);
        return Some(Condition::Present(text));
    }
    // Until a new leader has seen progress, an earlier stall may be continuing.
    let progress = view.progress.get(&id)?;
    (progress.progressed_at > progress.watched_since).then_some(Condition::Absent)
}

fn caught_up(job: &Job, follow: &FollowStatus) -> Condition {
    if job.phase() == Phase::Following && follow.in_sync {
        Condition::Present("has caught up with its source".to_owned())
    } else {
        Condition::Absent
    }
}

fn low_headroom(follow: &FollowStatus) -> Option<Condition> {
    // Only a running task measures the change log.
    follow.lag_bytes?;
    if !follow.is_headroom_low() {
        return Some(Condition::Absent);
    }
    let time = follow.headroom_ms.map(format_seconds);
    let left = Vec::from_iter(
        time.into_iter()
            .chain(follow.headroom_bytes.map(format_bytes)),
    );
    Some(Condition::Present(format!(
        "needs binlog or WAL data that the source will soon remove ({} left); increase its \
         retention",
        left.join(" or ")
    )))
}
