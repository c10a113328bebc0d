//! The result of a live drill: the verdict of each scenario, as JSON, text and HTML.

use std::time::Duration;

use cli::{format_count, html, plural};
use common::base::error_code::Failure;
use common::cutover::Side;
use control::state::CutoverStep;
use control::status::StepDuration;
use maud::Markup;
use serde::Serialize;

use super::history::{Anomalies, History};
use crate::report::{
    DrillReport, SuiteReport, format_ms, html_class, html_table, text_table, verdict,
};
use crate::scenario::Action;

const SCENARIO_HEADERS: [&str; 8] = [
    "Scenario",
    "Result",
    "#Faults",
    "#Acknowledged",
    "#Lost",
    "#Duplicated",
    "Both writable",
    "#Write downtime",
];

/// One scenario in the JSON format that docs/guides/fault-drills.md describes.
#[derive(Default, Serialize)]
pub struct LiveReport {
    pub name: &'static str,
    pub passed: bool,
    pub problems: Vec<String>,
    pub transactions_acknowledged: u64,
    pub transactions_rejected: u64,
    pub transactions_lost: u64,
    pub transactions_duplicated: u64,
    pub transactions_unexpected: u64,
    pub both_sides_writable: bool,
    pub write_downtime_ms: u64,
    pub switches: Vec<SwitchReport>,
    pub faults: Vec<LiveFaultReport>,
    pub duration_ms: u64,
}

#[derive(Serialize)]
pub struct SwitchReport {
    pub to: Side,
    pub rolled_back: bool,
    pub faults: usize,
    /// The downtime that the writers measured.
    pub write_downtime_ms: u64,
    /// The downtime in the job's status.
    pub reported_downtime_ms: Option<u64>,
    pub steps: Vec<StepDuration>,
}

#[derive(Serialize)]
pub struct LiveFaultReport {
    pub action: Action,
    /// `cdc`, `cutover`, `reverse` or `failback`.
    pub stage: &'static str,
    pub step: Option<CutoverStep>,
    pub point: String,
    /// The process that waited at the point.
    pub process: String,
    pub description: String,
    pub at_ms: u64,
    /// The time until the step had finished, or else until a new transaction was replicated.
    pub recovery_ms: Option<u64>,
}

pub fn switch_name(to: Side) -> &'static str {
    if to.is_source() {
        "failback"
    } else {
        "cutover"
    }
}

impl LiveFaultReport {
    pub fn moment(&self) -> String {
        match self.step {
            Some(step) => format!("{}, {}", self.stage, step.activity()),
            None => self.stage.to_owned(),
        }
    }
}

impl LiveReport {
    pub fn record_recovery(
        &mut self,
        now: Duration,
        has_recovered: impl Fn(&LiveFaultReport) -> bool,
    ) {
        for fault in &mut self.faults {
            if fault.recovery_ms.is_none() && has_recovered(fault) {
                fault.recovery_ms = Some(now.as_millis() as u64 - fault.at_ms);
            }
        }
    }

    /// Sets the counts and the verdict. `failure` is what ended the scenario early.
    pub fn judge(&mut self, history: &History, anomalies: &Anomalies, failure: Option<Failure>) {
        self.transactions_acknowledged = history.acknowledged().count() as u64;
        self.transactions_rejected = history.rejected.iter().sum();
        for (count, ids, what) in [
            (&mut self.transactions_lost, &anomalies.lost, "lost"),
            (
                &mut self.transactions_duplicated,
                &anomalies.duplicated,
                "duplicated",
            ),
            (
                &mut self.transactions_unexpected,
                &anomalies.unexpected,
                "never committed or in the wrong database",
            ),
        ] {
            *count = ids.len() as u64;
            if let Some(first) = ids.first() {
                let count = plural(*count, "transaction");
                self.problems
                    .push(format!("{count} {what}, starting with id {first}"));
            }
        }
        let late = history.commits_on_inactive_side();
        self.both_sides_writable = late > 0;
        if self.both_sides_writable {
            let late = plural(late, "transaction");
            self.problems.push(format!(
                "both sides were writable: the old side committed {late} after the new side's first"
            ));
        }
        if let Some(failure) = failure {
            self.problems
                .push(format!("the scenario did not finish: {failure}"));
            self.problems
                .extend(failure.fixes.iter().map(|fix| format!("fix: {fix}")));
        }
        self.passed = self.problems.is_empty();
    }

