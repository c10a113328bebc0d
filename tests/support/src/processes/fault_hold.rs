//! Blocks a Sterna process at a fault point until the test releases it. A fixed delay would be
//! unreliable on a busy machine.

use tempfile::TempPath;

/// A barrier on which processes wait at a fault point. Dropping it releases them.
pub struct FaultHold(TempPath);

impl Default for FaultHold {
    fn default() -> Self {
        Self::new()
    }
}

impl FaultHold {
    pub fn new() -> FaultHold {
        let file = tempfile::Builder::new().prefix("sterna-hold-").tempfile();
        FaultHold(file.expect("a temporary file").into_temp_path())
    }

    /// Returns a `STERNA_FAULT` value that blocks at `point`.
    pub fn at(&self, point: &str) -> String {
        format!("{point}=hold:{}", self.0.display())
    }

    /// Returns a `STERNA_FAULT` value that blocks each of the first 200 hits of `point`, which is
    /// enough for any test job.
    pub fn at_each(&self, point: &str) -> String {
        let passes = (1..=200).map(|pass| format!("{}@{pass}", self.at(point)));
        passes.collect::<Vec<_>>().join(",")
    }

    pub fn release(self) {
        drop(self.0);
    }
}
