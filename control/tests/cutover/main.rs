//! Deterministic simulation of repeated cutovers and failbacks under faults: workers crash or
//! stall, databases become unreachable, commands arrive twice and users abort.
//!
//! The core is production code. Workers, write blocks, change logs and applications are modeled.
//! The seed determines the whole run, and `SEED=n` replays one. `HOOKS=1` adds hooks that hang and
//! fail.
//!
//! After every step, only the active side recorded in the Raft log may accept writes
//! (`single_active_side`). At the end, both sides must contain every row exactly once. Injected bugs
//! prove that both checks detect violations.

mod database_model;
mod random_run;
mod simulation;
#[path = "../support/mod.rs"]
mod support;

use common::cutover::{Hook, HookRun, WriteBlockMethod};
use control::state::CutoverStep;

use self::simulation::{CutoverWorld, InjectedBug};

/// Number of seeds that CI runs. `SEEDS=n` overrides it.
const SEEDS: u64 = 12;
/// Maximum number of seeds within which an injected bug must be detected.
const SEEDS_PER_BUG: u64 = 2_000;

fn env_number(variable: &str) -> Option<u64> {
    std::env::var(variable).ok()?.parse().ok()
}

/// Runs the seeds lazily and yields each failing seed with its violation.
fn failing_seeds(
    seeds: std::ops::Range<u64>,
    bug: InjectedBug,
    stop: WriteBlockMethod,
) -> impl Iterator<Item = (u64, String)> {
    seeds.filter_map(move |seed| {
        let world = CutoverWorld::new(seed, bug);
        let mut world = match stop {
            WriteBlockMethod::Triggers => world,
            _ => world.with_write_block(&stop),
        };
        Some((seed, world.run()?))
    })
}

#[test]
fn only_one_side_accepts_writes_under_faults() {
    let seeds = match env_number("SEED") {
        Some(seed) => seed..seed + 1,
        None => 0..env_number("SEEDS").unwrap_or(SEEDS),
    };
    assert_eq!(
        failing_seeds(seeds, InjectedBug::None, WriteBlockMethod::Triggers).next(),
        None
    );
}

fn hook_write_block() -> WriteBlockMethod {
    WriteBlockMethod::Hook(Hook {
        run: HookRun::Http("http://stop.example".to_owned()),
        timeout_ms: 1_000,
    })
}

/// Write blocks other than triggers can be bypassed by some clients.
#[test]
fn only_one_side_accepts_writes_with_every_write_block_method() {
    let seeds = match env_number("SEED") {
        Some(seed) => seed..seed + 1,
        None => 0..env_number("SEEDS").unwrap_or(SEEDS / 3),
    };
    for stop in [
        WriteBlockMethod::ReadOnly,
        WriteBlockMethod::ByHand,
        hook_write_block(),
    ] {
        let found = failing_seeds(seeds.clone(), InjectedBug::None, stop.clone()).next();
        assert_eq!(found, None, "{stop:?}");
    }
}

#[test]
fn write_block_method_cannot_change_while_writes_are_blocked() {
    let taken = CutoverWorld::new(1, InjectedBug::None).try_change_write_block();
    assert_eq!(taken, (true, false));
}

#[test]
fn permanently_lost_server_does_not_block_the_job() {
    assert_eq!(CutoverWorld::new(1, InjectedBug::None).lose_target(), None);
    assert_eq!(
        CutoverWorld::new(1, InjectedBug::None).lose_active_side(),
        None
    );
}

#[test]
fn failback_succeeds_if_new_side_is_lost_before_its_first_write() {
    assert_eq!(
        CutoverWorld::new(1, InjectedBug::None).lose_new_side(),
        None
    );
    let left = CutoverWorld::new(1, InjectedBug::None).abandon_new_side();
    assert!(
        left.contains("the write block on the target could not be changed"),
        "{left}"
    );
}

#[test]
fn cutover_survives_outage_of_both_sides_after_the_commit_point() {
    assert_eq!(
        CutoverWorld::new(1, InjectedBug::None).lose_both_sides(),
        None
    );
}

#[test]
fn sealing_is_retried_if_its_result_is_lost() {
    assert_eq!(
        CutoverWorld::new(1, InjectedBug::None).lose_seal_result(),
        Some(CutoverStep::Done)
    );
}

#[test]
fn writes_resume_after_late_close_hook_of_lost_worker() {
    let mut world = CutoverWorld::new(1, InjectedBug::None).with_write_block(&hook_write_block());
    assert!(world.run_late_close_hook());
}

#[test]
fn clients_are_released_after_late_hold_hook_of_lost_worker() {
    let ended = CutoverWorld::new(1, InjectedBug::None).run_late_hold_hook();
    assert_eq!(ended, (Some(CutoverStep::Done), false));
}

#[test]
fn write_before_delayed_commit_point_is_detected() {
    let mut world =
        CutoverWorld::new(1, InjectedBug::None).with_write_block(&WriteBlockMethod::ReadOnly);
    let why = world.write_before_late_commit();
    assert!(why.contains("a write bypassed the write block"), "{why}");
}

#[test]
fn cutover_is_refused_at_high_lag_and_waits_at_moderate_lag() {
    let (step, why) = CutoverWorld::new(1, InjectedBug::None).cut_over_with_lag(90_000);
    assert_eq!(step, CutoverStep::Undone, "{why}");
    assert!(why.contains("lag is 90000 ms"), "{why}");
    assert_eq!(
        CutoverWorld::new(1, InjectedBug::None)
            .cut_over_with_lag(9_000)
            .0,
        CutoverStep::Nearing
    );
}

#[test]
fn write_blocking_triggers_are_counted_before_clients_are_held() {
    let held =
        |hold_first| CutoverWorld::new(1, InjectedBug::None).close_task_held_flag(hold_first);
    assert_eq!((held(true), held(false)), (Some(true), Some(false)));
}

#[test]
fn unsupported_reverse_replication_aborts_cutover_immediately() {
    let (step, why) = CutoverWorld::new(1, InjectedBug::None).enable_reverse_replication();
    assert_eq!(step, CutoverStep::Undone, "{why}");
    assert!(why.contains("users has a row filter"), "{why}");
}

#[test]
fn clients_are_released_after_the_hold_hook_is_removed() {
    assert_eq!(
        CutoverWorld::new(1, InjectedBug::None).remove_hold_hook_and_abort(),
        (true, false)
    );
}

#[test]
fn completion_starts_no_queued_reload() {
    for seed in 0..20 {
        let violation = CutoverWorld::new(seed, InjectedBug::None).complete_during_reloads();
        assert_eq!(violation, None, "seed {seed}");
    }
}

#[test]
fn injected_bugs_are_detected() {
    for (bug, stop, by) in [
        (
            InjectedBug::NoTurn,
            WriteBlockMethod::Triggers,
            "single_active_side",
        ),
        (
            InjectedBug::NoSeal,
            WriteBlockMethod::Triggers,
            "exactly_once",
        ),
        (
            InjectedBug::OldPlace,
            WriteBlockMethod::Triggers,
            "exactly_once",
        ),
        (
            InjectedBug::NoLook,
            WriteBlockMethod::ReadOnly,
            "exactly_once",
        ),
    ] {
        let mut found = failing_seeds(0..SEEDS_PER_BUG, bug, stop);
        let seen = found.find(|(_, what)| what.starts_with(by));
        assert!(seen.is_some(), "{bug:?} was not detected by {by}");
    }
}
