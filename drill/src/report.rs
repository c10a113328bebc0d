//! The result of a drill: the verdict of each scenario, as JSON, text and HTML.

use std::time::Duration;

use cli::html::HtmlCell;
use cli::{format_count, format_duration, html, plural};
use common::base::error_code::Failure;
use control::status::PartitionCounts;
use maud::Markup;
use serde::Serialize;

use super::comparison::TableComparison;
use super::job_watch::JobWatch;
use super::scenario::{Action, Scenario};

const SCENARIO_HEADERS: [&str; 8] = [
    "Scenario",
    "Result",
    "#Recovery",
    "#Partitions redone",
    "#Rows redone",
    "#Lost",
    "#Duplicated",
    "#Unexpected",
];
const TABLE_HEADERS: [&str; 6] = [
    "Table",
    "#Source rows",
    "#Target rows",
    "#Lost",
    "#Duplicated",
    "#Unexpected",
];

/// The JSON format of `sterna drill run`, described in docs/guides/fault-drills.md.
#[derive(Serialize)]
pub struct DrillReport<Report> {
    pub api_version: &'static str,
    pub passed: bool,
    pub seed: u32,
    /// The URLs without passwords, or `None` for sample data.
    pub source: Option<String>,
    pub target: Option<String>,
    pub replay: String,
    pub duration_ms: u64,
    pub scenarios: Vec<Report>,
    /// The scenarios after a failed one.
    pub not_run: Vec<&'static str>,
    pub exit_code: u8,
}

#[derive(Serialize)]
pub struct ScenarioReport {
    pub name: &'static str,
    pub passed: bool,
    /// The reasons why the scenario did not pass.
    pub problems: Vec<String>,
    /// The longest recovery from a fault, or `None` if the job did not recover from all.
    pub recovery_ms: Option<u64>,
    pub rows: u64,
    pub rows_lost: u64,
    pub rows_duplicated: u64,
    pub rows_unexpected: u64,
    #[serde(flatten)]
    pub job: JobOutcome,
    pub duration_ms: u64,
    pub tables: Vec<TableComparison>,
}

/// What was observed while a scenario's job ran.
#[derive(Serialize)]
pub struct JobOutcome {
    pub faults: Vec<FaultReport>,
    pub partitions: u32,
    pub partitions_redone: u64,
    pub rows_redone: u64,
    /// The job's prepared transactions on the target after it ended.
    pub prepared_left: u64,
    #[serde(skip)]
    pub failure: Option<Failure>,
    #[serde(skip)]
    pub partition_counts: PartitionCounts,
}

#[derive(Serialize)]
pub struct FaultReport {
    pub action: Action,
    pub point: &'static str,
    pub hit: u32,
    pub process: String,
    pub description: String,
    /// The time until another coordinator became the leader, if the leader was killed.
    pub failover_ms: Option<u64>,
    pub recovery_ms: Option<u64>,
}

impl JobOutcome {
    pub fn new(
        watch: &JobWatch,
        mut faults: Vec<FaultReport>,
        failure: Option<Failure>,
    ) -> JobOutcome {
        for (fault, recovery) in faults.iter_mut().zip(&watch.recoveries) {
            fault.recovery_ms = recovery.duration.map(|time| time.as_millis() as u64);
        }
        JobOutcome {
            faults,
            partitions: watch.status.partitions.total,
            partitions_redone: watch.partitions_redone,
            rows_redone: watch.rows_redone,
            prepared_left: 0,
            failure,
            partition_counts: watch.status.partitions,
        }
    }
}

