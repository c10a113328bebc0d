//! Parses `KEY=VALUE` overrides of job-file settings, such as `throttle.max_rate.rows=50k/s`, for
//! `--set` and `sterna set`. Keys and values use TOML syntax, except that strings need no quotes.

use common::base::error_code::{Code, Failure};
use common::spec::job::JobSpec;
use common::spec::job_file::{
    self, ConfigEntry, ConfigNode, ConfigValue, FileProblem, JobDefinition, flatten_tree,
};

use super::job_file_reader;
use crate::output::error::Result;

/// Parses each `KEY=VALUE` argument into a job-file tree.
pub fn parse_all(settings: &[String]) -> Result<Vec<ConfigNode>> {
    let parse = |setting: &String| {
        let (key, value) = split_key_value(setting).ok_or_else(|| {
            let what = format!(
                "invalid setting {setting:?}: expected KEY=VALUE, such as \
                 throttle.max_rate.rows=50k/s"
            );
            Failure::new(Code::Usage, what)
        })?;
        parse(key, value)
    };
    settings.iter().map(parse).collect()
}

/// Splits a setting into key and value at the first `=` outside quotes.
pub fn split_key_value(setting: &str) -> Option<(&str, &str)> {
    let mut quote = None;
    for (at, c) in setting.char_indices() {
        match (quote, c) {
            (None, '=') => return Some((setting[..at].trim(), setting[at + 1..].trim())),
            (None, '"' | '\'') => quote = Some(c),
            (Some(open), c) if c == open => quote = None,
            _ => {}
        }
    }
    None
}

fn parse(key: &str, value: &str) -> Result<ConfigNode> {
    parse_key_path(key)?;
    let text = serde_json::Value::from(value).to_string();
    let read = job_file_reader::from_toml(&format!("{key} = {value}"));
    let read = read.or_else(|_| job_file_reader::from_toml(&format!("{key} = {text}")));
    read.map_err(|problems| usage_failure(&problems))
}

/// Splits a dotted key into its segments. A segment with characters other than letters, digits, `-`
/// and `_` must be quoted.
pub fn parse_key_path(key: &str) -> Result<Vec<String>> {
    let wrong = || Failure::new(Code::Usage, format!("{key:?} is not a valid job-file key"));
    let mut node = job_file_reader::from_toml(&format!("{key} = 0")).map_err(|_| wrong())?;
    let mut path = Vec::new();
    while let ConfigValue::Map(mut entries) = node.value {
        let Some(ConfigEntry {
            key, node: inner, ..
        }) = entries.pop().filter(|_| entries.is_empty())
        else {
            return Err(wrong());
        };
        path.push(key);
        node = inner;
    }
    Ok(path)
}

/// Returns a key in the canonical form used in output, regardless of how it was quoted.
pub fn normalize_key(key: &str) -> Result<String> {
    parse_key_path(key)?;
    let node = job_file_reader::from_toml(&format!("{key} = 0"))
        .map_err(|problems| usage_failure(&problems))?;
    Ok(flatten_tree(&node).into_keys().next().unwrap_or_default())
}

/// Combines problems into one usage error. They are identified by key, because arguments have no
/// line numbers.
pub fn usage_failure(problems: &[FileProblem]) -> Failure {
    let line = |problem: &FileProblem| format!("{} {}", problem.path, problem.message);
    let lines: Vec<String> = problems.iter().map(line).collect();
    Failure::new(Code::Usage, lines.join("\n"))
}

/// Applies `--set` overrides to a job that was built from two URLs.
pub fn apply_overrides(spec: JobSpec, set: Vec<ConfigNode>) -> Result<JobDefinition> {
    if set.is_empty() {
        return Ok((spec, None));
    }
    let text = |text: &str| ConfigValue::Text(text.to_owned());
    let map = |entries: Vec<(&str, ConfigValue)>| {
        let entry = |(key, value): (&str, ConfigValue)| ConfigEntry {
            key: key.to_owned(),
            line: 1,
            node: ConfigNode { line: 1, value },
        };
        ConfigValue::Map(entries.into_iter().map(entry).collect())
    };
    let urls = ["source.url", "target.url"];
    if { set.iter() }.any(|set| {
        flatten_tree(set)
            .keys()
            .any(|key| urls.contains(&key.as_str()))
    }) {
        let what = "source.url and target.url cannot be changed with --set when the URLs are given \
             as arguments";
        return Err(Failure::new(Code::Usage, what));
    }
    let mut root = ConfigNode {
        line: 1,
        value: map(vec![
            ("name", text(&spec.name)),
            ("source", map(vec![("url", text(&spec.source.url))])),
            ("target", map(vec![("url", text(&spec.target.url))])),
        ]),
    };
    set.into_iter()
        .for_each(|set| job_file::merge_tree(&mut root, set));
    let (mut read, group) =
        job_file::parse_definition(&root).map_err(|problems| usage_failure(&problems))?;
    for (end, known) in [
        (&mut read.source, spec.source),
        (&mut read.target, spec.target),
    ] {
        end.url = known.url;
        end.password = end.password.take().or(known.password);
    }
    Ok((read, group))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse_flat(setting: &str) -> Vec<(String, String)> {
        let nodes = parse_all(&[setting.to_owned()]).expect("a setting");
        flatten_tree(&nodes[0]).into_iter().collect()
    }

    #[test]
    fn values_need_no_quotes() {
        let pair = |key: &str, value: &str| vec![(key.to_owned(), value.to_owned())];
        for (setting, key, value) in [
            (
                "throttle.max_rate.rows=50k/s",
                "throttle.max_rate.rows",
                "50k/s",
            ),
            ("throttle.governor=false", "throttle.governor", "false"),
            (
                "throttle.max_load.source=Threads_running=60",
                "throttle.max_load.source",
                "Threads_running=60",
            ),
            ("a.\"SELECT 1 = 1\"=5", "a.\"SELECT 1 = 1\"", "5"),
            (
                "windows=[{ days = \"mon\" }]",
                "windows",
                "[{ days = \"mon\" }]",
            ),
        ] {
            assert_eq!(parse_flat(setting), pair(key, value));
        }
        for wrong in ["throttle", "=1", "a..b=1", "a b=1", "a\nb=1"] {
            assert!(parse_all(&[wrong.to_owned()]).is_err(), "{wrong:?}");
        }
        assert_eq!(parse_key_path("a.\"b.c\"").expect("a key"), ["a", "b.c"]);
    }
}
