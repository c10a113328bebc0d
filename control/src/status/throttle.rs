//! Throttling status of a job: its settings, its current speed, and the reasons for which it is
//! throttled.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::scheduling::cluster_observations::ClusterView;
use crate::state::{Intent, Job, State};
use common::base::id::{JobId, Millis};
use common::spec::job_file::{flatten_tree, throttle_to_tree};
use common::throttle::{ScheduledLimit, SchedulingLimits, ThrottleReason, forecast_limits};

/// The throttling section of a `JobStatus`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ThrottleStatus {
    /// Current reasons for throttling, most severe first.
    pub reasons: Vec<ThrottleReason>,
    /// Percentage of full speed that load limits and checks allow. Does not reflect rate limits,
    /// which are in `settings`.
    pub speed_percent: u32,
    /// Percentage of full speed allowed for CDC, which is throttled only as a last resort.
    pub follow_percent: u32,
    /// Rate limits and pauses that `max_rate` and the time windows impose during the next week.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub ahead: Vec<ScheduledLimit>,
    /// Throttling settings, by job-file key.
    pub settings: BTreeMap<String, String>,
}

/// Returns the job's throttling status, or `None` if the job has ended, or has default settings and
/// is not being throttled.
pub(crate) fn throttle_status(
    state: &State,
    id: JobId,
    job: &Job,
    view: Option<&ClusterView>,
) -> Option<ThrottleStatus> {
    if job.phase().is_ended() {
        return None;
    }
    let (reasons, limits) = match view {
        Some(view) => (
            view.throttles.reasons(state, id),
            view.throttles.gate(state, id),
        ),
        None => {
            let known = job.monitoring.throttled.as_ref();
            (
                known.map_or_else(Vec::new, |known| known.reasons.clone()),
                SchedulingLimits::default(),
            )
        }
    };
    if reasons.is_empty() && job.spec.throttle.is_default() {
        return None;
    }
    let now = view.map_or(state.now(), |view| view.now);
    Some(ThrottleStatus {
        reasons,
        speed_percent: limits.open.div_ceil(10),
        follow_percent: limits.follow / 10,
        ahead: forecast_limits(&job.spec.throttle, now),
        settings: flatten_tree(&throttle_to_tree(&job.spec.throttle)),
    })
}

/// Describes in one sentence why the job is throttled, for how long, and to what percentage of full
/// speed.
pub(crate) fn describe_throttling(
    state: &State,
    job: &Job,
    throttle: Option<&ThrottleStatus>,
    now: Millis,
) -> Option<String> {
    let throttle = throttle.filter(|throttle| !throttle.reasons.is_empty())?;
    if job.intent != Intent::Run || state.slots() == 0 {
        return None;
    }
    let reasons: Vec<String> = { throttle.reasons.iter() }
        .map(|reason| reason.told(now))
        .collect();
    let reasons = reasons.join("; ");
    let pauses = throttle.reasons.iter().any(|reason| reason.pauses);
    let mut text = match (pauses, throttle.speed_percent) {
        (true, _) => format!("paused by {reasons}"),
        (false, 100) => reasons,
        (false, percent) => format!("{reasons} (throttled to {percent} % of full speed)"),
    };
    if throttle.follow_percent < 100 && job.is_followed() {
        text.push_str("; CDC is also throttled, so replication lag will grow");
    }
    Some(text)
}
