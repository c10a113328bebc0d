//! Fault matrix for CDC. A fault is injected after the job has caught up with a source that
//! receives writes. The target must still receive whole transactions exactly once, or the job must
//! stop with an error code and keep its position.
//!
//! Environment variables:
//!
//! - `STERNA_CRASH`: `all` runs every fault on every engine, interleaved; `each` runs every fault
//!   once; the default, as in CI, runs half of the faults
//! - `STERNA_CRASH_ENGINE`, `_FAULT`: run only cells whose names contain the value
//! - `STERNA_CRASH_RUNS`: runs per cell (default 1)
//! - `STERNA_CRASH_SEED`, `_MINUTES`, `_AT_ONCE`: as for the bulk-copy fault matrix
//! - `STERNA_CATCHUP_REPORT`: file that receives one line of outcome counts per cell

pub(crate) mod change_log;
pub(super) mod outages;

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use Engine::{Mariadb, Mysql9, PostgresPrepared, Sqlite};
use futures::future::BoxFuture;
use tokio::task::JoinSet;

use super::fixture::server_pool::Engine;
use crate::cdc::fixture::{CdcFixture, CdcSetup};

/// Time after which a cell is considered hung.
const CELL_DEADLINE: Duration = Duration::from_secs(1_200);
/// Number of source transactions to run after the fault.
const TRANSACTIONS_AFTER_FAULT: u64 = 80;

/// State of the job after an injected fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FaultOutcome {
    /// The job continues.
    GoesOn,
    /// The job has stopped permanently with the expected error code.
    Stopped,
}

type InjectCdcFault = for<'a> fn(&'a mut CdcFixture) -> BoxFuture<'a, FaultOutcome>;

/// A fault that can be injected during CDC.
#[derive(Clone, Copy)]
pub struct Disturbance {
    pub name: &'static str,
    engines: &'static [Engine],
    /// Configures the fixture for this fault.
    set: fn(CdcSetup) -> CdcSetup,
    strike: InjectCdcFault,
}

const EVERY: &[Engine] = &[Mariadb, Mysql9, PostgresPrepared, Sqlite];
const SERVED: &[Engine] = &[Mariadb, Mysql9, PostgresPrepared];
const ON_DISK: &[Engine] = &[Mariadb, PostgresPrepared, Sqlite];
const BINLOG: &[Engine] = &[Mariadb, Mysql9];
const SLOT: &[Engine] = &[PostgresPrepared];

fn plain(set: CdcSetup) -> CdcSetup {
    set
}

fn three(set: CdcSetup) -> CdcSetup {
    set.coordinators(3)
}

fn wired(set: CdcSetup) -> CdcSetup {
    set.through_proxies()
}

fn on_disk(set: CdcSetup) -> CdcSetup {
    set.target_disk()
}

/// Makes the third commit lose its response. Arms both workers, because either may run the CDC
/// task.
fn loses_answers(set: CdcSetup) -> CdcSetup {
    let lose = "follow-after-commit=lose-answer@3";
    set.worker_fault("w1", lose).worker_fault("w2", lose)
}

fn with_long_values(set: CdcSetup) -> CdcSetup {
    set.setup_sql(change_log::long_value_table)
}

fn with_xa(set: CdcSetup) -> CdcSetup {
    set.setup_sql(change_log::xa_table)
}

macro_rules! disturbances {
    ($( $module:ident::$name:ident: $engines:ident, $set:ident; )*) => {
        pub const ALL: &[Disturbance] = &[$( Disturbance {
            name: stringify!($name),
            engines: $engines,
            set: $set,
            strike: |living| Box::pin($module::$name(living)),
        } ),*];
    };
}

