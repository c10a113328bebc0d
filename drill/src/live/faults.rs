//! Injects the faults of a live drill into a process that provably waits at the intended point: it
//! writes its process id to the point's hold file, and continues only when that file is removed.
//!
//! Nothing here waits for a proposal of the leader, which may already be held at the next step.

use std::path::PathBuf;
use std::time::Duration;

use cli::{Result, io_failure};
use common::base::error_code::{Code, Failure};
use common::base::limits::Limits;
use common::cutover::Side;
use rustix::process::Signal;
use tokio::time::{Instant, sleep};

use crate::databases::DatabaseRelays;
use crate::local_cluster::{LocalCluster, WORKERS};
use crate::relay::LinkState;
use crate::scenario::Action;

const TAKEOVER_TIME: Duration = Duration::from_secs(2);

/// Holds every process that reaches a point, until it is dropped.
pub struct Hold {
    pub point: String,
    file: PathBuf,
}

impl Drop for Hold {
    fn drop(&mut self) {
        if let Err(error) = std::fs::remove_file(&self.file) {
            tracing::warn!(%error, point = self.point, "cannot release a fault point");
        }
    }
}

pub struct LiveInjector<'a> {
    pub cluster: &'a mut LocalCluster,
    pub relays: DatabaseRelays,
    /// The frozen workers, each with the time at which it continues.
    pub frozen: Vec<(String, Instant)>,
}

impl LiveInjector<'_> {
    pub fn hold(&self, point: &str) -> Result<Hold> {
        let file = self.cluster.dir.join(point);
        std::fs::write(&file, "").map_err(|e| io_failure(Code::Internal, file.display(), &e))?;
        let point = point.to_owned();
        Ok(Hold { point, file })
    }

    /// Returns the name of the process that most recently waited at `hold`.
    pub fn held_process(&self, hold: &Hold) -> Option<String> {
        let ids = std::fs::read_to_string(&hold.file).ok()?;
        self.cluster
            .process_name(ids.lines().next_back()?.parse().ok()?)
    }

    /// Injects a fault while `held` waits at `hold`, and restarts the processes that it kills. Returns
    /// a description.
    pub async fn inject(&mut self, action: Action, hold: Hold, held: &str) -> Result<String> {
        let is_worker = WORKERS.contains(&held);
        let leader = if is_worker {
            self.cluster.wait_for_leader().await?
        } else {
            held.to_owned()
        };
        let (workers, victims) = match action {
            Action::FreezeWorker => {
                self.cluster.signal_worker(held, Signal::STOP);
                self.frozen
                    .push((held.to_owned(), Instant::now() + TAKEOVER_TIME));
                return Ok(format!("kill -STOP {held}"));
            }
            Action::CutConnections => return self.cut_connections(&leader, hold).await,
            Action::KillLeader => (Vec::new(), format!("{leader}, the leader")),
            Action::KillAll => (WORKERS.to_vec(), "all coordinators and workers".to_owned()),
            _ if is_worker => (vec![held], held.to_owned()),
            _ => (WORKERS.to_vec(), "all workers".to_owned()),
        };
        let is_victim = |name: &str| match action {
            Action::KillAll => true,
            Action::KillLeader => name == leader,
            _ => workers.contains(&name),
        };
        self.cluster.kill(is_victim).await?;
        drop(hold);
        if action == Action::KillLeader {
            // Restarted at once, the coordinator could resume its term without an election.
            self.cluster.wait_for_leader().await?;
        }
        self.cluster.start_coordinators().await?;
        self.cluster.spawn_workers(&workers, "")?;
        Ok(format!("kill -9 {victims}"))
    }

    async fn cut_connections(&self, leader: &str, hold: Hold) -> Result<String> {
        self.cluster.set_links(leader, &self.relays, LinkState::Cut);
        drop(hold);
        // Long enough for the leases to expire.
        sleep(Duration::from_millis(Limits::default().lease_ms * 3 / 2)).await;
        self.cluster
            .set_links(leader, &self.relays, LinkState::Open);
        let relays = self.cluster.relays.iter().chain(&self.relays);
        let cut = relays.filter(|(_, relay)| relay.take_disturbances() > 0);
        let peers = Vec::from_iter(cut.map(|(name, _)| *name));
        if peers.is_empty() {
            return Err(Failure::new(Code::Internal, "the fault hit no connection"));
        }
        Ok(format!("cut the connections to: {}", peers.join(", ")))
    }

    /// Sets the state of the workers' connections through the relay of a side.
    pub fn set_link(&self, side: Side, state: LinkState) -> Result<()> {
        let name = side.to_string();
        let Some((_, relay)) = self.relays.iter().find(|(role, _)| *role == name) else {
            let what = format!(
                "this scenario needs a {side} that accepts TCP connections through a relay"
            );
            return Err(Failure::new(Code::Usage, what));
        };
        relay.set_state(state);
        Ok(())
    }

    /// Lets a frozen worker continue once the leader has declared it lost, and its successor has had time
    /// to do the work.
    pub async fn thaw_workers(&mut self) {
        for (name, until) in &mut self.frozen {
            let listed = self.cluster.list_workers().await;
            if !listed.is_ok_and(|workers| workers.iter().all(|worker| worker.name != *name)) {
                *until = Instant::now() + TAKEOVER_TIME;
            }
        }
        for (worker, _) in self
            .frozen
            .extract_if(.., |(_, until)| *until <= Instant::now())
        {
            self.cluster.signal_worker(&worker, Signal::CONT);
        }
    }
}
