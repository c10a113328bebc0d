//! Simulated coordinator crashes, restarts, membership changes and snapshot restores.

use control::state::State;

use crate::event_loop::{SimEvent, Simulation};
use crate::injected_bugs::Bug;

impl Simulation {
    pub fn kill_node(&mut self, node: usize) {
        let held = &mut self.cluster.nodes[node];
        held.up = false;
        // The pending proposal may have been replicated. The next election determines its outcome.
        let proposing = held.proposing.take();
        held.step_down();
        held.proposing = proposing;
    }

    pub fn start_node(&mut self, node: usize) {
        let node = &mut self.cluster.nodes[node];
        node.up = !node.decommissioned;
    }

    /// Removes a voter, provided that a leader can commit the change and at least two voters
    /// remain.
    pub fn remove_node(&mut self, node: usize) -> Option<usize> {
        let leader = self.cluster.leader?;
        let members = self.cluster.nodes.iter().filter(|node| node.member);
        let possible = self.cluster.can_lead(leader) && members.count() > 2;
        if !possible || !self.cluster.nodes[node].member {
            return None;
        }
        self.cluster.nodes[node].member = false;
        Some(node)
    }

    /// Adds a member, which receives the state as a snapshot.
    pub fn add_node(&mut self) -> Option<usize> {
        let leader = self.cluster.leader?;
        if !self.cluster.can_lead(leader) {
            return None;
        }
        let node = self.cluster.join()?;
        self.restore_from_snapshot();
        self.schedule_in(1, SimEvent::Leader(node));
        Some(node)
    }

    /// Serializes and restores the state as for a new member, and checks that it is unchanged.
    pub fn restore_from_snapshot(&mut self) {
        let mut snapshot =
            serde_json::to_value(&self.cluster.state).expect("the state is serializable");
        self.bugs.corrupt_snapshot(&mut snapshot);
        let bytes = serde_json::to_vec(&snapshot).expect("the JSON value is serializable");
        let restored = serde_json::from_slice(&bytes);
        let mut restored: State = restored.expect("the snapshot can be deserialized");
        if !self.bugs.has(Bug::NoReindex) {
            restored.reindex();
        }
        if restored != self.cluster.state {
            let what = "replay: restoring a snapshot produces a different state";
            self.violations.push(what.to_owned());
        }
        let wrong = restored.check();
        self.violations
            .extend(wrong.iter().map(|wrong| format!("state: {wrong}")));
        self.cluster.state = restored;
    }
}
