//! The scenarios of the `live` suite. Each one replicates, cuts over, replicates in reverse and fails
//! back; they differ in their faults.

use common::base::fault_injection::Fault;
use common::cutover::Side;
use control::state::CutoverStep::{
    self, Arming, Checking, Closing, Defining, Disarming, Draining, Holding, Nearing, Opening,
    Proving, Ready, Releasing, Resuming, Sealing, Settling, Switching, Undoing,
};

use crate::scenario::Action;

/// The name that selects all live scenarios.
pub const LIVE: &str = "live";

pub struct LiveScenario {
    pub name: &'static str,
    pub summary: &'static str,
    pub faults: LiveFaults,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum LiveFaults {
    None,
    /// [`REPLICATION_FAULTS`] while changes are applied to this side.
    Replication(Side),
    /// An action at each of these steps, in the cutover and in the failback.
    Steps(Action, &'static [CutoverStep]),
    /// Each switch is first aborted, and a worker is killed at each of [`ROLLBACK_STEPS`].
    Rollback,
    /// Each switch is first attempted while a database of the new side is unreachable.
    Outage,
}

/// Each action, with the fault points among which the seed chooses.
pub const REPLICATION_FAULTS: [(Action, &[Fault]); 6] = [
    (Action::KillWorker, UNCOMMITTED),
    (Action::KillWorker, &[Fault::FollowAfterCommit]),
    (Action::KillLeader, UNCOMMITTED),
    (Action::FreezeWorker, UNCOMMITTED),
    (Action::CutConnections, UNCOMMITTED),
    (
        Action::KillAll,
        &[Fault::FollowBeforeCommit, Fault::FollowAfterCommit],
    ),
];
const UNCOMMITTED: &[Fault] = &[Fault::FollowBeforeApply, Fault::FollowAfterApply];

/// The steps of a switch that blocks writes with triggers.
const ALL_STEPS: &[CutoverStep] = &[
    Checking, Defining, Arming, Nearing, Holding, Closing, Draining, Proving, Sealing, Settling,
    Ready, Opening, Switching, Releasing,
];
pub const ROLLBACK_STEPS: &[CutoverStep] = &[Undoing, Resuming, Disarming];

pub const LIVE_SCENARIOS: &[LiveScenario] = &[
    LiveScenario {
        name: "live-baseline",
        summary: "Cut over and fail back without a fault",
        faults: LiveFaults::None,
    },
    LiveScenario {
        name: "live-cdc",
        summary: "Kill, freeze and disconnect processes during CDC",
        faults: LiveFaults::Replication(Side::Target),
    },
    LiveScenario {
        name: "live-reverse",
        summary: "Kill, freeze and disconnect processes during reverse replication",
        faults: LiveFaults::Replication(Side::Source),
    },
    LiveScenario {
        name: "live-kill-worker",
        summary: "Kill a worker at each step of a cutover and a failback",
        faults: LiveFaults::Steps(Action::KillWorker, ALL_STEPS),
    },
    LiveScenario {
        name: "live-kill-leader",
        summary: "Kill the leader at each step of a cutover and a failback",
        faults: LiveFaults::Steps(Action::KillLeader, ALL_STEPS),
    },
    LiveScenario {
        name: "live-kill-all",
        summary: "Kill all processes just before and just after each commit point",
        faults: LiveFaults::Steps(Action::KillAll, &[Ready, Opening]),
    },
    LiveScenario {
        name: "live-freeze-worker",
        summary: "Freeze a worker as each switch blocks writes, stops CDC and allows writes",
        faults: LiveFaults::Steps(Action::FreezeWorker, &[Closing, Sealing, Opening]),
    },
    LiveScenario {
        name: "live-rollback",
        summary: "Abort a cutover and a failback, and kill a worker at each rollback step",
        faults: LiveFaults::Rollback,
    },
    LiveScenario {
        name: "live-outage",
        summary: "Make a database of the new side unreachable while a group switches",
        faults: LiveFaults::Outage,
    },
];

/// Returns the live scenarios that `name` selects, if any.
pub fn select(name: &str) -> Option<&'static [LiveScenario]> {
    if name == LIVE {
        return Some(LIVE_SCENARIOS);
    }
    let found = LIVE_SCENARIOS.iter().find(|scenario| scenario.name == name);
    found.map(std::slice::from_ref)
}

/// Returns the points at which the worker of a step can wait for `action`. If there is none, the leader
/// waits instead. `blocks_at_once` means that the old side has a single writer.
pub fn worker_points(action: Action, step: CutoverStep, blocks_at_once: bool) -> &'static [Fault] {
    match (action, step) {
        (Action::KillLeader | Action::KillAll, _) | (_, Nearing | Ready) => &[],
        // The worker wakes up with the whole step still to do.
        (Action::FreezeWorker, _) => &[Fault::WorkerBeforeTask],
        (_, Checking) => &[Fault::CutoverLooked],
        (_, Arming) => &[Fault::CutoverArmMidway, Fault::CutoverArmed],
        (_, Holding) => &[Fault::CutoverHeld],
        (_, Closing) if blocks_at_once => &[Fault::CutoverClosed],
        (_, Closing) => &[Fault::CutoverCloseMidway, Fault::CutoverClosed],
        (_, Draining) => &[Fault::CutoverDrained],
        (_, Sealing) => &[Fault::CutoverSealed],
        (_, Settling) => &[Fault::CutoverSettleMidway, Fault::CutoverSettled],
        (_, Opening | Undoing) => &[Fault::CutoverOpened],
        (_, Switching) => &[Fault::CutoverSwitched],
        (_, Releasing | Resuming) => &[Fault::CutoverReleased],
        _ => &[Fault::WorkerAfterTask],
    }
}

/// Returns whether a switch may skip the step because it has no work for it.
pub fn may_be_empty(step: CutoverStep, to: Side) -> bool {
    to.is_source() && matches!(step, Defining | Disarming)
}
