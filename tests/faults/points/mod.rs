//! Triggers every fault point with three actions: the process exits, stalls for longer than its
//! lease or an election, or does the work and loses the response. Each time a real cluster copies a
//! database, and the copy must be exact. This file assigns a scenario to each point and selects the
//! cells to run.
//!
//! `STERNA_CRASH=each` triggers every point once, rotating actions and engines. CI also omits the
//! points that other suites cover (see `is_covered_elsewhere`). `STERNA_CRASH=all` runs every
//! action on every applicable engine, and `STERNA_CRASH=NAME` does so for the points whose name
//! contains NAME. `STERNA_POINTS_REPORT=FILE` receives one line per cell.

mod scenarios;

use std::fmt;
use std::io::Write;

use test_support::fault_points::Fault;

use super::fixture::Engine;
use super::fixture::phase::Phase;

/// The failure injected at a fault point.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PointAction {
    Exit,
    Stall,
    LoseAnswer,
}

impl PointAction {
    pub const ALL: [PointAction; 3] = [
        PointAction::Exit,
        PointAction::Stall,
        PointAction::LoseAnswer,
    ];

    fn name(self) -> &'static str {
        match self {
            PointAction::Exit => "exit",
            PointAction::Stall => "stall",
            PointAction::LoseAnswer => "lose-answer",
        }
    }
}

/// The scenario that makes a process reach a fault point.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PointScenario {
    /// The only worker reaches the point in every job. The fault triggers on pass `nth`, because
    /// some points are first passed before the worker has registered.
    Worker { nth: u32 },
    /// A worker reaches the point when it aborts a partition.
    GivesUp,
    /// A worker reaches the point when it takes over from one that died with a prepared
    /// transaction.
    Follows,
    /// A worker reaches the point during CDC. The fault triggers on pass `nth`.
    Living { nth: u32 },
    /// A worker reaches the point when a table is reloaded during CDC.
    Reloads,
    /// A coordinator reaches the point when a job is submitted.
    Submits,
    /// A coordinator reaches the point when the cluster restarts with a running job.
    Coordinator { count: usize },
    /// A coordinator reaches the point during an election.
    Elects,
    /// A coordinator reaches the point after losing its state directory.
    Wiped,
    /// A cutover reaches the point. The cutover fault test covers all such points in one job.
    CutsOver,
}

/// The engine used for engine-independent points.
const ANY_ENGINE: &[Engine] = &[Engine::Mariadb];
const CHEAPEST_ENGINE: &[Engine] = &[Engine::Sqlite];
/// Targets with sessions that outlive a worker's process.
const WITH_SESSIONS: &[Engine] = &[
    Engine::Mariadb,
    Engine::Mysql9,
    Engine::PostgresPrepared,
    Engine::PostgresHeld,
];
/// Targets that support prepared transactions.
const PREPARING: &[Engine] = &[Engine::Mariadb, Engine::Mysql9, Engine::PostgresPrepared];

/// Expands to a pattern that matches every cutover fault point.
macro_rules! of_a_cutover {
    () => {
        Fault::CutoverLooked
            | Fault::CutoverArmMidway
            | Fault::CutoverArmed
            | Fault::CutoverHeld
            | Fault::CutoverCloseMidway
            | Fault::CutoverClosed
            | Fault::CutoverDrained
            | Fault::CutoverSealed
            | Fault::CutoverSettleMidway
            | Fault::CutoverSettled
            | Fault::CutoverBeforeSwitch
            | Fault::CutoverAfterSwitch
            | Fault::CutoverOpened
            | Fault::CutoverSwitched
            | Fault::CutoverReleased
            | Fault::CutoverDisarmed
    };
}

