//! Parses TOML, YAML and JSON into one tree with line numbers.
//!
//! Depends on nothing else in this crate, because the fuzz tests include this file.

use std::fmt;
use std::path::Path;

use common::spec::job_file::{ConfigEntry, ConfigNode, ConfigValue, FileProblem};
use serde::de::{Deserialize, Deserializer, Error as _, MapAccess, SeqAccess, Visitor};
use serde_saphyr::Spanned;
use toml::de::{DeTable, DeValue};

/// Maximum nesting depth, twice that of the deepest valid key. Parsing and dropping a tree recurse
/// once for each level.
const DEPTH_MAX: usize = 16;

/// Parses `text` in the syntax that the extension of `path` names.
pub fn parse_tree(path: &Path, text: &str) -> Result<ConfigNode, Vec<FileProblem>> {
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
                Err(error) => Err(vec![syntax_error(error.line() as u32, &error)]),
            }
        }
        _ => Err(vec![syntax_error(
            1,
            &"the file name must end in .toml, .yaml, .yml or .json",
        )]),
    }
}

fn syntax_error(line: u32, message: &dyn fmt::Display) -> FileProblem {
    let (path, message) = (String::new(), message.to_string());
    FileProblem {
        line,
        path,
        message,
    }
}

pub fn from_toml(text: &str) -> Result<ConfigNode, Vec<FileProblem>> {
    let newlines: Vec<usize> = text.match_indices('\n').map(|(offset, _)| offset).collect();
    let line_at = |offset: usize| 1 + newlines.partition_point(|newline| *newline < offset) as u32;
    let (root, errors) = DeTable::parse_recoverable(text);
    if !errors.is_empty() {
        let problems = errors.iter().map(|error| {
            let line = error.span().map_or(1, |span| line_at(span.start));
            syntax_error(line, &error.message())
        });
        // Keep one error per line, because the parser reports follow-up errors at the same
        // position.
        let mut problems: Vec<FileProblem> = problems.collect();
        problems.sort_by_key(|problem| problem.line);
        problems.dedup_by_key(|problem| problem.line);
        return Err(problems);
    }
    Ok(ConfigNode {
        line: 1,
        value: toml_table(root.get_ref(), 0, &line_at),
    })
}

fn toml_table(table: &DeTable<'_>, depth: usize, line_at: &impl Fn(usize) -> u32) -> ConfigValue {
    let entries = table.iter().map(|(key, value)| ConfigEntry {
        key: key.get_ref().to_string(),
        line: line_at(key.span().start),
        node: ConfigNode {
            line: line_at(value.span().start),
            value: toml_value(value.get_ref(), depth + 1, line_at),
        },
    });
    ConfigValue::Map(entries.collect())
}

fn toml_value(value: &DeValue<'_>, depth: usize, line_at: &impl Fn(usize) -> u32) -> ConfigValue {
    match value {
        // An enclosing key is reported as unknown or of the wrong type.
        _ if depth > DEPTH_MAX => ConfigValue::Null,
        DeValue::String(text) => ConfigValue::Text(text.to_string()),
        DeValue::Integer(number) => {
            match i64::from_str_radix(number.as_str(), number.radix()) {
                Ok(number) => ConfigValue::Int(number),
                // The number is too large for any job-file key, which validation then reports.
                Err(_) => ConfigValue::Float(f64::INFINITY),
            }
        }
        DeValue::Float(number) => ConfigValue::Float(number.as_str().parse().unwrap_or(f64::NAN)),
        DeValue::Boolean(value) => ConfigValue::Bool(*value),
        DeValue::Datetime(time) => ConfigValue::Text(time.to_string()),
        DeValue::Array(items) => {
            let items = items.iter().map(|item| ConfigNode {
                line: line_at(item.span().start),
                value: toml_value(item.get_ref(), depth + 1, line_at),
            });
            ConfigValue::List(items.collect())
        }
        DeValue::Table(table) => toml_table(table, depth, line_at),
    }
}