disturbances! {
    outages::follower_killed: EVERY, plain;
    outages::follower_killed_thrice: EVERY, plain;
    outages::follower_frozen: EVERY, plain;
    outages::follower_drained: EVERY, plain;
    outages::leader_killed: EVERY, three;
    outages::leader_and_follower_killed: EVERY, three;
    outages::paused_and_resumed: EVERY, plain;
    outages::target_cut: SERVED, wired;
    outages::source_cut: SERVED, wired;
    outages::commit_request_lost: SERVED, wired;
    outages::commit_unanswered: SERVED, wired;
    outages::commit_silent: SERVED, wired;
    outages::commit_taken_for_lost: EVERY, loses_answers;
    outages::target_killed: SERVED, plain;
    outages::target_restarted: SERVED, plain;
    outages::source_killed: SERVED, plain;
    outages::source_restarted: SERVED, plain;
    outages::both_killed: SERVED, plain;
    outages::target_full: ON_DISK, on_disk;
    change_log::log_rotated: SERVED, plain;
    change_log::log_purged: BINLOG, plain;
    change_log::slot_dropped: SLOT, plain;
    change_log::large_transaction: EVERY, plain;
    change_log::large_transaction_and_killed: EVERY, plain;
    change_log::long_value: EVERY, with_long_values;
    change_log::prepared_at_the_source: SERVED, with_xa;
}

/// One run of one fault on one engine.
#[derive(Clone, Copy)]
struct CdcFaultCell {
    disturbance: Disturbance,
    engine: Engine,
    seed: u64,
}

impl CdcFaultCell {
    fn name(&self) -> String {
        format!("{} {}", self.disturbance.name, self.engine.name())
    }

    /// Runs the cell. Returns `None` if it cannot run on this machine.
    async fn run(self) -> Option<FaultOutcome> {
        let set = CdcSetup::new(self.engine, self.engine).seed(self.seed);
        let set = (self.disturbance.set)(set.short_lease());
        let mut fixture = Box::pin(set.start_caught_up()).await?;
        fixture.run_workload(20).await;
        let outcome = (self.disturbance.strike)(&mut fixture).await;
        match outcome {
            FaultOutcome::GoesOn => {
                fixture.run_workload(TRANSACTIONS_AFTER_FAULT).await;
                let (seen, _) = Box::pin(fixture.drain_and_compare()).await;
                println!("{}: {seen}", self.name());
                Box::pin(fixture.complete()).await;
            }
            FaultOutcome::Stopped => Box::pin(fixture.cancel()).await,
        }
        Some(outcome)
    }
}

/// Outcome counts over all runs of a cell.
#[derive(Default)]
struct CellCounts {
    runs: u32,
    exact: u32,
    stopped: u32,
    skipped: u32,
    failed: Vec<String>,
}

fn env_number(name: &str) -> Option<u64> {
    let text = std::env::var(name).ok()?;
    let parsed = text.parse();
    Some(parsed.unwrap_or_else(|_| panic!("{name}={text} is not a number")))
}

fn matches_env_filter(variable: &str, name: &str) -> bool {
    std::env::var(variable).map_or(true, |filter| name.contains(&filter))
}

/// Returns the cells that the environment selects. The default is every second fault, since
/// adjacent faults are similar, with the engines in rotation.
fn selected_cells(seed: u64) -> Vec<CdcFaultCell> {
    let crash = std::env::var("STERNA_CRASH").unwrap_or_default();
    let all = crash == "all";
    let every_second = crash.is_empty() && std::env::var_os("STERNA_CRASH_FAULT").is_none();
    let mut cells = Vec::new();
    for (index, disturbance) in ALL.iter().enumerate() {
        if !matches_env_filter("STERNA_CRASH_FAULT", disturbance.name)
            || (every_second && index % 2 == 0)
        {
            continue;
        }
        let engines = disturbance.engines.iter();
        let engines =
            engines.filter(|engine| matches_env_filter("STERNA_CRASH_ENGINE", engine.name()));
        let engines: Vec<Engine> = engines.copied().collect();
        let chosen = match (all, engines.len()) {
            (true, _) | (_, 0) => engines,
            (false, count) => vec![engines[index % count]],
        };
        let cell = |engine| CdcFaultCell {
            disturbance: *disturbance,
            engine,
            seed,
        };
        cells.extend(chosen.into_iter().map(cell));
    }
    // Interleave the two halves, so that similar faults rarely run at the same time.
    let half = cells.len().div_ceil(2).max(1);
    let mut mixed = Vec::new();
    for i in 0..half {
        mixed.extend(cells.get(i).copied());
        mixed.extend(cells.get(i + half).copied());
    }
    mixed
}

