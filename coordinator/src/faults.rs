//! Fault injection for tests: executes the actions that `STERNA_FAULT` configures for the
//! coordinator's fault points.

use std::path::Path;
use std::sync::OnceLock;
use std::time::Duration;

use common::fault::{Action, Armory, Fault};

/// Interval between checks for removal of the file that blocks a fault point.
const LOOK: Duration = Duration::from_millis(10);

static ARMORY: OnceLock<Armory> = OnceLock::new();

/// Runs the action configured for a fault point, if any. Returns true if the caller must simulate a
/// lost response.
pub(crate) async fn point(fault: Fault) -> bool {
    match ARMORY.get_or_init(read_environment).hit(fault) {
        None => false,
        Some(action) => act(fault, action).await,
    }
}

/// Executes a fault action. Returns true if the caller must simulate a lost response.
pub(crate) async fn act(fault: Fault, action: Action) -> bool {
    match action {
        Action::LoseAnswer => {
            tracing::warn!(%fault, "fault point loses the answer");
            true
        }
        Action::Stall(ms) => {
            tracing::warn!(%fault, ms, "fault point stalls");
            tokio::time::sleep(Duration::from_millis(ms)).await;
            false
        }
        Action::Hold(file) => {
            tracing::warn!(%fault, file, "fault point stalls");
            while Path::new(file).exists() {
                tokio::time::sleep(LOOK).await;
            }
            false
        }
        Action::Exit => {
            tracing::warn!(%fault, "fault point ends the process");
            // Like kill -9: no destructors run and nothing is flushed.
            std::process::abort()
        }
    }
}

fn read_environment() -> Armory {
    let text = std::env::var("STERNA_FAULT").unwrap_or_default();
    Armory::from_text(&text).unwrap_or_else(|error| {
        tracing::error!(%error, "ignoring invalid STERNA_FAULT");
        Armory::default()
    })
}