impl ScenarioReport {
    /// Judges a scenario. It passes only if every fault was injected, the job completed and left no
    /// prepared transaction, and all tables are equal.
    pub fn new(
        scenario: &Scenario,
        job: JobOutcome,
        tables: Vec<TableComparison>,
        duration: Duration,
    ) -> ScenarioReport {
        let mut problems = Vec::new();
        let differing = tables.iter().filter(|table| !table.is_equal()).count() as u64;
        if differing > 0 {
            problems.push(format!("the rows differ in {}", plural(differing, "table")));
        }
        match &job.failure {
            Some(Failure { code, what, .. }) => {
                let title = code.title();
                problems.push(format!("the job did not complete: {code} {title}: {what}"));
            }
            None if job.faults.len() < scenario.steps.len() => {
                problems.push("the job ended before every fault was injected".to_owned());
            }
            None => {}
        }
        if job.prepared_left > 0 {
            let left = plural(job.prepared_left, "prepared transaction");
            problems.push(format!("the job left {left} on the target"));
        }
        let total = |count: fn(&TableComparison) -> u64| tables.iter().map(count).sum();
        let recoveries: Option<Vec<u64>> = job.faults.iter().map(|f| f.recovery_ms).collect();
        ScenarioReport {
            name: scenario.name,
            passed: problems.is_empty(),
            problems,
            recovery_ms: recoveries.and_then(|times| times.into_iter().max()),
            rows: total(|table| table.source_rows),
            rows_lost: total(|table| table.rows_lost),
            rows_duplicated: total(|table| table.rows_duplicated),
            rows_unexpected: total(|table| table.rows_unexpected),
            job,
            duration_ms: duration.as_millis() as u64,
            tables,
        }
    }

    fn summary_row(&self) -> Vec<String> {
        vec![
            self.name.to_owned(),
            verdict(self.passed).to_owned(),
            format_ms(self.recovery_ms),
            format!("{} of {}", self.job.partitions_redone, self.job.partitions),
            format_count(self.job.rows_redone),
            format_count(self.rows_lost),
            format_count(self.rows_duplicated),
            format_count(self.rows_unexpected),
        ]
    }

    fn differing_table_rows(&self) -> Vec<Vec<String>> {
        let differing = self.tables.iter().filter(|table| !table.is_equal());
        Vec::from_iter(differing.map(|table| {
            let counts = [
                table.source_rows,
                table.target_rows,
                table.rows_lost,
                table.rows_duplicated,
                table.rows_unexpected,
            ];
            Vec::from_iter(
                [table.table.clone()]
                    .into_iter()
                    .chain(counts.map(format_count)),
            )
        }))
    }
}

/// The formats of a suite's result.
pub trait SuiteReport: Serialize {
    fn render_text(&self) -> String;
    fn render_html(&self) -> String;
}

impl<Report> DrillReport<Report> {
    /// Returns the verdict of a drill on `data`. Only its last scenario can have failed.
    pub fn conclusion_on(&self, data: &str) -> String {
        let passed = self.scenarios.len() - usize::from(!self.passed);
        let total = plural(
            (self.scenarios.len() + self.not_run.len()) as u64,
            "scenario",
        );
        let (verdict, time) = (verdict(self.passed), format_ms(Some(self.duration_ms)));
        let mut text = format!("{verdict}: {passed} of {total} passed on {data} in {time}");
        if !self.not_run.is_empty() {
            text += &format!("; not run: {}", self.not_run.join(", "));
        }
        text
    }

    /// Returns the HTML page around a suite's `details`.
    pub fn render_page(&self, conclusion: &str, details: &Markup) -> String {
        let data = match (&self.source, &self.target) {
            (Some(source), Some(target)) => format!("{source} → {target}"),
            _ => "Sample data".to_owned(),
        };
        let body = maud::html! {
            p class=(html_class(self.passed)) { (conclusion) }
            p.soft { (data) ", seed " (self.seed) }
            (details)
            h2 { "Replay" }
            pre { (self.replay) }
        };
        html::render_page("Sterna fault drill", &body)
    }
}

impl DrillReport<ScenarioReport> {
    fn summary_rows(&self) -> Vec<Vec<String>> {
        Vec::from_iter(self.scenarios.iter().map(ScenarioReport::summary_row))
    }

    fn conclusion(&self) -> String {
        self.conclusion_on(&plural(self.scenarios.last().map_or(0, |s| s.rows), "row"))
    }

