//! Fault injection for tests. At an enabled fault point, aborts the process, delays, or simulates a
//! lost response. [`FaultRegistry`] decides when a fault point triggers.

use std::fs::File;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::sync::{LazyLock, OnceLock};
use std::time::Duration;

use common::base::error_code::Code;
use common::base::fault_injection::{Fault, FaultAction, FaultRegistry, HOLD_DIR_VARIABLE};

use crate::{Error, Result};

/// Polling interval while a fault point waits for its hold file to be removed.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

static HOLD_DIR: LazyLock<Option<PathBuf>> =
    LazyLock::new(|| std::env::var_os(HOLD_DIR_VARIABLE).map(PathBuf::from));
static ENABLED_FAULTS: OnceLock<std::result::Result<FaultRegistry, String>> = OnceLock::new();

/// Enables the fault points listed in `STERNA_FAULT`. Fails if the value cannot be parsed.
pub fn enable_from_environment() -> std::result::Result<(), String> {
    let armory = ENABLED_FAULTS.get_or_init(|| {
        let text = std::env::var("STERNA_FAULT").unwrap_or_default();
        FaultRegistry::from_text(&text)
    });
    armory.as_ref().map(|_| ()).map_err(Clone::clone)
}

/// Runs the action configured for a fault point, if any. An error simulates an operation that
/// succeeded but whose response was lost.
pub async fn point(fault: Fault) -> Result<()> {
    if let Some(dir) = &*HOLD_DIR {
        Box::pin(wait_for_drill(dir, fault)).await;
    }
    let Some(Ok(armory)) = ENABLED_FAULTS.get() else {
        return Ok(());
    };
    match armory.hit(fault) {
        None => Ok(()),
        Some(FaultAction::Exit) => {
            tracing::warn!(%fault, "fault point aborts the process");
            // Like kill -9: no destructors run and nothing is flushed.
            std::process::abort();
        }
        Some(FaultAction::Stall(ms)) => {
            tracing::warn!(%fault, ms, "fault point stalls");
            tokio::time::sleep(Duration::from_millis(ms)).await;
            Ok(())
        }
        Some(FaultAction::Hold(file)) => {
            tracing::warn!(%fault, file, "fault point stalls");
            while Path::new(file).exists() {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
            Ok(())
        }
        Some(FaultAction::LoseAnswer) => {
            tracing::warn!(%fault, "fault point simulates a lost response");
            let what = format!("fault point {fault} simulated a lost response");
            Err(Error::transient(Code::Internal, what))
        }
    }
}

/// Waits while a drill holds the fault point; see [`HOLD_DIR_VARIABLE`].
async fn wait_for_drill(dir: &Path, fault: Fault) {
    while let Ok(mut file) = File::options().append(true).open(dir.join(fault.as_str()))
        && file
            .write_all(format!("{}\n", std::process::id()).as_bytes())
            .is_ok()
    {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