/// Returns the scenario and engines for `fault`. The match has no wildcard, so that a new point
/// must be given a scenario.
fn scenario(fault: Fault) -> (PointScenario, &'static [Engine]) {
    const ONCE: PointScenario = PointScenario::Worker { nth: 1 };
    let every: &'static [Engine] = &Engine::ALL;
    match fault {
        Fault::WorkerBeforeReport => (PointScenario::Worker { nth: 12 }, ANY_ENGINE),
        Fault::WorkerAfterDirectives => (PointScenario::Worker { nth: 6 }, ANY_ENGINE),
        Fault::WorkerAfterContext | Fault::WorkerBeforeTask | Fault::WorkerAfterTask => {
            (ONCE, ANY_ENGINE)
        }
        Fault::WorkerBeforeBegin
        | Fault::WorkerAfterBegin
        | Fault::WorkerMidRead
        | Fault::WorkerMidLoad
        | Fault::WorkerBeforePrepare
        | Fault::WorkerAfterPrepare
        | Fault::WorkerAfterAck
        | Fault::WorkerBeforeCommit
        | Fault::WorkerAfterCommit => (ONCE, every),
        Fault::WorkerBeforeRollback | Fault::WorkerAfterRollback => (PointScenario::GivesUp, every),
        Fault::TargetBeforeKill | Fault::TargetAfterKill => (PointScenario::Follows, WITH_SESSIONS),
        Fault::TargetBeforeEnd | Fault::TargetAfterEnd => (PointScenario::Follows, PREPARING),
        Fault::TargetBeforeFence
        | Fault::TargetAfterFence
        | Fault::TargetBeforeBooks
        | Fault::TargetAfterBooks
        | Fault::TargetInDoubt => (ONCE, every),
        Fault::InspectMidway
        | Fault::InspectMidSample
        | Fault::CreateBeforeBooks
        | Fault::CreateAfterBooks
        | Fault::CreateMidway
        | Fault::IndexMidway
        | Fault::ObjectsMidway
        | Fault::VerifyMidway
        | Fault::ResolveMidway
        | Fault::ResolveBeforeForget
        | Fault::ResolveAfterForget => (ONCE, every),
        // SQLite's foreign keys are part of its tables.
        Fault::ForeignKeysMidway => (ONCE, WITH_SESSIONS),
        Fault::FollowBeforeApply
        | Fault::FollowAfterApply
        | Fault::FollowBeforeCommit
        | Fault::FollowAfterCommit => (PointScenario::Living { nth: 3 }, every),
        Fault::JoinBeforeReplay
        | Fault::JoinAfterReplay
        | Fault::JoinBeforeExchange
        | Fault::JoinMidway
        | Fault::JoinAfterExchange => (PointScenario::Reloads, every),
        Fault::LeaderBeforeBegin
        | Fault::LeaderBeforePropose
        | Fault::LeaderAfterPropose
        | Fault::LeaderBeforeDirectives => {
            (PointScenario::Coordinator { count: 1 }, CHEAPEST_ENGINE)
        }
        Fault::AdminAfterSubmit => (PointScenario::Submits, CHEAPEST_ENGINE),
        Fault::RaftBeforeVote | Fault::RaftAfterVote => (PointScenario::Elects, CHEAPEST_ENGINE),
        Fault::RaftBeforeAppend
        | Fault::RaftAfterAppend
        | Fault::RaftBeforeApply
        | Fault::RaftBeforeSnapshot
        | Fault::RaftAfterSnapshot
        | Fault::RaftBeforePurge => (PointScenario::Coordinator { count: 1 }, CHEAPEST_ENGINE),
        Fault::RaftBeforeInstall | Fault::RaftAfterInstall => {
            (PointScenario::Wiped, CHEAPEST_ENGINE)
        }
        of_a_cutover!() => (PointScenario::CutsOver, every),
    }
}

/// One fault point with one action on one engine.
#[derive(Clone, Copy, Debug)]
pub struct PointCell {
    pub fault: Fault,
    pub action: PointAction,
    pub engine: Engine,
    pub scenario: PointScenario,
}

impl fmt::Display for PointCell {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (action, engine) = (self.action.name(), self.engine.name());
        let count = match self.scenario {
            PointScenario::Coordinator { count } => format!(" of {count}"),
            _ => String::new(),
        };
        write!(f, "{} {action} {engine}{count}", self.fault)
    }
}

/// Returns all cells of a fault point.
fn cells_for_point(fault: Fault) -> Vec<PointCell> {
    let (kind, engines) = scenario(fault);
    let mut cells = Vec::new();
    for engine in engines {
        for action in PointAction::ALL {
            let cell = |kind| PointCell {
                fault,
                action,
                engine: *engine,
                scenario: kind,
            };
            match (kind, action) {
                // A stall needs three coordinators, so that another can take over.
                (PointScenario::Coordinator { .. }, PointAction::Stall) => {
                    cells.push(cell(PointScenario::Coordinator { count: 3 }));
                }
                (PointScenario::Coordinator { count: 1 }, _) => {
                    cells.push(cell(kind));
                    cells.push(cell(PointScenario::Coordinator { count: 3 }));
                }
                _ => cells.push(cell(kind)),
            }
        }
    }
    cells
}

