//! Model of the coordinator cluster: one agreed Raft log, changing membership, leaders that are
//! unaware of being deposed, and proposals with unknown outcome. The real Raft implementation is
//! tested separately.

use std::collections::{BTreeMap, BTreeSet};

use common::base::id::{Millis, WorkerId};
use common::base::limits::Limits;
use common::protocol::lease::Lease;
use common::protocol::messages::WorkerReport;
use control::record::Change;
use control::scheduling::cluster_observations::ClusterView;
use control::scheduling::failure_detector::FailureDetector;
use control::state::{Command, Entry, State};

use crate::injected_bugs::{Bug, BugSet};

/// Initial number of coordinators.
pub const NODES: usize = 3;
const NODES_MAX: usize = 6;
/// Time after which a deposed leader steps down even if it has not learned of the new term.
const STEP_DOWN_MS: u64 = 6_000;

/// Identifies a worker's report stream by process index and incarnation.
pub type StreamId = (usize, u64);

pub struct WorkerSession {
    pub worker: Option<WorkerId>,
    pub sent: Option<(u64, Vec<(Lease, bool)>)>,
    /// Sequence number of the newest accepted report.
    pub last_seq: u64,
}

pub struct Proposal {
    pub id: u64,
    pub commands: Vec<Command>,
}

/// A modeled coordinator.
pub struct CoordinatorNode {
    pub up: bool,
    pub paused: bool,
    /// Whether the node is a voting member.
    pub member: bool,
    /// Whether the node is permanently down.
    pub decommissioned: bool,
    pub disk_ms: u64,
    pub disk_full: bool,
    /// Offset of the node's wall clock from simulated time.
    pub offset_ms: i64,
    bugs: BugSet,
    /// The leader clock's value at the start of the term, and the simulated time of that start.
    term_clock: (u64, u64),
    /// The term in which the node considers itself the leader.
    pub leading: Option<u64>,
    pub proposing: Option<Proposal>,
    /// The node's copy of the state at the time it was deposed.
    pub stale_state: Option<Box<State>>,
    pub deposed_at: u64,
    pub view: ClusterView,
    pub detector: FailureDetector,
    pub unread: BTreeMap<StreamId, WorkerReport>,
    pub sessions: BTreeMap<StreamId, WorkerSession>,
}

impl CoordinatorNode {
    fn new(bugs: BugSet) -> CoordinatorNode {
        CoordinatorNode {
            up: true,
            paused: false,
            member: true,
            decommissioned: false,
            disk_ms: 4,
            disk_full: false,
            offset_ms: 0,
            bugs,
            term_clock: (0, 0),
            leading: None,
            proposing: None,
            stale_state: None,
            deposed_at: 0,
            view: ClusterView::default(),
            detector: FailureDetector::default(),
            unread: BTreeMap::new(),
            sessions: BTreeMap::new(),
        }
    }

    pub fn is_running(&self) -> bool {
        self.up && !self.paused
    }

    fn wall_clock(&self, now: u64) -> u64 {
        (now as i64 + self.offset_ms).max(1) as u64
    }

    /// Returns the leader clock. It starts at the later of the wall clock and the Raft log's time,
    /// and then advances monotonically.
    pub fn clock(&self, now: u64) -> Millis {
        if self.bugs.has(Bug::WallClock) {
            return Millis(self.wall_clock(now));
        }
        let (base, since) = self.term_clock;
        Millis(base + (now - since))
    }

    /// Discards all leader state, none of which may outlive a term.
    pub fn step_down(&mut self) {
        self.leading = None;
        self.proposing = None;
        self.stale_state = None;
        self.view = ClusterView::default();
        self.detector = FailureDetector::default();
        self.unread.clear();
        self.sessions.clear();
    }

    pub fn receive_report(&mut self, from: usize, report: WorkerReport) {
        if self.leading.is_none() {
            return;
        }
        let stream = (from, report.hello.incarnation);
        let session = self.sessions.entry(stream).or_insert(WorkerSession {
            worker: None,
            sent: None,
            last_seq: 0,
        });
        if report.seq > session.last_seq {
            session.last_seq = report.seq;
            self.unread.insert(stream, report);
        }
    }

    pub fn close_stream(&mut self, from: StreamId, now: u64) {
        let clock = self.clock(now);
        self.unread.remove(&from);
        if let Some(WorkerSession {
            worker: Some(worker),
            ..
        }) = self.sessions.remove(&from)
        {
            self.detector.disconnected(worker, clock);
        }
    }
}

pub struct ModelCluster {
    pub nodes: Vec<CoordinatorNode>,
    /// Links as (sender, receiver) on which all messages are lost.
    pub blocked_links: BTreeSet<(usize, usize)>,
    /// The state that results from applying the Raft log.
    pub state: State,
    pub log: Vec<Change>,
    pub term: u64,
    pub leader: Option<usize>,
    elect_at: Option<u64>,
    pub limits: Limits,
    pub next_proposal: u64,
    pub seed: u64,
    pub bugs: BugSet,
}

