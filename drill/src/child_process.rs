//! A coordinator or worker that runs as a child process.
//!
//! A child never outlives this process: it is killed when dropped, and exits when its stdin closes.
//! If this process is killed while a child is frozen, the kernel sends SIGHUP and SIGCONT to the
//! child's orphaned process group.

use std::ffi::OsStr;
use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use cli::{Result, io_failure};
use common::base::error_code::{Code, Failure};
use common::base::fault_injection::HOLD_DIR_VARIABLE;
use rustix::process::{Pid, Signal, kill_process};
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::process::{Child, ChildStdout, Command};
use tokio::time::timeout;

const START_DEADLINE: Duration = Duration::from_secs(60);
/// The only `STERNA_` variable that children inherit. The others configure the user's real cluster.
const INHERITED_VARIABLE: &str = "STERNA_NO_GOVERNOR";

pub struct ChildProcess {
    pub name: String,
    child: Child,
    /// Kept open, because writing to a closed pipe would terminate the child.
    stdout: BufReader<ChildStdout>,
    log: PathBuf,
}

impl ChildProcess {
    /// Returns the command that runs `sterna ROLE --name NAME`.
    pub fn command(role: &str, name: &str) -> Result<Command> {
        ChildProcess::sterna(&[role, "--name", name, "--exit-with-stdin"])
    }

    /// Returns the command that runs `sterna ARGS` without the user's settings.
    pub fn sterna(args: &[&str]) -> Result<Command> {
        let program = std::env::current_exe();
        let program = program.map_err(|error| io_failure(Code::Internal, "sterna", &error))?;
        let mut command = Command::new(program);
        command.args(args);
        let is_setting = |key: &OsStr| key.as_encoded_bytes().starts_with(b"STERNA_");
        for (key, _) in std::env::vars_os() {
            if is_setting(&key) && key != INHERITED_VARIABLE {
                command.env_remove(key);
            }
        }
        Ok(command)
    }

    /// Starts `command` and appends its log to `NAME.log` in `dir`, which also has its hold files.
    pub fn spawn(name: &str, command: &mut Command, dir: &Path) -> Result<ChildProcess> {
        let failed = |error| io_failure(Code::Internal, name, &error);
        let log = dir.join(format!("{name}.log"));
        let stderr = File::options().create(true).append(true).open(&log);
        let mut child = command
            .env(HOLD_DIR_VARIABLE, dir)
            .env("NO_PROXY", "127.0.0.1")
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(stderr.map_err(failed)?)
            // In a separate process group, the child does not receive the user's Ctrl-C.
            .process_group(0)
            .kill_on_drop(true)
            .spawn()
            .map_err(failed)?;
        let no_pipe = || Failure::new(Code::Internal, "the child process has no stdout pipe");
        Ok(ChildProcess {
            name: name.to_owned(),
            stdout: BufReader::new(child.stdout.take().ok_or_else(no_pipe)?),
            child,
            log,
        })
    }

    /// Waits for the line that the child prints once it has started.
    pub async fn read_startup_line(&mut self) -> Result<String> {
        let mut line = String::new();
        if let Ok(Ok(1..)) = timeout(START_DEADLINE, self.stdout.read_line(&mut line)).await {
            return Ok(line);
        }
        let (name, log) = (&self.name, self.read_log());
        let what = format!("process {name} did not start:\n{}", log.trim_end());
        Err(Failure::new(Code::Internal, what))
    }

    pub fn id(&self) -> Option<u32> {
        self.child.id()
    }

    pub fn read_log(&self) -> String {
        String::from_utf8_lossy(&std::fs::read(&self.log).unwrap_or_default()).into_owned()
    }

    /// Sends a signal, unless the child has exited.
    pub fn signal(&self, signal: Signal) {
        let pid = self.child.id().and_then(|id| Pid::from_raw(id as i32));
        if let Some(Err(error)) = pid.map(|pid| kill_process(pid, signal)) {
            tracing::warn!(%error, process = self.name, "could not signal a child process");
        }
    }

    pub fn is_running(&mut self) -> bool {
        matches!(self.child.try_wait(), Ok(None))
    }

    /// Waits up to `grace` for the child to exit, then kills it with SIGKILL and waits for that.
    pub async fn kill_after(mut self, grace: Duration) {
        // `wait` would close stdin, which asks the child to exit.
        let _stdin = self.child.stdin.take();
        if timeout(grace, self.child.wait()).await.is_err()
            && let Err(error) = self.child.kill().await
        {
            tracing::warn!(%error, process = self.name, "could not kill a child process");
        }
    }
}
