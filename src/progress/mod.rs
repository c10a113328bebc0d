//! Shows a job's progress on stderr as terminal bars, periodic text lines or JSON lines. The caller
//! supplies each [`JobStatus`].

mod bars;
mod rate;

use std::io::{IsTerminal, Write as _};
use std::time::Duration;

use common::state::Phase;
use common::status::JobStatus;
use common::throttle::{Kind, time_left};
use tokio::time::Instant;

use crate::cli::{Global, ProgressMode};
use crate::following;
use crate::output;
use crate::prove;
use bars::Bars;
use rate::{Meter, eta_text, is_copied, row_bytes, total_share};

const PLAIN_INTERVAL: Duration = Duration::from_secs(5);
const JSON_INTERVAL: Duration = Duration::from_secs(1);
/// Minimum interval before an unchanged progress line is printed again.
const AGAIN_INTERVAL: Duration = Duration::from_secs(60);

/// Displays the progress of one job in the format chosen with `--progress`.
pub struct Progress {
    form: Form,
    started: Instant,
    meter: Meter,
    printed: Option<Instant>,
    phase: Option<Phase>,
    waits_for: Option<String>,
    held_by: Vec<Kind>,
    /// The progress line that was printed last.
    said: String,
}

enum Form {
    Bars(Box<Bars>),
    Plain,
    Json,
    None,
}

impl Progress {
    pub fn new(mode: ProgressMode, global: &Global) -> Progress {
        let terminal = std::io::stderr().is_terminal();
        let form = match mode {
            _ if global.quiet => Form::None,
            ProgressMode::Bar => Form::Bars(Box::new(Bars::new(global))),
            ProgressMode::Auto if terminal => Form::Bars(Box::new(Bars::new(global))),
            ProgressMode::Auto | ProgressMode::Plain => Form::Plain,
            ProgressMode::Json => Form::Json,
            ProgressMode::None => Form::None,
        };
        Progress {
            form,
            started: Instant::now(),
            meter: Meter::default(),
            printed: None,
            phase: None,
            waits_for: None,
            held_by: Vec::new(),
            said: String::new(),
        }
    }

    /// Updates the display from the job's current status. Lines are printed only when one is due.
    pub fn update(&mut self, status: &JobStatus) {
        let now = Instant::now();
        let copied = status.rows_copied + status.rows_in_flight;
        let copied = (status.phase == Phase::Copying).then_some(copied);
        if let Some(rows) = copied.or_else(|| prove::compared(status)) {
            self.meter.see(now - self.started, rows);
        }
        let held_up = status.waits_for.is_some() && self.waits_for != status.waits_for;
        let held_by: Vec<Kind> = { status.throttle.iter() }
            .flat_map(|throttle| &throttle.reasons)
            .map(|reason| reason.reason)
            .collect();
        let held_up = held_up || (!held_by.is_empty() && self.held_by != held_by);
        self.held_by = held_by;
        let changed = self.phase != Some(status.phase) || held_up;
        self.phase = Some(status.phase);
        self.waits_for.clone_from(&status.waits_for);
        let interval = match &mut self.form {
            Form::None => return,
            Form::Bars(bars) => return bars.update(now - self.started, status, &self.meter),
            Form::Plain => PLAIN_INTERVAL,
            Form::Json => JSON_INTERVAL,
        };
        if !changed && self.printed.is_some_and(|at| now - at < interval) {
            return;
        }
        let line = match self.form {
            Form::Json => json_line(status, &self.meter).to_string(),
            _ => output::printable(&(plain_line(status, &self.meter) + &waits(status, " · "))),
        };
        let is_new = self.printed.is_none_or(|at| now - at >= AGAIN_INTERVAL);
        if matches!(self.form, Form::Plain) && line == self.said && !is_new {
            return;
        }
        self.printed = Some(now);
        self.said.clone_from(&line);
        // A failure to write to stderr cannot be reported anywhere.
        let _ = writeln!(std::io::stderr(), "{line}");
    }

    /// Prints a message above the bars or between text lines. Prints nothing if progress is JSON or
    /// disabled.
    pub fn say(&self, text: &str) {
        match &self.form {
            Form::Bars(bars) => bars.say(text),
            Form::Plain => output::note(false, text),
            Form::Json | Form::None => {}
        }
    }

    /// Removes the progress bars from the terminal.
    pub fn finish(&mut self) {
        if let Form::Bars(bars) = &mut self.form {
            bars.clear();
        }
    }
}

/// Formats a text progress line: phase, percentage, rows, rate, ETA, tables and bottleneck.
fn plain_line(status: &JobStatus, meter: &Meter) -> String {
    let mut parts = vec![status.phase.to_string()];
    let applied = following::parts(status);
    if !applied.is_empty() {
        parts.extend(applied);
        return parts.join(" · ");
    }
    if let (Some(percent), Some(found)) = (prove::percent(status), prove::parts(status)) {
        parts[0].push_str(&format!(" {percent} %"));
        parts.extend(comparison(status, meter, output::count));
        parts.extend(found);
        parts.extend(limit(status));
        return parts.join(" · ");
    }
    if !status.tables.is_empty() && status.phase <= Phase::Copying {
        parts[0].push_str(&format!(" {} %", total_share(status).percent()));
    }
    parts.extend(facts(status, meter, output::count));
    if !status.tables.is_empty() {
        let done = status.tables.iter().filter(|table| is_copied(table));
        let (done, all) = (done.count(), status.tables.len());
        parts.push(format!("{done} of {}", output::plural(all as u64, "table")));
    }
    parts.extend(limit(status));
    parts.join(" · ")
}

