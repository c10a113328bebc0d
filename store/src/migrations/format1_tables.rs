//! Gives each table of a job one state. Format 1 derived it from the suspensions in the last checkpoint,
//! a record of the table's syncs and a list of dropped tables.

use std::collections::BTreeSet;

use rmpv::Value;

use super::format1_job_layout::record;
use common::stored::document::{Document, Edit};

const HISTORY_FIELDS: [&str; 5] = [
    "is_unrepaired",
    "is_redefined",
    "awaits_alteration",
    "unverified_after",
    "failed_syncs",
];

pub(super) fn migrate_job(job: &mut Document) {
    let mut take = |name: &str| job.take_field(name).unwrap_or(Value::Nil);
    let (mut apart, records, dropped) = (take("apart"), take("tables"), take("dropped"));
    // Adds the kinds of the suspensions.
    common::stored::STEPS[0](&mut apart);
    let numbers = [&apart["aside"], &records].into_iter().flat_map(entries);
    let mut planned = Vec::new();
    for no in BTreeSet::from_iter(numbers.filter_map(|(no, _)| no.as_u64()))
        .into_iter()
        .map(Value::from)
    {
        let (suspension, syncs) = (entry(&apart["aside"], &no), entry(&records, &no));
        let is_dropped = dropped.as_array().is_some_and(|all| all.contains(&no));
        let state = table_state(suspension, syncs);
        let mut history = record([("is_dropped_on_target", is_dropped.into())]);
        for name in HISTORY_FIELDS
            .into_iter()
            .filter(|name| !syncs[*name].is_nil())
        {
            history.set_field(name, syncs[name].clone());
        }
        planned.push((no, record([("state", state), ("history", history)])));
    }
    let mut tables = record([("planned", Value::Map(planned))]);
    move_field(&mut apart, "newcomers", &mut tables, "new");
    job.set_field("tables", tables);
    for (old, owner, new) in [
        ("equal_parts", "rewrite", "equal"),
        ("repaired", "sync_queue", "repaired"),
    ] {
        let values = entries(&records)
            .iter()
            .map(|(no, syncs)| (no.clone(), syncs[old].clone()));
        let values = Vec::from_iter(values.filter(|(_, value)| !value.is_nil()));
        if let Some(mut fields) =
            (!values.is_empty()).then(|| job.take_field(owner).unwrap_or(Value::Nil))
        {
            fields.set_field(new, Value::Map(values));
            job.set_field(owner, fields);
        }
    }
    gather_reloads(job);
}

/// A table that is suspended during its sync leaves that sync. If its rows are not being rewritten
/// yet, the sync starts again and covers it.
fn table_state(suspension: &Value, syncs: &Value) -> Value {
    let (kind, why) = (&suspension["kind"], suspension["why"].clone());
    // The request itself names the requested tables.
    let queued = Some(&syncs["queued"])
        .filter(|cause| cause.as_str().is_some_and(|name| name != "requested"));
    let stale = |cause: &Value, why: Value| {
        let next_sync = match &syncs["retry_at"] {
            _ if !syncs["is_postponed"].is_nil() => "after_running_sync".into(),
            Value::Nil => "due".into(),
            at => record([("at", at.clone())]),
        };
        let marked = queued.unwrap_or(&syncs["syncing"]).clone();
        let fields = [
            ("cause", cause.clone()),
            ("why", why),
            ("marked", marked),
            ("next_sync", next_sync),
        ];
        record([("stale", record(fields))])
    };
    match (kind.as_str(), queued) {
        (Some("needs_reload"), _) => record([("suspended", record([("why", why)]))]),
        (Some("swapping"), _) => record([("swapping", record([("why", why)]))]),
        (Some(reason), _) => record([("gone", record([("reason", reason.into()), ("why", why)]))]),
        (None, _) if !kind.is_nil() => stale(&kind["stale"], why),
        (None, Some(cause)) => stale(cause, "stale".into()),
        (None, None) if syncs["syncing"].is_nil() => "replicated".into(),
        (None, None) => record([("syncing", syncs["syncing"].clone())]),
    }
}

fn gather_reloads(job: &mut Document) {
    let mut reloads = record([]);
    move_field(job, "to_reload", &mut reloads, "queued");
    move_field(job, "not_reloaded", &mut reloads, "failed");
    move_field(job, "reloads_failed", &mut reloads, "failures_in_a_row");
    if let Some(alterations) = job.field("alterations") {
        for name in ["failed_definitions", "has_vanished_table"] {
            move_field(alterations, name, &mut reloads, name);
        }
    }
    job.set_field("reloads", reloads);
}

fn move_field(from: &mut Document, old: &str, to: &mut Document, new: &str) {
    if let Some(value) = from.take_field(old) {
        to.set_field(new, value);
    }
}

fn entries(map: &Value) -> &[(Value, Value)] {
    map.as_map().map_or(&[], Vec::as_slice)
}

fn entry<'a>(map: &'a Value, key: &Value) -> &'a Value {
    let found = entries(map).iter().find(|(other, _)| other == key);
    found.map_or(&Value::Nil, |(_, value)| value)
}
