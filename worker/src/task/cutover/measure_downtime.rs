//! Measures the response times and table sizes from which the leader estimates the write downtime.
//! It runs on the replication job, whose source is the old side, and changes neither database.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use common::cutover::downtime_measurement::{DowntimeMeasurement, ResponseTimes};
use common::cutover::{CutoverTask, Side};
use common::plan::Plan;
use common::protocol::lease::WorkUnit;
use connector_base::{Result, Role};

use super::endpoint::CutoverEndpoint;
use crate::runtime::work_unit_context::TaskContext;
use crate::task::verify::schema_check;

const SAMPLES: usize = 3;

/// Records a measurement for the worker's reports, and returns the plan with current table sizes.
pub(super) async fn run(ctx: &TaskContext, step: &CutoverTask) -> Result<Plan> {
    let old = CutoverEndpoint::open(ctx, step, Side::Source)?;
    let new = CutoverEndpoint::open(ctx, step, Side::Target)?;
    let mut measurement = DowntimeMeasurement::default();
    if let WorkUnit::Task(no) = ctx.lease.unit {
        measurement.task = no.0;
    }
    measurement.old_side = median_response_times(&old).await?;
    measurement.new_side = median_response_times(&new).await?;
    let started = Instant::now();
    old.connector
        .write_blocker()?
        .counter_values(&old.work)
        .await?;
    measurement.sequences_ms = started.elapsed().as_millis() as u64;
    if ctx.job.spec.mirrors_schema() {
        let started = Instant::now();
        let seen = old.connector.inspect(Role::Source, &ctx.job.spec).await?;
        let inspection_ms = started.elapsed().as_millis() as u64;
        let (deployed, _) = schema_check::replan(ctx, seen)?;
        measurement.record_mirroring(ctx.plan()?, &deployed, inspection_ms);
    }
    let seen = old.connector.source_tables(&ctx.job.spec).await?;
    let seen = BTreeMap::from_iter(seen.iter().map(|table| (table.full_name(), table)));
    let mut current = ctx.plan()?.clone();
    for table in current.tables.iter_mut().map(|table| &mut table.source) {
        // Planning corrects statistics that are too low.
        if let Some(now) = seen.get(&table.full_name()) {
            table.rows_estimate = table.rows_estimate.max(now.rows_estimate);
            table.bytes_estimate = table.bytes_estimate.max(now.bytes_estimate);
        }
    }
    measurement.record_growth(ctx.plan()?, &current);
    ctx.shared.downtimes.record(&ctx.job.uid, measurement);
    Ok(current)
}

async fn median_response_times(side: &CutoverEndpoint) -> Result<ResponseTimes> {
    let (mut sessions, mut round_trips) = (Vec::new(), Vec::new());
    for _ in 0..SAMPLES {
        let started = Instant::now();
        let round_trip = side
            .connector
            .write_blocker()?
            .time_round_trip(&side.work)
            .await?;
        sessions.push(started.elapsed().saturating_sub(round_trip));
        round_trips.push(round_trip);
    }
    let median_us = |mut samples: Vec<Duration>| {
        samples.sort();
        samples[SAMPLES / 2].as_micros() as u64
    };
    let times = ResponseTimes {
        session_us: median_us(sessions),
        round_trip_us: median_us(round_trips),
    };
    Ok(times)
}
