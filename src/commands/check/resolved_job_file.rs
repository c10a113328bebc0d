//! Writes the job file of `sterna check --write-job`: the assessed job with the resolutions of its
//! findings.
//!
//! Only settings that lose nothing are active. Every other one is commented out on a line of its
//! own, so that enabling it cannot affect another column.

use std::collections::BTreeMap;
use std::fmt;
use std::path::Path;

use common::assessment::finding::Finding;
use common::assessment::scan_result::Resolution;
use common::base::error_code::{Code, Failure};
use common::spec::job::{JobSpec, exact_pattern};
use toml::{Table, Value};

use crate::cli::JobArgs;
use crate::config::job_export::{export_job, format_key, format_value};
use crate::output::error::Result;
use crate::output::{html, plural};

const HEADER: &str = "\
# Written by `sterna check --data`. Run it with `sterna clone -f FILE`.
# Passwords come from STERNA_SOURCE_PASSWORD and STERNA_TARGET_PASSWORD unless they are set below.
#
# A setting directly after a # loses data or rests on a guess: remove the # to choose it.
# The job cannot succeed until each finding marked DECIDE is resolved.

";
/// Number of findings quoted above a setting that resolves many.
const REASONS_MAX: usize = 10;

/// The part of a job file that holds a setting.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Section {
    /// A section by name; empty for the top level.
    Named(String),
    /// The `[[table]]` section of a source table.
    Table(String),
}

/// A resolution as a job file expresses it.
pub struct Setting {
    section: Section,
    key: &'static str,
    value: Value,
    /// Whether the key is a list to which `value` is added.
    is_item: bool,
}

impl Setting {
    pub fn new(resolution: &Resolution, finding: &Finding) -> Setting {
        let plain = |section: &str, key, value: &str| Setting {
            section: Section::Named(section.to_owned()),
            key,
            value: value.into(),
            is_item: false,
        };
        let item = |section, key, value: String| Setting {
            is_item: true,
            ..plain(section, key, &value)
        };
        let rule = |key, fields: Vec<(&str, Value)>| {
            let fields = fields
                .into_iter()
                .chain([("name", finding.column.as_str().into())]);
            let value = Value::Table(fields.map(|(key, value)| (key.to_owned(), value)).collect());
            Setting {
                section: Section::Table(finding.table.clone()),
                key,
                value,
                is_item: true,
            }
        };
        let column = |key, value: &str| rule("column", vec![(key, value.into())]);
        match resolution {
            Resolution::Cast(to) => column("cast", to),
            Resolution::StoredAs(form) => column("stored_as", form.name()),
            Resolution::Encoding(names) => column("encoding", names),
            Resolution::Drop => rule("column", vec![("drop", true.into())]),
            Resolution::Computed {
                type_name,
                expression,
            } => rule(
                "computed",
                vec![
                    ("type", type_name.as_str().into()),
                    ("expression", expression.as_str().into()),
                ],
            ),
            Resolution::Accept(loss) => item(
                "",
                "accept",
                format!("{loss}:{}", exact_pattern(&finding.subject())),
            ),
            Resolution::ExcludeTable => item("tables", "exclude", exact_pattern(&finding.table)),
            Resolution::InfiniteZeroDates => plain("", "zero_dates", "-infinity"),
            Resolution::SourceEncoding(names) => plain("", "source_encoding", names),
            Resolution::TruncateTarget => plain("target", "mode", "truncate"),
        }
    }
}

impl fmt::Display for Setting {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (key, value) = (self.key, format_value(&self.value));
        if let Section::Named(section) = &self.section
            && !section.is_empty()
        {
            write!(f, "{section}.")?;
        }
        if self.is_item {
            write!(f, "{key} = [{value}]")
        } else {
            write!(f, "{key} = {value}")
        }
    }
}

/// Summarizes a finding in one line.
pub fn headline(finding: &Finding) -> String {
    let count = finding
        .count
        .map(|count| format!(", {}", plural(count, "row")));
    format!(
        "{}: {}{}: {}",
        finding.subject(),
        finding.code,
        count.unwrap_or_default(),
        finding.description
    )
}

/// A value or list item with its comments.
struct Line {
    value: Value,
    is_active: bool,
    reasons: Vec<String>,
    advice: String,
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
            value,
            is_active: true,
            reasons: Vec::new(),
            advice: String::new(),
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
    /// Adds a line. An active column rule extends the column's existing rule.
    fn add(&mut self, mut line: Line) {
        if let Some(known) = self
            .lines
            .iter_mut()
            .find(|known| known.value == line.value)
        {
            return known.reasons.append(&mut line.reasons);
        }
        let name = line.value.get("name").cloned();
        let is_replaced = |known: &Line| {
            known.is_active
                && (!self.is_list || (name.is_some() && known.value.get("name") == name.as_ref()))
        };
        if let Some(index) = self.lines.iter().position(is_replaced) {
            if let (Value::Table(known), Value::Table(added)) =
                (&self.lines[index].value, &line.value)
                && !added.contains_key("drop")
            {
                line.value = Value::Table(known.clone().into_iter().chain(added.clone()).collect());
            }
            if line.is_active || !self.is_list {
                line.reasons.append(&mut self.lines.remove(index).reasons);
            } else {
                line.advice += "; remove the column's other line";
            }
        }
        self.lines.push(line);
    }

