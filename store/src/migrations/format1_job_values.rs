//! Moves the values that a job of format 1 kept in unrelated fields into fields of their own.

use common::stored::document::{Document, Edit, from_json};
use rmpv::Value;

pub(super) fn migrate_job(job: &mut Document) {
    if let Some(catalog) = job.field("catalog") {
        separate_findings(catalog);
    }
    if let Some(attempt) = job.field("cutover") {
        separate_unrelated(attempt);
    }
    job.list("verdicts")
        .into_iter()
        .for_each(separate_violations);
    name_sync_steps(job);
}

/// The planner's inputs were objects without statements.
fn separate_findings(catalog: &mut Document) {
    let mut take = |kind: &str| catalog.extract("objects", |it| it["kind"].as_str() == Some(kind));
    let names = |objects: Vec<Value>| {
        objects
            .iter()
            .map(|object| object["name"].clone())
            .collect()
    };
    let mut findings = Value::Nil;
    findings.set_field("claimed_tables", names(take("row claim")));
    findings.set_field("unrelated_databases", names(take("unrelated database")));
    if let Some(cascades) = take("unlogged cascades").first() {
        findings.set_field("untraced_children", cascades["undo"].clone());
    }
    for keys in ["external", "all"] {
        if !take(&format!("{keys} keys at cutover")).is_empty() {
            findings.set_field("cutover_keys", keys.into());
        }
    }
    let (mut migrated, mut items) = (Vec::new(), Vec::new());
    for object in take("inventory") {
        let mut part = from_json(object["needs"][0].as_str().unwrap_or_default());
        migrated.extend(part["migrated"].as_map().cloned().unwrap_or_default());
        items.extend(part.extract("items", |_| true));
    }
    let mut inventory = Value::Nil;
    inventory.set_field("migrated", Value::Map(migrated));
    inventory.set_field("items", Value::Array(items));
    findings.set_field("inventory", inventory);
    catalog.set_field("findings", findings);
    // Without its heap layout, a table is split by its key or not at all.
    for table in catalog.list("tables") {
        if let Some(key) = table.field("key") {
            key.extract("columns", |name| text(name).starts_with("sterna:heap "));
        }
    }
}

/// One list of names held tables, retained tables, databases and columns.
fn separate_unrelated(attempt: &mut Document) {
    if let Some(last) = attempt.field("last") {
        separate_unrelated(last);
    }
    let Some(switch) = attempt.field("switch") else {
        return;
    };
    let [mut tables, mut retained, mut databases, mut columns] = Default::default();
    for entry in switch.extract("unrelated_tables", |_| true) {
        if let Some(table) = text(&entry).strip_prefix("\u{1}retained ") {
            Vec::push(&mut retained, retained_table(table));
        } else if let Some(database) = text(&entry).strip_prefix('\0') {
            Vec::push(&mut databases, database.into());
        } else if let Some((table, name)) = text(&entry).split_once('\0') {
            let column = [("table", table), ("name", name)];
            let column = column.map(|(field, value)| (field.into(), value.into()));
            Vec::push(&mut columns, Value::Map(column.into()));
        } else {
            Vec::push(&mut tables, entry);
        }
    }
    let mut unrelated = Value::Nil;
    unrelated.set_field("tables", Value::Array(tables));
    unrelated.set_field("retained_tables", Value::Array(retained));
    unrelated.set_field("databases", Value::Array(databases));
    unrelated.set_field("columns", Value::Array(columns));
    switch.set_field("unrelated", unrelated);
}

/// JSON has the sum of a digest as hexadecimal digits, and MessagePack as bytes.
fn retained_table(json: &str) -> Document {
    let mut table = from_json(json);
    if let Some(sum) = table.field("rows").and_then(|rows| rows.field("sum")) {
        let number = u128::from_str_radix(text(sum), 16).unwrap_or_default();
        *sum = Value::Binary(number.to_be_bytes().into());
    }
    table
}

/// A violation and its constraint took the place of a column's name.
fn separate_violations(verdict: &mut Document) {
    let found = verdict.extract("problems", |it| text(&it["column"]).starts_with('\0'));
    let violations = found.iter().map(|problems| {
        let label = from_json(&text(&problems["column"])[1..]);
        let mut violation = problems["problems"][0].clone();
        violation.take_field("problem");
        violation.set_field("violation", label[0].clone());
        violation.set_field("constraint", label[1].clone());
        violation
    });
    verdict.set_field("violations", violations.collect());
}

/// Every step of a sync was a `Seal` task. The job named the step of the newest one, except in
/// `354db363`, which had no other steps.
fn name_sync_steps(job: &mut Document) {
    let newest = job
        .field("resync")
        .and_then(|it| it.take_field("step_task"));
    for (no, task) in (0u64..).zip(job.list("tasks")) {
        if let Some(resync) = task.field("kind").and_then(|kind| kind.field("resync"))
            && let Some(mut fields) = resync.take_field("seal")
        {
            let named = newest.as_ref().filter(|it| it[0].as_u64() == Some(no));
            fields.set_field("step", named.map_or("seal".into(), |it| it[1].clone()));
            resync.set_field("step", fields);
        }
    }
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}
