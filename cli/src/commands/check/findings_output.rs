//! Renders the findings of an assessment as text and HTML.

use common::assessment::decision::{Decision, JobSetting};
use common::assessment::finding::{Finding, Severity};
use common::assessment::scan_result::{Example, Resolution};
use common::base::shell_quoting::shell_quoted;
use common::plan::preflight_result::{Check, CheckOutcome};

use super::assessment::{Assessment, CHECK_NAME};
use super::setting::Setting;
use crate::output::html::{self, HtmlCell};
use crate::output::plural;

const BEHAVIOR: &str = "application behavior";
/// Number of settings shown for one decision.
const SETTINGS_MAX: usize = 5;

/// Summarizes a finding in one line.
fn headline(finding: &Finding) -> String {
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
    let setting =
        |resolution: &Resolution| Setting::new(&JobSetting::for_finding(finding, resolution));
    let mut lines = Vec::from_iter(finding.examples.iter().filter_map(example));
    lines.extend(
        finding
            .resolution
            .iter()
            .map(|resolution| format!("fix     {}", setting(resolution))),
    );
    match (&finding.choice, finding.advice.as_str()) {
        (Some(choice), effect) => lines.push(format!("choice  {}: {effect}", setting(choice))),
        (None, "") => {}
        (None, advice) => lines.push(format!("note    {advice}")),
    }
    lines
}

fn decision_details(decision: &Decision) -> Vec<String> {
    let label = if decision.is_active { "fix" } else { "choice" };
    let shown = decision.settings.iter().take(SETTINGS_MAX);
    let mut lines =
        Vec::from_iter(shown.map(|setting| format!("{label:8}{}", Setting::new(setting))));
    let more = decision.settings.len() - lines.len();
    lines.extend((more > 0).then(|| format!("{label:8}and {more} more")));
    lines.push(format!("note    {}", decision.advice));
    lines
}

/// Returns the heading, headline and details of each finding and further decision.
fn entries(assessment: &Assessment) -> Vec<(&'static str, String, Vec<String>)> {
    let findings = assessment.findings.iter().map(|finding| {
        (
            heading(finding.severity),
            headline(finding),
            details(finding),
        )
    });
    let decisions = assessment.further_decisions().map(|decision| {
        let title = if decision.is_required() {
            heading(decision.severity)
        } else {
            BEHAVIOR
        };
        (title, decision.headline(), decision_details(decision))
    });
    let mut entries = Vec::from_iter(findings.chain(decisions));
    entries.sort_by_key(|entry| entry.0 != heading(Severity::Blocking));
    entries
}

pub fn render_text(assessment: &Assessment, checks: &[Check]) -> String {
    let mut text = String::new();
    for group in entries(assessment).chunk_by(|a, b| a.0 == b.0) {
        text += &format!("\n\n{}", group[0].0.to_uppercase());
        for (_, headline, details) in group {
            text += &format!("\n  {headline}");
            text.extend(details.iter().map(|line| format!("\n      {line}")));
        }
    }
    let decisions = || assessment.decisions.iter();
    let open = decisions()
        .filter(|decision| decision.is_required())
        .count() as u64;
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
                .filter(|check| check.grade == CheckOutcome::Failed && check.name != CHECK_NAME)
            {
                step += &format!(", fix the failed check {}", check.name);
            }
            text + &format!("\n\nWrote {path}. {step}, then run: sterna clone -f {path}")
        }
        None if decisions().any(|decision| !decision.settings.is_empty()) => {
            text + "\n\nThe fixes and choices are job file settings; --write-job FILE.toml writes them."
        }
        None => text,
    }
}

pub fn render_html(assessment: &Assessment) -> maud::Markup {
    let row = |(heading, headline, details): (&str, String, Vec<String>)| {
        vec![
            HtmlCell::Text(heading.to_owned()),
            HtmlCell::Text(headline),
            HtmlCell::Value(Some(details.join("\n"))),
        ]
    };
    let rows = Vec::from_iter(entries(assessment).into_iter().map(row));
    html::render_table("findings", &["effect", "finding", "details"], &rows)
}
