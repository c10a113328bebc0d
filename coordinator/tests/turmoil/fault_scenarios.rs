//! Fault scenarios of the Raft simulation: crashes, network partitions, disk faults and membership
//! changes.

use std::time::Duration;

use common::base::fault_injection::Fault;

use crate::raft_member::MemberFault;
use crate::simulation::RaftSimulation;

macro_rules! scenarios {
    ($($name:ident = $play:expr;)*) => {
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub enum Scenario { $($name),* }

        impl Scenario {
            pub const ALL: &'static [Scenario] = &[$(Scenario::$name),*];

            pub fn play(self, run: &mut RaftSimulation) {
                match self { $(Scenario::$name => $play(run)),* }
            }
        }
    };
}

scenarios! {
    LeaderCrash = leader_crash;
    EveryoneCrashes = everyone_crashes;
    LeaderAlone = leader_alone;
    LeaderMute = leader_mute;
    LeaderDeaf = leader_deaf;
    FollowerAlone = follower_alone;
    LateMessages = late_messages;
    DiskStalls = disk_stalls;
    AnswerLost = answer_lost;
    CrashAtPoint = crash_at_point;
    SyncFails = sync_fails;
    Lag = lag;
    InstallFails = install_fails;
    Wipe = wipe;
    WipeUnderOldLeader = wipe_under_old_leader;
    AddAndRemove = add_and_remove;
    Replace = replace;
}

pub const FAULT_POINTS: [Fault; 10] = [
    Fault::RaftBeforeVote,
    Fault::RaftAfterVote,
    Fault::RaftBeforeAppend,
    Fault::RaftAfterAppend,
    Fault::RaftBeforeApply,
    Fault::RaftBeforeSnapshot,
    Fault::RaftAfterSnapshot,
    Fault::RaftBeforeInstall,
    Fault::RaftAfterInstall,
    Fault::RaftBeforePurge,
];

fn wait(run: &mut RaftSimulation, from_ms: u64, until_ms: u64) {
    let time = run.rng.ms(from_ms, until_ms);
    run.advance(time);
}

fn leader_crash(run: &mut RaftSimulation) {
    let leader = run.leader();
    run.crash(&leader);
    run.restart_later(&leader, 100, 4_000);
    wait(run, 1_000, 4_000);
}

fn everyone_crashes(run: &mut RaftSimulation) {
    for host in run.hosts.clone() {
        run.crash(&host);
        run.restart_later(&host, 50, 2_500);
    }
    wait(run, 2_500, 4_500);
}

fn leader_alone(run: &mut RaftSimulation) {
    let leader = run.leader();
    run.isolate(&leader);
    wait(run, 1_500, 5_000);
    run.repair_network();
}

fn leader_mute(run: &mut RaftSimulation) {
    let leader = run.leader();
    run.block_outgoing(&leader);
    wait(run, 1_500, 5_000);
    run.repair_network();
}

fn leader_deaf(run: &mut RaftSimulation) {
    let leader = run.leader();
    run.block_incoming(&leader);
    wait(run, 1_500, 5_000);
    run.repair_network();
}

fn follower_alone(run: &mut RaftSimulation) {
    let follower = run.follower();
    run.isolate(&follower);
    wait(run, 1_000, 5_000);
    run.repair_network();
}

fn late_messages(run: &mut RaftSimulation) {
    let someone = match run.rng.below(3) {
        0 => run.follower(),
        _ => run.leader(),
    };
    run.hold(&someone);
    wait(run, 500, 4_000);
    run.release(&someone);
    wait(run, 200, 1_000);
}

/// Stalls the leader's disk, possibly beyond the election timeout.
fn disk_stalls(run: &mut RaftSimulation) {
    let leader = run.leader();
    for _ in 0..3 {
        let points = [
            Fault::RaftBeforeAppend,
            Fault::RaftAfterAppend,
            Fault::RaftBeforeApply,
        ];
        let point = *run.rng.pick(&points).expect("there are points");
        let ms = 200 + run.rng.below(3_500);
        run.arm_fault(&leader, point, MemberFault::Stall(ms));
        wait(run, 100, 1_500);
    }
    wait(run, 1_000, 3_000);
}

/// Arms a random storage fault point on a member and makes that member reach it.
fn inject_at_random_point(run: &mut RaftSimulation, trap: MemberFault) {
    let point = *run.rng.pick(&FAULT_POINTS).expect("there are points");
    let votes = matches!(point, Fault::RaftBeforeVote | Fault::RaftAfterVote);
    if matches!(point, Fault::RaftBeforeInstall | Fault::RaftAfterInstall) {
        return inject_during_install(run, point, trap);
    }
    let someone = if votes {
        run.follower()
    } else {
        run.random_host()
    };
    run.arm_fault(&someone, point, trap);
    if votes {
        let leader = run.leader();
        run.crash(&leader);
        run.restart_later(&leader, 100, 3_000);
    }
    wait(run, 2_000, 5_000);
}

