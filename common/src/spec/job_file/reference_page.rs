//! Generates docs/reference/job-file.md from the table of keys that the parser accepts.

use super::accepted_keys::{Key, SECTIONS, Section, ValueType, WhenAbsent};

const INTRODUCTION: &str = include_str!("reference_introduction.txt");

/// Renders the job file reference as Markdown.
pub fn render_job_file_page() -> String {
    let mut page = INTRODUCTION.to_owned();
    for section in SECTIONS {
        page.push_str(&format!(
            "\n## {}\n\n{}\n\n| Key | Type | Default | Flag | Meaning |\n|---|---|---|---|---|\n",
            section.title, section.introduction
        ));
        page.extend(section.keys.iter().map(render_row));
    }
    page
}

fn type_label(value_type: ValueType) -> String {
    let link = |label: &str, section: &Section| {
        let title = section.title.to_lowercase().replace(' ', "-");
        format!("[{label}](#{})", title.replace(['`', '[', ']', '.'], ""))
    };
    match value_type {
        ValueType::Boolean => "boolean".to_owned(),
        ValueType::Integer => "integer".to_owned(),
        ValueType::Text(label) => label.to_owned(),
        ValueType::Texts(label) => format!("list of {label}"),
        ValueType::Choice(_) => "string".to_owned(),
        ValueType::ShardValue => "integer or string".to_owned(),
        ValueType::ShardValues => "list of integers or strings".to_owned(),
        ValueType::StringMap => "map of strings".to_owned(),
        ValueType::Thresholds => "thresholds".to_owned(),
        ValueType::Table(label, section) => link(label, section),
        ValueType::Tables(section) => link("list of sections", section),
        ValueType::TextOrTable(label, section) => format!("string or {}", link(label, section)),
        ValueType::TextsOrTables(_) => "list".to_owned(),
    }
}

fn render_row(key: &Key) -> String {
    let default = match key.when_absent {
        WhenAbsent::Required => "required".to_owned(),
        WhenAbsent::Unset => String::new(),
        WhenAbsent::Bool(value) => format!("`{value}`"),
        WhenAbsent::Int(value) => format!("`{value}`"),
        WhenAbsent::Text(value) => format!("`{value:?}`"),
    };
    let flags: Vec<String> = key.flags.iter().map(|flag| format!("`{flag}`")).collect();
    format!(
        "| `{}` | {} | {default} | {} | {} |\n",
        key.name,
        type_label(key.value_type),
        flags.join(", "),
        key.meaning
    )
}