    fn summary_row(&self) -> Vec<String> {
        vec![
            self.name.to_owned(),
            verdict(self.passed).to_owned(),
            self.faults.len().to_string(),
            format_count(self.transactions_acknowledged),
            format_count(self.transactions_lost),
            format_count(self.transactions_duplicated),
            format_overlap(self.both_sides_writable),
            format_ms(Some(self.write_downtime_ms)),
        ]
    }

    fn render_details(&self) -> Markup {
        let switches = self.switches.iter().map(|switch| {
            let suffix = if switch.rolled_back {
                ", rolled back"
            } else {
                ""
            };
            vec![
                format!("{}{suffix}", switch_name(switch.to)),
                switch.faults.to_string(),
                format_ms(Some(switch.write_downtime_ms)),
                format_ms(switch.reported_downtime_ms),
            ]
        });
        let headers = [
            "Switch",
            "#Faults",
            "#Measured downtime",
            "#Reported downtime",
        ];
        let faults = self.faults.iter().map(|fault| {
            let recovery = format_ms(fault.recovery_ms);
            vec![
                fault.moment(),
                fault.description.clone(),
                fault.point.clone(),
                recovery,
            ]
        });
        let fault_headers = ["During", "Fault", "Fault point", "#Recovery"];
        maud::html! {
            h2 { (self.name) }
            @for problem in &self.problems { p.bad { (problem) } }
            (html_table("Switches", &headers, switches.collect()))
            @if !self.faults.is_empty() {
                (html_table("Injected faults", &fault_headers, faults.collect()))
            }
        }
    }
}

impl DrillReport<LiveReport> {
    fn total(&self, count: fn(&LiveReport) -> u64) -> u64 {
        self.scenarios.iter().map(count).sum()
    }

    fn conclusion(&self) -> String {
        let transactions = self.total(|scenario| scenario.transactions_acknowledged);
        self.conclusion_on(&plural(transactions, "transaction"))
    }

    fn summary_rows(&self) -> Vec<Vec<String>> {
        Vec::from_iter(self.scenarios.iter().map(LiveReport::summary_row))
    }
}

impl SuiteReport for DrillReport<LiveReport> {
    fn render_text(&self) -> String {
        let mut text = text_table(&SCENARIO_HEADERS, self.summary_rows());
        for scenario in self.scenarios.iter().filter(|scenario| !scenario.passed) {
            text += &format!(
                "\n\n{} failed:\n  {}",
                scenario.name,
                scenario.problems.join("\n  ")
            );
        }
        format!("{text}\n\n{}\nreplay: {}", self.conclusion(), self.replay)
    }

    fn render_html(&self) -> String {
        let count = |label, total: u64| (label, format_count(total), html_class(total == 0));
        let overlaps = self
            .scenarios
            .iter()
            .any(|scenario| scenario.both_sides_writable);
        let downtime = self
            .scenarios
            .iter()
            .map(|scenario| scenario.write_downtime_ms)
            .max();
        let counts = html::render_counts(&[
            count(
                "Transactions lost",
                self.total(|scenario| scenario.transactions_lost),
            ),
            count(
                "Transactions duplicated",
                self.total(|scenario| scenario.transactions_duplicated),
            ),
            (
                "Both sides writable",
                format_overlap(overlaps),
                html_class(!overlaps),
            ),
            ("Longest write downtime", format_ms(downtime), ""),
        ]);
        let body = maud::html! {
            (counts)
            (html_table("Scenarios", &SCENARIO_HEADERS, self.summary_rows()))
            @for scenario in &self.scenarios { (scenario.render_details()) }
        };
        self.render_page(&self.conclusion(), &body)
    }
}

fn format_overlap(both_sides_writable: bool) -> String {
    if both_sides_writable { "YES" } else { "never" }.to_owned()
}