    fn fault_rows(&self) -> Vec<Vec<String>> {
        let rows = self.scenarios.iter().flat_map(|scenario| {
            scenario.job.faults.iter().map(|fault| {
                let recovery = format_ms(fault.recovery_ms);
                let cells = [scenario.name, &fault.description, fault.point, &recovery];
                Vec::from(cells.map(str::to_owned))
            })
        });
        rows.collect()
    }
}

impl SuiteReport for DrillReport<ScenarioReport> {
    fn render_text(&self) -> String {
        let mut text = text_table(&SCENARIO_HEADERS, self.summary_rows());
        for scenario in self.scenarios.iter().filter(|scenario| !scenario.passed) {
            text += &format!("\n\n{} failed:", scenario.name);
            for problem in &scenario.problems {
                text += &format!("\n  {problem}");
            }
            let tables = scenario.differing_table_rows();
            if !tables.is_empty() {
                text += &format!("\n\n{}", text_table(&TABLE_HEADERS, tables));
            }
        }
        format!("{text}\n\n{}\nreplay: {}", self.conclusion(), self.replay)
    }

    fn render_html(&self) -> String {
        let rows = |label, count: fn(&ScenarioReport) -> u64| {
            let total: u64 = self.scenarios.iter().map(count).sum();
            (label, format_count(total), html_class(total == 0))
        };
        let longest = self.scenarios.iter().filter_map(|s| s.recovery_ms).max();
        let counts = html::render_counts(&[
            rows("Rows lost", |scenario| scenario.rows_lost),
            rows("Rows duplicated", |scenario| scenario.rows_duplicated),
            rows("Rows unexpected", |scenario| scenario.rows_unexpected),
            ("Longest recovery", format_ms(longest), ""),
        ]);
        let fault_headers = ["Scenario", "Fault", "Fault point", "#Recovery"];
        let body = maud::html! {
            (counts)
            (html_table("Scenarios", &SCENARIO_HEADERS, self.summary_rows()))
            @for scenario in self.scenarios.iter().filter(|scenario| !scenario.passed) {
                h2 { (scenario.name) " failed" }
                @for problem in &scenario.problems { p { (problem) } }
                @let tables = scenario.differing_table_rows();
                @if !tables.is_empty() { (html_table("Tables that differ", &TABLE_HEADERS, tables)) }
            }
            h2 { "Faults" }
            (html_table("Injected faults", &fault_headers, self.fault_rows()))
        };
        self.render_page(&self.conclusion(), &body)
    }
}

pub fn html_class(is_good: bool) -> &'static str {
    if is_good { "good" } else { "bad" }
}

pub fn verdict(has_passed: bool) -> &'static str {
    if has_passed { "PASS" } else { "FAIL" }
}

pub fn format_ms(time: Option<u64>) -> String {
    time.map_or("-".to_owned(), |ms| {
        format_duration(Duration::from_millis(ms))
    })
}

pub fn text_table(headers: &[&str], rows: Vec<Vec<String>>) -> String {
    let headers = Vec::from_iter(headers.iter().map(|header| header.to_uppercase()));
    cli::render_table(&Vec::from_iter(headers.iter().map(String::as_str)), rows)
}

pub fn html_table(caption: &str, headers: &[&str], rows: Vec<Vec<String>>) -> Markup {
    let cell = |(header, text): (&&str, String)| {
        if header.starts_with('#') {
            HtmlCell::Number(text)
        } else {
            HtmlCell::Text(text)
        }
    };
    let cells = |row: Vec<String>| Vec::from_iter(headers.iter().zip(row).map(cell));
    html::render_table(
        caption,
        headers,
        &Vec::from_iter(rows.into_iter().map(cells)),
    )
}

#[cfg(test)]
mod tests {
    use super::super::scenario::SCENARIOS;
    use super::*;

    #[test]
    fn scenario_without_its_fault_does_not_pass() {
        let job = JobOutcome {
            faults: Vec::new(),
            partitions: 1,
            partitions_redone: 0,
            rows_redone: 0,
            prepared_left: 0,
            failure: None,
            partition_counts: PartitionCounts::default(),
        };
        let equal = vec![TableComparison::default()];
        assert!(!ScenarioReport::new(&SCENARIOS[0], job, equal, Duration::ZERO).passed);
    }
}
