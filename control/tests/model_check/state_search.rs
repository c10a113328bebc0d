//! Breadth-first search of all reachable states, each identified by a 128-bit hash (the collision
//! probability for ten million states is 1e-25).
//!
//! The first invariant violation is reported with a shortest trace. A backward pass then checks
//! liveness: every state must be able to reach a valid final state without further faults.

use std::collections::{HashMap, VecDeque};
use std::fmt;
use std::hash::{BuildHasherDefault, Hash, Hasher};
use std::time::Instant;

use xxhash_rust::xxh3::xxh3_128;

use crate::control_plane::ControlPlane;
use crate::global_state::{Action, GlobalState, Scenario};
use crate::invariants;

/// Collects the bytes to be hashed, storing lengths and discriminants in one byte instead of eight.
#[derive(Default)]
struct ByteCollector(Vec<u8>);

impl Hasher for ByteCollector {
    fn finish(&self) -> u64 {
        0
    }
    fn write(&mut self, bytes: &[u8]) {
        self.0.extend_from_slice(bytes);
    }
    fn write_isize(&mut self, n: isize) {
        self.0.push(n as u8);
    }
    fn write_usize(&mut self, n: usize) {
        self.0.push(n as u8);
    }
}

/// A pass-through hasher for keys that are already 128-bit hashes.
#[derive(Default)]
struct IdentityHasher(u64);

impl Hasher for IdentityHasher {
    fn finish(&self) -> u64 {
        self.0
    }
    fn write(&mut self, bytes: &[u8]) {
        for (at, byte) in bytes.iter().take(8).enumerate() {
            self.0 |= u64::from(*byte) << (8 * at);
        }
    }
}

type VisitedStates = HashMap<u128, u32, BuildHasherDefault<IdentityHasher>>;

/// An invariant violation and the trace that leads to it.
#[derive(Debug)]
pub struct Counterexample {
    pub invariant: &'static str,
    pub description: String,
    pub trace: Vec<String>,
}

impl fmt::Display for Counterexample {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{}: {}", self.invariant, self.description)?;
        for (step, line) in self.trace.iter().enumerate() {
            writeln!(f, "  {:>3}. {line}", step + 1)?;
        }
        Ok(())
    }
}

/// The statistics and result of an exploration.
#[derive(Debug)]
pub struct Exploration {
    pub states: usize,
    pub transitions: usize,
    pub depth: usize,
    pub replicated_states: usize,
    pub epochs: u8,
    pub final_states: usize,
    /// Number of states on cycles of fault-free actions, which indicate a possible livelock.
    pub cyclic_states: usize,
    pub seconds: f64,
    pub counterexample: Option<Counterexample>,
}

impl fmt::Display for Exploration {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{} states, {} transitions, depth {}, {} replicated states, epochs up to e{}, {} \
             valid final states, {} on cycles, {:.1} s",
            self.states,
            self.transitions,
            self.depth,
            self.replicated_states,
            self.epochs,
            self.final_states,
            self.cyclic_states,
            self.seconds
        )
    }
}

struct StateGraph<'a> {
    scenario: &'a Scenario,
    control: ControlPlane,
    visited: VisitedStates,
    /// The predecessor and action by which each state was first reached.
    parents: Vec<(u32, Action)>,
    /// Edges of fault-free actions.
    fair_edges: Vec<(u32, u32)>,
    final_states: Vec<u32>,
    transitions: usize,
}

/// Explores all states of a scenario, stopping at the first violation.
pub fn explore(scenario: &Scenario) -> Exploration {
    let started = Instant::now();
    let durable = scenario.server.is_durable();
    let mut graph = StateGraph {
        scenario,
        control: ControlPlane::new(scenario.workers, scenario.partitions, durable),
        visited: VisitedStates::default(),
        parents: Vec::new(),
        fair_edges: Vec::new(),
        final_states: Vec::new(),
        transitions: 0,
    };
    let (depth, mut found) = graph.search();
    let mut circling = 0;
    if found.is_none() {
        found = graph.find_stuck_state();
        circling = graph.count_cyclic_states();
    }
    let logs = graph.control.len() as u32;
    let epochs = (0..logs).map(|log| graph.control.summary(log).epoch_max);
    Exploration {
        states: graph.parents.len(),
        transitions: graph.transitions,
        depth,
        replicated_states: logs as usize,
        epochs: epochs.max().unwrap_or(0),
        final_states: graph.final_states.len(),
        cyclic_states: circling,
        seconds: started.elapsed().as_secs_f64(),
        counterexample: found,
    }
}

