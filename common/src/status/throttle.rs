//! How a job is held to its limits, for people and scripts.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::id::{JobId, Millis};
use crate::job_file::{flat, tree};
use crate::state::{Intent, Job, State};
use crate::throttle::{Ahead, Gate, Reason, ahead};
use crate::view::ClusterView;

/// Part of a [`crate::status::JobStatus`].
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ThrottleStatus {
    /// What holds the job back now, the strongest first.
    pub reasons: Vec<Reason>,
    /// Of its full speed, as far as load and checks allow it; a rate is in `settings`.
    pub speed_percent: u32,
    /// The same for following, which is held back last.
    pub follow_percent: u32,
    /// What `max_rate` and the windows allow within the next week.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub ahead: Vec<Ahead>,
    /// By the keys of a job file.
    pub settings: BTreeMap<String, String>,
}

/// None where no limit is set and nothing holds the job back.
pub fn throttle_status(
    state: &State,
    id: JobId,
    job: &Job,
    view: Option<&ClusterView>,
) -> Option<ThrottleStatus> {
    if job.phase.is_ended() {
        return None;
    }
    let (reasons, gate) = match view {
        Some(view) => (
            view.throttles.reasons(state, id),
            view.throttles.gate(state, id),
        ),
        None => {
            let known = job.throttled.as_ref();
            (
                known.map_or_else(Vec::new, |known| known.reasons.clone()),
                Gate::default(),
            )
        }
    };
    if reasons.is_empty() && job.spec.throttle.is_default() {
        return None;
    }
    let now = view.map_or(state.now(), |view| view.now);
    Some(ThrottleStatus {
        reasons,
        speed_percent: gate.open.div_ceil(10),
        follow_percent: gate.follow / 10,
        ahead: ahead(&job.spec.throttle, now),
        settings: flat(&tree(&job.spec.throttle)),
    })
}

/// In one sentence: `source: Threads_running 61 of 60, since 12 s (at 35 % of its speed)`.
pub fn held_back(
    state: &State,
    job: &Job,
    throttle: Option<&ThrottleStatus>,
    now: Millis,
) -> Option<String> {
    let throttle = throttle.filter(|throttle| !throttle.reasons.is_empty())?;
    if job.intent != Intent::Run || state.slots() == 0 {
        return None;
    }
    let told: Vec<String> = { throttle.reasons.iter() }
        .map(|reason| reason.told(now))
        .collect();
    let told = told.join("; ");
    let pauses = throttle.reasons.iter().any(|reason| reason.pauses);
    let mut text = match (pauses, throttle.speed_percent) {
        (true, _) => format!("paused by {told}"),
        (false, 100) => told,
        (false, percent) => format!("{told} (throttled to {percent} % of full speed)"),
    };
    if throttle.follow_percent < 100 && job.is_followed() {
        text.push_str("; CDC is also throttled, so replication lag will grow");
    }
    Some(text)
}
