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

use common::base::fault_injection::Fault;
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
    scene: &mut CutoverFaultFixture,
    verb: &str,
    plan: Vec<PlannedFault>,
    hold_fails: bool,
) {
    let (began, blows) = (Instant::now(), plan.len());
    let status = scene.switch_with_faults(verb, plan).await;
    let step = status["cutover"]["step"].as_str().expect("a step");
    let to = if verb == "cutover" { 1 } else { 0 };
    let is_done = step == "done";
    assert!(is_done || step == "undone", "{status:#}");
    assert!(!(is_done && hold_fails), "{status:#}");
    let authority = if is_done { to } else { 1 - to };
    let word = ["source", "target"][authority];
    assert_eq!(status["authority"], word, "{status:#}");
    scene.has_write_blocks |= is_done;
    let (old, new) = (&scene.applications[1 - to], &scene.applications[to]);
    // Writes to the two sides must neither overlap nor alternate.
    let at_new = new.written_since(began, true);
    let at_old = old.written_since(began, false);
    let last = at_old.iter().map(|one| one.end_requested_at).max();
    let first = at_new.iter().map(|one| one.accepted_at).min();
    if is_done {
        assert!(
            last < first || first.is_none(),
            "both sides accepted writes"
        )
    } else {
        assert!(
            at_new.is_empty() || !scene.has_write_blocks,
            "the new side accepted writes"
        )
    }
    scene.applications[authority]
        .set_mode(WriteMode::Writes)
        .await;
    scene.applications[authority].until_write_result(true).await;
    if scene.has_write_blocks {
        scene.applications[1 - authority]
            .set_mode(WriteMode::Writes)
            .await;
        scene.applications[1 - authority]
            .until_write_result(false)
            .await;
    } else {
        // The target's write block was removed, and only the job may write there.
        scene.applications[1 - authority]
            .set_mode(WriteMode::Nothing)
            .await;
    }
    scene.assert_same().await;
    println!(
        "{verb}: {step}, {blows} blows, writes stood {} ms, {:.1} s",
        status["cutover"]["stopped_ms"],
        began.elapsed().as_secs_f64()
    );
}

async fn cut_over(engine: Engine, whole: bool) {
    let Some(mut scene) = CutoverFaultFixture::start(engine).await else {
        return;
    };
    let blows: Vec<CutoverFault> = { CutoverFault::ALL.into_iter() }
        .filter(|blow| blow.applies_to(engine) && (whole || !blow.is_slow()))
        .collect();
    let passed = |point: &Fault| engine != Engine::Sqlite || *point != Fault::CutoverCloseMidway;
    let steps: Vec<Fault> = SUCCESS_POINTS.iter().copied().filter(passed).collect();
    let rounds = if whole { blows.len() } else { 1 };
    let some = |half: usize| {
        let steps = steps.iter().copied().enumerate();
        let chosen = steps.filter(move |(at, _)| whole || at % 2 == half);
        chosen.map(|(_, point)| point)
    };
    // Only the first cutover creates indexes that were added during CDC, so each of these attempts
    // is aborted after that step.
    scene.set_hook("hold", FAILS);
    for (turn, columns) in LATE_INDEX_COLUMNS.into_iter().enumerate().take(rounds) {
        let name = format!("late_{turn}");
        let make = format!("CREATE INDEX {name} ON entry ({columns})");
        scene.sides[0].exec(&[make]).await;
        let late = plan_faults([Fault::IndexMidway], turn, &blows);
        Box::pin(run_attempt(&mut scene, "cutover", late, true)).await;
        assert!(has_index(&scene.sides[1], &name).await, "{name}");
    }
    for turn in 0..rounds {
        let given_up = ABORT_POINTS
            .iter()
            .copied()
            .take(if turn == 0 { 3 } else { 2 });
        scene.set_hook("hold", if turn == 1 { HANGS } else { FAILS });
        let given_up = plan_faults(given_up, turn, &blows);
        Box::pin(run_attempt(&mut scene, "cutover", given_up, true)).await;
        // Each hook fails once and succeeds on retry.
        let once = [["exit 75", FAILS, HANGS], [HANGS, HANGS, FAILS]][turn % 2];
        for (hook, does) in ["hold", "switch", "release"].into_iter().zip(once) {
            scene.set_hook_once(hook, does);
        }
        let there = plan_faults(some(0), turn, &blows);
        Box::pin(run_attempt(&mut scene, "cutover", there, false)).await;
        let back = plan_faults(some(1), turn + blows.len() / 2, &blows);
        Box::pin(run_attempt(&mut scene, "reverse", back, false)).await;
    }
    Box::pin(scene.complete()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn only_one_side_accepts_writes_under_any_fault() {
    let asked = std::env::var("STERNA_CRASH").unwrap_or_default();
    if !["all", "each", "cutover"].contains(&asked.as_str()) {
        report_skip("STERNA_CRASH does not select cutover faults, so none was injected");
        return;
    }
    let whole = asked == "all";
    let every = [
        Engine::PostgresPrepared,
        Engine::Mariadb,
        Engine::Mysql9,
        Engine::Sqlite,
    ];
    let wanted = std::env::var("STERNA_CRASH_ENGINE").unwrap_or_default();
    let some = if whole { &every[..] } else { &every[..1] };
    let some = some.iter().filter(|engine| engine.name().contains(&wanted));
    for engine in some {
        Box::pin(cut_over(*engine, whole)).await;
    }
}