#[tokio::test(flavor = "multi_thread")]
async fn cdc_fault_matrix() {
    let runs = env_number("STERNA_CRASH_RUNS").unwrap_or(1);
    let at_once = env_number("STERNA_CRASH_AT_ONCE").map_or(2, |n| n.max(1) as usize);
    let seed = env_number("STERNA_CRASH_SEED").unwrap_or(1);
    let minutes = env_number("STERNA_CRASH_MINUTES");
    let end = minutes.map(|n| Instant::now() + Duration::from_secs(60 * n));
    let is_over = || end.is_some_and(|end| Instant::now() >= end);
    let mut rows: BTreeMap<String, CellCounts> = BTreeMap::new();
    let mut running = JoinSet::new();
    for round in 0.. {
        for cell in selected_cells(seed + round) {
            if is_over() {
                break;
            }
            while running.len() >= at_once {
                record_next_outcome(&mut running, &mut rows).await;
            }
            running.spawn(async move {
                let started = Instant::now();
                let run = tokio::spawn(tokio::time::timeout(CELL_DEADLINE, cell.run()));
                let ended = match run.await {
                    Ok(Ok(ended)) => Ok(ended),
                    Ok(Err(_)) => Err(format!("not done after {CELL_DEADLINE:?}")),
                    Err(error) => Err(super::matrix::join_error_message(error)),
                };
                (cell, ended, started.elapsed())
            });
        }
        if is_over() || (end.is_none() && round + 1 >= runs) {
            break;
        }
    }
    while !running.is_empty() {
        record_next_outcome(&mut running, &mut rows).await;
    }
    let failed = report(&rows);
    assert!(failed.is_empty(), "{}", failed.join("\n"));
}

type FinishedCell = (CdcFaultCell, Result<Option<FaultOutcome>, String>, Duration);

async fn record_next_outcome(
    running: &mut JoinSet<FinishedCell>,
    rows: &mut BTreeMap<String, CellCounts>,
) {
    let Some(ended) = running.join_next().await else {
        return;
    };
    let (cell, ended, took) = ended.expect("a panic in a cell is caught as its outcome");
    let row = rows.entry(cell.name()).or_default();
    row.runs += 1;
    let message = match ended {
        Ok(Some(FaultOutcome::GoesOn)) => {
            row.exact += 1;
            "exact".to_owned()
        }
        Ok(Some(FaultOutcome::Stopped)) => {
            row.stopped += 1;
            "stopped by name".to_owned()
        }
        Ok(None) => {
            row.skipped += 1;
            "SKIPPED".to_owned()
        }
        Err(message) => {
            row.failed.push(format!("seed {}: {message}", cell.seed));
            format!("FAILED: {message}")
        }
    };
    println!("{}: {message} ({:.1} s)", cell.name(), took.as_secs_f64());
}

/// Prints the counts, writes the report file if requested, and returns the failures.
fn report(rows: &BTreeMap<String, CellCounts>) -> Vec<String> {
    let mut lines = Vec::new();
    let mut failed = Vec::new();
    for (name, row) in rows {
        lines.push(format!(
            "{name}: {} runs, {} exact, {} stopped by name, {} skipped, {} failed",
            row.runs,
            row.exact,
            row.stopped,
            row.skipped,
            row.failed.len()
        ));
        failed.extend(
            row.failed
                .iter()
                .map(|message| format!("{name}: {message}")),
        );
    }
    let text = lines.join("\n");
    println!("{text}");
    if let Ok(path) = std::env::var("STERNA_CATCHUP_REPORT") {
        std::fs::write(&path, format!("{text}\n")).expect("the report's file is writable");
    }
    failed
}
