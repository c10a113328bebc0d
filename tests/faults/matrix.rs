//! Runs the fault matrix for bulk copy, whose cells are engine x phase x fault, several cells at a
//! time, and reports the outcomes.
//!
//! Environment variables:
//!
//! - `STERNA_CRASH`: `all` runs every cell, shuffled; `each` runs every fault once, rotating
//!   engines and phases; the default, as in CI, runs half of the faults
//! - `STERNA_CRASH_ENGINE`, `_PHASE`, `_FAULT`: run only cells whose names contain the value; the
//!   engine name of a backup or restore contains `archive`
//! - `STERNA_CRASH_SEED`: determines the cell order and the pass at which a fault point pauses
//! - `STERNA_CRASH_MINUTES`: start no cell after this time; with `all`, repeat the matrix until
//!   then
//! - `STERNA_CRASH_AT_ONCE`: number of concurrent cells (default 2)
//! - `STERNA_CRASH_REPORT`: file that receives the result as JSON

use std::time::{Duration, Instant};

use tokio::task::JoinSet;

use super::fixture::Archive;
use super::fixture::phase::Phase;
use super::fixture::server_pool::Engine;
use super::injection::registry::{self, MatrixFault};
use super::matrix_summary::{CellOutcome, MatrixSummary};

/// Time after which a cell is considered hung.
const CELL_DEADLINE: Duration = Duration::from_secs(900);

const ARCHIVE_SIDES: [Option<Archive>; 3] = [None, Some(Archive::Target), Some(Archive::Source)];

#[derive(Clone, Copy)]
pub struct MatrixCell {
    pub engine: Engine,
    /// The endpoint that is an archive, if any.
    pub archive: Option<Archive>,
    pub phase: Phase,
    pub fault: MatrixFault,
    pub nth: u32,
    pub seed: u64,
}

impl MatrixCell {
    /// Returns the engine name, with a suffix if an endpoint is an archive.
    pub fn endpoints_name(&self) -> String {
        let engine = self.engine.name();
        match self.archive {
            None => engine.to_owned(),
            Some(Archive::Source) => format!("{engine}-from-archive"),
            Some(Archive::Target) => format!("{engine}-to-archive"),
        }
    }

    /// Returns the command line that replays this cell.
    pub fn replay_command(&self) -> String {
        format!(
            "STERNA_CRASH=all STERNA_CRASH_ENGINE={} STERNA_CRASH_PHASE={} STERNA_CRASH_FAULT={} \
             STERNA_CRASH_SEED={} scripts/cargo test --test integration -- faults::matrix",
            self.endpoints_name(),
            self.phase.name(),
            self.fault.name(),
            self.seed
        )
    }

    async fn run(self) -> CellOutcome {
        let run = self
            .fault
            .run((self.engine, self.archive), self.phase, self.nth);
        let run = tokio::spawn(tokio::time::timeout(CELL_DEADLINE, run));
        match run.await {
            Ok(Ok(Some(report))) => CellOutcome::Done(report),
            Ok(Ok(None)) => CellOutcome::Skipped,
            Ok(Err(_)) => CellOutcome::Violated(format!("not done after {CELL_DEADLINE:?}")),
            Err(error) => CellOutcome::Violated(join_error_message(error)),
        }
    }
}

/// Returns the panic message of a failed task.
pub fn join_error_message(error: tokio::task::JoinError) -> String {
    match error.try_into_panic() {
        Ok(panic) => panic_message(panic.as_ref()),
        Err(error) => error.to_string(),
    }
}

fn panic_message(panic: &(dyn std::any::Any + Send)) -> String {
    let text = panic.downcast_ref::<String>().cloned();
    let text = text.or_else(|| panic.downcast_ref::<&str>().map(|text| (*text).to_owned()));
    text.unwrap_or_else(|| "a panic without a message".to_owned())
}

/// A seeded pseudo-random number generator.
struct SplitMix(u64);

