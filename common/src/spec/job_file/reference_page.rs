//! Generates docs/reference/job-file.md from the table of keys that the parser accepts.

use super::accepted_keys::{Key, SECTIONS, WhenAbsent};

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
        key.value_type,
        flags.join(", "),
        key.meaning
    )
}