/// Describes what blocks the job, prefixed with the separator `before`. Empty if nothing does.
fn waits(status: &JobStatus, before: &str) -> String {
    let who = status.waits_for.as_ref();
    who.map_or_else(String::new, |who| format!("{before}waiting for {who}"))
}

/// Returns the progress fields of a verification: rows compared, rate and ETA.
fn comparison(status: &JobStatus, meter: &Meter, number: fn(u64) -> String) -> Vec<String> {
    let Some(done) = prove::compared(status) else {
        return Vec::new();
    };
    // `~` because the number of rows is the source's estimate.
    let of = status.rows_estimated.max(done);
    // The estimate covers whole tables, but a sampled verification or a repair reads only part of
    // them.
    let reads_less = status.verify.as_ref().is_some_and(|v| v.sampled)
        || matches!(status.phase, Phase::Repairing | Phase::Completed);
    let mut parts = vec![if reads_less {
        format!("{} rows compared", number(done))
    } else {
        format!("{} of ~{} rows compared", number(done), number(of))
    }];
    if let Some(rate) = meter.rate() {
        parts.push(format!("{} rows/s", output::short(rate)));
    }
    if let Some(band) = eta(status, meter, of - done).filter(|_| of > done && !reads_less) {
        parts.push(format!("ETA {}", eta_text(band)));
    }
    parts
}

/// Returns the progress fields of a copy: rows, rate, ETA and retried partitions.
fn facts(status: &JobStatus, meter: &Meter, number: fn(u64) -> String) -> Vec<String> {
    let mut parts = Vec::new();
    let share = total_share(status);
    let done = number(share.done);
    match (status.tables.is_empty(), share.finished) {
        (true, _) => {}
        (_, true) => parts.push(format!("{done} rows")),
        _ => {
            // `~` because the number of rows is the source's estimate.
            let of = number(share.of);
            parts.push(format!("{done} of ~{of} rows"));
        }
    }
    let has_open_tasks = status.tasks.done < status.tasks.total;
    if status.phase == Phase::Copying && share.finished && has_open_tasks && status.follow.is_none()
    {
        parts.push("checking whether the source changed during the copy".to_owned());
    } else if status.phase == Phase::Copying {
        if let Some(rate) = meter.rate() {
            parts.push(format!("{} rows/s", output::short(rate)));
        }
        if !share.finished
            && let Some(band) = eta(status, meter, share.left())
        {
            parts.push(format!("ETA {}", eta_text(band)));
        }
    }
    if status.partitions.redone > 0 {
        parts.push(format!(
            "{} retried",
            output::count(status.partitions.redone)
        ));
    }
    parts
}

/// Estimates the shortest and longest time for `rows` more rows, allowing for scheduled rate limits
/// and pauses.
fn eta(status: &JobStatus, meter: &Meter, rows: u64) -> Option<(Duration, Duration)> {
    let (fast, slow) = meter.eta(rows)?;
    let ahead = status
        .throttle
        .as_ref()
        .map_or(&[][..], |throttle| throttle.ahead.as_slice());
    if ahead.is_empty() {
        return Some((fast, slow));
    }
    let left = (rows, row_bytes(&status.tables));
    let by_clock = |alone: Duration| {
        let rate = rows as f64 / alone.as_secs_f64().max(0.001);
        let ms = time_left(ahead, status.now_ms, left, rate)?;
        Some(Duration::from_millis(ms))
    };
    Some((by_clock(fast)?, by_clock(slow)?))
}

/// Returns the "limited by" field while the job is copying or throttled. Before copying, workers
/// may still be joining, which is not a bottleneck.
fn limit(status: &JobStatus) -> Option<String> {
    let reason = status.limited_by.as_ref();
    let held = { status.throttle.as_ref() }.is_some_and(|throttle| !throttle.reasons.is_empty());
    let reason = reason.filter(|_| held || status.phase == Phase::Copying)?;
    Some(format!("limited by: {reason}"))
}

fn json_line(status: &JobStatus, meter: &Meter) -> serde_json::Value {
    let share = total_share(status);
    let percent = prove::percent(status).unwrap_or_else(|| share.percent());
    let eta = eta(status, meter, share.left()).filter(|_| !share.finished);
    let eta = eta.map(|(low, high)| [low.as_secs_f64(), high.as_secs_f64()]);
    serde_json::json!({
        "api_version": common::status::API_VERSION,
        "job": status.job,
        "phase": status.phase,
        "percent": percent,
        "rows_copied": status.rows_copied,
        "rows_in_flight": status.rows_in_flight,
        "rows_estimated": share.of,
        "bytes_copied": status.bytes_copied,
        "rows_per_second": meter.rate(),
        "eta_seconds": eta,
        "partitions": status.partitions,
        "follow": status.follow,
        "rows_compared": prove::compared(status),
        "verify": status.verify.as_ref().map(|verify| prove::total(verify)),
        "limited_by": status.limited_by,
        "throttle": status.throttle,
        "waits_for": status.waits_for,
    })
}