impl SplitMix {
    fn below(&mut self, n: usize) -> usize {
        self.0 = self.0.wrapping_add(0x9E37_79B9_7F4A_7C15);
        let z = (self.0 ^ (self.0 >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
        let z = (z ^ (z >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
        usize::try_from((z >> 8) % n as u64).expect("below n")
    }
}

/// Settings read from the `STERNA_CRASH*` environment variables.
struct MatrixSettings {
    all: bool,
    each: bool,
    seed: u64,
    minutes: Option<u64>,
    concurrency: usize,
}

impl MatrixSettings {
    fn from_env() -> MatrixSettings {
        let number = |name: &str| -> Option<u64> {
            let text = std::env::var(name).ok()?;
            Some(
                text.parse()
                    .unwrap_or_else(|_| panic!("{name}={text} is not a number")),
            )
        };
        let crash = std::env::var("STERNA_CRASH").unwrap_or_default();
        MatrixSettings {
            all: crash == "all",
            each: crash == "each" || std::env::var_os("STERNA_CRASH_FAULT").is_some(),
            seed: number("STERNA_CRASH_SEED").unwrap_or(1),
            minutes: number("STERNA_CRASH_MINUTES"),
            concurrency: number("STERNA_CRASH_AT_ONCE").map_or(2, |n| n.max(1) as usize),
        }
    }
}

fn matches_env_filter(variable: &str, name: &str) -> bool {
    std::env::var(variable).map_or(true, |filter| name.contains(&filter))
}

/// Returns every applicable cell that matches the filters, shuffled by `seed`.
fn all_cells(seed: u64) -> Vec<MatrixCell> {
    let mut cells = Vec::new();
    for fault in registry::all_faults() {
        for (engine, archive) in Engine::ALL
            .into_iter()
            .flat_map(|engine| ARCHIVE_SIDES.map(|end| (engine, end)))
        {
            for phase in Phase::ALL {
                let cell = MatrixCell {
                    archive,
                    ..new_cell(engine, phase, fault, seed)
                };
                let chosen = matches_env_filter("STERNA_CRASH_ENGINE", &cell.endpoints_name())
                    && matches_env_filter("STERNA_CRASH_PHASE", &phase.name())
                    && matches_env_filter("STERNA_CRASH_FAULT", fault.name());
                if chosen && fault.applies((engine, archive), phase) {
                    cells.push(cell);
                }
            }
        }
    }
    let mut dice = SplitMix(seed);
    for i in (1..cells.len()).rev() {
        cells.swap(i, dice.below(i + 1));
    }
    cells
}

fn new_cell(engine: Engine, phase: Phase, fault: MatrixFault, seed: u64) -> MatrixCell {
    let own = format!("{}{}{}", engine.name(), phase.name(), fault.name());
    let own = own.bytes().fold(seed, |sum, byte| {
        sum.wrapping_mul(0x0100_0000_01B3) ^ u64::from(byte)
    });
    let nth = if phase.is_copying() {
        1 + SplitMix(own).below(3) as u32
    } else {
        1
    };
    MatrixCell {
        engine,
        archive: None,
        phase,
        fault,
        nth,
        seed,
    }
}

/// Returns one cell per fault, choosing the least used engine and phase. Archive cells have their
/// own tests and are included only if the filters select nothing else.
fn one_cell_per_fault(seed: u64) -> Vec<MatrixCell> {
    let mut all = all_cells(seed);
    if all.iter().any(|cell| cell.archive.is_none()) {
        all.retain(|cell| cell.archive.is_none());
    }
    let mut chosen: Vec<MatrixCell> = Vec::new();
    for fault in registry::all_faults() {
        let mine = all.iter().filter(|cell| cell.fault.name() == fault.name());
        let seldom = mine.min_by_key(|cell| {
            let same_phase = chosen.iter().filter(|c| c.phase == cell.phase).count();
            let same_engine = chosen.iter().filter(|c| c.engine == cell.engine).count();
            (same_phase + same_engine, same_phase)
        });
        chosen.extend(seldom);
    }
    chosen
}

/// Returns the default cells: every second fault, since adjacent faults are similar, plus enough
/// cells to cover every phase.
fn default_cells(seed: u64) -> Vec<MatrixCell> {
    let each = one_cell_per_fault(seed);
    let mut chosen: Vec<MatrixCell> = each.iter().skip(1).step_by(2).copied().collect();
    for cell in each {
        if chosen.iter().all(|other| other.phase != cell.phase) {
            chosen.push(cell);
        }
    }
    chosen
}

#[tokio::test(flavor = "multi_thread")]
async fn matrix() {
    let settings = MatrixSettings::from_env();
    let deadline = settings
        .minutes
        .map(|n| Instant::now() + Duration::from_secs(60 * n));
    let is_over = || deadline.is_some_and(|end| Instant::now() >= end);
    let mut summary = MatrixSummary::default();
    let mut running = JoinSet::new();
    for round in 0.. {
        let cells = match (settings.all, settings.each) {
            (true, _) => all_cells(settings.seed + round),
            (_, true) => one_cell_per_fault(settings.seed),
            _ => default_cells(settings.seed),
        };
        assert!(!cells.is_empty(), "no cell matches the filters");
        println!(
            "round {round}: {} cells, seed {}",
            cells.len(),
            settings.seed + round
        );
        for cell in cells {
            while running.len() >= settings.concurrency {
                record_next_outcome(&mut running, &mut summary).await;
            }
            if is_over() {
                break;
            }
            running.spawn(async move {
                let started = Instant::now();
                (cell, cell.run().await, started.elapsed())
            });
        }
        if deadline.is_none() || is_over() || !settings.all {
            break;
        }
    }
    while !running.is_empty() {
        record_next_outcome(&mut running, &mut summary).await;
    }
    println!("{summary}");
    if let Ok(path) = std::env::var("STERNA_CRASH_REPORT") {
        std::fs::write(&path, format!("{:#}\n", summary.json()))
            .expect("the report's file is writable");
    }
    let violations = summary.violations();
    assert!(violations.is_empty(), "{}", violations.join("\n"));
}

async fn record_next_outcome(
    running: &mut JoinSet<(MatrixCell, CellOutcome, Duration)>,
    tally: &mut MatrixSummary,
) {
    let Some(ended) = running.join_next().await else {
        return;
    };
    let (cell, outcome, took) = ended.expect("a panic in a cell is caught as its outcome");
    println!(
        "{} {} {}: {outcome} ({:.1} s)",
        cell.endpoints_name(),
        cell.phase.name(),
        cell.fault.name(),
        took.as_secs_f64()
    );
    tally.add(cell, outcome);
}

#[test]
fn cell_selection_covers_every_engine_phase_and_fault() {
    let cells = default_cells(1);
    for engine in Engine::ALL {
        assert!(
            cells.iter().any(|c| c.engine == engine),
            "{}",
            engine.name()
        );
    }
    for phase in Phase::ALL {
        assert!(cells.iter().any(|c| c.phase == phase), "{}", phase.name());
    }
    let cells = one_cell_per_fault(1);
    for fault in registry::all_faults() {
        let name = fault.name();
        assert!(cells.iter().any(|c| c.fault.name() == name), "{name}");
    }
}
