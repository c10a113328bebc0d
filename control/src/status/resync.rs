//! The progress of a resync, as status reports show it.

use serde::{Deserialize, Serialize};

use crate::state::{ResyncStatus, ResyncStep};
use common::base::count_formatting::{format_count, plural};

/// The running or the most recent resync of a job.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ResyncProgress {
    pub finished: bool,
    pub step: ResyncStep,
    pub parts_done: u32,
    /// The number of parts, which grows as large tables are split.
    pub parts_total: u32,
    pub rows_inserted: u64,
    pub rows_updated: u64,
    pub rows_deleted: u64,
}

impl From<ResyncStatus> for ResyncProgress {
    fn from(status: ResyncStatus) -> ResyncProgress {
        ResyncProgress {
            finished: status.is_finished,
            step: status.step,
            parts_done: status.parts_done,
            parts_total: status.parts_total,
            rows_inserted: status.rows.inserted,
            rows_updated: status.rows.updated,
            rows_deleted: status.rows.deleted,
        }
    }
}

impl ResyncProgress {
    /// Describes the step and the rows written so far, in one line.
    pub fn describe(&self) -> String {
        let step = match self.step {
            ResyncStep::Starting => return "establishing a new position".to_owned(),
            ResyncStep::Copying => return "copying the remaining partitions".to_owned(),
            ResyncStep::Repairing => format!(
                "comparing and repairing, {} of {}",
                format_count(self.parts_done.into()),
                plural(self.parts_total.into(), "part")
            ),
            ResyncStep::Replaying => "replaying changes made during the comparison".to_owned(),
            ResyncStep::Finished => "finished".to_owned(),
        };
        format!(
            "{step}; {} inserted, {} updated, {} deleted",
            plural(self.rows_inserted, "row"),
            format_count(self.rows_updated),
            format_count(self.rows_deleted)
        )
    }
}
