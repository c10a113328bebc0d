//! Parses TOML, YAML and JSON into one tree with line numbers.
//!
//! Depends on nothing else in this crate, because the fuzz tests include this file.

use std::fmt;
use std::path::Path;

use common::job_file::{Entry, FileProblem, Node, Value};
use serde::de::{Deserialize, Deserializer, Error as _, MapAccess, SeqAccess, Visitor};
use serde_saphyr::Spanned;
use toml::de::{DeTable, DeValue};

/// Maximum nesting depth, twice that of the deepest valid key. Parsing and dropping a tree recurse
/// once for each level.
const DEPTH_MAX: usize = 16;

/// Parses `text` in the syntax that the extension of `path` names.
pub fn tree(path: &Path, text: &str) -> Result<Node, Vec<FileProblem>> {
    let extension = path.extension().unwrap_or_default();
    // Ignore case, because Windows tools may write the extension in upper case.
    match extension.to_ascii_lowercase().to_str() {
        Some("toml") => from_toml(text),
        Some("yaml" | "yml") => from_yaml(text),
        Some("json") => {
            let strict: Result<serde::de::IgnoredAny, _> = serde_json::from_str(text);
            match strict {
                // JSON is a subset of YAML, and the YAML parser tracks line numbers.
                Ok(_) => from_yaml(text),
                Err(error) => Err(vec![syntax(error.line() as u32, &error)]),
            }
        }
        _ => Err(vec![syntax(
            1,
            &"the file name must end in .toml, .yaml, .yml or .json",
        )]),
    }
}

fn syntax(line: u32, message: &dyn fmt::Display) -> FileProblem {
    let (path, message) = (String::new(), message.to_string());
    FileProblem {
        line,
        path,
        message,
    }
}

pub fn from_toml(text: &str) -> Result<Node, Vec<FileProblem>> {
    let newlines: Vec<usize> = text.match_indices('\n').map(|(offset, _)| offset).collect();
    let line_at = |offset: usize| 1 + newlines.partition_point(|newline| *newline < offset) as u32;
    let (root, errors) = DeTable::parse_recoverable(text);
    if !errors.is_empty() {
        let problems = errors.iter().map(|error| {
            let line = error.span().map_or(1, |span| line_at(span.start));
            syntax(line, &error.message())
        });
        // Keep one error per line, because the parser reports follow-up errors at the same
        // position.
        let mut problems: Vec<FileProblem> = problems.collect();
        problems.sort_by_key(|problem| problem.line);
        problems.dedup_by_key(|problem| problem.line);
        return Err(problems);
    }
    Ok(Node {
        line: 1,
        value: toml_table(root.get_ref(), 0, &line_at),
    })
}

fn toml_table(table: &DeTable<'_>, depth: usize, line_at: &impl Fn(usize) -> u32) -> Value {
    let entries = table.iter().map(|(key, value)| Entry {
        key: key.get_ref().to_string(),
        line: line_at(key.span().start),
        node: Node {
            line: line_at(value.span().start),
            value: toml_value(value.get_ref(), depth + 1, line_at),
        },
    });
    Value::Map(entries.collect())
}

fn toml_value(value: &DeValue<'_>, depth: usize, line_at: &impl Fn(usize) -> u32) -> Value {
    match value {
        // An enclosing key is reported as unknown or of the wrong type.
        _ if depth > DEPTH_MAX => Value::Null,
        DeValue::String(text) => Value::Text(text.to_string()),
        DeValue::Integer(number) => {
            match i64::from_str_radix(number.as_str(), number.radix()) {
                Ok(number) => Value::Int(number),
                // The number is too large for any job-file key, which validation then reports.
                Err(_) => Value::Float(f64::INFINITY),
            }
        }
        DeValue::Float(number) => Value::Float(number.as_str().parse().unwrap_or(f64::NAN)),
        DeValue::Boolean(value) => Value::Bool(*value),
        DeValue::Datetime(time) => Value::Text(time.to_string()),
        DeValue::Array(items) => {
            let items = items.iter().map(|item| Node {
                line: line_at(item.span().start),
                value: toml_value(item.get_ref(), depth + 1, line_at),
            });
            Value::List(items.collect())
        }
        DeValue::Table(table) => toml_table(table, depth, line_at),
    }
}

