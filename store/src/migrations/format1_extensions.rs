//! Moves the fields that format 1 kept in separate extension structs into the structs that they extended.

use common::stored::document::{Document, Edit};

pub(super) fn migrate(state: &mut Document) {
    if let Some(extension) = state.take_field("credentials_extension") {
        add_fields(state, "credentials", extension);
    }
    for job in state.list("jobs") {
        let Some(mut extension) = job.take_field("extension") else {
            continue;
        };
        if let Some(children) = extension.take_field("abandoned_children") {
            job.set_field("abandoned_children", children);
        }
        add_fields(job, "spec", extension);
    }
}

/// Adds the fields of `extension` to the struct `name`, which `owner` may have omitted.
fn add_fields(owner: &mut Document, name: &str, extension: Document) {
    let parts = [owner.take_field(name), Some(extension)].into_iter();
    let fields = parts.flat_map(|part| match part {
        Some(Document::Map(fields)) => fields,
        _ => Vec::new(),
    });
    owner.set_field(name, Document::Map(fields.collect()));
}

#[cfg(test)]
mod tests {
    use common::access::Credentials;
    use common::spec::job::JobSpec;
    use serde_json::{Value, json};

    use crate::document;

    const GOLDEN_STATES: &str =
        include_str!("../../../tests/compat/golden/raft/state_format1.json");

    fn migrated(state: &Value) -> Value {
        let mut stored = document::decode(&rmp_serde::to_vec(state).unwrap()).unwrap();
        super::migrate(&mut stored);
        rmp_serde::from_slice(&document::encode(&stored)).unwrap()
    }

    /// Returns each scalar with the name of its field, sorted.
    fn scalars(name: &str, value: &Value) -> Vec<String> {
        let mut found: Vec<String> = match value {
            Value::Object(fields) => fields
                .iter()
                .flat_map(|(name, field)| scalars(name, field))
                .collect(),
            Value::Array(items) => items.iter().flat_map(|item| scalars(name, item)).collect(),
            scalar => vec![format!("{name}={scalar}")],
        };
        found.sort();
        found
    }

    #[test]
    fn no_value_of_the_golden_states_is_lost() {
        assert!(GOLDEN_STATES.contains("\"extension\""));
        let golden: Value = serde_json::from_str(GOLDEN_STATES).unwrap();
        for old in golden["round_trip"].as_array().unwrap() {
            let new = migrated(old);
            assert!(!new.to_string().contains("extension\":"));
            assert_eq!(scalars("", &new), scalars("", old));
        }
    }

    #[test]
    fn the_live_types_read_every_moved_field() {
        let inputs = json!({
            "overrides": {"allow_mass_delete": true, "no_save_rows": true, "trust_source": true},
            "opposite_job": "a", "shared_tables": ["orders"],
            "knows_cdc_job": true, "streaming_job": "b", "repairs_schema": true,
            "group": {"name": "all", "index": 0, "members": ["shop"], "kind": {"server": {}}},
            "merged_sources": [{"url": "sqlite:c"}],
        });
        let mut extension = inputs.clone();
        extension["abandoned_children"] = json!([{"start": 2, "end": 5}]);
        let spec = json!({
            "name": "shop", "source": {"url": "sqlite:a"}, "target": {"url": "sqlite:b"},
            "purpose": {"repair": {"dry_run": false, "ranges": []}},
        });
        let new = migrated(&json!({
            "jobs": {"1": {"spec": spec, "extension": extension}},
            "credentials_extension": {"revoked_users": ["ann"]},
        }));
        let job = &new["jobs"]["1"];
        assert_eq!(job["abandoned_children"], extension["abandoned_children"]);
        let spec: JobSpec = common::stored::from_json(job["spec"].to_string().as_bytes()).unwrap();
        let read = scalars("", &json!(spec));
        for input in scalars("", &inputs) {
            assert!(read.contains(&input), "{input} was lost");
        }
        let credentials: Credentials = serde_json::from_value(new["credentials"].clone()).unwrap();
        assert!(credentials.revoked_users.contains("ann"));
    }
}
