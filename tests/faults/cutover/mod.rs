//! Cutover and failback with a fault at every step: in a worker, the leader, the whole cluster or
//! either database server. Applications try to write to both sides throughout. After each attempt
//! the test checks that at most one side accepted writes at a time, that the attempt completed or
//! changed nothing, and that both sides contain every committed row exactly once.
//!
//! `STERNA_CRASH=cutover` or `each` runs one PostgreSQL job with one fault per step, during either
//! cutover or failback. `STERNA_CRASH=all` runs every fault at every step on every engine;
//! `STERNA_CRASH_ENGINE` filters the engines.

pub(crate) mod application;
pub(crate) mod fixture;

use std::time::Instant;

use test_support::fault_points::Fault;
use test_support::skip::report_skip;

use self::application::WriteMode;
use self::fixture::{CutoverFault, CutoverFaultFixture, PlannedFault};
use super::fixture::server_pool::Engine;
use crate::cutover::engine_pairs::has_index;

/// Fault points passed when the first attempt is aborted because the hold hook fails. Later
/// attempts skip the last point.
const ABORT_POINTS: &[Fault] = &[
    Fault::CutoverOpened,
    Fault::CutoverReleased,
    Fault::CutoverDisarmed,
];
/// Fault points passed by a successful cutover.
const SUCCESS_POINTS: &[Fault] = &[
    Fault::CutoverLooked,
    Fault::CutoverArmMidway,
    Fault::CutoverArmed,
    Fault::CutoverHeld,
    Fault::CutoverCloseMidway,
    Fault::CutoverClosed,
    Fault::CutoverDrained,
    Fault::VerifyMidway,
    Fault::CutoverSealed,
    Fault::CutoverSettleMidway,
    Fault::CutoverSettled,
    Fault::CutoverBeforeSwitch,
    Fault::CutoverAfterSwitch,
    Fault::CutoverOpened,
    Fault::CutoverSwitched,
    Fault::CutoverReleased,
];

/// Column lists of indexes created during CDC, one per fault. They differ because an index
/// equivalent to an existing one does not count as missing.
const LATE_INDEX_COLUMNS: [&str; 7] = [
    "n",
    "side",
    "n, side",
    "side, n",
    "n, id",
    "side, id",
    "side, n, id",
];
/// Shell commands for a hook that fails or hangs.
const FAILS: &str = "exit 1";
const HANGS: &str = "sleep 600";

/// Assigns a fault to each step. The assignment rotates with `round`.
fn plan_faults(
    steps: impl IntoIterator<Item = Fault>,
    round: usize,
    blows: &[CutoverFault],
) -> Vec<PlannedFault> {
    let steps = steps.into_iter().enumerate();
    let planned = steps.map(|(at, point)| PlannedFault {
        point,
        fault: blows[(at + round) % blows.len()],
    });
    planned.collect()
}

/// Runs one cutover or failback attempt and checks its invariants. With `hold_fails`, the attempt
/// must be aborted.
async fn run_attempt(
    fixture: &mut CutoverFaultFixture,
    verb: &str,
    plan: Vec<PlannedFault>,
    hold_fails: bool,
) {
    let (started, faults) = (Instant::now(), plan.len());
    let status = fixture.switch_with_faults(verb, plan).await;
    let step = status["cutover"]["step"].as_str().expect("a step");
    let to = if verb == "cutover" { 1 } else { 0 };
    let is_done = step == "done";
    assert!(is_done || step == "undone", "{status:#}");
    assert!(!(is_done && hold_fails), "{status:#}");
    let active = if is_done { to } else { 1 - to };
    let side = ["source", "target"][active];
    assert_eq!(status["authority"], side, "{status:#}");
    fixture.has_write_blocks |= is_done;
    let (old, new) = (&fixture.applications[1 - to], &fixture.applications[to]);
    // Writes to the two sides must neither overlap nor alternate.
    let at_new = new.written_since(started, true);
    let at_old = old.written_since(started, false);
    let last = at_old.iter().map(|write| write.end_requested_at).max();
    let first = at_new.iter().map(|write| write.accepted_at).min();
    if is_done {
        assert!(
            last < first || first.is_none(),
            "both sides accepted writes"
        )
    } else {
        assert!(
            at_new.is_empty() || !fixture.has_write_blocks,
            "the new side accepted writes"
        )
    }
    fixture.applications[active]
        .set_mode(WriteMode::Writes)
        .await;
    fixture.applications[active].until_write_result(true).await;
    if fixture.has_write_blocks {
        fixture.applications[1 - active]
            .set_mode(WriteMode::Writes)
            .await;
        fixture.applications[1 - active]
            .until_write_result(false)
            .await;
    } else {
        // The target's write block was removed, and only the job may write there.
        fixture.applications[1 - active]
            .set_mode(WriteMode::Nothing)
            .await;
    }
    fixture.assert_same().await;
    println!(
        "{verb}: {step}, {faults} blows, writes stood {} ms, {:.1} s",
        status["cutover"]["stopped_ms"],
        started.elapsed().as_secs_f64()
    );
}

