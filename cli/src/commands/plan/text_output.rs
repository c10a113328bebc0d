//! Text output of `sterna plan`, wrapped to the terminal width. Items that need attention are
//! listed in full, and the rest are counted.

use common::cdc::FollowMode;
use common::plan::data_loss::{ColumnVerdict, Fidelity, Loss};
use common::plan::preflight_result::Check;
use common::plan::split_and_loss_summary::SplitSummary;
use common::plan::{Plan, TablePlan};
use common::schema::EndpointFacts;
use common::schema::ported_object::PortState;
use common::spec::job::{Endpoint, JobSpec};

use super::capability_output::describe_restrictions;
use super::estimate::JobEstimate;
use super::plan_and_blockers::{PlanReport, source_column_names};
use super::scope_output::describe_scope;
use crate::output::{self, note_merging};

/// Maximum padded width of the name and type columns. Longer values do not widen the list.
const COLUMN_WIDTH_MAX: usize = 36;

/// Renders the complete plan as text.
pub fn render_text(outcome: &PlanReport, spec: &JobSpec, all_columns: bool) -> String {
    let mut page = WrappedText::new(output::terminal_width());
    match &outcome.plan {
        Some(plan) => {
            page.item("source", &describe_endpoint(&spec.source, &plan.source));
            page.item("target", &describe_endpoint(&spec.target, &plan.target));
            page.item("", &describe_commit_mode(&plan.target));
            page.item("changes", describe_change_handling(plan));
            if let Some(cost) = plan.snapshot_cost() {
                page.item("snapshot", cost);
            }
            page.block(&render_tables(plan, spec));
            append_scope(plan, spec, &mut page);
            append_restrictions(plan, spec, &mut page);
            append_columns(plan, all_columns, &mut page);
        }
        None => {
            page.item("source", &spec.source.url);
            page.item("target", &spec.target.url);
        }
    }
    if !outcome.unplanned.is_empty() {
        page.heading("NOT PLANNED: see the error");
        page.list(outcome.unplanned.iter().map(String::as_str));
    }
    let ported = outcome.plan.iter().flat_map(|plan| &plan.ported);
    let planned = ported.filter(|object| object.state == PortState::Planned);
    let titles = Vec::from_iter(planned.map(|object| object.source.title()));
    if !titles.is_empty() {
        page.heading("OBJECTS: created after the data if the target accepts them");
        page.list([titles.join(", ").as_str()].into_iter());
    }
    let omitted = outcome.inventory.describe_omissions();
    if !omitted.is_empty() || !outcome.not_migrated.is_empty() {
        page.heading("NOT MIGRATED");
        page.list(omitted.iter().map(String::as_str));
        let all = note_merging::merge_similar(outcome.not_migrated.iter().map(String::as_str));
        page.list(all.iter().map(String::as_str));
    }
    let notes = note_merging::merge_similar(outcome.notes());
    if !notes.is_empty() {
        page.heading("NOTES");
        page.list(notes.iter().map(String::as_str));
    }
    if !outcome.warnings.is_empty() {
        page.heading("WARNINGS: run `sterna check` for details and fixes");
        let line =
            |check: &Check| format!("{} ({}): {}", check.name, check.end.word(), check.found);
        let lines: Vec<String> = outcome.warnings.iter().map(line).collect();
        page.list(lines.iter().map(String::as_str));
    }
    if let Some(check) = &outcome.failback_check {
        page.heading("AFTER A CUTOVER: reverse replication and failback to the source");
        let lines = [&check.found, &check.means].into_iter().chain(&check.fixes);
        page.list(lines.filter(|line| !line.is_empty()).map(String::as_str));
    }
    if !outcome.ddl.is_empty() {
        page.heading("DDL");
        page.lines.push(render_ddl(outcome));
    }
    if let Some(plan) = &outcome.plan {
        append_estimate(&JobEstimate::from_plan(plan), &mut page);
    }
    page.lines.join("\n")
}

fn append_scope(plan: &Plan, spec: &JobSpec, page: &mut WrappedText) {
    let lines = Vec::from_iter(
        plan.tables
            .iter()
            .filter_map(|table| describe_scope(plan, spec, table)),
    );
    if !lines.is_empty() {
        page.heading("SCOPE: the rows that the job owns");
        let merged = note_merging::merge_similar(lines.iter().map(String::as_str));
        page.list(merged.iter().map(String::as_str));
    }
}

fn append_restrictions(plan: &Plan, spec: &JobSpec, page: &mut WrappedText) {
    let lines = describe_restrictions(plan, spec);
    if !lines.is_empty() {
        page.heading("CDC RESTRICTIONS: docs/guides/cdc.md gives the reasons");
        page.list(lines.iter().map(String::as_str));
    }
}

