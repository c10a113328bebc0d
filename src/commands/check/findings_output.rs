//! Renders the findings of an assessment as text and HTML.

use common::assessment::finding::{Finding, Severity};
use common::assessment::scan_result::{Example, Resolution};
use common::base::shell_quoting::shell_quoted;
use common::plan::preflight_result::{Check, CheckOutcome};

use super::assessment::{Assessment, CHECK_NAME};
use super::resolved_job_file::{Setting, headline};
use crate::output::html::{self, HtmlCell};
use crate::output::plural;

fn heading(severity: Severity) -> &'static str {
    match severity {
        Severity::Blocking => "would stop the job",
        Severity::Warning => "warnings",
        Severity::Accepted => "accepted losses",
        Severity::Difference => "other schema differences",
    }
}

/// Returns the labelled lines that follow a finding's headline.
fn details(finding: &Finding) -> Vec<String> {
    let example = |Example { key, value }: &Example| match (key.as_str(), value) {
        ("", None) => None,
        ("", Some(value)) => Some(format!("value   {value}")),
        (key, None) => Some(format!("row     {key}")),
        (key, Some(value)) => Some(format!("row     {key}: {value}")),
    };
    let setting = |resolution: &Resolution| Setting::new(resolution, finding);
    let mut lines = Vec::from_iter(finding.examples.iter().filter_map(example));
    lines.extend(
        finding
            .resolution
            .iter()
            .map(|it| format!("fix     {}", setting(it))),
    );
    match (&finding.choice, finding.advice.as_str()) {
        (Some(choice), effect) => lines.push(format!("choice  {}: {effect}", setting(choice))),
        (None, "") => {}
        (None, advice) => lines.push(format!("note    {advice}")),
    }
    lines
}

pub fn render_text(assessment: &Assessment, checks: &[Check]) -> String {
    let mut text = String::new();
    for group in assessment
        .findings
        .chunk_by(|a, b| a.severity == b.severity)
    {
        text += &format!("\n\n{}", heading(group[0].severity).to_uppercase());
        for finding in group {
            text += &format!("\n  {}", headline(finding));
            text.extend(
                details(finding)
                    .iter()
                    .map(|line| format!("\n      {line}")),
            );
        }
    }
    let findings = || assessment.findings.iter();
    let open = findings().filter(|it| it.needs_decision()).count() as u64;
    match &assessment.job_file {
        Some(path) => {
            let path = shell_quoted(&path.to_string_lossy());
            let mut step = match open {
                0 => "Review it".to_owned(),
                _ => format!(
                    "Resolve {} that it marks with DECIDE",
                    plural(open, "finding")
                ),
            };
            for check in checks
                .iter()
                .filter(|it| it.grade == CheckOutcome::Failed && it.name != CHECK_NAME)
            {
                step += &format!(", fix the failed check {}", check.name);
            }
            text + &format!("\n\nWrote {path}. {step}, then run: sterna clone -f {path}")
        }
        None if findings().any(|it| it.resolution.is_some() || it.choice.is_some()) => {
            text + "\n\nThe fixes and choices are job file settings; --write-job FILE.toml writes them."
        }
        None => text,
    }
}

pub fn render_html(assessment: &Assessment) -> String {
    let row = |finding: &Finding| {
        vec![
            HtmlCell::Text(heading(finding.severity).to_owned()),
            HtmlCell::Text(headline(finding)),
            HtmlCell::Value(Some(details(finding).join("\n"))),
        ]
    };
    let rows = Vec::from_iter(assessment.findings.iter().map(row));
    html::render_table("findings", &["effect", "finding", "details"], &rows)
}
