//! Expresses the settings of an assessment as keys and values of a job file.

use std::fmt;

use common::assessment::decision::JobSetting;
use common::assessment::scan_result::Resolution;
use common::spec::job::exact_pattern;
use toml::{Table, Value};

use crate::config::job_export::format_value;

/// The part of a job file that holds a setting.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Section {
    /// A section by name; empty for the top level.
    Named(String),
    /// The `[[table]]` section of a source table.
    Table(String),
}

/// A setting as a job file expresses it.
pub struct Setting {
    pub section: Section,
    pub key: &'static str,
    pub value: Value,
    /// Whether the key is a list to which `value` is added.
    pub is_item: bool,
}

fn plain(section: &str, key: &'static str, value: impl Into<Value>) -> Setting {
    Setting {
        section: Section::Named(section.to_owned()),
        key,
        value: value.into(),
        is_item: false,
    }
}

fn item(section: &str, key: &'static str, value: impl Into<Value>) -> Setting {
    Setting {
        is_item: true,
        ..plain(section, key, value)
    }
}

impl Setting {
    pub fn new(setting: &JobSetting) -> Setting {
        match setting.clone() {
            JobSetting::Resolution {
                table,
                column,
                resolution,
            } => Setting::for_resolution(&resolution, &table, &column),
            JobSetting::Cast { from, to } => {
                let fields = [("from", from), ("to", to)]
                    .map(|(key, text)| (key.to_owned(), Value::String(text)));
                item("", "casts", Value::Table(Table::from_iter(fields)))
            }
            JobSetting::TimeZone(zone) => plain("", "time_zone", zone),
            JobSetting::Accept(text) => item("", "accept", text),
            JobSetting::SetReplicaIdentity => plain("follow", "set_replica_identity", true),
        }
    }

    fn for_resolution(resolution: &Resolution, table: &str, name: &str) -> Setting {
        let rule = |key, fields: Vec<(&str, Value)>| {
            let fields = fields.into_iter().chain([("name", name.into())]);
            let value = Value::Table(fields.map(|(key, value)| (key.to_owned(), value)).collect());
            Setting {
                section: Section::Table(table.to_owned()),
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
                format!("{loss}:{}", exact_pattern(&format!("{table}.{name}"))),
            ),
            Resolution::ExcludeTable => item("tables", "exclude", exact_pattern(table)),
            Resolution::InfiniteZeroDates => plain("", "zero_dates", "-infinity"),
            Resolution::SourceEncoding(names) => plain("", "source_encoding", names.as_str()),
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