/// Returns the cells that `STERNA_CRASH` selects.
fn selected_cells() -> Vec<PointCell> {
    let selection = std::env::var("STERNA_CRASH").unwrap_or_default();
    let mut cells = Vec::new();
    for (number, fault) in Fault::ALL.iter().enumerate() {
        let all = cells_for_point(*fault);
        if all[0].scenario == PointScenario::CutsOver {
            continue;
        }
        match selection.as_str() {
            "" if is_covered_elsewhere(*fault) => {}
            "" | "each" => cells.push(representative(number, &all)),
            "all" => cells.extend(all),
            part if fault.as_str().contains(part) => cells.extend(all),
            _ => {}
        }
    }
    cells
}

/// Returns whether another suite covers the point. The coordinator's simulation covers Raft points,
/// the connector conformance suite covers target points by interrupting takeover and commit at
/// every statement, and the fault matrix covers the points of its phases.
fn is_covered_elsewhere(fault: Fault) -> bool {
    let name = fault.as_str();
    let mut phases = Phase::ALL.iter();
    name.starts_with("raft-")
        || name.starts_with("target-")
        || phases.any(|phase| phase.points().contains(&fault))
}

fn representative(number: usize, all: &[PointCell]) -> PointCell {
    let action = PointAction::ALL[number % PointAction::ALL.len()];
    let of_it: Vec<&PointCell> = all.iter().filter(|cell| cell.action == action).collect();
    *of_it[number / PointAction::ALL.len() % of_it.len()]
}

/// Runs the selected cells of `engine` in sequence and reports all failures at the end.
async fn run_points_on(engine: Engine) {
    let cells: Vec<PointCell> = { selected_cells().into_iter() }
        .filter(|cell| cell.engine == engine)
        .collect();
    let (mut failed, count) = (Vec::new(), cells.len());
    for cell in cells {
        let run = tokio::spawn(async move { Box::pin(scenarios::run_point_cell(cell)).await });
        let line = match run.await {
            Ok(None) => format!("{cell}: SKIPPED, the engine is disabled"),
            Ok(Some(outcome)) => format!("{cell}: {outcome}"),
            Err(_) => {
                failed.push(cell.to_string());
                format!("{cell}: FAILED")
            }
        };
        println!("{line}");
        append_to_report(&line);
    }
    assert!(
        failed.is_empty(),
        "{} of {count} cells failed:\n{}",
        failed.len(),
        failed.join("\n")
    );
}

fn append_to_report(line: &str) {
    let Ok(path) = std::env::var("STERNA_POINTS_REPORT") else {
        return;
    };
    let file = std::fs::OpenOptions::new()
        .create(true)
        .append(true)
        .open(&path);
    let written = file.and_then(|mut file| writeln!(file, "point: {line}"));
    written.unwrap_or_else(|error| panic!("{path}: {error}"));
}

#[tokio::test(flavor = "multi_thread")]
async fn points_on_mariadb() {
    run_points_on(Engine::Mariadb).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn points_on_mysql9() {
    run_points_on(Engine::Mysql9).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn points_on_postgres_prepared() {
    run_points_on(Engine::PostgresPrepared).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn points_on_postgres_held() {
    run_points_on(Engine::PostgresHeld).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn points_on_sqlite() {
    run_points_on(Engine::Sqlite).await;
}

/// Every point has a cell for every action, and the CI selection includes every engine.
#[test]
fn cells_cover_every_point_action_and_engine() {
    let mut engines = std::collections::BTreeSet::new();
    for (number, fault) in Fault::ALL.iter().enumerate() {
        let all = cells_for_point(*fault);
        for action in PointAction::ALL {
            let hit = all.iter().any(|cell| cell.action == action);
            assert!(hit, "{fault} is never hit by {action:?}");
        }
        if !is_covered_elsewhere(*fault) {
            engines.insert(representative(number, &all).engine);
        }
    }
    assert_eq!(engines.len(), Engine::ALL.len(), "{engines:?}");
}
