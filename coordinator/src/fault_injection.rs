//! Fault injection for tests: executes the actions that `STERNA_FAULT` configures for the
//! coordinator's fault points.

use std::fs::File;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::sync::{LazyLock, OnceLock};
use std::time::Duration;

use common::base::fault_injection::{
    Fault, FaultAction, FaultRegistry, HOLD_DIR_VARIABLE, step_point,
};
use control::state::{CutoverStep, State};

/// Interval between checks for removal of the file that blocks a fault point.
const HOLD_POLL_INTERVAL: Duration = Duration::from_millis(10);

static HOLD_DIR: LazyLock<Option<PathBuf>> =
    LazyLock::new(|| std::env::var_os(HOLD_DIR_VARIABLE).map(PathBuf::from));
static ARMED_FAULTS: OnceLock<FaultRegistry> = OnceLock::new();

/// Runs the action configured for a fault point, if any. Returns true if the caller must simulate a
/// lost response.
pub(crate) async fn inject(fault: Fault) -> bool {
    match ARMED_FAULTS.get_or_init(read_environment).hit(fault) {
        None => false,
        Some(action) => run_action(fault, action).await,
    }
}

/// Returns the step of the cutover, if this is the cluster of a drill.
pub(crate) fn drill_step(state: &State) -> Option<CutoverStep> {
    HOLD_DIR.as_ref()?;
    state
        .active_jobs()
        .find_map(|(_, job)| Some(job.attempt()?.step))
}

/// Waits while a drill holds the cutover step; see [`HOLD_DIR_VARIABLE`].
pub(crate) async fn wait_for_drill(step: Option<CutoverStep>) {
    let (Some(dir), Some(step)) = (&*HOLD_DIR, step) else {
        return;
    };
    while let Ok(mut file) = File::options()
        .append(true)
        .open(dir.join(step_point(&step)))
        && file
            .write_all(format!("{}\n", std::process::id()).as_bytes())
            .is_ok()
    {
        tokio::time::sleep(HOLD_POLL_INTERVAL).await;
    }
}

/// Executes a fault action. Returns true if the caller must simulate a lost response.
pub(crate) async fn run_action(fault: Fault, action: FaultAction) -> bool {
    match action {
        FaultAction::LoseAnswer => {
            tracing::warn!(%fault, "fault point loses the answer");
            true
        }
        FaultAction::Stall(ms) => {
            tracing::warn!(%fault, ms, "fault point stalls");
            tokio::time::sleep(Duration::from_millis(ms)).await;
            false
        }
        FaultAction::Hold(file) => {
            tracing::warn!(%fault, file, "fault point stalls");
            while Path::new(file).exists() {
                tokio::time::sleep(HOLD_POLL_INTERVAL).await;
            }
            false
        }
        FaultAction::Exit => {
            tracing::warn!(%fault, "fault point ends the process");
            // Like kill -9: no destructors run and nothing is flushed.
            std::process::abort()
        }
    }
}

fn read_environment() -> FaultRegistry {
    let text = std::env::var("STERNA_FAULT").unwrap_or_default();
    FaultRegistry::from_text(&text).unwrap_or_else(|error| {
        tracing::error!(%error, "ignoring invalid STERNA_FAULT");
        FaultRegistry::default()
    })
}
