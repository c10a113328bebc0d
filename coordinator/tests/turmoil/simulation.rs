//! The driver of one simulation run. It creates the cluster and clients, advances simulated time,
//! injects faults and restarts crashed members.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use common::base::fault_injection::Fault;
use coordinator::raft::{Peer, ProposeError};
use futures::FutureExt;
use turmoil::{Builder, Sim};

use crate::client::{self, ClientHistory};
use crate::raft_invariants::{self, SafetyChecker};
use crate::raft_member::{self, MemberFault, PORT, RaftMember, SharedState, lock};
use crate::rng::Rng;

const TICK: Duration = Duration::from_millis(2);
const CLIENTS: u64 = 4;
/// Time allowed for recovery after faults stop. It covers leader leases, elections, keepalive
/// timeouts and a snapshot transfer.
const RECOVERY_DEADLINE: Duration = Duration::from_secs(40);

pub struct RaftSimulation {
    sim: Sim<'static>,
    pub world: Arc<SharedState>,
    pub history: Arc<ClientHistory>,
    pub rng: Rng,
    checker: SafetyChecker,
    /// Names of all coordinator hosts.
    pub hosts: Vec<String>,
    /// Crashed hosts and their restart times. `None` means that no restart is scheduled.
    down: BTreeMap<String, Option<Duration>>,
    steps: u64,
    pub restarts: u64,
    _dir: tempfile::TempDir,
}

pub fn host_name(no: usize) -> String {
    format!("c{no}")
}

impl RaftSimulation {
    pub fn new(seed: u64) -> RaftSimulation {
        let dir = tempfile::tempdir().expect("a directory");
        let mut rng = Rng(seed);
        let founders: Vec<String> = (1..=3).map(host_name).collect();
        let sim = Builder::new()
            .rng_seed(rng.next())
            .simulation_duration(Duration::from_secs(3_600))
            .tick_duration(TICK)
            .min_message_latency(Duration::from_millis(1))
            .max_message_latency(Duration::from_millis(20))
            .tcp_capacity(1 << 16)
            .build();
        let world = Arc::new(SharedState {
            dir: dir.path().to_owned(),
            initial_members: founders.clone(),
            disks: Default::default(),
            running: Default::default(),
            armed_faults: Default::default(),
            pending_crashes: Default::default(),
            points_reached: Default::default(),
            faults_injected: Default::default(),
            violations: Default::default(),
        });
        let mut run = RaftSimulation {
            sim,
            world,
            history: Arc::default(),
            rng,
            checker: SafetyChecker::default(),
            hosts: Vec::new(),
            down: BTreeMap::new(),
            steps: 0,
            restarts: 0,
            _dir: dir,
        };
        for founder in founders {
            run.add_host(&founder);
        }
        for no in 0..CLIENTS {
            let (world, history) = (run.world.clone(), run.history.clone());
            let rng = Rng(run.rng.next());
            run.sim.client(format!("client{no}"), async move {
                client::run(world, history, rng).await;
                Ok(())
            });
        }
        run
    }

    pub fn add_host(&mut self, name: &str) {
        let (world, own) = (self.world.clone(), name.to_owned());
        self.sim
            .host(name, move || raft_member::run(world.clone(), own.clone()));
        self.hosts.push(name.to_owned());
    }

    pub fn now(&self) -> Duration {
        self.sim.elapsed()
    }

    /// Advances simulated time. Returns true if all clients have finished.
    pub fn advance(&mut self, time: Duration) -> bool {
        let until = self.now() + time;
        let mut ended = false;
        while self.now() < until {
            ended = self
                .sim
                .step()
                .expect("hosts fail only when a fault is injected");
            self.steps += 1;
            if self.steps.is_multiple_of(5) {
                self.checker.check_progress(&self.world);
                self.supervise();
            }
            if self.steps.is_multiple_of(100) {
                self.checker.check_digests(&self.world);
            }
        }
        ended
    }

    /// Advances simulated time until the condition holds. Returns false on timeout.
    pub fn advance_until(
        &mut self,
        deadline: Duration,
        mut is_done: impl FnMut(&mut RaftSimulation) -> bool,
    ) -> bool {
        let until = self.now() + deadline;
        while self.now() < until {
            if is_done(self) {
                return true;
            }
            self.advance(Duration::from_millis(20));
        }
        is_done(self)
    }

