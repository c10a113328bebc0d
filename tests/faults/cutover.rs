//! A job is cut over, and led back, while something dies at every step: workers, the leader, the whole
//! cluster, either server. Applications write at both sides all the time. From outside, and after every
//! round: one side took writes at any moment, each round ended or left all as it was, and both sides have
//! every row that was committed, once.
//!
//! Asked for by `STERNA_CRASH=cutover`, or `each`: one job on PostgreSQL, and one blow at each step, there or on the
//! way back. `STERNA_CRASH=all`: every blow at every step, on every engine; `STERNA_CRASH_ENGINE` chooses
//! some of them.

pub mod application;
pub mod scene;

use std::time::Instant;

use common::fault::Fault;

use self::application::Does;
use self::scene::{Blow, Planned, Scene};
use super::pool::Engine;

use crate::cutover::pairs::has_index;
use crate::harness::skip::skipped;

/// Steps by which the first round is given up, because clients can't be held; later ones lack the last.
const GIVEN_UP: &[Fault] = &[
    Fault::CutoverOpened,
    Fault::CutoverReleased,
    Fault::CutoverDisarmed,
];
/// Steps of one that is not.
const WHOLE: &[Fault] = &[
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

/// Columns of indexes, one for each blow: one that does what another does isn't missed.
const LATE: [&str; 7] = [
    "n",
    "side",
    "n, side",
    "side, n",
    "n, id",
    "side, id",
    "side, n, id",
];
/// What hooks do.
const FAILS: &str = "exit 1";
const HANGS: &str = "sleep 600";

/// What befalls a round at each of these steps; from round to round it is the next blow's turn.
fn plan(steps: impl IntoIterator<Item = Fault>, round: usize, blows: &[Blow]) -> Vec<Planned> {
    let steps = steps.into_iter().enumerate();
    let planned = steps.map(|(at, point)| Planned {
        point,
        blow: blows[(at + round) % blows.len()],
    });
    planned.collect()
}

/// One round to its end. `hold_fails`: it must be given up.
async fn round(scene: &mut Scene, verb: &str, plan: Vec<Planned>, hold_fails: bool) {
    let (began, blows) = (Instant::now(), plan.len());
    let status = scene.led(verb, plan).await;
    let step = status["cutover"]["step"].as_str().expect("a step");
    let to = if verb == "cutover" { 1 } else { 0 };
    let is_done = step == "done";
    assert!(is_done || step == "undone", "{status:#}");
    assert!(!(is_done && hold_fails), "{status:#}");
    let authority = if is_done { to } else { 1 - to };
    let word = ["source", "target"][authority];
    assert_eq!(status["authority"], word, "{status:#}");
    scene.guarded |= is_done;
    let (old, new) = (&scene.applications[1 - to], &scene.applications[to]);
    // Neither at the same time nor in turns.
    let at_new = new.written_since(began, true);
    let at_old = old.written_since(began, false);
    let last = at_old.iter().map(|one| one.ending).max();
    let first = at_new.iter().map(|one| one.allowed).min();
    if is_done {
        assert!(last < first || first.is_none(), "both sides accepted writes")
    } else {
        assert!(
            at_new.is_empty() || !scene.guarded,
            "the new side accepted writes"
        )
    }
    scene.applications[authority].set(Does::Writes).await;
    scene.applications[authority].until_told(true).await;
    if scene.guarded {
        scene.applications[1 - authority].set(Does::Writes).await;
        scene.applications[1 - authority].until_told(false).await;
    } else {
        // Nobody is kept from it any more, and only the job writes there.
        scene.applications[1 - authority].set(Does::Nothing).await;
    }
    scene.assert_same().await;
    println!(
        "{verb}: {step}, {blows} blows, writes stood {} ms, {:.1} s",
        status["cutover"]["stopped_ms"],
        began.elapsed().as_secs_f64()
    );
}

async fn cut_over(engine: Engine, whole: bool) {
    let Some(mut scene) = Scene::start(engine).await else {
        return;
    };
    let blows: Vec<Blow> = { Blow::ALL.into_iter() }
        .filter(|blow| blow.exists_in(engine) && (whole || !blow.is_slow()))
        .collect();
    let passed = |point: &Fault| engine != Engine::Sqlite || *point != Fault::CutoverCloseMidway;
    let steps: Vec<Fault> = WHOLE.iter().copied().filter(passed).collect();
    let rounds = if whole { blows.len() } else { 1 };
    let some = |half: usize| {
        let steps = steps.iter().copied().enumerate();
        let chosen = steps.filter(move |(at, _)| whole || at % 2 == half);
        chosen.map(|(_, point)| point)
    };
    // Only a first cutover makes the indexes that came late: each of these is given up afterwards.
    scene.hook("hold", FAILS);
    for (turn, columns) in LATE.into_iter().enumerate().take(rounds) {
        let name = format!("late_{turn}");
        let make = format!("CREATE INDEX {name} ON entry ({columns})");
        scene.sides[0].exec(&[make]).await;
        let late = plan([Fault::IndexMidway], turn, &blows);
        Box::pin(round(&mut scene, "cutover", late, true)).await;
        assert!(has_index(&scene.sides[1], &name).await, "{name}");
    }
    for turn in 0..rounds {
        let given_up = GIVEN_UP.iter().copied().take(if turn == 0 { 3 } else { 2 });
        scene.hook("hold", if turn == 1 { HANGS } else { FAILS });
        let given_up = plan(given_up, turn, &blows);
        Box::pin(round(&mut scene, "cutover", given_up, true)).await;
        // Each hook works when it is called once more.
        let once = [["exit 75", FAILS, HANGS], [HANGS, HANGS, FAILS]][turn % 2];
        for (hook, does) in ["hold", "switch", "release"].into_iter().zip(once) {
            scene.hook_once(hook, does);
        }
        let there = plan(some(0), turn, &blows);
        Box::pin(round(&mut scene, "cutover", there, false)).await;
        let back = plan(some(1), turn + blows.len() / 2, &blows);
        Box::pin(round(&mut scene, "reverse", back, false)).await;
    }
    Box::pin(scene.complete()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn one_side_takes_writes_whatever_dies() {
    let asked = std::env::var("STERNA_CRASH").unwrap_or_default();
    if !["all", "each", "cutover"].contains(&asked.as_str()) {
        skipped("STERNA_CRASH does not select cutover faults, so none was injected");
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
