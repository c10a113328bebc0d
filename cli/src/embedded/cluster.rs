//! Runs a coordinator and its workers inside this process, for commands such as `sterna clone`.
//!
//! They use the same code as a real cluster and communicate over loopback gRPC. The single
//! coordinator elects itself and resumes from its Raft log.

use std::ffi::OsStr;
use std::path::Path;
use std::time::Duration;

use clap::Command;
use clap::builder::{BoolishValueParser, TypedValueParser};
use common::base::error_code::{Code, Failure};
use common::base::limits::Limits;
use connector_base::shared::connection::secrets::Secrets;
use coordinator::{AccessConfig, Coordinator, CoordinatorConfig};
use futures::future::join_all;
use proto::tls::authority::new_token_secret;
use tokio::time::timeout;
use worker::{WorkerConfig, WorkerHandle, WorkerPermissions};

use crate::output::error::Result;

const NO_GOVERNOR: &str = "STERNA_NO_GOVERNOR";
const HEALTH_POLL: Duration = Duration::from_millis(200);
/// Maximum wait for the coordinator to elect itself, which normally takes a few milliseconds and
/// disk writes.
const ELECTION_DEADLINE: Duration = Duration::from_secs(5);

/// A coordinator and its workers running in this process.
pub struct EmbeddedCluster {
    coordinator: Coordinator,
    workers: Vec<WorkerHandle>,
    dashboard_token: Option<String>,
}

impl EmbeddedCluster {
    /// Starts the coordinator and the workers. This process locks the directory `data` until they
    /// stop. With `dashboard_port`, the dashboard is served on that port of the loopback interface.
    pub async fn start(
        data: &Path,
        workers: u32,
        slots: u32,
        secrets: Secrets,
        dashboard_port: Option<u16>,
    ) -> Result<EmbeddedCluster> {
        let value = std::env::var_os(NO_GOVERNOR);
        let no_governor = value.map_or(Ok(false), |value| parse_no_governor(&value))?;
        let config = CoordinatorConfig {
            name: "local".to_owned(),
            data_dir: data.to_owned(),
            listen: "127.0.0.1:0".to_owned(),
            advertise: None,
            http: dashboard_port.map(|port| format!("127.0.0.1:{port}")),
            join: Vec::new(),
            bootstrap_expect: 1,
            limits: Limits::default(),
            owner_only: true,
            snapshot_every: 5_000,
        };
        let dashboard_token = dashboard_port.map(|_| new_token_secret());
        let access = AccessConfig {
            dashboard_token: dashboard_token.clone(),
            ..AccessConfig::default()
        };
        let coordinator = { coordinator::start(config, access).await }.map_err(|e| e.failure())?;
        // Wait for the election first: a worker that connects earlier is rejected and retries only
        // after a delay.
        let mut role = coordinator.role();
        let leads = async { role.wait_for(|role| role.leading).await.is_ok() };
        tokio::select! {
            _ = timeout(ELECTION_DEADLINE, leads) => {}
            // The caller detects and reports the same failure.
            _ = wait_for_storage_failure(&coordinator) => {}
        }
        let mut embedded = EmbeddedCluster {
            coordinator,
            workers: Vec::new(),
            dashboard_token,
        };
        for number in 1..=workers {
            let config = WorkerConfig {
                secrets: secrets.clone(),
                asks: WorkerPermissions {
                    reads: !no_governor,
                    // This is safe because only the same operating system user can change the job.
                    commands: true,
                },
                ..WorkerConfig::new(format!("local-{number}"), embedded.addresses(), slots)
            };
            match worker::start(config, Default::default()).await {
                Ok(worker) => {
                    worker.share_plans(embedded.coordinator.plan_lookup());
                    worker.save_rows_in(data.with_file_name("saved-rows"));
                    embedded.workers.push(worker);
                }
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

    /// Returns the URL of a job's page. The token is in the fragment, which browsers do not send.
    pub fn dashboard_url(&self, job: &str) -> Option<String> {
        let (address, token) = (
            self.coordinator.http_address()?,
            self.dashboard_token.as_ref()?,
        );
        Some(format!("http://{address}/jobs/{job}#token={token}"))
    }

    /// Waits until the named job has ended.
    pub async fn wait_for_job_end(&self, job: &str) {
        self.coordinator.ended(job).await;
    }

    /// Waits until the coordinator's state directory fails, which stops the job, and returns the
    /// error.
    pub async fn wait_for_failure(&self) -> Failure {
        wait_for_storage_failure(&self.coordinator).await
    }

    /// Stops the workers, which roll back and release their running work, and then the coordinator.
    pub async fn stop(self) {
        join_all(self.workers.iter().map(WorkerHandle::stop)).await;
        self.coordinator.shutdown().await;
    }
}

/// Parses `STERNA_NO_GOVERNOR` as a Boolean, in the same way as `sterna worker` does.
fn parse_no_governor(value: &OsStr) -> Result<bool> {
    let read = BoolishValueParser::new().parse_ref(&Command::new("worker"), None, value);
    read.map_err(|_| {
        let what = format!(
            "{NO_GOVERNOR} is set to {}, which is not a Boolean value",
            value.display()
        );
        Failure::new(Code::Usage, what).fix(format!(
            "set {NO_GOVERNOR}=true to disable automatic throttling; set it to false or unset \
             it to keep automatic throttling"
        ))
    })
}

/// Polls a coordinator until its state directory fails, and returns the error.
pub async fn wait_for_storage_failure(coordinator: &Coordinator) -> Failure {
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
    fn misspelled_boolean_is_rejected() {
        for (value, expected) in [("true", Some(true)), ("Off", Some(false)), ("ture", None)] {
            assert_eq!(
                parse_no_governor(OsStr::new(value)).ok(),
                expected,
                "{value}"
            );
        }
    }
}