    /// Crashes members that have failed or reached a crash point, and restarts members that are
    /// due.
    fn supervise(&mut self) {
        let pending = std::mem::take(&mut *lock(&self.world.pending_crashes));
        let failed = self.world.members().into_iter();
        let failed = failed.filter(|(_, member)| member.consensus.check_running().is_err());
        let ended: Vec<String> = pending
            .into_iter()
            .chain(failed.map(|(name, _)| name))
            .collect();
        for name in ended {
            self.crash(&name);
            let again = self.now() + self.rng.ms(100, 1_500);
            self.down.insert(name, Some(again));
        }
        let now = self.now();
        let due = self.down.iter();
        let due = due.filter(|(_, at)| at.is_some_and(|at| at <= now));
        let due: Vec<String> = due.map(|(name, _)| name.clone()).collect();
        for name in due {
            self.restart(&name);
        }
    }

    /// Crashes a host as in a power failure, so that unsynced writes may be lost.
    pub fn crash(&mut self, name: &str) {
        if self.down.contains_key(name) {
            return;
        }
        let dir = self.world.dir(name);
        self.world.disks.crash(&dir, &mut self.rng);
        let crashed = lock(&self.world.running).remove(name);
        self.sim.crash(name);
        drop(crashed);
        self.checker.reset_member(name);
        lock(&self.world.armed_faults).retain(|(member, _, _)| member != name);
        self.down.insert(name.to_owned(), None);
    }

    pub fn restart(&mut self, name: &str) {
        if self.down.remove(name).is_some() {
            self.restarts += 1;
            self.sim.bounce(name);
        }
    }

    pub fn restart_later(&mut self, name: &str, from_ms: u64, until_ms: u64) {
        let at = self.now() + self.rng.ms(from_ms, until_ms);
        if let Some(due) = self.down.get_mut(name) {
            *due = Some(at);
        }
    }

    /// Replaces the disk of a crashed member with an empty one.
    pub fn wipe(&mut self, name: &str) {
        assert!(self.down.contains_key(name), "{name} runs");
        self.world.disks.wipe(&self.world.dir(name));
    }

    pub fn arm_fault(&self, name: &str, fault: Fault, trap: MemberFault) {
        lock(&self.world.armed_faults).push((name.to_owned(), fault, trap));
    }

    pub fn others(&self, name: &str) -> Vec<String> {
        let all = self.hosts.iter();
        all.filter(|host| *host != name).cloned().collect()
    }

    /// Blocks all traffic to and from a host.
    pub fn isolate(&mut self, name: &str) {
        for other in self.others(name) {
            self.sim.partition(name, other.as_str());
        }
    }

    /// Blocks all traffic from a host.
    pub fn block_outgoing(&mut self, name: &str) {
        for other in self.others(name) {
            self.sim.partition_oneway(name, other.as_str());
        }
    }

    /// Blocks all traffic to a host.
    pub fn block_incoming(&mut self, name: &str) {
        for other in self.others(name) {
            self.sim.partition_oneway(other.as_str(), name);
        }
    }

    /// Buffers the messages of a host until they are released.
    pub fn hold(&mut self, name: &str) {
        for other in self.others(name) {
            self.sim.hold(name, other.as_str());
        }
    }

    pub fn release(&mut self, name: &str) {
        for other in self.others(name) {
            self.sim.release(name, other.as_str());
        }
    }

    pub fn repair_network(&mut self) {
        for host in self.hosts.clone() {
            for other in self.others(&host) {
                self.sim.repair(host.as_str(), other.as_str());
            }
        }
    }

    /// Returns the leader's name, or a random host if no leader is elected within eight seconds.
    pub fn leader(&mut self) -> String {
        self.advance_until(Duration::from_secs(8), |run| {
            run.world.current_leader().is_some()
        });
        match self.world.current_leader() {
            Some((name, _)) => name,
            None => self.random_host(),
        }
    }

    pub fn random_host(&mut self) -> String {
        let hosts = self.hosts.clone();
        self.rng.pick(&hosts).cloned().expect("there are hosts")
    }

    pub fn follower(&mut self) -> String {
        let leader = self.leader();
        let others = self.others(&leader);
        self.rng
            .pick(&others)
            .cloned()
            .expect("the cluster has more than one host")
    }

