//! Shows a job's progress on stderr as terminal bars, periodic text lines or JSON lines. The caller
//! supplies each [`JobStatus`].

mod bars;
pub mod steps;

use std::collections::BTreeSet;
use std::io::{IsTerminal, Write as _};
use std::time::Duration;

use common::throttle::Kind;
use control::state::Phase;
use control::status::progress::{RateMeter, format_eta, is_copied, mean_row_bytes, total_progress};
use control::status::{FollowStage, JobStatus, StepProgress};
use tokio::time::Instant;

use self::bars::ProgressBars;
use super::{cdc_status, verify_report};
use crate::cli::{GlobalArgs, ProgressMode};
use crate::output;

const PLAIN_INTERVAL: Duration = Duration::from_secs(5);
const JSON_INTERVAL: Duration = Duration::from_secs(1);
/// Minimum interval before an unchanged progress line is printed again.
const REPEAT_INTERVAL: Duration = Duration::from_secs(60);

/// Displays the progress of one job in the format chosen with `--progress`.
pub struct ProgressDisplay {
    format: ProgressFormat,
    started: Instant,
    meter: RateMeter,
    printed_at: Option<Instant>,
    phase: Option<Phase>,
    waits_for: Option<String>,
    throttled_by: Vec<Kind>,
    /// The progress line that was printed last.
    last_line: String,
    is_quiet: bool,
    printed_hazards: BTreeSet<String>,
}

enum ProgressFormat {
    Bars(Box<ProgressBars>),
    Plain,
    Json,
    None,
}

impl ProgressDisplay {
    pub fn new(mode: ProgressMode, global: &GlobalArgs) -> ProgressDisplay {
        let terminal = std::io::stderr().is_terminal();
        let form = match mode {
            _ if global.quiet => ProgressFormat::None,
            ProgressMode::Bar => ProgressFormat::Bars(Box::new(ProgressBars::new(global))),
            ProgressMode::Auto if terminal => {
                ProgressFormat::Bars(Box::new(ProgressBars::new(global)))
            }
            ProgressMode::Auto | ProgressMode::Plain => ProgressFormat::Plain,
            ProgressMode::Json => ProgressFormat::Json,
            ProgressMode::None => ProgressFormat::None,
        };
        ProgressDisplay {
            format: form,
            started: Instant::now(),
            meter: RateMeter::default(),
            printed_at: None,
            phase: None,
            waits_for: None,
            throttled_by: Vec::new(),
            last_line: String::new(),
            is_quiet: global.quiet,
            printed_hazards: BTreeSet::new(),
        }
    }

    /// Updates the display from the job's current status. Lines are printed only when one is due.
    pub fn update(&mut self, status: &JobStatus) {
        // A verification job reports its rows and ETA by itself.
        let steps = if status.verify.is_some() {
            &[]
        } else {
            status.steps.as_slice()
        };
        let now = Instant::now();
        let copied = status.rows_copied + status.rows_in_flight;
        let copied = (status.phase == Phase::Copying).then_some(copied);
        if let Some(rows) = copied.or_else(|| verify_report::rows_compared(status)) {
            self.meter.record(now - self.started, rows);
        }
        let held_up = status.waits_for.is_some() && self.waits_for != status.waits_for;
        let held_by: Vec<Kind> = { status.throttle.iter() }
            .flat_map(|throttle| &throttle.reasons)
            .map(|reason| reason.reason)
            .collect();
        let held_up = held_up || (!held_by.is_empty() && self.throttled_by != held_by);
        self.throttled_by = held_by;
        let changed = self.phase != Some(status.phase) || held_up;
        self.phase = Some(status.phase);
        self.waits_for.clone_from(&status.waits_for);
        let interval = match &mut self.format {
            ProgressFormat::None => return,
            ProgressFormat::Bars(bars) => {
                return bars.update(now - self.started, status, steps, &self.meter);
            }
            ProgressFormat::Plain => PLAIN_INTERVAL,
            ProgressFormat::Json => JSON_INTERVAL,
        };
        if !changed && self.printed_at.is_some_and(|at| now - at < interval) {
            return;
        }
        let line = match self.format {
            ProgressFormat::Json => json_line(status, steps, &self.meter).to_string(),
            _ => output::printable(
                &(plain_line(status, steps, &self.meter) + &blocker_suffix(status, " · ")),
            ),
        };
        let is_new = self.printed_at.is_none_or(|at| now - at >= REPEAT_INTERVAL);
        if matches!(self.format, ProgressFormat::Plain) && line == self.last_line && !is_new {
            return;
        }
        self.printed_at = Some(now);
        self.last_line.clone_from(&line);
        // A failure to write to stderr cannot be reported anywhere.
        let _ = writeln!(std::io::stderr(), "{line}");
    }

