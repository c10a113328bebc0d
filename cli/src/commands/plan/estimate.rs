//! A rough estimate of a job's size and duration, for `sterna plan`.

use std::time::Duration;

use common::plan::Plan;

use crate::output;

/// Lowest and highest end-to-end throughput, including indexing and verification. Measured on a
/// busy two-core machine that also ran both databases: 44-byte rows between MariaDB servers, and 4
/// kB rows between SQLite files (release build, 22 November 2026).
const SLOW_BYTES_PER_SEC: f64 = 3e6;
const FAST_BYTES_PER_SEC: f64 = 50e6;
/// Fixed overhead of connecting, inspecting and creating, per job and per table.
const START_SECONDS: f64 = 0.5;
const TABLE_SECONDS: f64 = 0.02;

/// The estimated size of a job and the range of its expected duration.
pub struct JobEstimate {
    pub rows: u64,
    pub bytes: u64,
    pub partitions: u32,
    pub fastest: Duration,
    pub slowest: Duration,
}

impl JobEstimate {
    pub fn from_plan(plan: &Plan) -> JobEstimate {
        let tables = plan.tables.iter();
        let bytes = tables.map(|table| table.source.bytes_estimate).sum();
        let fixed = START_SECONDS + TABLE_SECONDS * plan.tables.len() as f64;
        let at = |rate: f64| Duration::from_secs_f64(fixed + bytes as f64 / rate);
        JobEstimate {
            rows: { plan.tables.iter() }
                .map(|table| table.source.rows_estimate)
                .sum(),
            bytes,
            partitions: plan.partitions().len() as u32,
            fastest: at(FAST_BYTES_PER_SEC),
            slowest: at(SLOW_BYTES_PER_SEC),
        }
    }

    /// Describes the assumptions behind the estimate.
    pub fn assumption() -> String {
        format!(
            "rough estimate: assumes {} to {} per second, as measured with narrow and wide \
             rows on a two-core machine that also ran both databases; sizes are the source's \
             estimates",
            output::format_bytes(SLOW_BYTES_PER_SEC as u64),
            output::format_bytes(FAST_BYTES_PER_SEC as u64),
        )
    }
}