impl StateGraph<'_> {
    fn search(&mut self) -> (usize, Option<Counterexample>) {
        let first = GlobalState::new(self.scenario);
        self.visited
            .insert(hash_state(&first, &mut ByteCollector::default()), 0);
        self.parents.push((0, Action::Tick));
        let mut level = vec![(0, first)];
        let (mut actions, mut bytes) = (Vec::new(), ByteCollector::default());
        let mut depth = 0;
        loop {
            let mut next = Vec::new();
            for (at, world) in level {
                world.actions(self.scenario, &mut actions);
                for action in actions.drain(..) {
                    let Some(after) = world.successor(self.scenario, &mut self.control, action)
                    else {
                        continue;
                    };
                    self.transitions += 1;
                    let fresh = self.parents.len() as u32;
                    let id =
                        *{ self.visited.entry(hash_state(&after, &mut bytes)) }.or_insert(fresh);
                    if action.is_fair() {
                        self.fair_edges.push((at, id));
                    }
                    if id != fresh {
                        continue;
                    }
                    self.parents.push((at, action));
                    if let Some((invariant, what)) =
                        invariants::check_invariants(&after, self.scenario, &self.control)
                    {
                        let trace = self.trace(id);
                        let found = Counterexample {
                            invariant,
                            description: what,
                            trace,
                        };
                        return (depth + 1, Some(found));
                    }
                    if invariants::is_valid_final_state(&after, &self.control) {
                        self.final_states.push(id);
                    }
                    next.push((id, after));
                }
            }
            if next.is_empty() {
                return (depth, None);
            }
            depth += 1;
            level = next;
        }
    }

    /// Finds the first state that cannot reach a valid final state without another fault.
    fn find_stuck_state(&mut self) -> Option<Counterexample> {
        let states = self.parents.len();
        let (starts, sources) = adjacency_lists(
            states,
            self.fair_edges.iter().map(|(from, to)| (*to, *from)),
        );
        let mut reaches = vec![false; states];
        let mut queue: VecDeque<u32> = self.final_states.iter().copied().collect();
        for id in &self.final_states {
            reaches[*id as usize] = true;
        }
        while let Some(id) = queue.pop_front() {
            let (from, until) = (starts[id as usize], starts[id as usize + 1]);
            for before in &sources[from as usize..until as usize] {
                if !std::mem::replace(&mut reaches[*before as usize], true) {
                    queue.push_back(*before);
                }
            }
        }
        let stuck = reaches.iter().position(|reaches| !reaches)? as u32;
        let count = reaches.iter().filter(|reaches| !**reaches).count();
        Some(Counterexample {
            invariant: "liveness",
            description: format!("{count} of {states} states cannot reach a valid final state"),
            trace: self.trace(stuck),
        })
    }

    /// Counts the states that remain after repeatedly removing those without incoming fault-free
    /// edges, and then those without outgoing ones.
    fn count_cyclic_states(&self) -> usize {
        let states = self.parents.len();
        let forward = adjacency_lists(states, self.fair_edges.iter().copied());
        let backward = adjacency_lists(
            states,
            self.fair_edges.iter().map(|(from, to)| (*to, *from)),
        );
        let mut remaining = vec![true; states];
        for (out, into) in [(&forward, &backward), (&backward, &forward)] {
            let degree = |id: usize| {
                let (from, until) = (into.0[id] as usize, into.0[id + 1] as usize);
                { into.1[from..until].iter() }
                    .filter(|other| remaining[**other as usize])
                    .count()
            };
            let mut degrees: Vec<usize> = (0..states).map(degree).collect();
            let bare = |id: &usize| remaining[*id] && degrees[*id] == 0;
            let mut queue: Vec<usize> = (0..states).filter(bare).collect();
            while let Some(id) = queue.pop() {
                remaining[id] = false;
                for other in &out.1[out.0[id] as usize..out.0[id + 1] as usize] {
                    let other = *other as usize;
                    degrees[other] -= 1;
                    if remaining[other] && degrees[other] == 0 {
                        queue.push(other);
                    }
                }
            }
        }
        remaining.iter().filter(|remaining| **remaining).count()
    }

    /// Replays a shortest path to a state and describes each step.
    fn trace(&mut self, id: u32) -> Vec<String> {
        let mut path = Vec::new();
        let mut at = id;
        while at != 0 {
            let (parent, action) = self.parents[at as usize];
            path.push(action);
            at = parent;
        }
        let mut world = GlobalState::new(self.scenario);
        let mut lines = Vec::new();
        for action in path.into_iter().rev() {
            let after = world.successor(self.scenario, &mut self.control, action);
            let after = after.expect("the transition was taken during the search");
            lines.push(crate::trace_format::describe_action(
                &world,
                &after,
                action,
                &self.control,
            ));
            world = after;
        }
        lines
    }
}

fn hash_state(world: &GlobalState, bytes: &mut ByteCollector) -> u128 {
    bytes.0.clear();
    world.hash(bytes);
    xxh3_128(&bytes.0)
}

/// Groups edges by source state. Returns the offset of each state's first edge and the list of
/// destination states.
fn adjacency_lists(
    states: usize,
    edges: impl Iterator<Item = (u32, u32)> + Clone,
) -> (Vec<u32>, Vec<u32>) {
    let mut starts = vec![0u32; states + 1];
    for (from, _) in edges.clone() {
        starts[from as usize + 1] += 1;
    }
    for at in 0..states {
        starts[at + 1] += starts[at];
    }
    let mut next = starts.clone();
    let mut targets = vec![0; *starts.last().unwrap_or(&0) as usize];
    for (from, to) in edges {
        let at = &mut next[from as usize];
        targets[*at as usize] = to;
        *at += 1;
    }
    (starts, targets)
}
