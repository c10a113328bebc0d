//! Writes the job file of `sterna check --write-job`: the assessed job with the settings of its
//! decisions.
//!
//! Each decision is explained once. A choice is commented out, on one line unless it needs column
//! rules. The file stays valid if all choices are enabled.

use std::collections::BTreeMap;
use std::path::Path;

use common::assessment::decision::Decision;
use common::base::error_code::{Code, Failure};
use common::spec::cast::Cast;
use common::spec::job_file::JobDefinition;
use toml::{Table, Value};

use super::setting::{Section, Setting};
use crate::cli::JobArgs;
use crate::config::job_export::{export_job, format_key, format_value};
use crate::output::error::Result;
use crate::output::html;

const HEADER: &str = "\
# Written by `sterna check --data`. Run it with `sterna clone -f FILE`.
# Passwords come from STERNA_SOURCE_PASSWORD and STERNA_TARGET_PASSWORD unless they are set below.
#
# A setting directly after a # has a drawback or rests on a guess: remove the # to choose it.
# The job cannot succeed until each finding marked DECIDE is resolved.
# The application may notice each one marked REVIEW.

";
const COMMENT_WIDTH: usize = 96;

/// A value, or list items that are chosen together.
struct Line {
    values: Vec<Value>,
    is_active: bool,
    comments: Vec<String>,
}

impl Line {
    fn prefix(&self) -> &'static str {
        if self.is_active { "" } else { "#" }
    }
}

/// The lines of one key.
#[derive(Default)]
struct Entry {
    is_list: bool,
    lines: Vec<Line>,
}

impl From<Value> for Entry {
    fn from(value: Value) -> Entry {
        let line = |value| Line {
            values: vec![value],
            is_active: true,
            comments: Vec::new(),
        };
        match value {
            Value::Array(items) => Entry {
                is_list: true,
                lines: items.into_iter().map(line).collect(),
            },
            value => Entry {
                is_list: false,
                lines: vec![line(value)],
            },
        }
    }
}

impl Entry {
    /// Adds a line to a list, or replaces the value.
    fn add(&mut self, mut line: Line) {
        if !self.is_list
            && let Some(known) = self.lines.pop()
            && known.values == line.values
        {
            line.is_active |= known.is_active;
            line.comments.splice(..0, known.comments);
        }
        self.lines.push(line);
    }

    fn render(&self, key: &str) -> String {
        let (key, indent) = (format_key(key), if self.is_list { "  " } else { "" });
        let mut text = String::new();
        for line in &self.lines {
            text += &render_comments(indent, &line.comments);
            let values = Vec::from_iter(line.values.iter().map(format_value)).join(", ");
            text += &if self.is_list {
                format!("{indent}{}{values},\n", line.prefix())
            } else {
                format!("{}{key} = {values}\n", line.prefix())
            };
        }
        if self.is_list {
            format!("{key} = [\n{text}]\n")
        } else {
            text
        }
    }

    /// Renders column rules with one line per key, if a column has several rules. A list may name
    /// a column only once.
    fn render_as_sections(&self) -> Option<String> {
        let mut columns: BTreeMap<String, Vec<(&Line, &Table)>> = BTreeMap::new();
        for line in &self.lines {
            let rule = line.values.first()?.as_table()?;
            columns
                .entry(format_value(rule.get("name")?))
                .or_default()
                .push((line, rule));
        }
        (columns.len() < self.lines.len()).then(|| {
            columns
                .iter()
                .map(|(name, rules)| render_column(name, rules))
                .collect()
        })
    }
}

/// Renders the section of one column. A fix replaces an earlier value, and a choice that
/// contradicts one is only described.
fn render_column(name: &str, rules: &[(&Line, &Table)]) -> String {
    let mut keys: BTreeMap<&str, String> = BTreeMap::new();
    let (mut alternatives, mut clause) = (String::new(), None);
    for (line, rule) in rules {
        for (key, value) in rule.iter().filter(|(key, _)| *key != "name") {
            let comments = render_comments("", &line.comments);
            let value = match value.as_str().filter(|_| key == "cast").map(Cast::parse) {
                // A new type keeps the user's conversion.
                Some(Ok(cast)) => {
                    clause = cast.clause.or(clause);
                    Value::String(Cast::new(cast.type_name, clause.clone()).to_string())
                }
                _ => value.clone(),
            };
            let pair = format!("{} = {}", format_key(key), format_value(&value));
            if line.is_active
                || !(key == "drop" || keys.contains_key(key.as_str()))
                || keys.is_empty()
            {
                keys.insert(key, format!("{comments}{}{pair}\n", line.prefix()));
            } else {
                alternatives += &format!("{comments}# Instead of the setting above: {pair}\n");
            }
        }
    }
    let hash = if rules.iter().any(|(line, _)| line.is_active) {
        ""
    } else {
        "#"
    };
    let keys = String::from_iter(keys.into_values());
    format!("\n{hash}[[table.column]]\n{hash}name = {name}\n{keys}{alternatives}")
}