/// Renders the plan's DDL statements as an SQL script.
pub fn render_ddl(outcome: &PlanReport) -> String {
    let ended = |statement: &String| match statement.trim_end() {
        done if done.ends_with(';') => done.to_owned(),
        open => format!("{open};"),
    };
    let statements: Vec<String> = outcome.ddl.iter().map(ended).collect();
    statements.join("\n")
}

fn describe_endpoint(endpoint: &Endpoint, facts: &EndpointFacts) -> String {
    let engine = facts.engine.dialect().flavour(&facts.version);
    format!("{}  ({engine} {})", endpoint.url, facts.version)
}

/// Describes how the job handles changes made on the source during the copy.
fn describe_change_handling(plan: &Plan) -> &'static str {
    match plan.follow {
        _ if plan.snapshot => {
            "snapshot mode: the copy is consistent but does not include later changes"
        }
        FollowMode::Auto | FollowMode::Off => {
            "not replayed: the source must not be written to during the copy"
        }
        FollowMode::PointInTime => {
            "replayed from the source's change log: the copy is consistent at one point in time"
        }
        FollowMode::Live => "replicated continuously (CDC) until `sterna complete`",
    }
}

/// Describes how two-phase commit works on this target.
fn describe_commit_mode(target: &EndpointFacts) -> String {
    if target.durable_prepare {
        return "prepared transactions survive a worker crash or a server restart".to_owned();
    }
    let held = "each transaction stays open until the commit decision; if its worker fails, the \
         partition is copied again";
    match target.engine.facts().why_held {
        Some(why) => format!("{why}: {held}"),
        None => held.to_owned(),
    }
}

fn render_tables(plan: &Plan, spec: &JobSpec) -> String {
    let names = |table: &TablePlan| (table.source.full_name(), table.target.full_name());
    let renamed = plan.tables.iter().map(names).any(|(from, to)| from != to);
    let rows = (0u32..).zip(&plan.tables).map(|(no, table)| {
        let (from, to) = names(table);
        let mut row = vec![
            from,
            format!("~{}", output::format_count(table.source.rows_estimate)),
            format!("~{}", output::format_bytes(table.source.bytes_estimate)),
            table.split.classes(no).len().to_string(),
            SplitSummary::of(table, spec).to_string(),
        ];
        if renamed {
            row.insert(1, to);
        }
        row
    });
    let mut headers = vec!["TABLE", "#ROWS", "#BYTES", "#PARTITIONS", "SPLIT"];
    if renamed {
        headers.insert(1, "TARGET");
    }
    output::render_table(&headers, rows.collect())
}

/// Appends the column section: counts by mapping class, the columns that are not exact (or all),
/// and the possible losses.
fn append_columns(plan: &Plan, all: bool, page: &mut WrappedText) {
    let verdicts = || plan.tables.iter().flat_map(|table| &table.columns);
    let total = verdicts().count();
    if total == 0 {
        return;
    }
    let get = |verdict: Fidelity| verdicts().filter(|item| item.verdict == verdict).count();
    let kinds = [
        Fidelity::Exact,
        Fidelity::Widened,
        Fidelity::Guarded,
        Fidelity::Lossy,
    ];
    let counts = kinds.map(|verdict| (get(verdict), verdict_label(verdict)));
    let counts = counts.iter().filter(|(count, _)| *count > 0);
    let counts: Vec<String> = counts.map(|(n, word)| format!("{n} {word}")).collect();
    let hidden = if !all && get(Fidelity::Exact) > 0 {
        " (--all-columns also lists the exact columns)"
    } else {
        ""
    };
    page.heading(&format!("COLUMNS: {}{hidden}", counts.join(", ")));
    let lines = plan.tables.iter().flat_map(|table| {
        let columns = table.columns.iter().zip(source_column_names(table));
        let shown = columns.filter(|(item, _)| all || item.verdict != Fidelity::Exact);
        shown.map(|(item, source)| ColumnLine::new(table, item, &source))
    });
    let lines: Vec<ColumnLine> = lines.collect();
    let widest = |get: fn(&ColumnLine) -> &String| {
        let widths = lines.iter().map(|line| get(line).chars().count());
        widths
            .filter(|width| *width <= COLUMN_WIDTH_MAX)
            .max()
            .unwrap_or(0)
    };
    let (name, types) = (widest(|line| &line.name), widest(|line| &line.types));
    for line in &lines {
        let ColumnLine {
            verdict,
            reason: why,
            ..
        } = line;
        page.wrap(
            2,
            &format!("{:name$}  {:types$}  {verdict}", line.name, line.types),
        );
        if !why.is_empty() {
            page.wrap(6, why);
        }
    }
    let possible = |loss: &Loss| {
        let mut all = verdicts().flat_map(|item| &item.losses);
        all.any(|item| item.loss == *loss)
    };
    let mut legend = Loss::ALL.iter().filter(|loss| possible(loss)).peekable();
    if legend.peek().is_some() {
        page.heading(
            "POSSIBLE LOSSES: these values stop the job unless you pass --accept \
             CODE:TABLE.COLUMN",
        );
    }
    for loss in legend {
        let (values, then) = (loss.title(), loss.accepted());
        page.wrap(
            2,
            &format!("{loss}: {values}; if accepted, the value {then}"),
        );
    }
}

