//! Converts throttling settings back to a job file value tree, so that they can be displayed,
//! compared and edited by key.

use std::collections::BTreeMap;

use crate::spec::job::Endpoint;
use crate::spec::transform_rules::SecretRef;
use crate::throttle::{
    LoadLimits, RateLimit, Replica, ThrottleSettings, TimeWindow, format_bytes_rate,
    format_duration_ms, format_rows_rate,
};

type Entries = Vec<(String, ConfigValue)>;

fn node(value: ConfigValue) -> ConfigNode {
    ConfigNode { line: 1, value }
}

fn map(entries: Entries) -> ConfigValue {
    let entry = |(key, value)| ConfigEntry {
        key,
        line: 1,
        node: node(value),
    };
    ConfigValue::Map(entries.into_iter().map(entry).collect())
}

fn text(text: impl ToString) -> ConfigValue {
    ConfigValue::Text(text.to_string())
}

/// Converts throttling settings to a job file value tree, omitting unset options.
pub fn throttle_to_tree(throttle: &ThrottleSettings) -> ConfigNode {
    let mut all: Entries = Vec::new();
    let mut add = |key: &str, value: Option<ConfigValue>| {
        let value = value.filter(|value| *value != ConfigValue::Map(Vec::new()));
        all.extend(value.map(|value| (key.to_owned(), value)));
    };
    add("max_rate", Some(rate_value(throttle.max_rate)));
    add("max_load", Some(map(load_entries(&throttle.max_load))));
    let mut critical = load_entries(&throttle.critical_load);
    if throttle.recheck_ms != ThrottleSettings::default().recheck_ms {
        critical.push((
            "recheck".to_owned(),
            text(format_duration_ms(throttle.recheck_ms)),
        ));
    }
    add("critical_load", Some(map(critical)));
    add(
        "max_replica_lag",
        throttle
            .max_replica_lag_ms
            .map(format_duration_ms)
            .map(text),
    );
    let replicas: Vec<ConfigNode> = throttle
        .replicas
        .iter()
        .map(replica_value)
        .map(node)
        .collect();
    add(
        "replicas",
        (!replicas.is_empty()).then_some(ConfigValue::List(replicas)),
    );
    add("http", throttle.http.as_ref().map(text));
    add("command", throttle.command.as_ref().map(text));
    add("governor", Some(ConfigValue::Bool(throttle.governor)));
    if throttle.min_speed_percent != ThrottleSettings::default().min_speed_percent {
        add(
            "min_speed",
            Some(text(format!("{}%", throttle.min_speed_percent))),
        );
    }
    let mut root = vec![("throttle".to_owned(), map(all))];
    if !throttle.windows.is_empty() {
        let windows = throttle.windows.iter().map(window_value).map(node);
        root.push(("windows".to_owned(), ConfigValue::List(windows.collect())));
    }
    node(map(root))
}

fn rate_value(rate: RateLimit) -> ConfigValue {
    let rows = rate
        .rows
        .map(|rows| ("rows".to_owned(), text(format_rows_rate(rows))));
    let bytes = rate
        .bytes
        .map(|bytes| ("bytes".to_owned(), text(format_bytes_rate(bytes))));
    map(rows.into_iter().chain(bytes).collect())
}

fn load_entries(loads: &LoadLimits) -> Entries {
    let levels = |levels: &BTreeMap<String, _>| -> ConfigValue {
        map(levels
            .iter()
            .map(|(name, level)| (name.clone(), text(level)))
            .collect())
    };
    let sides = [("source", &loads.source), ("target", &loads.target)];
    let some = sides.into_iter().filter(|(_, some)| !some.is_empty());
    some.map(|(side, some)| (side.to_owned(), levels(some)))
        .collect()
}

fn replica_value(replica: &Replica) -> ConfigValue {
    let Replica::At(Endpoint {
        url,
        password: Some(password),
    }) = replica
    else {
        return text(replica);
    };
    let entry = |key: &str, value: ConfigValue| (key.to_owned(), value);
    let reference = match password {
        SecretRef::Env(name) => vec![entry("env", text(name))],
        SecretRef::File(name) => vec![entry("file", text(name))],
        SecretRef::Command { argv, ttl_ms } => {
            let words = argv.iter().map(|word| node(text(word))).collect();
            vec![
                entry("command", ConfigValue::List(words)),
                entry("ttl", text(format!("{ttl_ms}ms"))),
            ]
        }
        // This kind of reference never appears in a job file.
        SecretRef::Session(name) => vec![entry("session", text(name))],
    };
    map(vec![
        entry("url", text(url)),
        entry("password", map(reference)),
    ])
}