fn from_yaml(text: &str) -> Result<Node, Vec<FileProblem>> {
    let options = serde_saphyr::options! {
        budget: serde_saphyr::budget! { max_depth: DEPTH_MAX, },
        strict_booleans: true,
        with_snippet: false,
        merge_keys: serde_saphyr::options::MergeKeyPolicy::Error,
    };
    let root: Spanned<Yaml> = serde_saphyr::from_str_with_options(text, options).map_err(|e| {
        let line = e.location().map_or(1, |location| location.line() as u32);
        vec![syntax(line, &e.without_snippet())]
    })?;
    Ok(node(root))
}

fn node(spanned: Spanned<Yaml>) -> Node {
    let line = spanned.referenced.line().max(1) as u32;
    let value = match spanned.value {
        Yaml::Plain(value) => value,
        Yaml::List(items) => Value::List(items.into_iter().map(node).collect()),
        Yaml::Map(entries) => {
            let entries = entries.into_iter().map(|(key, value)| Entry {
                line: key.referenced.line().max(1) as u32,
                key: key.value,
                node: node(value),
            });
            Value::Map(entries.collect())
        }
    };
    Node { line, value }
}

/// A parsed YAML value whose children still carry their source locations.
enum Yaml {
    Plain(Value),
    List(Vec<Spanned<Yaml>>),
    Map(Vec<(Spanned<String>, Spanned<Yaml>)>),
}

impl<'de> Deserialize<'de> for Yaml {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Yaml, D::Error> {
        deserializer.deserialize_any(YamlVisitor)
    }
}

struct YamlVisitor;

impl<'de> Visitor<'de> for YamlVisitor {
    type Value = Yaml;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a value")
    }

    fn visit_unit<E>(self) -> Result<Yaml, E> {
        Ok(Yaml::Plain(Value::Null))
    }

    fn visit_none<E>(self) -> Result<Yaml, E> {
        Ok(Yaml::Plain(Value::Null))
    }

    fn visit_some<D: Deserializer<'de>>(self, inner: D) -> Result<Yaml, D::Error> {
        Yaml::deserialize(inner)
    }

    fn visit_bool<E>(self, value: bool) -> Result<Yaml, E> {
        Ok(Yaml::Plain(Value::Bool(value)))
    }

    fn visit_i64<E>(self, value: i64) -> Result<Yaml, E> {
        Ok(Yaml::Plain(Value::Int(value)))
    }

    fn visit_u64<E: serde::de::Error>(self, value: u64) -> Result<Yaml, E> {
        let value = i64::try_from(value).map_err(|_| E::custom("the number is too large"))?;
        Ok(Yaml::Plain(Value::Int(value)))
    }

    fn visit_f64<E>(self, value: f64) -> Result<Yaml, E> {
        Ok(Yaml::Plain(Value::Float(value)))
    }

    fn visit_str<E>(self, value: &str) -> Result<Yaml, E> {
        Ok(Yaml::Plain(Value::Text(value.to_owned())))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut seq: A) -> Result<Yaml, A::Error> {
        let mut items = Vec::new();
        while let Some(item) = seq.next_element()? {
            items.push(item);
        }
        Ok(Yaml::List(items))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Yaml, A::Error> {
        let mut entries = Vec::new();
        while let Some(entry) = map.next_entry()? {
            entries.push(entry);
            if entries.len() > 1_000 {
                return Err(A::Error::custom("a mapping has more than 1000 keys"));
            }
        }
        Ok(Yaml::Map(entries))
    }
}
