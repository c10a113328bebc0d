//! Expresses a job file, `--set` overrides and command-line options together as the keys of one job
//! file. Passwords are not among them.

use common::spec::group::GroupKind;
use common::spec::job::JobSpec;
use common::spec::job_file::{self, ConfigNode, ConfigValue, JOB_FILE_VERSION, JobDefinition};
use serde_json::json;
use toml::{Table, Value};

use super::{job_file_reader, overrides};
use crate::cli::JobArgs;
use crate::output::error::Result;

/// Returns the keys of a job file for a job or group that was built from `args`.
pub fn export_job(args: &JobArgs, (spec, group): &JobDefinition) -> Result<Table> {
    let mut root = match &args.file {
        Some(file) => job_file_reader::read_tree(file)?,
        None => ConfigNode {
            line: 1,
            value: ConfigValue::Map(Vec::new()),
        },
    };
    for set in overrides::parse_all(&args.set)? {
        job_file::merge_tree(&mut root, set);
    }
    let mut job = to_toml(root).as_table().cloned().unwrap_or_default();
    job.insert("version".to_owned(), JOB_FILE_VERSION.into());
    job.insert("name".to_owned(), spec.name.as_str().into());
    for (name, endpoint) in [("source", &spec.source), ("target", &spec.target)] {
        if group
            .iter()
            .any(|group| group.endpoint_role() == Some(name))
        {
            continue;
        }
        let section = section_mut(&mut job, name);
        section.remove("user");
        section.insert("url".to_owned(), endpoint.url.as_str().into());
    }
    let default = JobSpec::new("", spec.source.clone(), spec.target.clone());
    for ((path, value), (_, default)) in option_keys(spec).into_iter().zip(option_keys(&default)) {
        let (section, key) = match path.split_once('.') {
            Some((section, key)) => (section_mut(&mut job, section), key),
            None => (&mut job, path),
        };
        if (value != default || section.contains_key(key))
            && let Ok(value) = Value::try_from(value)
        {
            section.insert(key.to_owned(), value);
        }
    }
    job.retain(|_, value| value.as_table().is_none_or(|section| !section.is_empty()));
    if let Some(GroupKind::Server(selection)) = group.as_ref().map(|group| &group.kind) {
        let section = section_mut(&mut job, "databases");
        section.insert("include".to_owned(), selection.include.clone().into());
        section.insert("exclude".to_owned(), selection.exclude.clone().into());
    }
    Ok(job)
}

/// Returns the keys that command-line options can change, with their values.
fn option_keys(spec: &JobSpec) -> Vec<(&'static str, serde_json::Value)> {
    let size = |bytes: u64| json!(format!("{bytes}B"));
    vec![
        (
            "accept",
            spec.accept.iter().map(ToString::to_string).collect(),
        ),
        (
            "casts",
            spec.listed_casts()
                .map(|cast| json!({"from": cast.from, "to": cast.to}))
                .collect(),
        ),
        ("time_zone", json!(spec.time_zone())),
        ("case_insensitive", json!(spec.case_insensitive_type())),
        ("source_encoding", json!(spec.source_encoding)),
        ("schema_map", spec.schema_map.iter().cloned().collect()),
        ("name_rule", json!(spec.name_rule)),
        ("large_objects", json!(spec.large_objects)),
        ("grants", json!(spec.grants)),
        ("start_scheduled_jobs", json!(spec.start_scheduled_jobs)),
        ("verify", json!(spec.verify)),
        ("allow_changing_source", json!(spec.allow_changing_source)),
        ("target.mode", json!(spec.target_mode)),
        (
            "target.overwrite_active",
            json!(spec.overwrite_active_target),
        ),
        ("tables.include", json!(spec.include)),
        ("tables.exclude", json!(spec.exclude)),
        ("snapshot.always", json!(spec.snapshot.always)),
        ("snapshot.lock", json!(spec.snapshot.lock)),
        ("follow.mode", json!(spec.follow)),
        ("follow.drift", json!(spec.drift)),
        ("follow.dropped", json!(spec.dropped)),
        (
            "follow.set_replica_identity",
            json!(spec.set_replica_identity),
        ),
        ("follow.publication", json!(spec.publication)),
        ("follow.auto_resync", json!(spec.auto_resync)),
        ("chunk.partition_bytes", size(spec.partition_bytes)),
        ("chunk.bucket_bytes", size(spec.bucket_bytes)),
        ("chunk.split_bytes_min", size(spec.split_bytes_min)),
        (
            "parallel.max_source_connections",
            json!(spec.parallel.max_source_connections),
        ),
        (
            "parallel.max_target_connections",
            json!(spec.parallel.max_target_connections),
        ),
        ("throttle.governor", json!(spec.throttle.governor)),
    ]
}

/// Returns a section of a valid job, after adding it if it is missing.
fn section_mut<'a>(job: &'a mut Table, name: &str) -> &'a mut Table {
    let section = job.entry(name).or_insert_with(|| Table::new().into());
    section
        .as_table_mut()
        .expect("the parser accepted the section")
}

fn to_toml(node: ConfigNode) -> Value {
    match node.value {
        ConfigValue::Null => Table::new().into(),
        ConfigValue::Bool(value) => value.into(),
        ConfigValue::Int(value) => value.into(),
        ConfigValue::Float(value) => value.into(),
        ConfigValue::Text(value) => value.into(),
        ConfigValue::List(items) => Value::Array(items.into_iter().map(to_toml).collect()),
        ConfigValue::Map(entries) => Value::Table(
            entries
                .into_iter()
                .map(|entry| (entry.key, to_toml(entry.node)))
                .collect(),
        ),
    }
}

pub fn format_key(key: &str) -> String {
    let is_bare = !key.is_empty()
        && key
            .bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || byte == b'_');
    if is_bare {
        key.to_owned()
    } else {
        format_value(&key.into())
    }
}

/// Formats a value on one line, so that one `#` comments out all of it. The `toml` crate would write
/// a line break in a name as a multiline string.
pub fn format_value(value: &Value) -> String {
    match value {
        Value::String(text) => json!(text).to_string().replace('\x7f', "\\u007f"),
        Value::Array(items) => format!(
            "[{}]",
            Vec::from_iter(items.iter().map(format_value)).join(", ")
        ),
        Value::Table(table) => {
            let mut fields = Vec::from_iter(table);
            fields.sort_by_key(|(key, _)| *key != "name");
            let fields = fields
                .iter()
                .map(|(key, value)| format!("{} = {}", format_key(key), format_value(value)));
            format!("{{ {} }}", Vec::from_iter(fields).join(", "))
        }
        other => other.to_string(),
    }
}
