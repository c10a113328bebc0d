//! Formats the progress of index builds and verification.

use std::time::Duration;

use control::status::StepProgress;
use control::status::progress::format_eta;

/// Maximum number of running tasks that `sterna status` lists for a step.
const LISTED_MAX: usize = 5;

fn percent(permille: Option<u32>) -> String {
    permille.map_or("(progress unknown)".to_owned(), |permille| {
        format!("{} %", permille / 10)
    })
}

/// Returns a step's percentage, task counts and ETA.
pub fn summary(step: &StepProgress) -> String {
    let eta = step.eta_ms.map(Duration::from_millis);
    format!(
        "{} {}, {} of {} tasks, ETA {}",
        step.kind.label(),
        percent(step.permille),
        step.tasks_done,
        step.tasks_total,
        eta.map_or("unknown".to_owned(), |eta| format_eta((eta, eta)))
    )
}

/// Returns a step's lines in `sterna status`.
pub fn status_lines(step: &StepProgress) -> Vec<String> {
    let mut lines = vec![format!("step        {}", summary(step))];
    for task in step.running.iter().take(LISTED_MAX) {
        let stage = task
            .stage
            .as_ref()
            .map_or(String::new(), |stage| format!(", {stage}"));
        lines.push(format!(
            "              {} {}{stage}",
            task.name,
            percent(task.permille)
        ));
    }
    lines
}