/// The formatted type mapping of one column.
struct ColumnLine {
    name: String,
    types: String,
    verdict: String,
    reason: String,
}

impl ColumnLine {
    fn new(table: &TablePlan, verdict: &ColumnVerdict, source: &str) -> ColumnLine {
        let ColumnVerdict { column, to, .. } = verdict;
        let to = if column == source {
            to.clone()
        } else {
            format!("{column} {to}")
        };
        let losses = verdict.losses.iter().map(|possible| {
            if possible.accepted {
                format!("{} (accepted)", possible.loss)
            } else {
                possible.loss.to_string()
            }
        });
        let losses: Vec<String> = losses.collect();
        let label = verdict_label(verdict.verdict);
        ColumnLine {
            name: format!("{}.{source}", table.source.full_name()),
            types: format!("{} -> {to}", verdict.from),
            verdict: if losses.is_empty() {
                label.to_owned()
            } else {
                format!("{label}: {}", losses.join(", "))
            },
            reason: verdict.why.clone(),
        }
    }
}

fn verdict_label(verdict: Fidelity) -> &'static str {
    match verdict {
        Fidelity::Exact => "exact",
        Fidelity::Widened => "widened",
        Fidelity::Guarded => "guarded",
        Fidelity::Lossy => "lossy",
    }
}

fn append_estimate(estimate: &JobEstimate, page: &mut WrappedText) {
    page.lines.push(String::new());
    let text = format!(
        "~{}, ~{} in {}; {} to {} ({})",
        output::plural(estimate.rows, "row"),
        output::format_bytes(estimate.bytes),
        output::plural(estimate.partitions.into(), "partition"),
        output::format_duration(estimate.fastest),
        output::format_duration(estimate.slowest),
        JobEstimate::assumption(),
    );
    page.item("estimate", &text);
}

/// Text output that is word-wrapped to the terminal width.
struct WrappedText {
    width: usize,
    lines: Vec<String>,
}

impl WrappedText {
    fn new(width: usize) -> WrappedText {
        WrappedText {
            width: width.max(20),
            lines: Vec::new(),
        }
    }

    fn heading(&mut self, text: &str) {
        self.lines.push(String::new());
        self.lines.push(text.to_owned());
    }

    fn block(&mut self, text: &str) {
        self.lines.push(String::new());
        self.lines.push(text.to_owned());
    }

    fn item(&mut self, label: &str, text: &str) {
        let first = format!("{label:<9} ");
        self.fill(first, 10, text);
    }

    fn list<'a>(&mut self, items: impl Iterator<Item = &'a str>) {
        for item in items {
            self.wrap(2, item);
        }
    }

    fn wrap(&mut self, indent: usize, text: &str) {
        self.fill(" ".repeat(indent), indent + 2, text);
    }

    /// Appends `text` after the prefix `line`, wrapping onto lines indented by `indent`. Preserves
    /// spaces within a line.
    fn fill(&mut self, mut line: String, indent: usize, text: &str) {
        let mut is_empty = true;
        for word in text.split(' ') {
            let width = line.chars().count() + 1 + word.chars().count();
            if !is_empty && width > self.width && !word.is_empty() {
                self.lines.push(line.trim_end().to_owned());
                line = " ".repeat(indent);
                is_empty = true;
            }
            if !is_empty {
                line.push(' ');
            }
            line.push_str(word);
            is_empty = false;
        }
        self.lines.push(line);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_lines_are_wrapped() {
        let mut page = WrappedText::new(20);
        page.wrap(2, "alpha beta  gamma delta epsilon");
        assert_eq!(page.lines, ["  alpha beta  gamma", "    delta epsilon"]);
    }

    #[test]
    fn statements_end_with_one_semicolon() {
        let outcome = PlanReport {
            warnings: Vec::new(),
            plan: None,
            problems: Vec::new(),
            not_migrated: Vec::new(),
            inventory: Default::default(),
            unplanned: Vec::new(),
            unused_accepts: Vec::new(),
            failback_check: None,
            ddl: vec!["CREATE TABLE a (x)".to_owned(), "SELECT 1;\n".to_owned()],
        };
        assert_eq!(render_ddl(&outcome), "CREATE TABLE a (x);\nSELECT 1;");
    }
}