async fn cut_over(engine: Engine, exhaustive: bool) {
    let Some(mut fixture) = CutoverFaultFixture::start(engine).await else {
        return;
    };
    let faults: Vec<CutoverFault> = { CutoverFault::ALL.into_iter() }
        .filter(|fault| fault.applies_to(engine) && (exhaustive || !fault.is_slow()))
        .collect();
    let passed = |point: &Fault| engine != Engine::Sqlite || *point != Fault::CutoverCloseMidway;
    let steps: Vec<Fault> = SUCCESS_POINTS.iter().copied().filter(passed).collect();
    let rounds = if exhaustive { faults.len() } else { 1 };
    let points = |half: usize| {
        let steps = steps.iter().copied().enumerate();
        let chosen = steps.filter(move |(at, _)| exhaustive || at % 2 == half);
        chosen.map(|(_, point)| point)
    };
    // Only the first cutover creates indexes that were added during CDC, so each of these attempts
    // is aborted after that step.
    fixture.set_hook("hold", FAILS);
    for (round, columns) in LATE_INDEX_COLUMNS.into_iter().enumerate().take(rounds) {
        let name = format!("late_{round}");
        let create = format!("CREATE INDEX {name} ON entry ({columns})");
        fixture.sides[0].exec(&[create]).await;
        let late = plan_faults([Fault::IndexMidway], round, &faults);
        Box::pin(run_attempt(&mut fixture, "cutover", late, true)).await;
        assert!(has_index(&fixture.sides[1], &name).await, "{name}");
    }
    for round in 0..rounds {
        let aborts = ABORT_POINTS
            .iter()
            .copied()
            .take(if round == 0 { 3 } else { 2 });
        fixture.set_hook("hold", if round == 1 { HANGS } else { FAILS });
        let aborts = plan_faults(aborts, round, &faults);
        Box::pin(run_attempt(&mut fixture, "cutover", aborts, true)).await;
        // Each hook fails once and succeeds on retry.
        let once = [["exit 75", FAILS, HANGS], [HANGS, HANGS, FAILS]][round % 2];
        for (hook, action) in ["hold", "switch", "release"].into_iter().zip(once) {
            fixture.set_hook_once(hook, action);
        }
        let forward = plan_faults(points(0), round, &faults);
        Box::pin(run_attempt(&mut fixture, "cutover", forward, false)).await;
        let back = plan_faults(points(1), round + faults.len() / 2, &faults);
        Box::pin(run_attempt(&mut fixture, "reverse", back, false)).await;
    }
    Box::pin(fixture.complete()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn only_one_side_accepts_writes_under_any_fault() {
    let selection = std::env::var("STERNA_CRASH").unwrap_or_default();
    if !["all", "each", "cutover"].contains(&selection.as_str()) {
        report_skip("STERNA_CRASH does not select cutover faults, so none was injected");
        return;
    }
    let exhaustive = selection == "all";
    let every = [
        Engine::PostgresPrepared,
        Engine::Mariadb,
        Engine::Mysql9,
        Engine::Sqlite,
    ];
    let filter = std::env::var("STERNA_CRASH_ENGINE").unwrap_or_default();
    let engines = if exhaustive { &every[..] } else { &every[..1] };
    let engines = engines
        .iter()
        .filter(|engine| engine.name().contains(&filter));
    for engine in engines {
        Box::pin(cut_over(*engine, exhaustive)).await;
    }
}
