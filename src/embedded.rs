//! Coordinator and workers inside this process, for `sterna clone`: the same ones as in a cluster,
//! over the loopback. One coordinator needs nobody to elect it and finds its log where it left it.

use std::ffi::OsStr;
use std::path::Path;
use std::time::Duration;

use clap::Command;
use clap::builder::{BoolishValueParser, TypedValueParser};
use common::code::{Code, Failure};
use common::limits::Limits;
use coordinator::{Coordinator, CoordinatorConfig};
use futures::future::join_all;
use tokio::time::timeout;
use worker::secret::Secrets;
use worker::{Asks, WorkerConfig, WorkerHandle};

use crate::error::Result;

const NO_GOVERNOR: &str = "STERNA_NO_GOVERNOR";
const HEALTH_POLL: Duration = Duration::from_millis(200);
/// To elect itself takes some milliseconds and some writes to the disk.
const ELECTION: Duration = Duration::from_secs(5);

/// One coordinator and its workers.
pub struct Embedded {
    coordinator: Coordinator,
    workers: Vec<WorkerHandle>,
}

impl Embedded {
    /// `data` is locked by this process from here on.
    pub async fn start(
        data: &Path,
        workers: u32,
        slots: u32,
        secrets: Secrets,
    ) -> Result<Embedded> {
        let said = std::env::var_os(NO_GOVERNOR);
        let no_governor = said.map_or(Ok(false), |said| says_yes(&said))?;
        let config = CoordinatorConfig {
            name: "local".to_owned(),
            data_dir: data.to_owned(),
            listen: "127.0.0.1:0".to_owned(),
            advertise: None,
            http: None,
            join: Vec::new(),
            bootstrap_expect: 1,
            limits: Limits::default(),
            owner_only: true,
            snapshot_every: 5_000,
        };
        let coordinator = { coordinator::start(config).await }.map_err(|e| e.failure())?;
        // Who asks before it leads is told so, and asks again only after a while.
        let mut role = coordinator.role();
        let leads = async { role.wait_for(|role| role.leading).await.is_ok() };
        tokio::select! {
            _ = timeout(ELECTION, leads) => {}
            // As whoever watches it finds, too.
            _ = failed(&coordinator) => {}
        }
        let mut embedded = Embedded {
            coordinator,
            workers: Vec::new(),
        };
        for number in 1..=workers {
            let config = WorkerConfig {
                secrets: secrets.clone(),
                asks: Asks {
                    reads: !no_governor,
                    // Whoever may change the job runs as the same user.
                    commands: true,
                },
                ..WorkerConfig::new(format!("local-{number}"), embedded.addresses(), slots)
            };
            match worker::start(config).await {
                Ok(worker) => embedded.workers.push(worker),
                Err(error) => {
                    embedded.stop().await;
                    return Err(Failure::new(Code::Usage, error.to_string()));
                }
            }
        }
        Ok(embedded)
    }

    pub fn addresses(&self) -> Vec<String> {
        vec![self.coordinator.grpc_address().to_string()]
    }

    /// Returns once the job of that name has ended.
    pub async fn ended(&self, job: &str) {
        self.coordinator.ended(job).await;
    }

    /// Returns once the state directory failed: nothing goes on without it.
    pub async fn failed(&self) -> Failure {
        failed(&self.coordinator).await
    }

    /// Work in flight is rolled back and given back, then the log is closed.
    pub async fn stop(self) {
        join_all(self.workers.iter().map(WorkerHandle::stop)).await;
        self.coordinator.shutdown().await;
    }
}

/// What the variable of `sterna worker --no-governor` says, read as it is there.
fn says_yes(said: &OsStr) -> Result<bool> {
    let read = BoolishValueParser::new().parse_ref(&Command::new("worker"), None, said);
    read.map_err(|_| {
        let what = format!("{NO_GOVERNOR} is set to {}, which is not a Boolean value", said.display());
        Failure::new(Code::Usage, what).fix(format!(
            "set {NO_GOVERNOR}=true to disable automatic throttling; set it to false or unset \
             it to keep automatic throttling"
        ))
    })
}

/// Watches a coordinator's state directory.
pub async fn failed(coordinator: &Coordinator) -> Failure {
    loop {
        if let Some(failure) = coordinator.failure() {
            return failure;
        }
        tokio::time::sleep(HEALTH_POLL).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_misspelt_variable_is_no_answer() {
        for (said, yes) in [("true", Some(true)), ("Off", Some(false)), ("ture", None)] {
            assert_eq!(says_yes(OsStr::new(said)).ok(), yes, "{said}");
        }
    }
}
