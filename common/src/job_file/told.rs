//! Converts throttling settings back to a job file value tree, so that they can be displayed,
//! compared and edited by key.

use std::collections::BTreeMap;

use super::{Entry, Node, Value, join};
use crate::job::Endpoint;
use crate::rules::SecretRef;
use crate::throttle::{Loads, Rate, Replica, Throttle, Window, bytes_rate, rows_rate, time};

type Entries = Vec<(String, Value)>;

fn node(value: Value) -> Node {
    Node { line: 1, value }
}

fn map(entries: Entries) -> Value {
    let entry = |(key, value)| Entry {
        key,
        line: 1,
        node: node(value),
    };
    Value::Map(entries.into_iter().map(entry).collect())
}

fn text(text: impl ToString) -> Value {
    Value::Text(text.to_string())
}

/// Converts throttling settings to a job file value tree, omitting unset options.
pub fn tree(throttle: &Throttle) -> Node {
    let mut all: Entries = Vec::new();
    let mut add = |key: &str, value: Option<Value>| {
        let value = value.filter(|value| *value != Value::Map(Vec::new()));
        all.extend(value.map(|value| (key.to_owned(), value)));
    };
    add("max_rate", Some(rate(throttle.max_rate)));
    add("max_load", Some(map(loads(&throttle.max_load))));
    let mut critical = loads(&throttle.critical_load);
    if throttle.recheck_ms != Throttle::default().recheck_ms {
        critical.push(("recheck".to_owned(), text(time(throttle.recheck_ms))));
    }
    add("critical_load", Some(map(critical)));
    add(
        "max_replica_lag",
        throttle.max_replica_lag_ms.map(time).map(text),
    );
    let replicas: Vec<Node> = throttle.replicas.iter().map(replica).map(node).collect();
    add(
        "replicas",
        (!replicas.is_empty()).then_some(Value::List(replicas)),
    );
    add("http", throttle.http.as_ref().map(text));
    add("command", throttle.command.as_ref().map(text));
    add("governor", Some(Value::Bool(throttle.governor)));
    let mut root = vec![("throttle".to_owned(), map(all))];
    if !throttle.windows.is_empty() {
        let windows = throttle.windows.iter().map(window).map(node);
        root.push(("windows".to_owned(), Value::List(windows.collect())));
    }
    node(map(root))
}

fn rate(rate: Rate) -> Value {
    let rows = rate
        .rows
        .map(|rows| ("rows".to_owned(), text(rows_rate(rows))));
    let bytes = rate
        .bytes
        .map(|bytes| ("bytes".to_owned(), text(bytes_rate(bytes))));
    map(rows.into_iter().chain(bytes).collect())
}

fn loads(loads: &Loads) -> Entries {
    let levels = |levels: &BTreeMap<String, _>| -> Value {
        map(levels
            .iter()
            .map(|(name, level)| (name.clone(), text(level)))
            .collect())
    };
    let ends = [("source", &loads.source), ("target", &loads.target)];
    let some = ends.into_iter().filter(|(_, some)| !some.is_empty());
    some.map(|(end, some)| (end.to_owned(), levels(some)))
        .collect()
}

fn replica(replica: &Replica) -> Value {
    let Replica::At(Endpoint {
        url,
        password: Some(password),
    }) = replica
    else {
        return text(replica);
    };
    let (kind, name) = match password {
        SecretRef::Env(name) => ("env", name),
        SecretRef::File(name) => ("file", name),
        // This kind of reference never appears in a job file.
        SecretRef::Session(name) => ("session", name),
    };
    map(vec![
        ("url".to_owned(), text(url)),
        (
            "password".to_owned(),
            map(vec![(kind.to_owned(), text(name))]),
        ),
    ])
}

fn window(window: &Window) -> Value {
    let mut entries = vec![
        ("days".to_owned(), text(window.days)),
        ("from".to_owned(), text(window.from)),
        ("to".to_owned(), text(window.to)),
        ("tz".to_owned(), text(&window.tz)),
    ];
    if !window.max_rate.is_free() {
        entries.push(("max_rate".to_owned(), rate(window.max_rate)));
    }
    if window.pause {
        entries.push(("pause".to_owned(), Value::Bool(true)));
    }
    map(entries)
}

/// Flattens a tree into a map from dotted key path to formatted value. A list is a single value.
pub fn flat(root: &Node) -> BTreeMap<String, String> {
    fn walk(path: &str, node: &Node, all: &mut BTreeMap<String, String>) {
        match &node.value {
            Value::Map(entries) => {
                for entry in entries {
                    walk(&join(path, &quoted(&entry.key)), &entry.node, all);
                }
            }
            Value::Text(text) => {
                all.insert(path.to_owned(), text.clone());
            }
            other => {
                all.insert(path.to_owned(), inline(other));
            }
        }
    }
    let mut all = BTreeMap::new();
    walk("", root, &mut all);
    all
}

/// Quotes a key if TOML requires it.
fn quoted(key: &str) -> String {
    let bare = |c: char| c.is_ascii_alphanumeric() || "-_".contains(c);
    if !key.is_empty() && key.chars().all(bare) {
        key.to_owned()
    } else {
        format!("{key:?}")
    }
}

fn inline(value: &Value) -> String {
    match value {
        Value::Null => "null".to_owned(),
        Value::Bool(value) => value.to_string(),
        Value::Int(number) => number.to_string(),
        Value::Float(number) => number.to_string(),
        Value::Text(text) => format!("{text:?}"),
        Value::List(items) => {
            let items: Vec<String> = items.iter().map(|item| inline(&item.value)).collect();
            format!("[{}]", items.join(", "))
        }
        Value::Map(entries) => {
            let entry =
                |entry: &Entry| format!("{} = {}", quoted(&entry.key), inline(&entry.node.value));
            let entries: Vec<String> = entries.iter().map(entry).collect();
            format!("{{ {} }}", entries.join(", "))
        }
    }
}

/// Lists the settings that differ in `after`, as `KEY=VALUE` or `KEY unset`.
pub fn differences(before: &Throttle, after: &Throttle) -> Vec<String> {
    let (before, after) = (flat(&tree(before)), flat(&tree(after)));
    let set = after
        .iter()
        .filter(|(key, value)| before.get(*key) != Some(*value));
    let set = set.map(|(key, value)| format!("{key}={value}"));
    let gone = before.keys().filter(|key| !after.contains_key(*key));
    set.chain(gone.map(|key| format!("{key} unset"))).collect()
}

/// Merges `over` into `root` recursively. Values in `over` take precedence.
pub fn merge(root: &mut Node, over: Node) {
    let Value::Map(entries) = over.value else {
        *root = over;
        return;
    };
    let Value::Map(known) = &mut root.value else {
        root.value = Value::Map(entries);
        return;
    };
    for entry in entries {
        match known.iter_mut().find(|known| known.key == entry.key) {
            Some(known) => merge(&mut known.node, entry.node),
            None => known.push(entry),
        }
    }
}

/// Removes a key and its subtree. Returns false if the key does not exist.
pub fn remove(root: &mut Node, path: &[String]) -> bool {
    let (Value::Map(entries), Some((first, rest))) = (&mut root.value, path.split_first()) else {
        return false;
    };
    let Some(at) = entries.iter().position(|entry| entry.key == *first) else {
        return false;
    };
    if rest.is_empty() {
        entries.remove(at);
        return true;
    }
    remove(&mut entries[at].node, rest)
}
