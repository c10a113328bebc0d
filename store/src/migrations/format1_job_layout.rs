//! Gathers the fields of a job by its kind, its end, its work units and its subsystems. The steps that read
//! those fields come earlier, and use the names of format 1.

use rmpv::Value;

use common::archive::is_archive;
use common::stored::document::{Document, Edit, entries, entry};

/// The old name of each field, the struct that now has it, and its name there.
const MOVED_FIELDS: [(&str, &str, &str); 36] = [
    ("partitions", "units", "partitions"),
    ("tasks", "units", "tasks"),
    ("cuts", "units", "splits"),
    ("redone", "units", "redone"),
    ("mark", "copy", "write_counters"),
    ("source_proof", "copy", "consistency"),
    ("snapshot", "copy", "snapshot"),
    ("early", "copy", "early"),
    ("secured", "cdc", "start"),
    ("followed", "cdc", "checkpoint"),
    ("failover", "cdc", "failover"),
    ("complete", "cdc", "is_completing"),
    ("waits", "cdc", "is_on_hold"),
    ("closely", "cdc", "checkpoints_when_idle"),
    ("alterations", "cdc", "alterations"),
    ("reloads", "cdc", "reloads"),
    ("resync", "syncs", "latest"),
    ("sync_queue", "syncs", "queue"),
    ("rewrite", "syncs", "rewrite"),
    ("comparison_splits", "verification", "splits"),
    ("nulls", "verification", "nulls"),
    ("unconfirmed", "verification", "unconfirmed"),
    ("replay_worker", "verification", "replay_worker"),
    ("changed", "verification", "schema_changes"),
    ("unmoved", "verification", "unwritten"),
    ("table_share", "verification", "table_share"),
    ("servers", "servers", "expected"),
    ("changed_hosts", "servers", "changed_hosts"),
    ("outage", "servers", "outage"),
    ("noted", "notes", "tables"),
    ("dropped_foreign_keys", "notes", "dropped_foreign_keys"),
    ("late_items", "notes", "late_items"),
    ("throttled", "monitoring", "throttled"),
    ("notified", "monitoring", "notified"),
    ("restored", "restore", "stage"),
    ("abandoned_children", "restore", "abandoned_children"),
];

pub(super) fn migrate_job(job: &mut Document) {
    for task in job.list("tasks") {
        if let Some(follow) = task.field("kind").and_then(|kind| kind.field("follow")) {
            rename(follow, "closely", "checkpoints_when_idle");
        }
    }
    separate_stage_and_run(job);
    gather_kind(job);
    let moved = MOVED_FIELDS.map(|(old, ..)| job.take_field(old));
    for ((_, owner, name), value) in MOVED_FIELDS.into_iter().zip(moved) {
        if let Some(value) = value {
            entry(entries(job), owner.into()).set_field(name, value);
        }
    }
}

/// Every job had the fields of all kinds, and its kind followed from its options.
fn gather_kind(job: &mut Document) {
    let mut evidence = job.take_field("cutover_evidence").unwrap_or(Value::Nil);
    if let Some(share) = evidence.take_field("table_share") {
        job.set_field("table_share", share);
    }
    let mut gather = |mut owner: Value, fields: &[(&str, &str)]| {
        entries(&mut owner);
        for (old, new) in fields {
            if let Some(value) = job.take_field(old) {
                owner.set_field(new, value);
            }
        }
        owner
    };
    let cutover_fields = [
        ("authority", "active_side"),
        ("cutover", "attempt"),
        ("stream", "reverse_job"),
        ("left", "leftovers"),
    ];
    let cutover = gather(evidence, &cutover_fields);
    let findings_fields = [("verdicts", "verdicts"), ("differing", "differing")];
    let findings = gather(Value::Nil, &findings_fields);
    let (spec, purpose) = (&job["spec"], &job["spec"]["purpose"]);
    let is_archive = is_archive(spec["target"]["url"].as_str().unwrap_or_default());
    let kind = if !purpose["verify"].is_nil() {
        record([("comparison", findings)])
    } else if !purpose["repair"].is_nil() {
        record([("repair", findings)])
    } else if purpose.as_str() == Some("assess") {
        record([("assessment", findings)])
    } else if !spec["reload"].is_nil() {
        "reload".into()
    } else if !spec["reverse"].is_nil() {
        "reverse".into()
    } else if is_archive
        && matches!(
            cutover["attempt"]["step"].as_str(),
            None | Some("done" | "undone")
        )
    {
        // A backup could begin a cutover, which it must still be able to roll back.
        "backup".into()
    } else {
        record([("migration", cutover)])
    };
    job.set_field("kind", kind);
}

/// The phase of an ended job was its outcome, and another field had the phase in which it failed.
fn separate_stage_and_run(job: &mut Document) {
    let mut take = |name: &str| job.take_field(name).unwrap_or(Value::Nil);
    let (phase, ending, failed_in) = (take("phase"), take("ending"), take("failed_in"));
    let (failure, table) = (take("failure"), take("failed_on"));
    let (unfinished, at) = (take("unfinished"), take("ended_at"));
    let cause = match failure {
        Value::Nil => Value::Nil,
        failure => record([("failure", failure), ("table", table)]),
    };
    let stopped = record([("cause", cause.clone()), ("unfinished", unfinished)]);
    let outcome = |name: &Value| match name.as_str() {
        Some("Completed") => Some(name.clone()),
        Some("Failed") => Some(record([("Failed", stopped.clone())])),
        Some("Cancelled") => Some(record([("Cancelled", record([("cause", cause.clone())]))])),
        _ => None,
    };
    let is_reconciling =
        ending.as_str() == Some("Failed") && !job["restored"]["unchecked"].is_nil();
    let (stage, run) = match (outcome(&phase), outcome(&ending)) {
        (Some(outcome), _) => {
            let ended = record([("outcome", outcome), ("at", at)]);
            // The stage of a completed or cancelled job is unknown, and no longer matters.
            let stage = failed_in.as_str().unwrap_or("Checking");
            (stage.into(), record([("Ended", ended)]))
        }
        _ if is_reconciling => (phase, record([("Reconciling", stopped.clone())])),
        (None, Some(outcome)) => (phase, record([("Ending", outcome)])),
        (None, None) => (phase, "Active".into()),
    };
    job.set_field("stage", stage);
    job.set_field("run", run);
}

pub(super) fn record<const N: usize>(fields: [(&str, Value); N]) -> Value {
    Value::Map(fields.map(|(name, value)| (name.into(), value)).into())
}

fn rename(document: &mut Document, old: &str, new: &str) {
    if let Some(value) = document.take_field(old) {
        document.set_field(new, value);
    }
}