    /// Prints a message above the bars or between text lines. Prints nothing if progress is JSON or
    /// disabled.
    pub fn print_message(&self, text: &str) {
        match &self.format {
            ProgressFormat::Bars(bars) => bars.print_message(text),
            ProgressFormat::Plain => output::print_note(false, text),
            ProgressFormat::Json | ProgressFormat::None => {}
        }
    }

    /// Prints each warning about data loss or harm once, even if progress is disabled, and removes it
    /// from the notes so that the final report does not repeat it.
    pub fn print_hazards(&mut self, status: &mut JobStatus) {
        // While no changes are applied, a warning means that the source may lose its change log.
        let waiting = status
            .follow
            .as_ref()
            .filter(|follow| matches!(follow.stage, FollowStage::Secured | FollowStage::Standing));
        let spool =
            waiting.and_then(|follow| Some(format!("warning: {}", follow.warning.as_ref()?)));
        let hazards = std::mem::take(&mut status.hazards);
        for note in hazards.iter().chain(&spool) {
            if self.printed_hazards.insert(note.clone()) {
                match self.format {
                    ProgressFormat::None => output::print_note(self.is_quiet, note),
                    _ => self.print_message(note),
                }
            }
        }
        status.notes.retain(|note| !hazards.contains(note));
    }

    /// Removes the progress bars from the terminal.
    pub fn finish(&mut self) {
        if let ProgressFormat::Bars(bars) = &mut self.format {
            bars.clear();
        }
    }
}

/// Formats a text progress line: phase, percentage, rows, rate, ETA, tables and bottleneck.
fn plain_line(status: &JobStatus, steps: &[StepProgress], meter: &RateMeter) -> String {
    let mut parts = vec![status.phase.to_string()];
    parts.extend(current_step(status, steps).map(steps::summary));
    let applied = cdc_status::progress_fields(status);
    if !applied.is_empty() {
        parts.extend(applied);
        return parts.join(" · ");
    }
    if let (Some(percent), Some(found)) = (
        verify_report::percent_compared(status),
        verify_report::progress_fields(status),
    ) {
        parts[0].push_str(&format!(" {percent} %"));
        parts.extend(verify_fields(status, meter, output::format_count));
        parts.extend(found);
        parts.extend(bottleneck_field(status));
        return parts.join(" · ");
    }
    if !status.tables.is_empty() && status.phase <= Phase::Copying {
        parts[0].push_str(&format!(" {} %", total_progress(status).percent()));
    }
    parts.extend(copy_fields(status, meter, output::format_count));
    if !status.tables.is_empty() {
        let done = status.tables.iter().filter(|table| is_copied(table));
        let (done, all) = (done.count(), status.tables.len());
        parts.push(format!("{done} of {}", output::plural(all as u64, "table")));
    }
    parts.extend(bottleneck_field(status));
    parts.join(" · ")
}

/// Returns the step for which the job waits, once all rows are copied.
fn current_step<'a>(status: &JobStatus, steps: &'a [StepProgress]) -> Option<&'a StepProgress> {
    steps
        .first()
        .filter(|_| status.phase != Phase::Copying || total_progress(status).finished)
}

/// Describes what blocks the job, prefixed with the separator `before`. Empty if nothing does.
fn blocker_suffix(status: &JobStatus, before: &str) -> String {
    if let Some(stall) = &status.stalled {
        return format!("{before}stalled: {}", stall.reason);
    }
    let blocker = status.waits_for.as_ref();
    blocker.map_or_else(String::new, |blocker| {
        format!("{before}waiting for {blocker}")
    })
}

