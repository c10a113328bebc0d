//! Model of the coordinator cluster: one agreed Raft log, changing membership, leaders that are
//! unaware of being deposed, and proposals with unknown outcome. The real Raft implementation is
//! tested separately.

use std::collections::{BTreeMap, BTreeSet};

use common::detect::FailureDetector;
use common::directive::Report;
use common::epoch::Lease;
use common::id::{Millis, WorkerId};
use common::limits::Limits;
use common::state::{Command, Entry, State};
use common::view::ClusterView;

use crate::plant::{Bug, Bugs};

/// Initial number of coordinators.
pub const NODES: usize = 3;
const NODES_MAX: usize = 6;
/// Time after which a deposed leader steps down even if it has not learned of the new term.
const DEPOSED_MS: u64 = 6_000;

/// Identifies a worker's report stream by process index and incarnation.
pub type Stream = (usize, u64);

pub struct Session {
    pub worker: Option<WorkerId>,
    pub sent: Option<(u64, Vec<(Lease, bool)>)>,
    /// Sequence number of the newest accepted report.
    pub heard: u64,
}

pub struct Proposal {
    pub id: u64,
    pub commands: Vec<Command>,
}

/// A modeled coordinator.
pub struct Node {
    pub up: bool,
    pub paused: bool,
    /// Whether the node is a voting member.
    pub member: bool,
    /// Whether the node is permanently down.
    pub gone: bool,
    pub disk_ms: u64,
    pub full: bool,
    /// Offset of the node's wall clock from simulated time.
    pub offset_ms: i64,
    bugs: Bugs,
    /// The leader clock's value at the start of the term, and the simulated time of that start.
    term_clock: (u64, u64),
    /// The term in which the node considers itself the leader.
    pub leading: Option<u64>,
    pub proposing: Option<Proposal>,
    /// The node's copy of the state at the time it was deposed.
    pub stale: Option<Box<State>>,
    pub deposed_at: u64,
    pub view: ClusterView,
    pub detector: FailureDetector,
    pub unread: BTreeMap<Stream, Report>,
    pub sessions: BTreeMap<Stream, Session>,
}

impl Node {
    fn new(bugs: Bugs) -> Node {
        Node {
            up: true,
            paused: false,
            member: true,
            gone: false,
            disk_ms: 4,
            full: false,
            offset_ms: 0,
            bugs,
            term_clock: (0, 0),
            leading: None,
            proposing: None,
            stale: None,
            deposed_at: 0,
            view: ClusterView::default(),
            detector: FailureDetector::default(),
            unread: BTreeMap::new(),
            sessions: BTreeMap::new(),
        }
    }

    pub fn runs(&self) -> bool {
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
    pub fn forget_term(&mut self) {
        self.leading = None;
        self.proposing = None;
        self.stale = None;
        self.view = ClusterView::default();
        self.detector = FailureDetector::default();
        self.unread.clear();
        self.sessions.clear();
    }

    pub fn hear(&mut self, from: usize, report: Report) {
        if self.leading.is_none() {
            return;
        }
        let stream = (from, report.hello.incarnation);
        let session = self.sessions.entry(stream).or_insert(Session {
            worker: None,
            sent: None,
            heard: 0,
        });
        if report.seq > session.heard {
            session.heard = report.seq;
            self.unread.insert(stream, report);
        }
    }

    pub fn gone(&mut self, from: Stream, now: u64) {
        let clock = self.clock(now);
        self.unread.remove(&from);
        if let Some(Session {
            worker: Some(worker),
            ..
        }) = self.sessions.remove(&from)
        {
            self.detector.disconnected(worker, clock);
        }
    }
}

pub struct Cluster {
    pub nodes: Vec<Node>,
    /// Links as (sender, receiver) on which all messages are lost.
    pub cuts: BTreeSet<(usize, usize)>,
    /// The state that results from applying the Raft log.
    pub state: State,
    pub log: Vec<Entry>,
    pub term: u64,
    pub leader: Option<usize>,
    elect_at: Option<u64>,
    pub limits: Limits,
    pub next_proposal: u64,
    pub seed: u64,
    pub bugs: Bugs,
}

impl Cluster {
    pub fn new(seed: u64, bugs: Bugs) -> Cluster {
        Cluster {
            nodes: (0..NODES).map(|_| Node::new(bugs)).collect(),
            cuts: BTreeSet::new(),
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

    fn hears(&self, at: usize, from: usize) -> bool {
        at == from
            || (self.nodes[at].runs()
                && self.nodes[from].runs()
                && !self.cuts.contains(&(from, at)))
    }

    fn is_majority(&self, of: impl Fn(usize) -> bool) -> bool {
        let members = || (0..self.nodes.len()).filter(|at| self.nodes[*at].member);
        members().filter(|at| of(*at)).count() * 2 > members().count()
    }

    /// Returns true if the node can both send to and receive from a majority.
    pub fn can_lead(&self, at: usize) -> bool {
        let node = &self.nodes[at];
        let both_ways = |other| self.hears(other, at) && self.hears(at, other);
        node.runs() && node.member && self.is_majority(both_ways)
    }

    /// Returns true if a majority receives the leader's messages, whether or not their replies
    /// arrive.
    fn is_followed(&self, at: usize) -> bool {
        let node = &self.nodes[at];
        node.runs() && node.member && self.is_majority(|other| self.hears(other, at))
    }

    /// Blocks the links between `node` and all other nodes. `hears` keeps incoming links open, and
    /// `speaks` keeps outgoing ones open.
    pub fn isolate(&mut self, node: usize, hears: bool, speaks: bool) {
        for other in (0..self.nodes.len()).filter(|other| *other != node) {
            if !hears {
                self.cuts.insert((other, node));
            }
            if !speaks {
                self.cuts.insert((node, other));
            }
        }
    }

    /// Adds a voting coordinator, unless the cluster has reached its maximum size.
    pub fn join(&mut self) -> Option<usize> {
        if self.nodes.len() >= NODES_MAX {
            return None;
        }
        self.nodes.push(Node::new(self.bugs));
        Some(self.nodes.len() - 1)
    }

    /// Appends an entry, applies it on all nodes at once and returns any invariant violations.
    /// Follower lag is not externally observable.
    pub fn append(&mut self, mut entry: Entry) -> Vec<String> {
        self.log.push(entry.clone());
        if self.bugs.has(Bug::ClockInApply) {
            entry.at.0 += 1;
        }
        self.state.apply_entry(entry);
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
        self.forget_deposed(now);
        if let Some(leader) = self.leader
            && !self.is_followed(leader)
        {
            let stale = Box::new(self.state.clone());
            let node = &mut self.nodes[leader];
            node.stale = Some(stale);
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
        node.forget_term();
        node.term_clock = (base, now);
        node.leading = Some(self.term);
        self.leader = Some(elected);
        self.elect_at = None;
        broken
    }

    /// Makes deposed leaders step down when they learn of the newer term or time out.
    fn forget_deposed(&mut self, now: u64) {
        for at in 0..self.nodes.len() {
            let node = &self.nodes[at];
            if node.leading.is_none() || self.leader == Some(at) || !node.runs() {
                continue;
            }
            let told = self.leader.is_some_and(|leader| self.hears(at, leader));
            if (told && now >= node.deposed_at + 1_000) || now >= node.deposed_at + DEPOSED_MS {
                self.nodes[at].forget_term();
            }
        }
    }
}