impl ModelCluster {
    pub fn new(seed: u64, bugs: BugSet) -> ModelCluster {
        ModelCluster {
            nodes: (0..NODES).map(|_| CoordinatorNode::new(bugs)).collect(),
            blocked_links: BTreeSet::new(),
            state: State::default(),
            log: Vec::new(),
            term: 0,
            leader: None,
            elect_at: Some(0),
            limits: Limits::default(),
            next_proposal: 0,
            seed,
            bugs,
        }
    }

    fn receives_from(&self, at: usize, from: usize) -> bool {
        at == from
            || (self.nodes[at].is_running()
                && self.nodes[from].is_running()
                && !self.blocked_links.contains(&(from, at)))
    }

    fn is_majority(&self, predicate: impl Fn(usize) -> bool) -> bool {
        let members = || (0..self.nodes.len()).filter(|at| self.nodes[*at].member);
        members().filter(|at| predicate(*at)).count() * 2 > members().count()
    }

    /// Returns true if the node can both send to and receive from a majority.
    pub fn can_lead(&self, at: usize) -> bool {
        let node = &self.nodes[at];
        let is_connected = |other| self.receives_from(other, at) && self.receives_from(at, other);
        node.is_running() && node.member && self.is_majority(is_connected)
    }

    /// Returns true if a majority receives the leader's messages, whether or not their replies
    /// arrive.
    fn is_followed(&self, at: usize) -> bool {
        let node = &self.nodes[at];
        node.is_running() && node.member && self.is_majority(|other| self.receives_from(other, at))
    }

    /// Blocks the links between `node` and all other nodes. `hears` keeps incoming links open, and
    /// `speaks` keeps outgoing ones open.
    pub fn isolate(&mut self, node: usize, hears: bool, speaks: bool) {
        for other in (0..self.nodes.len()).filter(|other| *other != node) {
            if !hears {
                self.blocked_links.insert((other, node));
            }
            if !speaks {
                self.blocked_links.insert((node, other));
            }
        }
    }

    /// Adds a voting coordinator, unless the cluster has reached its maximum size.
    pub fn join(&mut self) -> Option<usize> {
        if self.nodes.len() >= NODES_MAX {
            return None;
        }
        self.nodes.push(CoordinatorNode::new(self.bugs));
        Some(self.nodes.len() - 1)
    }

    /// Appends an entry, applies it on all nodes at once and returns any invariant violations.
    /// Follower lag is not externally observable.
    pub fn append(&mut self, entry: Entry) -> Vec<String> {
        let (before, at) = (self.state.clone(), entry.at);
        self.state.apply_entry(entry);
        self.log.push(self.state.change_since(&before));
        if self.bugs.has(Bug::UnloggedChange) {
            let (at, commands) = (Millis(at.0 + 1), Vec::new());
            self.state.apply_entry(Entry { at, commands });
        }
        let broken = self.state.check();
        broken
            .iter()
            .map(|broken| format!("state: {broken}"))
            .collect()
    }

    /// Deposes a leader that has lost its majority and elects another after the election timeout.
    /// The random value `chance` selects the candidate and whether the old leader's last proposal
    /// reached a majority.
    pub fn raft_tick(&mut self, now: u64, chance: u64) -> Vec<String> {
        self.step_down_deposed(now);
        if let Some(leader) = self.leader
            && !self.is_followed(leader)
        {
            let stale = Box::new(self.state.clone());
            let node = &mut self.nodes[leader];
            node.stale_state = Some(stale);
            node.deposed_at = now;
            self.leader = None;
            self.elect_at = Some(now + 1_500 + chance % 2_100);
        }
        if self.leader.is_some() || self.elect_at.is_some_and(|at| at > now) {
            return Vec::new();
        }
        let able: Vec<usize> = (0..self.nodes.len())
            .filter(|at| self.can_lead(*at))
            .collect();
        if able.is_empty() {
            return Vec::new();
        }
        let elected = able[(chance / 7) as usize % able.len()];
        let mut broken = Vec::new();
        // The last proposal of a previous leader may have reached a majority before that leader was
        // deposed.
        for at in 0..self.nodes.len() {
            if let Some(proposal) = self.nodes[at].proposing.take()
                && (chance >> at) & 1 == 1
            {
                let entry = Entry {
                    at: self.nodes[at].clock(now),
                    commands: proposal.commands,
                };
                broken.extend(self.append(entry));
            }
        }
        self.term += 1;
        let base = self.nodes[elected].wall_clock(now).max(self.state.now().0);
        let node = &mut self.nodes[elected];
        node.step_down();
        node.term_clock = (base, now);
        node.leading = Some(self.term);
        self.leader = Some(elected);
        self.elect_at = None;
        broken
    }

    /// Makes deposed leaders step down when they learn of the newer term or time out.
    fn step_down_deposed(&mut self, now: u64) {
        for at in 0..self.nodes.len() {
            let node = &self.nodes[at];
            if node.leading.is_none() || self.leader == Some(at) || !node.is_running() {
                continue;
            }
            let sees_leader = self
                .leader
                .is_some_and(|leader| self.receives_from(at, leader));
            if (sees_leader && now >= node.deposed_at + 1_000)
                || now >= node.deposed_at + STEP_DOWN_MS
            {
                self.nodes[at].step_down();
            }
        }
    }
}
