//! Converts the jobs that releases before `8795778e` began. Their plans switched off later ways of
//! scheduling, which the state machine now uses for every job.
//!
//! Tasks are only dropped or appended, because fences on the databases contain their numbers. A field
//! that is absent reads as nil.

use rmpv::Value;

use common::stored::document::{Document, Edit};

/// The limits that decide in format 2 whether a table's tasks wait for the end of the copy.
const SMALL_TABLE_BYTES: u64 = 4 << 20;
const BATCH_TABLES_MIN: usize = 16;

pub(super) fn migrate_job(job: &mut Document) {
    let Some(plan) = job.field("plan") else {
        return;
    };
    let mut strategy = plan.take_field("strategy").unwrap_or(Value::Nil);
    let overlaps_phases = strategy.take_field("overlaps_phases").is_some();
    let syncs_tables = strategy.take_field("syncs_tables").is_some();
    if strategy.field("comparison_slices").is_none() {
        strategy.set_field("comparison_slices", 2.into());
    }
    plan.set_field("strategy", strategy);
    if !overlaps_phases {
        adopt_altered_tables(job);
        skip_early_work(job);
    }
    if !syncs_tables {
        restart_repair(job);
    }
    if let Some(attempt) = job.field("cutover") {
        add_switch_progress(attempt);
    }
}

/// The first release kept the plans of altered tables only in the checkpoint.
fn adopt_altered_tables(job: &mut Document) {
    let altered = job["followed"]["altered"].as_map().cloned();
    let Some(tables) = job.field("plan").and_then(|plan| plan.field("tables")) else {
        return;
    };
    let mut tables = tables.items();
    for (no, mut table) in altered.unwrap_or_default() {
        if let Some(planned) = no.as_u64().and_then(|no| tables.get_mut(no as usize)) {
            table.set_field("split", planned["split"].clone());
            **planned = table;
        }
    }
}

/// The job builds its indexes after the copy and gathers no statistics, as it was planned. Only the
/// primary keys of small tables move, to the end of the copy.
fn skip_early_work(job: &mut Document) {
    let mut early = Value::Nil;
    early.set_field("replay_started", true.into());
    early.set_field("statistics_added", true.into());
    job.set_field("early", early);
    let totals = list(&job["totals"]);
    if totals
        .iter()
        .all(|table| table["committed"] == table["partitions"])
    {
        return;
    }
    let has_single_writer = job["plan"]["target"]["writers_max"].as_u64() == Some(1);
    let is_postponed = |(table, copied): (&Value, &Value)| {
        let bytes = table["source"]["bytes_estimate"].as_u64();
        let is_small = bytes.max(copied["bytes"].as_u64()) < Some(SMALL_TABLE_BYTES);
        has_single_writer || (is_small && totals.len() >= BATCH_TABLES_MIN)
    };
    let tables = list(&job["plan"]["tables"]).iter().zip(totals);
    let postponed = Vec::from_iter(tables.map(is_postponed));
    // The last commit adds these tasks again, and two of them must not run on one table.
    drop_tasks(job, |task| {
        let table = task["kind"]["key"]["table"].as_u64();
        is_open(task) && table.is_some_and(|no| postponed.get(no as usize) == Some(&true))
    });
}

/// The range tasks of a repair job wrote the rows. A table sync does that now, and they compare
/// afterward. The ranges that are repaired keep their results.
fn restart_repair(job: &mut Document) {
    let is_repairing = |field: &str| job[field].as_str() == Some("Repairing");
    let is_running = is_repairing("phase") && job["ending"].is_nil();
    let has_failed = is_repairing("failed_in") && job["unfinished"].is_nil();
    let is_dry_run = job["spec"]["purpose"]["repair"]["dry_run"].as_bool() != Some(false);
    if is_dry_run || !(is_running || has_failed) {
        return;
    }
    let mut only_compared = Vec::new();
    if let Some(rewrite) = job.field("rewrite") {
        rewrite.take_field("is_approved");
        if let Some(Value::Map(ranges)) = rewrite.take_field("differing") {
            only_compared.extend(ranges.into_iter().map(|(range, _)| range));
        }
    }
    drop_tasks(job, |task| {
        let range = &task["kind"]["repair"]["range"];
        only_compared.contains(range) || (is_running && is_open(task))
    });
    if is_running {
        // A job takes its next step when a task ends, and this one is idempotent.
        job.set_field("phase", "Creating".into());
        add_task(job, "create".into());
    }
}

/// An attempt of `f66aab4` created its reverse replication job as soon as it began to arm.
fn add_switch_progress(attempt: &mut Document) {
    if attempt.field("switch").is_none() {
        let is_armed = !matches!(attempt["step"].as_str(), Some("checking" | "defining"));
        let mut switch = Value::Nil;
        switch.set_field("without_reverse", false.into());
        switch.set_field("mirrored", false.into());
        switch.set_field("blocked_ms", 0.into());
        switch.set_field("is_armed", is_armed.into());
        attempt.set_field("switch", switch);
    }
    if let Some(last) = attempt.field("last") {
        add_switch_progress(last);
    }
}

fn list(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}

fn is_open(task: &Value) -> bool {
    !matches!(task["stage"].as_str(), Some("Done" | "Dropped"))
}

fn drop_tasks(job: &mut Document, is_dropped: impl Fn(&Value) -> bool) {
    for task in job.list("tasks") {
        if is_dropped(task) {
            task.set_field("stage", "Dropped".into());
        }
    }
}

fn add_task(job: &mut Document, kind: Value) {
    let waiting = Value::Map(vec![("not_before".into(), 0.into())]);
    let mut task = Value::Nil;
    task.set_field("kind", kind);
    task.set_field("epoch", 0.into());
    task.set_field("attempts", 0.into());
    task.set_field("stage", Value::Map(vec![("Waiting".into(), waiting)]));
    if let Some(Value::Array(tasks)) = job.field("tasks") {
        tasks.push(task);
    }
}