fn answer_lost(run: &mut RaftSimulation) {
    inject_at_random_point(run, MemberFault::LoseAnswer);
}

fn crash_at_point(run: &mut RaftSimulation) {
    inject_at_random_point(run, MemberFault::Crash);
}

fn sync_fails(run: &mut RaftSimulation) {
    let someone = match run.rng.below(2) {
        0 => run.follower(),
        _ => run.leader(),
    };
    run.world.disks.fail_next_sync(&run.world.dir(&someone));
    wait(run, 1_500, 3_000);
}

/// Crashes a follower and waits until the entries that it lacks are purged, so that it needs a
/// snapshot.
fn fall_behind(run: &mut RaftSimulation) -> String {
    let follower = run.follower();
    run.crash(&follower);
    wait(run, 5_000, 7_000);
    follower
}

fn lag(run: &mut RaftSimulation) {
    let follower = fall_behind(run);
    run.restart(&follower);
    wait(run, 1_000, 3_000);
}

fn inject_during_install(run: &mut RaftSimulation, point: Fault, trap: MemberFault) {
    let follower = fall_behind(run);
    run.arm_fault(&follower, point, trap);
    run.restart(&follower);
    wait(run, 2_000, 4_000);
}

fn install_fails(run: &mut RaftSimulation) {
    let points = [Fault::RaftBeforeInstall, Fault::RaftAfterInstall];
    let traps = [
        MemberFault::Stall(2_500),
        MemberFault::LoseAnswer,
        MemberFault::Crash,
    ];
    let point = *run.rng.pick(&points).expect("there are points");
    let trap = *run.rng.pick(&traps).expect("there are fault actions");
    inject_during_install(run, point, trap);
}

/// Replaces a follower's disk with an empty one during an outage of random length.
fn wipe(run: &mut RaftSimulation) {
    if !run.wait_caught_up() {
        return;
    }
    let follower = run.follower();
    run.crash(&follower);
    wait(run, 100, 4_000);
    run.wipe(&follower);
    run.restart(&follower);
    if run.rng.below(2) == 0 {
        wait(run, 10, 800);
        run.crash(&follower);
        run.restart_later(&follower, 50, 500);
    }
    wait(run, 1_000, 4_000);
}

/// Isolates the leader and lets its successor commit entries with one follower. That follower then
/// loses its disk and the successor crashes, so the outdated leader can reach only the wiped
/// follower.
fn wipe_under_old_leader(run: &mut RaftSimulation) {
    if !run.wait_caught_up() {
        return;
    }
    let old = run.leader();
    run.isolate(&old);
    let followers = run.others(&old);
    let has_new_leader = |run: &mut RaftSimulation| matches!(run.world.current_leader(), Some((name, _)) if name != old);
    run.advance_until(Duration::from_secs(6), has_new_leader);
    wait(run, 1_000, 2_000);
    let Some((new, _)) = run.world.current_leader().filter(|(name, _)| *name != old) else {
        return run.repair_network();
    };
    let witness = followers.into_iter().find(|name| *name != new);
    let witness = witness.expect("a third");
    run.crash(&new);
    run.crash(&witness);
    run.wipe(&witness);
    run.repair_network();
    run.restart(&witness);
    wait(run, 3_000, 8_000);
}

fn start_new_host(run: &mut RaftSimulation) -> String {
    let name = crate::simulation::host_name(run.hosts.len() + 1);
    run.add_host(&name);
    run.advance(Duration::from_millis(200));
    name
}

fn require_changed(run: &mut RaftSimulation, done: bool, what: &str) {
    if !done {
        run.world
            .record_violation(format!("membership change failed: {what}"));
    }
}

fn add_and_remove(run: &mut RaftSimulation) {
    let new = start_new_host(run);
    if run.rng.below(2) == 0 {
        leader_crash(run);
    }
    let added = run.change_membership(Some(&new), None);
    require_changed(run, added, "add");
    wait(run, 500, 1_500);
    let follower = run.follower();
    let removed = run.change_membership(None, Some(&follower));
    require_changed(run, removed, "remove");
    wait(run, 500, 1_500);
}

/// Replaces a permanently failed member with a new one.
fn replace(run: &mut RaftSimulation) {
    let dead = run.follower();
    run.crash(&dead);
    let new = start_new_host(run);
    let added = run.change_membership(Some(&new), None);
    require_changed(run, added, "add");
    let removed = run.change_membership(None, Some(&dead));
    require_changed(run, removed, "remove");
    wait(run, 500, 2_000);
}
