//! Converts cluster events to the JSON objects that `sterna events` prints, and those to text.

use serde_json::Value;

use crate::state::{Event, EventKind, State};
use common::base::id::WorkerId;

/// Returns an event as a flat JSON object: `seq`, `at_ms`, `job`, `event`, and the fields of the
/// event's kind. Events that have a worker ID also get `worker_name`.
pub fn event_to_json(state: &State, event: &Event) -> serde_json::Value {
    let job = event.job.map(|id| match state.job(id) {
        Some(job) => job.spec.name.clone(),
        None => id.to_string(),
    });
    let kind = serde_json::to_value(&event.kind).unwrap_or(Value::Null);
    let (name, mut line) = match kind {
        Value::Object(kind) => match kind.into_iter().next() {
            Some((name, Value::Object(fields))) => (name, fields),
            Some((name, _)) => (name, serde_json::Map::new()),
            None => Default::default(),
        },
        Value::String(name) => (name, serde_json::Map::new()),
        _ => Default::default(),
    };
    if let EventKind::Prepared { digest, .. } = &event.kind {
        line.insert("digest".to_owned(), digest.to_string().into());
    }
    if let Some(worker) = line.get("worker").and_then(Value::as_u64) {
        let name = worker_name(state, event.seq, WorkerId(worker as u32));
        line.insert("worker_name".to_owned(), name.into());
    }
    line.insert("event".to_owned(), name.into());
    line.insert("seq".to_owned(), event.seq.into());
    line.insert("at_ms".to_owned(), event.at.0.into());
    line.insert("job".to_owned(), job.into());
    Value::Object(line)
}

/// Returns a worker's name. For a worker that is no longer registered, the name comes from its
/// `WorkerLost` event at or after `seq`.
fn worker_name(state: &State, seq: u64, id: WorkerId) -> Option<String> {
    if let Some(worker) = state.worker(id) {
        return Some(worker.hello.name.clone());
    }
    let mut later = state.events_after(seq.saturating_sub(1));
    later.find_map(|event| match &event.kind {
        EventKind::WorkerLost { worker, name, .. } if *worker == id => Some(name.clone()),
        _ => None,
    })
}

fn unit_key(event: &Value) -> Option<&'static str> {
    let keys = ["partition", "task", "unit", "worker"];
    keys.into_iter().find(|key| !event[*key].is_null())
}

/// Returns the work unit or worker that an event in JSON form is about.
pub fn event_unit(event: &Value) -> Option<String> {
    unit_key(event).map(|key| format_field(event, key))
}

/// Returns the fields of an event in JSON form as `key=value`, except its time, job, name and unit.
pub fn event_details(event: &Value) -> String {
    const SHOWN_ELSEWHERE: [&str; 8] = [
        "seq",
        "at",
        "at_ms",
        "job",
        "job_id",
        "event",
        "api_version",
        "worker_name",
    ];
    let first = ["epoch", "by", "worker", "rows", "digest"];
    let rest = { event.as_object().into_iter().flatten() }.map(|(key, _)| key.as_str());
    let rest = rest.filter(|key| !first.contains(key) && !SHOWN_ELSEWHERE.contains(key));
    let keys = first.into_iter().chain(rest);
    let keys = keys.filter(|key| unit_key(event) != Some(key) && !event[*key].is_null());
    Vec::from_iter(keys.map(|key| format!("{key}={}", format_field(event, key)))).join(" ")
}

/// Formats one field of an event. Numeric IDs get a prefix (`p`, `t` or `w`), and workers are shown
/// by name if it is known.
fn format_field(event: &Value, key: &str) -> String {
    let value = &event[key];
    let letter = match (key, value.is_number()) {
        ("worker", true) if event["worker_name"].is_string() => {
            return format_value(&event["worker_name"]);
        }
        ("partition", true) => "p",
        ("task", true) => "t",
        ("worker", true) => "w",
        _ => "",
    };
    format!("{letter}{}", format_value(value))
}

fn format_value(value: &Value) -> String {
    match value {
        Value::String(text) => text.clone(),
        Value::Object(failure) if failure.contains_key("what") => {
            format!(
                "[{}] {}",
                format_value(&failure["code"]),
                format_value(&failure["what"])
            )
        }
        other => other.to_string(),
    }
}
