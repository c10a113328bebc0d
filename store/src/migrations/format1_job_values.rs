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

/// Moves the tables and objects of a large catalog from its pages into the job, for [`migrate_job`].
pub(super) fn join_catalog_pages(state: &mut Document) {
    let Some(Value::Map(mut staged)) = state.take_field("staged_catalogs") else {
        return;
    };
    if let Some(Value::Map(jobs)) = state.field("jobs") {
        for (id, job) in jobs {
            let own = staged.iter_mut().find(|(other, _)| other == id);
            let (Some((_, own)), Some(catalog)) = (own, job.field("catalog")) else {
                continue;
            };
            for list in ["tables", "objects"] {
                let pages = own.extract("pages", |page| page[list].is_array());
                let items = pages
                    .into_iter()
                    .flat_map(|mut page| page.extract(list, |_| true));
                let mut joined = catalog.extract(list, |_| true);
                joined.extend(items);
                catalog.set_field(list, Value::Array(joined));
            }
        }
    }
    state.set_field("staged_catalogs", Value::Map(staged));
}

/// The planner's inputs were objects without statements.
fn separate_findings(catalog: &mut Document) {
    let mut take =
        |kind: &str| catalog.extract("objects", |object| object["kind"].as_str() == Some(kind));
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
    let found = verdict.extract("problems", |problem| {
        text(&problem["column"]).starts_with('\0')
    });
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
        .and_then(|resync| resync.take_field("step_task"));
    for (no, task) in (0u64..).zip(job.list("tasks")) {
        if let Some(resync) = task.field("kind").and_then(|kind| kind.field("resync"))
            && let Some(mut fields) = resync.take_field("seal")
        {
            let named = newest
                .as_ref()
                .filter(|step_task| step_task[0].as_u64() == Some(no));
            fields.set_field(
                "step",
                named.map_or("seal".into(), |step_task| step_task[1].clone()),
            );
            resync.set_field("step", fields);
        }
    }
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use common::assessment::scan_result::{ViolatingRows, Violation};
    use common::cutover::UnrelatedObjects;
    use common::schema::{CutoverKeys, InspectionFindings};
    use serde::de::DeserializeOwned;
    use serde_json::json;

    use super::*;

    /// Returns the job after the migration of a state that has it and its catalog's `pages`.
    fn migrated(job: &serde_json::Value, pages: &serde_json::Value) -> Document {
        let state = json!({"jobs": {"1": job}, "staged_catalogs": {"1": {"pages": pages}}});
        let mut state = from_json(&state.to_string());
        super::super::from_format1::migrate(&mut state);
        state["jobs"]["1"].clone()
    }

    fn decoded<T: DeserializeOwned>(value: &Document) -> T {
        rmp_serde::from_slice(&crate::document::encode(value)).unwrap()
    }

    #[test]
    fn the_findings_of_a_paged_catalog_are_kept() {
        let job = migrated(
            &json!({"catalog": {"tables": [], "objects": []}}),
            &json!([
                {"tables": [{"key": {"columns": ["id", "sterna:heap 3,7,true"]}}]},
                {"objects": [
                    {"kind": "view", "name": "totals"},
                    {"kind": "unlogged cascades", "undo": ["child"]},
                ]},
                {"objects": [
                    {"kind": "all keys at cutover"},
                    {"kind": "row claim", "name": "orders"},
                    {"kind": "unrelated database", "name": "crm"},
                    {"kind": "inventory", "needs": [r#"{"migrated": {"table": 2}}"#]},
                ]},
            ]),
        );
        let findings: InspectionFindings = decoded(&job["catalog"]["findings"]);
        assert_eq!(findings.untraced_children, Some(["child".into()].into()));
        assert_eq!(findings.cutover_keys, Some(CutoverKeys::All));
        assert_eq!(findings.claimed_tables, ["orders".into()].into());
        assert_eq!(findings.unrelated_databases, ["crm"]);
        assert_eq!(findings.inventory.migrated["table"], 2);
        assert_eq!(job["catalog"]["objects"].as_array().unwrap().len(), 1);
        let key: Vec<String> = decoded(&job["catalog"]["tables"][0]["key"]["columns"]);
        assert_eq!(key, ["id"]);
    }

    #[test]
    fn unrelated_objects_and_violations_get_their_own_lists() {
        let retained = json!({"name": "old", "columns": [], "rows": {"rows": 1, "sum": "ff"}});
        let entries = ["\0crm", "log", "t\0c", &format!("\u{1}retained {retained}")];
        let problems = json!([
            {"column": "\0[\"check\",\"positive\"]", "problems": [{"count": 3, "examples": []}]},
            {"column": "\0[\"unchecked\",\"key\"]", "problems": [{"count": 0, "examples": []}]},
            {"column": "price", "problems": []},
        ]);
        let migration = json!({"cutover": {"switch": {"unrelated_tables": entries}}});
        let job = migrated(&migration, &json!([]));
        let attempt = &job["kind"]["migration"]["attempt"];
        let unrelated: UnrelatedObjects = decoded(&attempt["switch"]["unrelated"]);
        assert_eq!([unrelated.databases, unrelated.tables], [["crm"], ["log"]]);
        assert_eq!(unrelated.columns[0].name, "c");
        assert_eq!(unrelated.retained_tables[0].rows.sum, 255);
        let assessment =
            json!({"spec": {"purpose": "assess"}, "verdicts": [{"problems": problems}]});
        let job = migrated(&assessment, &json!([]));
        let verdict = &job["kind"]["assessment"]["verdicts"][0];
        let violations: Vec<ViolatingRows> = decoded(&verdict["violations"]);
        assert_eq!(
            (violations[0].violation, violations[0].count),
            (Violation::Check, 3)
        );
        assert_eq!(violations[1], ViolatingRows::unchecked("key".into()));
        assert_eq!(verdict["problems"].as_array().unwrap().len(), 1);
    }
}
