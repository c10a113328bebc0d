//! The measurements that a worker reports for the estimate of the write downtime.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::schema_changes;
use crate::base::id::TableNo;
use crate::plan::Plan;
use crate::schema::ObjectStage;

/// The sessions and further round trips for comparing tables, on the slower side.
const COMPARISON_CALLS: (u64, u64) = (3, 4);
/// The same for creating objects on the new side.
const OBJECT_CALLS: (u64, u64) = (2, 20);
/// The number of schema inspections while objects are mirrored.
const MIRRORING_INSPECTIONS: u64 = 4;
/// Assumed server time for an object that is committed by itself.
pub const OBJECT_MS: u64 = 3;
/// Assumed server time for an object that shares a transaction.
const BATCHED_OBJECT_MS: u64 = 1;
/// Assumed verification throughput, in bytes per millisecond.
pub const VERIFIED_BYTES_PER_MS: u64 = 40_000;
/// Limits the size of a worker's report.
const GROWN_TABLES_MAX: usize = 8;

/// The response times of one database, as a worker sees them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ResponseTimes {
    /// The time to open and set up a session.
    pub session_us: u64,
    pub round_trip_us: u64,
}

/// What the checks of an attempt have measured for the job that replicates to the new side.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct DowntimeMeasurement {
    /// The number of the task that measured. The latest one counts.
    pub task: u32,
    pub old_side: ResponseTimes,
    pub new_side: ResponseTimes,
    /// The time to read the old side's sequence values.
    pub sequences_ms: u64,
    /// The time to mirror the active side's objects, if triggers make that part of the write stop.
    pub mirroring_ms: u64,
    /// What the growth of the deferred tables since planning adds to their final sync.
    pub sync_growth_ms: u64,
    /// The tables that have grown most since planning, with their growth in bytes.
    pub grown_tables: Vec<(TableNo, u64)>,
}

impl ResponseTimes {
    pub fn duration_ms(self, (sessions, round_trips): (u64, u64)) -> u64 {
        (sessions * self.session_us + round_trips * self.round_trip_us) / 1_000
    }
}

impl DowntimeMeasurement {
    /// Records how the table sizes of `current` exceed those of `planned`.
    pub fn record_growth(&mut self, planned: &Plan, current: &Plan) {
        let synced = planned.final_sync_tables();
        self.sync_growth_ms = current
            .final_sync_ms(&synced)
            .saturating_sub(planned.final_sync_ms(&synced));
        let tables = planned.tables.iter().zip(&current.tables);
        let growth = tables.map(|(then, now)| {
            now.source
                .bytes_estimate
                .saturating_sub(then.source.bytes_estimate)
        });
        self.grown_tables = (0u32..).map(TableNo).zip(growth).collect();
        self.grown_tables.retain(|(_, bytes)| *bytes > 0);
        self.grown_tables
            .sort_by_key(|(_, bytes)| std::cmp::Reverse(*bytes));
        self.grown_tables.truncate(GROWN_TABLES_MAX);
    }

    /// Records the cost of mirroring the objects of `current`, whose inspection took `inspection_ms`.
    pub fn record_mirroring(&mut self, planned: &Plan, current: &Plan, inspection_ms: u64) {
        if schema_changes::writing_objects(current).any(|object| object.kind == "trigger") {
            let added = current.objects.len().saturating_sub(planned.objects.len());
            self.mirroring_ms = MIRRORING_INSPECTIONS * inspection_ms
                + self.new_side.duration_ms(OBJECT_CALLS)
                + added as u64 * OBJECT_MS;
        }
    }

    pub fn slower_side_ms(&self, calls: (u64, u64)) -> u64 {
        self.old_side
            .duration_ms(calls)
            .max(self.new_side.duration_ms(calls))
    }

    pub fn comparison_ms(&self, plan: &Plan, tables: &[TableNo]) -> u64 {
        if tables.is_empty() {
            return 0;
        }
        let growth = BTreeMap::from_iter(self.grown_tables.iter().copied());
        let size =
            |no: &TableNo| plan.table(*no).source.bytes_estimate + growth.get(no).unwrap_or(&0);
        self.slower_side_ms(COMPARISON_CALLS)
            + tables.iter().map(size).sum::<u64>() / VERIFIED_BYTES_PER_MS
    }

    pub fn objects_ms(&self, plan: &Plan) -> u64 {
        let objects = plan
            .objects
            .iter()
            .filter(|object| object.stage == ObjectStage::AfterData && !object.is_value());
        let each_ms = if plan.fires_triggers() {
            BATCHED_OBJECT_MS
        } else {
            OBJECT_MS
        };
        self.new_side.duration_ms(OBJECT_CALLS)
            + (objects.count() + plan.ported.len()) as u64 * each_ms
    }
}
