//! Terminal progress bars: one for each table being copied, up to a limit, and one for the whole
//! job.

use std::collections::BTreeMap;
use std::time::Duration;

use control::state::Phase;
use control::status::{JobStatus, StepProgress, TableStatus};
use indicatif::{MultiProgress, ProgressBar, ProgressStyle};

use crate::cli::GlobalArgs;
use crate::output::{self, cluster_address_in_hints};
use control::status::progress::{RateMeter, format_eta, is_copied, table_progress, total_progress};

/// Maximum number of table bars, so that all bars fit on one screen.
const TABLE_BARS_MAX: usize = 12;

/// The progress bars of one job.
pub struct ProgressBars {
    all: MultiProgress,
    tables: BTreeMap<String, (ProgressBar, RateMeter)>,
    total: ProgressBar,
    style: ProgressStyle,
    color: bool,
}

impl ProgressBars {
    pub fn new(global: &GlobalArgs) -> ProgressBars {
        let color = crate::logging::use_color(global);
        let all = MultiProgress::new();
        let total = all.add(ProgressBar::new(100));
        total.set_style(bar_style(
            "{prefix} {bar:20.COLOR} {pos:>3} %  {wide_msg}",
            color,
        ));
        total.enable_steady_tick(Duration::from_millis(500));
        ProgressBars {
            all,
            tables: BTreeMap::new(),
            total,
            style: bar_style("{prefix:24!} {bar:20.COLOR} {pos:>3} %  {wide_msg}", color),
            color,
        }
    }

    pub fn print_message(&self, text: &str) {
        // Ignore the error, which means that the terminal is gone.
        let _ = self.all.println(output::printable(
            &cluster_address_in_hints::add_cluster_option(text),
        ));
    }

    pub fn clear(&mut self) {
        for (bar, _) in self.tables.values() {
            bar.finish_and_clear();
        }
        self.tables.clear();
        self.total.finish_and_clear();
        let _ = self.all.clear();
    }

    /// Updates the bars from `status`. `at` is the time since progress reporting started.
    pub fn update(
        &mut self,
        at: Duration,
        status: &JobStatus,
        steps: &[StepProgress],
        meter: &RateMeter,
    ) {
        for table in &status.tables {
            self.update_table(at, table, status.phase);
        }
        let share = total_progress(status);
        let mut parts = crate::output::cdc_status::progress_fields(status);
        let follows = !parts.is_empty();
        let compared = crate::output::verify_report::progress_fields(status);
        if let Some(found) = &compared {
            parts = super::verify_fields(status, meter, compact_count);
            parts.extend(found.iter().cloned());
        } else if !follows {
            parts = super::copy_fields(status, meter, compact_count);
        }
        // The CDC fields already include the bottleneck.
        if compared.is_some() || !follows {
            parts.extend(super::bottleneck_field(status));
        }
        let step = super::current_step(status, steps);
        if let Some(step) = step {
            if !follows {
                parts = Vec::from_iter(super::bottleneck_field(status));
            }
            parts.insert(0, super::steps::summary(step));
        } else if status.phase > Phase::Copying && !follows && compared.is_none() {
            let (done, total) = (status.tasks.done, status.tasks.total);
            parts.push(format!("step {done} of {total}"));
        }
        let phase = status.phase.to_string();
        self.total.set_prefix(if self.color {
            format!("\x1b[1m{phase}\x1b[0m")
        } else {
            phase
        });
        self.total.set_position(if status.tables.is_empty() {
            0
        } else if let Some(step) = step {
            u64::from(step.permille.unwrap_or(0) / 10)
        } else {
            crate::output::verify_report::percent_compared(status)
                .unwrap_or_else(|| share.percent())
        });
        let waits = super::blocker_suffix(status, "  ");
        self.total
            .set_message(output::printable(&(parts.join("  ") + &waits)));
    }

    fn update_table(&mut self, at: Duration, table: &TableStatus, phase: Phase) {
        let running = phase == Phase::Copying && !is_copied(table);
        if !running {
            if let Some((bar, _)) = self.tables.remove(&table.name) {
                bar.finish_and_clear();
            }
            return;
        }
        let idle = table.rows_copied + table.rows_in_flight == 0;
        if !self.tables.contains_key(&table.name) {
            if idle || self.tables.len() >= TABLE_BARS_MAX {
                return;
            }
            let bar = self.all.insert_before(&self.total, ProgressBar::new(100));
            bar.set_style(self.style.clone());
            bar.set_prefix(output::printable(&table.name));
            self.tables
                .insert(table.name.clone(), (bar, RateMeter::default()));
        }
        let Some((bar, meter)) = self.tables.get_mut(&table.name) else {
            return;
        };
        let share = table_progress(table);
        meter.record(at, share.done);
        let prefix = if share.adjusted { "~~" } else { "~" };
        let (done, total) = (compact_count(share.done), compact_count(share.total));
        let mut message = format!("{done} of {prefix}{total} rows");
        if let Some(rate) = meter.rate() {
            message.push_str(&format!("  {}/s", output::format_compact(rate)));
        }
        if let Some(band) = meter.unlimited_eta(share.remaining()) {
            message.push_str(&format!("  {}", format_eta(band)));
        }
        bar.set_position(share.percent());
        bar.set_message(message);
    }
}

/// Formats a count compactly, to fit next to a bar.
fn compact_count(number: u64) -> String {
    output::format_compact(number as f64)
}

fn bar_style(template: &str, color: bool) -> ProgressStyle {
    let template = template.replace("COLOR", if color { "cyan/blue" } else { "white" });
    let template = if color {
        template
    } else {
        template.replace(".white", "")
    };
    ProgressStyle::with_template(&template)
        .unwrap_or_else(|_| ProgressStyle::default_bar())
        .progress_chars("█▓·")
}