fn from_yaml(text: &str) -> Result<ConfigNode, Vec<FileProblem>> {
    let options = serde_saphyr::options! {
        budget: serde_saphyr::budget! { max_depth: DEPTH_MAX, },
        strict_booleans: true,
        with_snippet: false,
        merge_keys: serde_saphyr::options::MergeKeyPolicy::Error,
    };
    let root: Spanned<YamlValue> =
        serde_saphyr::from_str_with_options(text, options).map_err(|e| {
            let line = e.location().map_or(1, |location| location.line() as u32);
            vec![syntax_error(line, &e.without_snippet())]
        })?;
    Ok(yaml_to_node(root))
}

fn yaml_to_node(spanned: Spanned<YamlValue>) -> ConfigNode {
    let line = spanned.referenced.line().max(1) as u32;
    let value = match spanned.value {
        YamlValue::Scalar(value) => value,
        YamlValue::List(items) => ConfigValue::List(items.into_iter().map(yaml_to_node).collect()),
        YamlValue::Map(entries) => {
            let entries = entries.into_iter().map(|(key, value)| ConfigEntry {
                line: key.referenced.line().max(1) as u32,
                key: key.value,
                node: yaml_to_node(value),
            });
            ConfigValue::Map(entries.collect())
        }
    };
    ConfigNode { line, value }
}

/// A parsed YAML value whose children still carry their source locations.
enum YamlValue {
    Scalar(ConfigValue),
    List(Vec<Spanned<YamlValue>>),
    Map(Vec<(Spanned<String>, Spanned<YamlValue>)>),
}

impl<'de> Deserialize<'de> for YamlValue {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<YamlValue, D::Error> {
        deserializer.deserialize_any(YamlVisitor)
    }
}

struct YamlVisitor;

impl<'de> Visitor<'de> for YamlVisitor {
    type Value = YamlValue;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a value")
    }

    fn visit_unit<E>(self) -> Result<YamlValue, E> {
        Ok(YamlValue::Scalar(ConfigValue::Null))
    }

    fn visit_none<E>(self) -> Result<YamlValue, E> {
        Ok(YamlValue::Scalar(ConfigValue::Null))
    }

    fn visit_some<D: Deserializer<'de>>(self, inner: D) -> Result<YamlValue, D::Error> {
        YamlValue::deserialize(inner)
    }

    fn visit_bool<E>(self, value: bool) -> Result<YamlValue, E> {
        Ok(YamlValue::Scalar(ConfigValue::Bool(value)))
    }

    fn visit_i64<E>(self, value: i64) -> Result<YamlValue, E> {
        Ok(YamlValue::Scalar(ConfigValue::Int(value)))
    }

    fn visit_u64<E: serde::de::Error>(self, value: u64) -> Result<YamlValue, E> {
        let value = i64::try_from(value).map_err(|_| E::custom("the number is too large"))?;
        Ok(YamlValue::Scalar(ConfigValue::Int(value)))
    }

    fn visit_f64<E>(self, value: f64) -> Result<YamlValue, E> {
        Ok(YamlValue::Scalar(ConfigValue::Float(value)))
    }

    fn visit_str<E>(self, value: &str) -> Result<YamlValue, E> {
        Ok(YamlValue::Scalar(ConfigValue::Text(value.to_owned())))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut seq: A) -> Result<YamlValue, A::Error> {
        let mut items = Vec::new();
        while let Some(item) = seq.next_element()? {
            items.push(item);
        }
        Ok(YamlValue::List(items))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<YamlValue, A::Error> {
        let mut entries = Vec::new();
        while let Some(entry) = map.next_entry()? {
            entries.push(entry);
            if entries.len() > 1_000 {
                return Err(A::Error::custom("a mapping has more than 1000 keys"));
            }
        }
        Ok(YamlValue::Map(entries))
    }
}