/// Returns the progress fields of a verification: rows compared, rate and ETA.
fn verify_fields(status: &JobStatus, meter: &RateMeter, number: fn(u64) -> String) -> Vec<String> {
    let Some(done) = verify_report::rows_compared(status) else {
        return Vec::new();
    };
    // `~` because the number of rows is the source's estimate.
    let total = status.rows_estimated.max(done);
    // The estimate covers whole tables, but a sampled verification or a repair reads only part of
    // them.
    let reads_less = status.verify.as_ref().is_some_and(|v| v.sampled)
        || matches!(status.phase, Phase::Repairing | Phase::Completed);
    let mut parts = vec![if reads_less {
        format!("{} {} compared", number(done), row_noun(done))
    } else {
        format!(
            "{} of ~{} {} compared",
            number(done),
            number(total),
            row_noun(total)
        )
    }];
    if let Some(rate) = meter.rate() {
        parts.push(format!("{} rows/s", output::format_compact(rate)));
    }
    if let Some(band) =
        estimate_remaining(status, meter, total - done).filter(|_| total > done && !reads_less)
    {
        parts.push(format!("ETA {}", format_eta(band)));
    }
    parts
}

fn row_noun(count: u64) -> &'static str {
    if count == 1 { "row" } else { "rows" }
}

/// Returns the progress fields of a copy: rows, rate, ETA and retried partitions.
fn copy_fields(status: &JobStatus, meter: &RateMeter, number: fn(u64) -> String) -> Vec<String> {
    let mut parts = Vec::new();
    let share = total_progress(status);
    let done = number(share.done);
    match (status.tables.is_empty(), share.finished) {
        (true, _) => {}
        (_, true) => parts.push(format!("{done} {}", row_noun(share.done))),
        _ => {
            // `~` because the number of rows is the source's estimate.
            let total = number(share.total);
            parts.push(format!("{done} of ~{total} {}", row_noun(share.total)));
        }
    }
    let has_open_tasks = status.tasks.done < status.tasks.total;
    if status.phase == Phase::Copying && share.finished && has_open_tasks && status.follow.is_none()
    {
        parts.push("checking whether the source changed during the copy".to_owned());
    } else if status.phase == Phase::Copying {
        if let Some(rate) = meter.rate() {
            parts.push(format!("{} rows/s", output::format_compact(rate)));
        }
        if !share.finished
            && let Some(band) = estimate_remaining(status, meter, share.remaining())
        {
            parts.push(format!("ETA {}", format_eta(band)));
        }
    }
    if status.partitions.redone > 0 {
        parts.push(format!(
            "{} retried",
            output::format_count(status.partitions.redone)
        ));
    }
    parts
}

fn estimate_remaining(
    status: &JobStatus,
    meter: &RateMeter,
    rows: u64,
) -> Option<(Duration, Duration)> {
    meter.eta(status, rows, mean_row_bytes(&status.tables))
}

/// Returns the "limited by" field while the job is copying or throttled. Before copying, workers
/// may still be joining, which is not a bottleneck.
fn bottleneck_field(status: &JobStatus) -> Option<String> {
    let reason = status.limited_by.as_ref();
    let held = { status.throttle.as_ref() }.is_some_and(|throttle| !throttle.reasons.is_empty());
    let reason = reason.filter(|_| held || status.phase == Phase::Copying)?;
    Some(format!("limited by: {reason}"))
}

fn json_line(status: &JobStatus, steps: &[StepProgress], meter: &RateMeter) -> serde_json::Value {
    let share = total_progress(status);
    let percent = verify_report::percent_compared(status).unwrap_or_else(|| share.percent());
    let eta = estimate_remaining(status, meter, share.remaining()).filter(|_| !share.finished);
    let eta = eta.map(|(low, high)| [low.as_secs_f64(), high.as_secs_f64()]);
    serde_json::json!({
        "api_version": common::base::failure_json::API_VERSION,
        "job": status.job,
        "phase": status.phase,
        "percent": percent,
        "rows_copied": status.rows_copied,
        "rows_in_flight": status.rows_in_flight,
        "rows_estimated": share.total,
        "bytes_copied": status.bytes_copied,
        "rows_per_second": meter.rate(),
        "eta_seconds": eta,
        "partitions": status.partitions,
        "steps": steps,
        "follow": status.follow,
        "rows_compared": verify_report::rows_compared(status),
        "verify": status.verify.as_ref().map(|verify| verify_report::total_counts(verify)),
        "limited_by": status.limited_by,
        "throttle": status.throttle,
        "waits_for": status.waits_for,
        "stalled": status.stalled,
    })
}
