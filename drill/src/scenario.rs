//! The drill scenarios, and the choices that a seed makes for them.
//!
//! A fault is injected while a worker waits at a fault point in the middle of a partition's
//! transaction. The job cannot finish before then, however small the data or slow the machine.

use std::time::Duration;

use cli::Result;
use common::base::error_code::{Code, Failure};
use common::base::fault_injection::Fault;
use common::base::fault_injection::Fault::{
    WorkerAfterBegin, WorkerAfterCommit, WorkerAfterPrepare, WorkerBeforeCommit,
    WorkerBeforePrepare,
};
use common::plan::partitioner::hash_bucket;
use serde::Serialize;

use super::local_cluster::WORKERS;

/// The name that selects all scenarios of the bulk copy.
pub const STANDARD: &str = "standard";
const DELAY_MS_MIN: u64 = 100;
const DELAY_MS_MAX: u64 = 300;

/// What a drill does to its cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Action {
    KillWorker,
    KillLeader,
    KillAll,
    FreezeWorker,
    CutConnections,
    SlowConnections,
    ReplaceWorkers,
}

/// One copy of the source, with the faults that are injected into it.
pub struct Scenario {
    pub name: &'static str,
    pub summary: &'static str,
    /// Each action, with the fault points among which the seed chooses. A transaction must reach the
    /// points of a later action after those of an earlier one.
    pub steps: &'static [(Action, &'static [Fault])],
}

/// A step of a scenario after the seed has made its choices.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PlannedFault {
    pub action: Action,
    pub point: Fault,
    /// A worker waits when it reaches the point for this time, counting from 1.
    pub hit: u32,
    /// The delay of slowed connections.
    pub delay: Duration,
}

const UNCOMMITTED: &[Fault] = &[
    WorkerAfterBegin,
    WorkerBeforePrepare,
    WorkerAfterPrepare,
    WorkerBeforeCommit,
];

pub const SCENARIOS: &[Scenario] = &[
    Scenario {
        name: "kill-worker",
        summary: "Kill a worker that is copying a partition",
        steps: &[(
            Action::KillWorker,
            &[WorkerAfterBegin, WorkerBeforePrepare, WorkerAfterCommit],
        )],
    },
    Scenario {
        name: "kill-leader",
        summary: "Kill the leader while transactions are open",
        steps: &[(Action::KillLeader, UNCOMMITTED)],
    },
    Scenario {
        name: "kill-all",
        summary: "Kill all coordinators and workers, then restart them",
        steps: &[(
            Action::KillAll,
            &[WorkerAfterPrepare, WorkerBeforeCommit, WorkerAfterCommit],
        )],
    },
    Scenario {
        name: "freeze-worker",
        summary: "Freeze a worker until its lease has expired, then let it continue",
        steps: &[(Action::FreezeWorker, UNCOMMITTED)],
    },
    Scenario {
        name: "crash-before-commit",
        summary: "Kill workers between prepare and commit, before and after the decision",
        steps: &[
            (Action::KillWorker, &[WorkerAfterPrepare]),
            (Action::KillWorker, &[WorkerBeforeCommit]),
        ],
    },
    Scenario {
        name: "cut-connection",
        summary: "Cut the workers' connections to the leader and the databases",
        steps: &[(Action::CutConnections, UNCOMMITTED)],
    },
    Scenario {
        name: "slow-connection",
        summary: "Delay the workers' connections to the leader and the databases",
        steps: &[(Action::SlowConnections, UNCOMMITTED)],
    },
    Scenario {
        name: "scale-workers",
        summary: "Add two workers and drain the original three",
        steps: &[(Action::ReplaceWorkers, UNCOMMITTED)],
    },
];

/// Returns the scenarios that `name` selects.
pub fn select(name: &str) -> Result<&'static [Scenario]> {
    if name == STANDARD {
        return Ok(SCENARIOS);
    }
    let found = SCENARIOS.iter().find(|scenario| scenario.name == name);
    found.map(std::slice::from_ref).ok_or_else(|| {
        let name = cli::redact(name);
        Failure::new(Code::Usage, format!("unknown scenario {name:?}")).fix("sterna drill list")
    })
}

impl Scenario {
    /// Makes the scenario's choices for a job of about `transactions` partition transactions. They
    /// do not depend on the other scenarios of a drill, so that one scenario can be replayed alone.
    pub fn plan(&self, seed: u32, transactions: u32) -> Vec<PlannedFault> {
        let name = self.name.bytes().map(u32::from).sum();
        let choose = |choice: u32, count: u64| hash_bucket(seed.into(), name, choice) % count;
        // The busiest worker runs at least twice as many transactions, so it must reach the point.
        let hits_max = (transactions / (2 * WORKERS.len() as u32)).max(1);
        let hit = 1 + choose(0, hits_max.into()) as u32;
        let delay = Duration::from_millis(DELAY_MS_MIN + choose(1, DELAY_MS_MAX - DELAY_MS_MIN));
        let steps = (2..).zip(self.steps);
        Vec::from_iter(steps.map(|(choice, (action, points))| PlannedFault {
            action: *action,
            point: points[choose(choice, points.len() as u64) as usize],
            hit,
            delay,
        }))
    }

    /// Returns whether the workers must reach the databases through relays.
    pub fn disturbs_network(&self) -> bool {
        let mut actions = self.steps.iter().map(|(action, _)| action);
        actions.any(|action| matches!(action, Action::CutConnections | Action::SlowConnections))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn seeds_choose_every_point_and_only_reachable_hits() {
        for scenario in SCENARIOS {
            let plans = Vec::from_iter((0..100).map(|seed| scenario.plan(seed, 24)));
            for (step, (_, points)) in scenario.steps.iter().enumerate() {
                let is_chosen = |point| plans.iter().any(|plan| plan[step].point == point);
                assert!(points.iter().copied().all(is_chosen), "{}", scenario.name);
            }
            assert!(plans.iter().all(|plan| (1..=4).contains(&plan[0].hit)));
            assert!((0..100).all(|seed| scenario.plan(seed, 1)[0].hit == 1));
        }
    }
}