fn window_value(window: &TimeWindow) -> ConfigValue {
    let mut entries = vec![
        ("days".to_owned(), text(window.days)),
        ("from".to_owned(), text(window.from)),
        ("to".to_owned(), text(window.to)),
        ("tz".to_owned(), text(&window.tz)),
    ];
    if !window.max_rate.is_free() {
        entries.push(("max_rate".to_owned(), rate_value(window.max_rate)));
    }
    if window.pause {
        entries.push(("pause".to_owned(), ConfigValue::Bool(true)));
    }
    map(entries)
}

/// Flattens a tree into a map from dotted key path to formatted value. A list is a single value.
pub fn flatten_tree(root: &ConfigNode) -> BTreeMap<String, String> {
    fn walk(path: &str, node: &ConfigNode, all: &mut BTreeMap<String, String>) {
        match &node.value {
            ConfigValue::Map(entries) => {
                for entry in entries {
                    walk(&join_path(path, &toml_key(&entry.key)), &entry.node, all);
                }
            }
            ConfigValue::Text(text) => {
                all.insert(path.to_owned(), text.clone());
            }
            other => {
                all.insert(path.to_owned(), format_inline(other));
            }
        }
    }
    let mut all = BTreeMap::new();
    walk("", root, &mut all);
    all
}

/// Quotes a key if TOML requires it.
fn toml_key(key: &str) -> String {
    let bare = |c: char| c.is_ascii_alphanumeric() || "-_".contains(c);
    if !key.is_empty() && key.chars().all(bare) {
        key.to_owned()
    } else {
        format!("{key:?}")
    }
}

fn format_inline(value: &ConfigValue) -> String {
    match value {
        ConfigValue::Bool(value) => value.to_string(),
        ConfigValue::Text(text) => format!("{text:?}"),
        ConfigValue::List(items) => {
            let items: Vec<String> = items
                .iter()
                .map(|item| format_inline(&item.value))
                .collect();
            format!("[{}]", items.join(", "))
        }
        ConfigValue::Map(entries) => {
            let entry = |entry: &ConfigEntry| {
                format!(
                    "{} = {}",
                    toml_key(&entry.key),
                    format_inline(&entry.node.value)
                )
            };
            let entries: Vec<String> = entries.iter().map(entry).collect();
            format!("{{ {} }}", entries.join(", "))
        }
    }
}

/// Lists the settings that differ in `after`, as `KEY=VALUE` or `KEY unset`.
pub fn diff_throttle(before: &ThrottleSettings, after: &ThrottleSettings) -> Vec<String> {
    let (before, after) = (
        flatten_tree(&throttle_to_tree(before)),
        flatten_tree(&throttle_to_tree(after)),
    );
    let set = after
        .iter()
        .filter(|(key, value)| before.get(*key) != Some(*value));
    let set = set.map(|(key, value)| format!("{key}={value}"));
    let removed = before.keys().filter(|key| !after.contains_key(*key));
    set.chain(removed.map(|key| format!("{key} unset")))
        .collect()
}

/// A job file value with its 1-based line number.
#[derive(Clone, PartialEq)]
pub struct ConfigNode {
    pub line: u32,
    pub value: ConfigValue,
}

/// A value in the data model that TOML, YAML and JSON share.
#[derive(Clone, PartialEq)]
pub enum ConfigValue {
    Bool(bool),
    Text(String),
    List(Vec<ConfigNode>),
    Map(Vec<ConfigEntry>),
}

/// A key-value pair in a job file.
#[derive(Clone, PartialEq)]
pub struct ConfigEntry {
    pub key: String,
    pub line: u32,
    pub node: ConfigNode,
}

fn join_path(path: &str, key: &str) -> String {
    match path {
        "" => key.to_owned(),
        _ => format!("{path}.{key}"),
    }
}