    fn render(&self, key: &str) -> String {
        let (key, indent) = (format_key(key), if self.is_list { "  " } else { "" });
        let mut text = String::new();
        for line in &self.lines {
            let more = line.reasons.len().saturating_sub(REASONS_MAX);
            let more = (more > 0).then(|| format!("and {more} more"));
            let comments = line
                .reasons
                .iter()
                .take(REASONS_MAX)
                .chain(&more)
                .chain([&line.advice]);
            text.extend(
                comments
                    .filter(|it| !it.is_empty())
                    .map(|it| comment(indent, it)),
            );
            let (hash, value) = (
                if line.is_active { "" } else { "#" },
                format_value(&line.value),
            );
            text += &if self.is_list {
                format!("{indent}{hash}{value},\n")
            } else {
                format!("{hash}{key} = {value}\n")
            };
        }
        if self.is_list {
            format!("{key} = [\n{text}]\n")
        } else {
            text
        }
    }
}

/// Formats a comment that no name or value can end.
fn comment(indent: &str, text: &str) -> String {
    format!("{indent}# {}\n", text.replace(char::is_control, " "))
}

/// The job file to write, which starts as the assessed job.
pub struct ResolvedJobFile<'a> {
    path: &'a Path,
    sections: BTreeMap<Section, BTreeMap<String, Entry>>,
}

impl<'a> ResolvedJobFile<'a> {
    /// Fails if the file cannot be written, so that no scan is wasted.
    pub fn new(path: &'a Path, args: &JobArgs, spec: &JobSpec) -> Result<ResolvedJobFile<'a>> {
        let refuse = |why: &str| {
            Err(
                Failure::new(Code::Usage, format!("{} {why}", path.display()))
                    .fix("pass the name of a new .toml file to --write-job"),
            )
        };
        if !path
            .extension()
            .is_some_and(|it| it.eq_ignore_ascii_case("toml"))
        {
            return refuse("does not end in .toml");
        }
        if path.metadata().is_ok_and(|it| it.len() > 0) {
            return refuse("already exists, and may hold your changes");
        }
        html::check_writable(path)?;
        let entries = |table: Table| {
            table
                .into_iter()
                .map(|(key, value)| (key, value.into()))
                .collect()
        };
        let (mut job, mut sections) = (export_job(args, spec)?, BTreeMap::new());
        if let Some(Value::Array(rules)) = job.remove("table") {
            for mut rule in rules.iter().filter_map(Value::as_table).cloned() {
                if let Some(Value::String(name)) = rule.remove("name") {
                    sections.insert(Section::Table(name), entries(rule));
                }
            }
        }
        job.retain(|name, value| {
            let section = value.as_table().cloned().map(entries);
            sections.extend(section.map(|it| (Section::Named(name.to_owned()), it)));
            !value.is_table()
        });
        sections.insert(Section::Named(String::new()), entries(job));
        Ok(ResolvedJobFile { path, sections })
    }

    fn add(&mut self, setting: Setting, is_active: bool, reason: String, advice: String) {
        let entry = self
            .sections
            .entry(setting.section)
            .or_default()
            .entry(setting.key.to_owned())
            .or_default();
        entry.is_list = setting.is_item;
        entry.add(Line {
            value: setting.value,
            is_active,
            reasons: vec![reason],
            advice,
        });
    }

    pub fn write(mut self, findings: &[Finding]) -> Result<()> {
        let mut text = HEADER.to_owned();
        for finding in findings {
            let mut reason = headline(finding);
            if let Some(resolution) = &finding.resolution {
                let setting = Setting::new(resolution, finding);
                let alternative = format!("Only if you remove {setting}:");
                self.add(
                    setting,
                    true,
                    std::mem::replace(&mut reason, alternative),
                    String::new(),
                );
            } else if finding.needs_decision() {
                reason.insert_str(0, "DECIDE: ");
            }
            match &finding.choice {
                Some(choice) if finding.resolution.is_some() => self.add(
                    Setting::new(choice, finding),
                    false,
                    format!("{reason} {}", finding.advice),
                    String::new(),
                ),
                Some(choice) => self.add(
                    Setting::new(choice, finding),
                    false,
                    reason,
                    finding.advice.clone(),
                ),
                None if finding.needs_decision() => text.extend([
                    comment("", &reason),
                    comment("", &finding.advice),
                    "\n".to_owned(),
                ]),
                None => {}
            }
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
            let mut entries = Vec::from_iter(entries);
            entries.sort_by_key(|(_, entry)| {
                (
                    entry.is_list,
                    entry.lines.iter().any(|it| !it.reasons.is_empty()),
                )
            });
            text.extend(entries.iter().map(|(key, entry)| entry.render(key)));
        }
        html::write_atomically(self.path, &text)
    }
}