/// Formats wrapped comments that no name or value can end.
fn render_comments(indent: &str, comments: &[String]) -> String {
    let mut text = String::new();
    for comment in comments.iter().filter(|comment| !comment.is_empty()) {
        let mut line = String::new();
        for word in comment.split(|character: char| character == ' ' || character.is_control()) {
            if line.len() + word.len() > COMMENT_WIDTH && !line.is_empty() {
                text += &format!("{indent}#{line}\n");
                line = "  ".to_owned();
            }
            line.extend([" ", word]);
        }
        text += &format!("{indent}#{line}\n");
    }
    text
}

fn explain(decision: &Decision) -> Vec<String> {
    let mark = match (decision.is_active, decision.is_required()) {
        (true, _) => "",
        (false, true) => "DECIDE: ",
        (false, false) => "REVIEW: ",
    };
    vec![
        format!("{mark}{}", decision.headline()),
        decision.advice.clone(),
    ]
}

/// The job file to write, which starts as the assessed job.
pub struct ResolvedJobFile<'a> {
    path: &'a Path,
    sections: BTreeMap<Section, BTreeMap<String, Entry>>,
}

impl<'a> ResolvedJobFile<'a> {
    /// Fails if the file cannot be written, so that no scan is wasted.
    pub fn new(path: &'a Path, args: &JobArgs, job: &JobDefinition) -> Result<ResolvedJobFile<'a>> {
        let refuse = |why: &str| {
            Err(
                Failure::new(Code::Usage, format!("{} {why}", path.display()))
                    .fix("pass the name of a new .toml file to --write-job"),
            )
        };
        if !path
            .extension()
            .is_some_and(|extension| extension.eq_ignore_ascii_case("toml"))
        {
            return refuse("does not end in .toml");
        }
        if path.metadata().is_ok_and(|metadata| metadata.len() > 0) {
            return refuse("already exists, and may hold your changes");
        }
        html::check_writable(path)?;
        let entries = |table: Table| {
            table
                .into_iter()
                .map(|(key, value)| (key, value.into()))
                .collect()
        };
        let (mut job, mut sections) = (export_job(args, job)?, BTreeMap::new());
        if let Some(Value::Array(rules)) = job.remove("table") {
            for mut rule in rules.iter().filter_map(Value::as_table).cloned() {
                if let Some(Value::String(name)) = rule.remove("name") {
                    sections.insert(Section::Table(name), entries(rule));
                }
            }
        }
        job.retain(|name, value| {
            let section = value.as_table().cloned().map(entries);
            sections.extend(section.map(|entries| (Section::Named(name.to_owned()), entries)));
            !value.is_table()
        });
        sections.insert(Section::Named(String::new()), entries(job));
        Ok(ResolvedJobFile { path, sections })
    }

    /// Adds the settings of a decision. Returns its explanation unless that is above a setting.
    fn add(&mut self, decision: &Decision) -> Option<Vec<String>> {
        let mut lines: Vec<(Setting, Vec<Value>)> = Vec::new();
        for setting in decision.settings.iter().map(Setting::new) {
            let value = setting.value.clone();
            let is_shared = |known: &Setting| {
                matches!(setting.section, Section::Named(_)) && known.key == setting.key
            };
            match lines.iter().position(|(known, _)| is_shared(known)) {
                Some(index) if setting.is_item => lines[index].1.push(value),
                Some(_) => {}
                None => lines.push((setting, vec![value])),
            }
        }
        let (mut explanation, is_single) = (Some(explain(decision)), lines.len() == 1);
        for (setting, values) in lines {
            let is_main = is_single || matches!(setting.section, Section::Named(_));
            let comments = explanation
                .take_if(|_| is_main)
                .unwrap_or_else(|| vec![format!("See {}.", decision.code)]);
            let section = self.sections.entry(setting.section).or_default();
            let entry = section.entry(setting.key.to_owned()).or_default();
            entry.is_list = setting.is_item;
            entry.add(Line {
                values,
                is_active: decision.is_active,
                comments,
            });
        }
        explanation
    }

    pub fn write(mut self, decisions: &[Decision]) -> Result<()> {
        let mut text = HEADER.to_owned();
        for explanation in decisions.iter().filter_map(|decision| self.add(decision)) {
            text += &render_comments("", &explanation);
            text.push('\n');
        }
        for (section, entries) in &self.sections {
            match section {
                Section::Named(name) if name.is_empty() => {}
                Section::Named(name) => text += &format!("\n[{name}]\n"),
                Section::Table(name) => {
                    text += &format!(
                        "\n[[table]]\nname = {}\n",
                        format_value(&name.as_str().into())
                    )
                }
            }
            let columns = entries.get("column").and_then(Entry::render_as_sections);
            let mut entries = Vec::from_iter(entries);
            entries.retain(|(key, _)| *key != "column" || columns.is_none());
            entries.sort_by_key(|(_, entry)| {
                (
                    entry.is_list,
                    entry.lines.iter().any(|line| !line.comments.is_empty()),
                )
            });
            text.extend(entries.iter().map(|(key, entry)| entry.render(key)));
            text.extend(columns);
        }
        html::write_atomically(self.path, &text)
    }
}
