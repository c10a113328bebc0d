//! Deterministic simulation of repeated cutovers and failbacks under faults: workers crash or
//! stall, databases become unreachable, commands arrive twice and users abort.
//!
//! The core is production code. Workers, write blocks, change logs and applications are modeled.
//! The seed determines the whole run, and `SEED=n` replays one. `HOOKS=1` adds hooks that hang and
//! fail.
//!
//! After every step, only the active side recorded in the Raft log may accept writes
//! (`one_authority`). At the end, both sides must contain every row exactly once. Injected bugs
//! prove that both checks detect violations.

#[path = "../model/mod.rs"]
mod model;
mod sides;
mod story;
mod world;

use common::cutover::{Hook, HookRun, Stop};
use common::state::Step;
use world::{Bug, World};

/// Number of seeds that CI runs. `SEEDS=n` overrides it.
const SEEDS: u64 = 12;
/// Maximum number of seeds within which an injected bug must be detected.
const SEEDS_PER_BUG: u64 = 200;

fn number(variable: &str) -> Option<u64> {
    std::env::var(variable).ok()?.parse().ok()
}

/// Runs the seeds lazily and yields each failing seed with its violation.
fn wrong(seeds: std::ops::Range<u64>, bug: Bug, stop: Stop) -> impl Iterator<Item = (u64, String)> {
    seeds.filter_map(move |seed| {
        let world = World::new(seed, bug);
        let mut world = match stop {
            Stop::Triggers => world,
            _ => world.stopped_by(&stop),
        };
        Some((seed, world.run()?))
    })
}

#[test]
fn one_side_takes_writes_whatever_dies() {
    let seeds = match number("SEED") {
        Some(seed) => seed..seed + 1,
        None => 0..number("SEEDS").unwrap_or(SEEDS),
    };
    assert_eq!(wrong(seeds, Bug::None, Stop::Triggers).next(), None);
}

fn by_hook() -> Stop {
    Stop::Hook(Hook {
        run: HookRun::Http("http://stop.example".to_owned()),
        timeout_ms: 1_000,
    })
}

/// Write blocks other than triggers can be bypassed by some clients.
#[test]
fn one_side_takes_writes_however_they_are_stopped() {
    let seeds = match number("SEED") {
        Some(seed) => seed..seed + 1,
        None => 0..number("SEEDS").unwrap_or(SEEDS / 3),
    };
    for stop in [Stop::ReadOnly, Stop::ByHand, by_hook()] {
        let found = wrong(seeds.clone(), Bug::None, stop.clone()).next();
        assert_eq!(found, None, "{stop:?}");
    }
}

#[test]
fn how_writers_are_stopped_is_fixed_while_they_are() {
    let taken = World::new(1, Bug::None).exchange_stop();
    assert_eq!(taken, (true, false));
}

#[test]
fn a_server_that_is_gone_holds_no_job_for_ever() {
    assert_eq!(World::new(1, Bug::None).lose_target(), None);
    assert_eq!(World::new(1, Bug::None).lose_authority(), None);
}

#[test]
fn a_new_side_that_is_gone_before_it_took_a_write_gives_the_authority_back() {
    assert_eq!(World::new(1, Bug::None).lose_new_side(), None);
    let left = World::new(1, Bug::None).leave_new_side();
    assert!(
        left.contains("the gate at the target is left as it is"),
        "{left}"
    );
}

#[test]
fn both_sides_may_be_gone_for_a_while_behind_the_commit_point() {
    assert_eq!(World::new(1, Bug::None).lose_both_sides(), None);
}

#[test]
fn a_seal_whose_answer_is_lost_is_put_anew() {
    assert_eq!(World::new(1, Bug::None).lose_seal(), Some(Step::Done));
}

#[test]
fn writers_go_on_though_a_lost_worker_s_program_stops_them_late() {
    let mut world = World::new(1, Bug::None).stopped_by(&by_hook());
    assert!(world.close_late());
}

#[test]
fn clients_go_on_though_a_lost_worker_s_program_holds_them_late() {
    let ended = World::new(1, Bug::None).hold_late();
    assert_eq!(ended, (Some(Step::Done), false));
}

#[test]
fn who_writes_before_a_late_commit_point_is_noticed() {
    let mut world = World::new(1, Bug::None).stopped_by(&Stop::ReadOnly);
    let why = world.switch_late();
    assert!(why.contains("somebody got past"), "{why}");
}

#[test]
fn a_target_that_is_far_behind_is_refused_and_one_that_is_nearly_there_waited_for() {
    let (step, why) = World::new(1, Bug::None).ask_behind(90_000);
    assert_eq!(step, Step::Undone, "{why}");
    assert!(why.contains("lag: 90000 ms"), "{why}");
    assert_eq!(World::new(1, Bug::None).ask_behind(9_000).0, Step::Nearing);
}

#[test]
fn guards_are_counted_before_anybody_is_held() {
    let told = |hold_first| World::new(1, Bug::None).closes_held(hold_first);
    assert_eq!((told(true), told(false)), (Some(true), Some(false)));
}

#[test]
fn a_way_back_that_can_t_be_made_ends_its_round_at_once() {
    let (step, why) = World::new(1, Bug::None).ask_for_way_back();
    assert_eq!(step, Step::Undone, "{why}");
    assert!(why.contains("users has a filter"), "{why}");
}

#[test]
fn clients_are_released_also_when_the_hook_that_held_them_is_gone() {
    assert_eq!(World::new(1, Bug::None).forget_who_held(), (true, false));
}

#[test]
fn planted_bugs_are_found() {
    for (bug, stop, by) in [
        (Bug::NoTurn, Stop::Triggers, "one_authority"),
        (Bug::NoSeal, Stop::Triggers, "exactly_once"),
        (Bug::OldPlace, Stop::Triggers, "exactly_once"),
        (Bug::NoLook, Stop::ReadOnly, "exactly_once"),
    ] {
        let mut found = wrong(0..SEEDS_PER_BUG, bug, stop);
        let seen = found.find(|(_, what)| what.starts_with(by));
        assert!(seen.is_some(), "{bug:?} isn't noticed by {by}");
    }
}
