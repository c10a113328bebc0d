//! Runs the demo's coordinators and workers as child processes on the loopback interface.
//!
//! The children exit when their stdin pipe closes, so they never outlive this process.

use std::fs::File;
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use common::base::error_code::{Code, Failure};
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::process::{Child, ChildStdout, Command};
use tokio::time::timeout;

use crate::output::error::{Result, io_failure};

const START_DEADLINE: Duration = Duration::from_secs(20);

/// A coordinator or worker process of the demo.
pub struct DemoProcess {
    pub name: String,
    child: Child,
    /// The child's stdout, kept open because writing to a closed pipe would terminate the child.
    _stdout: BufReader<ChildStdout>,
}

/// The demo's running coordinator and worker processes.
pub struct DemoCluster {
    pub coordinators: Vec<DemoProcess>,
    pub workers: Vec<DemoProcess>,
    /// Addresses of all coordinators, including killed ones.
    pub addresses: Vec<String>,
}

impl DemoCluster {
    /// Starts three coordinators and three workers, with their logs in `dir`.
    pub async fn start(dir: &Path) -> Result<DemoCluster> {
        let addresses = free_addresses(3)?;
        let mut cluster = DemoCluster {
            coordinators: Vec::new(),
            workers: Vec::new(),
            addresses: addresses.clone(),
        };
        let join = addresses.join(",");
        for (at, address) in addresses.iter().enumerate() {
            let name = format!("c{}", at + 1);
            let data = dir.join(&name);
            let data = data.display().to_string();
            // A short lease is sufficient on a single machine.
            let args = [
                "coordinator",
                "--name",
                &name,
                "--data-dir",
                &data,
                "--listen",
                address,
                "--join",
                &join,
                "--bootstrap-expect",
                "3",
                "--lease-ms",
                "1500",
                "--reconnect-ms",
                "500",
            ];
            cluster.coordinators.push(spawn(&name, &args, dir)?);
        }
        for number in 1..=3 {
            let name = format!("w{number}");
            let args = ["worker", "--name", &name, "--join", &join, "--slots", "2"];
            cluster.workers.push(spawn(&name, &args, dir)?);
        }
        for member in cluster.coordinators.iter_mut().chain(&mut cluster.workers) {
            member.wait_until_listening(dir).await?;
        }
        Ok(cluster)
    }

    /// Kills the named process with SIGKILL.
    pub async fn kill(&mut self, name: &str) -> Result<()> {
        for members in [&mut self.coordinators, &mut self.workers] {
            let Some(at) = members.iter().position(|member| member.name == name) else {
                continue;
            };
            let mut member = members.remove(at);
            return { member.child.kill().await }.map_err(|e| io_failure(Code::Internal, name, &e));
        }
        let what = format!("the demo has no process named {name}");
        Err(Failure::new(Code::Internal, what))
    }

    /// Kills all remaining processes and waits for them to exit.
    pub async fn kill_all(&mut self) {
        for member in self.workers.iter_mut().chain(&mut self.coordinators) {
            if let Err(error) = member.child.kill().await {
                tracing::warn!(%error, member = member.name, "could not kill a demo process");
            }
        }
    }
}

fn spawn(name: &str, args: &[&str], dir: &Path) -> Result<DemoProcess> {
    let failed = |error| io_failure(Code::Internal, name, &error);
    let program = std::env::current_exe().map_err(failed)?;
    let log = File::create(log_path(dir, name)).map_err(failed)?;
    let mut child = Command::new(program)
        .args(args)
        .arg("--exit-with-stdin")
        .env_remove("STERNA_NAME")
        .env_remove("STERNA_HTTP")
        .env_remove("STERNA_TLS_DIR")
        .env_remove("STERNA_POLICY")
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(log)
        // Use a separate process group, so that Ctrl-C reaches only the demo, which then kills its
        // children.
        .process_group(0)
        .kill_on_drop(true)
        .spawn()
        .map_err(failed)?;
    let stdout = child.stdout.take();
    let stdout = stdout
        .ok_or_else(|| Failure::new(Code::Internal, "the child process has no stdout pipe"))?;
    Ok(DemoProcess {
        name: name.to_owned(),
        child,
        _stdout: BufReader::new(stdout),
    })
}

impl DemoProcess {
    async fn wait_until_listening(&mut self, dir: &Path) -> Result<()> {
        let mut line = String::new();
        let read = timeout(START_DEADLINE, self._stdout.read_line(&mut line)).await;
        if matches!(read, Ok(Ok(1..))) {
            return Ok(());
        }
        let log = std::fs::read_to_string(log_path(dir, &self.name)).unwrap_or_default();
        let what = format!(
            "demo process {} did not start:\n{}",
            self.name,
            log.trim_end()
        );
        Err(Failure::new(Code::Internal, what))
    }
}

fn log_path(dir: &Path, name: &str) -> PathBuf {
    dir.join(format!("{name}.log"))
}

/// Returns `n` loopback addresses with currently free ports. All are bound at once, so that they
/// are distinct.
fn free_addresses(n: usize) -> Result<Vec<String>> {
    let failed = |error| io_failure(Code::Internal, "no free port on 127.0.0.1", &error);
    let listeners: std::io::Result<Vec<TcpListener>> =
        (0..n).map(|_| TcpListener::bind("127.0.0.1:0")).collect();
    let listeners = listeners.map_err(failed)?;
    let address = |listener: &TcpListener| listener.local_addr().map(|a| a.to_string());
    let addresses: std::io::Result<Vec<String>> = listeners.iter().map(address).collect();
    addresses.map_err(failed)
}
