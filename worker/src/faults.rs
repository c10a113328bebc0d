//! Fault injection for tests. At an enabled fault point, aborts the process, delays, or simulates a
//! lost response. [`Armory`] decides when a fault point triggers.

use std::path::Path;
use std::sync::OnceLock;
use std::time::Duration;

use common::code::Code;
use common::fault::{Action, Armory, Fault};

use crate::connector::{Error, Result};

/// Polling interval while a fault point waits for its hold file to be removed.
const LOOK: Duration = Duration::from_millis(10);

static ARMORY: OnceLock<std::result::Result<Armory, String>> = OnceLock::new();

/// Enables the fault points listed in `STERNA_FAULT`. Fails if the value cannot be parsed.
pub fn arm_from_environment() -> std::result::Result<(), String> {
    let armory = ARMORY.get_or_init(|| {
        let text = std::env::var("STERNA_FAULT").unwrap_or_default();
        Armory::from_text(&text)
    });
    armory.as_ref().map(|_| ()).map_err(Clone::clone)
}

/// Runs the action configured for a fault point, if any. An error simulates an operation that
/// succeeded but whose response was lost.
pub async fn point(fault: Fault) -> Result<()> {
    let Some(Ok(armory)) = ARMORY.get() else {
        return Ok(());
    };
    match armory.hit(fault) {
        None => Ok(()),
        Some(Action::Exit) => {
            tracing::warn!(%fault, "fault point aborts the process");
            // Like kill -9: no destructors run and nothing is flushed.
            std::process::abort();
        }
        Some(Action::Stall(ms)) => {
            tracing::warn!(%fault, ms, "fault point stalls");
            tokio::time::sleep(Duration::from_millis(ms)).await;
            Ok(())
        }
        Some(Action::Hold(file)) => {
            tracing::warn!(%fault, file, "fault point stalls");
            while Path::new(file).exists() {
                tokio::time::sleep(LOOK).await;
            }
            Ok(())
        }
        Some(Action::LoseAnswer) => {
            tracing::warn!(%fault, "fault point simulates a lost response");
            let what = format!("fault point {fault} simulated a lost response");
            Err(Error::transient(Code::Internal, what))
        }
    }
}