    /// Requests a membership change from the leader, with retries. Returns false on timeout.
    pub fn change_membership(&mut self, add: Option<&str>, remove: Option<&str>) -> bool {
        let until = self.now() + Duration::from_secs(15);
        while self.now() < until {
            let leader = self.leader();
            let Some(member) = lock(&self.world.running).get(&leader).cloned() else {
                continue;
            };
            let peer = add.map(|name| Peer {
                name: name.to_owned(),
                address: format!("{name}:{PORT}"),
            });
            let (remove, consensus) = (remove.map(str::to_owned), member.consensus.clone());
            let mut request = member.handle.spawn(async move {
                match (peer, remove) {
                    (Some(peer), _) => Box::pin(consensus.add_peer(peer, false)).await,
                    (None, Some(name)) => match Box::pin(consensus.remove_peer(&name)).await {
                        // An earlier attempt may have succeeded without reporting it.
                        Err(refusal @ ProposeError::Refused(_)) => {
                            let peers = Box::pin(consensus.peers()).await;
                            let is_member = peers.iter().any(|peer| peer.name == name);
                            if is_member { Err(refusal) } else { Ok(()) }
                        }
                        other => other,
                    },
                    (None, None) => Ok(()),
                }
            });
            drop(member);
            let mut answer = None;
            self.advance_until(Duration::from_secs(15), |_| {
                answer = (&mut request).now_or_never();
                answer.is_some()
            });
            if matches!(answer, Some(Ok(Ok(())))) {
                return true;
            }
            self.advance(Duration::from_millis(100));
        }
        false
    }

    /// Returns the cluster's members according to the leader, or `None` if there is no leader or a
    /// member is down.
    fn cluster_members(&mut self) -> Option<Vec<(String, RaftMember)>> {
        let (_, leader) = self.world.current_leader()?;
        let consensus = leader.consensus.clone();
        let request = leader.handle.spawn(async move { consensus.peers().await });
        drop(leader);
        let mut request = Box::pin(request);
        let mut peers = None;
        self.advance_until(Duration::from_secs(3), |_| {
            peers = (&mut request).now_or_never();
            peers.is_some()
        });
        let peers = peers?.ok()?;
        let running = lock(&self.world.running);
        let members = peers.into_iter().map(|peer| {
            let member = running.get(&peer.name)?.clone();
            Some((peer.name, member))
        });
        members.collect()
    }

    /// Repairs the network, restarts all hosts and waits until every member has caught up. Required
    /// before wiping a disk, because only one of three disks may be lost at a time.
    pub fn wait_caught_up(&mut self) -> bool {
        self.repair_network();
        for name in self.down.keys().cloned().collect::<Vec<_>>() {
            self.restart(&name);
        }
        let leader = self.leader();
        let applied = |member: &RaftMember| *member.consensus.applied().borrow();
        let target = lock(&self.world.running).get(&leader).map_or(0, applied);
        self.advance_until(RECOVERY_DEADLINE, |run| {
            let members = run.cluster_members().unwrap_or_default();
            !members.is_empty() && members.iter().all(|(_, member)| applied(member) >= target)
        })
    }

    /// Clears all faults and checks that the cluster makes progress, converges and has lost no
    /// acknowledged entry.
    pub fn recover_and_check(&mut self) {
        lock(&self.world.armed_faults).clear();
        for host in self.hosts.clone() {
            self.release(&host);
        }
        self.repair_network();
        for name in self.down.keys().cloned().collect::<Vec<_>>() {
            self.restart(&name);
        }
        let acks = lock(&self.history.acks).len();
        let has_progress = |run: &mut RaftSimulation| lock(&run.history.acks).len() > acks + 5;
        if !self.advance_until(RECOVERY_DEADLINE, has_progress) {
            self.world.record_violation(
                "the cluster accepts no proposals after faults were cleared".to_owned(),
            );
        }
        self.history.stop.store(true, Ordering::Relaxed);
        if !self.advance_until(RECOVERY_DEADLINE, |run| run.advance(TICK)) {
            self.world
                .record_violation("a client did not finish".to_owned());
        }
        let mut members = Vec::new();
        let same = self.advance_until(RECOVERY_DEADLINE, |run| {
            members = run.cluster_members().unwrap_or_default();
            !members.is_empty() && raft_invariants::converged(&members, &run.history)
        });
        if !same {
            let names: Vec<&String> = members.iter().map(|(name, _)| name).collect();
            self.world
                .record_violation(format!("{names:?} did not converge"));
        }
        let acks = lock(&self.history.acks).clone();
        for (name, member) in &members {
            let wrong = member
                .consensus
                .with_state(|state| raft_invariants::check_acknowledged(name, state, &acks));
            lock(&self.world.violations).extend(wrong);
        }
    }

    pub fn terms_with_leader(&self) -> usize {
        self.checker.terms_with_leader()
    }
}
