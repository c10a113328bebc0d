//! The job data for workers that `JobContext` cannot hold, because its fields are released. Both
//! are encoded in one JSON object.

use serde::{Deserialize, Serialize};

/// What the task for one part of a resync or repair does.
#[derive(Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RewriteStage {
    /// Write, and return only the result, because a coordinator may be of an older version.
    #[default]
    Unplanned,
    /// Return a `Batch` of `Examined`, followed by the result if the part needs no writes.
    Comparing,
    /// Write. If rows were saved, return a `Batch` of `Noted` and the result.
    Approved,
}
