//! Starts, monitors, signals and kills `sterna` processes. Output goes to files, so that a process
//! never blocks on a full pipe.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use tokio::process::{Child, Command};

use crate::accounts::{self, Profile};
use crate::wait::{MIN_TIMEOUT, secs, until};

/// Timeout for a command that exits by itself. It allows for a full copy while three other tests
/// run.
const COMMAND_DEADLINE: Duration = Duration::from_secs(900);

/// A builder for a `sterna` command.
pub struct Sterna {
    command: Command,
    args: Vec<String>,
    /// Overrides the account profile of the working directory.
    profile: Option<Profile>,
    name: String,
    dir: PathBuf,
}

/// The exit status and output of a finished command.
#[derive(Debug)]
pub struct CommandOutput {
    /// The exit status, or 128 + N if signal N terminated the process.
    pub code: i32,
    pub stdout: String,
    pub stderr: String,
}

/// A running `sterna` process, which is killed when dropped.
pub struct SternaProcess {
    pub name: String,
    child: Child,
    pub stdout: PathBuf,
    pub stderr: PathBuf,
}

impl Sterna {
    /// Builds a `sterna` command that runs in `dir` and writes its output there. Environment
    /// variables that could affect its behavior are removed.
    pub fn new(dir: &Path, args: &[&str]) -> Sterna {
        Sterna::other_binary(&binary(), dir, args)
    }

    /// Like [`Sterna::new`], for another program.
    pub fn other_binary(path: &str, dir: &Path, args: &[&str]) -> Sterna {
        Sterna::from_command(Command::new(path), dir, args)
    }

    /// Builds a `sterna` command that runs in a network namespace.
    pub fn in_netns(netns: &str, dir: &Path, args: &[&str]) -> Sterna {
        let mut command = Command::new("ip");
        command.args(["netns", "exec", netns, &binary()]);
        Sterna::from_command(command, dir, args)
    }

    /// Builds a command that runs a shell script in new mount, network and PID namespaces, with
    /// `$BINARY` set to `sterna`. All processes that the script starts end with it.
    pub fn unshared(dir: &Path, script: &str) -> Sterna {
        let mut command = Command::new("env");
        command.arg(format!("BINARY={}", binary()));
        command.args(["unshare", "--mount", "--net", "--pid", "--kill-child"]);
        command.args((!crate::servers::mariadb::is_root()).then_some("--map-root-user"));
        Sterna::from_command(command, dir, &["sh", "-euc", script])
    }

    /// Builds a command that runs a shell script with `sterna` on its `PATH`. URLs in the script
    /// keep their accounts.
    pub fn shell(dir: &Path, script: &str) -> Sterna {
        let bin = dir.join("bin");
        if !bin.exists() {
            std::fs::create_dir(&bin).expect("writable");
            std::os::unix::fs::symlink(binary(), bin.join("sterna")).expect("writable");
        }
        let path = std::env::var("PATH").unwrap_or_default();
        let mut command = Command::new("sh");
        command.env("PATH", format!("{}:{path}", bin.display()));
        command.args(["-euc", script]);
        Sterna::from_command(command, dir, &[])
    }

    fn from_command(mut command: Command, dir: &Path, args: &[&str]) -> Sterna {
        static COUNT: AtomicU32 = AtomicU32::new(0);
        let verb = args.first().copied().unwrap_or("sterna");
        let name = format!("{verb}-{}", COUNT.fetch_add(1, Ordering::Relaxed));
        for (key, _) in std::env::vars() {
            let clouds = ["AWS_", "GOOGLE_", "AZURE_", "STERNA_"];
            let counts = clouds.iter().any(|cloud| key.starts_with(cloud));
            if counts || key == "NO_COLOR" || key == "RUST_LOG" {
                command.env_remove(key);
            }
        }
        // Tests must never query the instance metadata service for credentials.
        command.env("AWS_EC2_METADATA_DISABLED", "true");
        // Tests share servers, so automatic throttling would make them slow each other down.
        command.env("STERNA_NO_GOVERNOR", "true");
        command.env("STERNA_TIMER_SCHEMA_POLL_MS", "5000");
        command.env("STERNA_SAVED_ROWS_DIR", dir.join("saved-rows"));
        command.current_dir(dir).kill_on_drop(true);
        Sterna {
            command,
            args: args.iter().map(|arg| (*arg).to_owned()).collect(),
            profile: None,
            name,
            dir: dir.to_owned(),
        }
    }

    pub fn args(mut self, args: &[&str]) -> Sterna {
        self.args.extend(args.iter().map(|arg| (*arg).to_owned()));
        self
    }

    /// Lets this command connect as the superuser of its URLs instead of a test account.
    pub fn superuser(mut self, reason: &'static str) -> Sterna {
        self.profile = Some(Profile::Superuser(reason));
        self
    }

    pub fn env(mut self, key: &str, value: &str) -> Sterna {
        self.command.env(key, value);
        self
    }

    pub fn named(mut self, name: &str) -> Sterna {
        self.name = name.to_owned();
        self
    }

    /// Starts the command in the background.
    pub fn spawn(mut self) -> SternaProcess {
        for (name, password) in accounts::substitute(&self.dir, &mut self.args, self.profile) {
            let is_set = self
                .command
                .as_std()
                .get_envs()
                .any(|(key, value)| key == name && value.is_some());
            if !is_set {
                self.command.env(name, password);
            }
        }
        self.command.args(&self.args);
        let (stdout, stderr) = (
            self.dir.join(format!("{}.out", self.name)),
            self.dir.join(format!("{}.err", self.name)),
        );
        let file = |path: &Path| -> Stdio { File::create(path).expect("writable").into() };
        self.command
            .stdin(Stdio::null())
            .stdout(file(&stdout))
            .stderr(file(&stderr));
        SternaProcess {
            child: self.command.spawn().expect("the sterna binary starts"),
            name: self.name,
            stdout,
            stderr,
        }
    }

    /// Runs the command to completion.
    pub async fn run(self) -> CommandOutput {
        self.spawn().finish(COMMAND_DEADLINE).await
    }

    /// Runs the command and panics with its output unless the exit status is 0.
    pub async fn ok(self) -> CommandOutput {
        let finished = self.run().await;
        assert_eq!(finished.code, 0, "{finished}");
        finished
    }
}

impl SternaProcess {
    pub fn pid(&self) -> u32 {
        self.child.id().expect("the process has not been reaped")
    }

    pub fn out(&self) -> String {
        read_lossy(&self.stdout)
    }

    pub fn err(&self) -> String {
        read_lossy(&self.stderr)
    }

    /// Returns true if the process has not exited.
    pub fn is_running(&mut self) -> bool {
        matches!(self.child.try_wait(), Ok(None))
    }

    /// Sends a signal by name: `TERM`, `INT`, `STOP`, `CONT`.
    pub fn signal(&self, name: &str) {
        let script = format!("kill -{name} {}", self.pid());
        let status = std::process::Command::new("sh")
            .args(["-c", &script])
            .status();
        assert!(status.expect("sh runs").success(), "{script}");
    }

    /// Kills the process with SIGKILL and waits for it to exit.
    pub async fn kill(&mut self) {
        self.child.kill().await.expect("the process can be killed");
    }

    /// Waits until stdout or stderr contains `text`. Panics if the process exits first.
    pub async fn wait_output(&mut self, text: &str, deadline: Duration) {
        let what = format!("{} to say {text:?}", self.name);
        let found = until(&what, deadline, || {
            let printed = self.out().contains(text) || self.err().contains(text);
            let ended = !printed && !self.is_running();
            async move { (printed || ended).then_some(printed) }
        })
        .await;
        assert!(
            found,
            "{} exited without printing {text:?}:\n{}{}",
            self.name,
            self.out(),
            self.err()
        );
    }

    /// Waits for the process to exit. The timeout is at least [`MIN_TIMEOUT`].
    pub async fn finish(mut self, deadline: Duration) -> CommandOutput {
        let deadline = deadline.max(MIN_TIMEOUT);
        let ended = tokio::time::timeout(deadline, self.child.wait()).await;
        let Ok(status) = ended else {
            let _ = self.child.kill().await;
            panic!(
                "{} didn't end within {deadline:?}:\n{}\n{}",
                self.name,
                self.out(),
                self.err()
            );
        };
        CommandOutput {
            code: exit_code(status.expect("the exit status is available")),
            stdout: self.out(),
            stderr: self.err(),
        }
    }

    /// Returns the peak resident memory so far, in bytes, without the pages of the executable. Those
    /// depend on the build profile and the kernel, and can exceed 70 MiB in a test build.
    pub fn peak_memory(&self) -> u64 {
        let status = read_lossy(Path::new(&format!("/proc/{}/status", self.pid())));
        let kib = |field: &str| {
            let value = status.lines().find_map(|line| line.strip_prefix(field));
            let number = value.and_then(|value| value.split_whitespace().next()?.parse().ok());
            number.unwrap_or(0_u64)
        };
        kib("VmHWM:").saturating_sub(kib("RssFile:")) * 1024
    }
}

impl std::fmt::Display for CommandOutput {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(
            f,
            "exit status {}\n--- stdout\n{}\n--- stderr\n{}",
            self.code, self.stdout, self.stderr
        )
    }
}

impl CommandOutput {
    /// Panics with the command's output unless the exit status is 0.
    pub fn expect_ok(&self) {
        assert_eq!(self.code, 0, "{self}");
    }

    /// Parses stdout as one JSON value.
    pub fn json(&self) -> serde_json::Value {
        match serde_json::from_str(&self.stdout) {
            Ok(value) => value,
            Err(error) => panic!("stdout is not JSON ({error}): {self}"),
        }
    }
}

fn exit_code(status: std::process::ExitStatus) -> i32 {
    use std::os::unix::process::ExitStatusExt;
    match (status.code(), status.signal()) {
        (Some(code), _) => code,
        (None, Some(signal)) => 128 + signal,
        (None, None) => -1,
    }
}

/// Reads a file as lossy UTF-8. Returns an empty string if the file cannot be read.
pub fn read_lossy(path: &Path) -> String {
    std::fs::read(path)
        .map(|bytes| String::from_utf8_lossy(&bytes).into_owned())
        .unwrap_or_default()
}

/// A temporary directory that is removed when dropped. If the test fails, the directory is kept and
/// its path is printed.
pub struct TestDir(Option<tempfile::TempDir>);

impl Default for TestDir {
    fn default() -> Self {
        Self::new()
    }
}

impl TestDir {
    pub fn new() -> TestDir {
        let dir = tempfile::Builder::new().prefix("sterna-test-").tempdir();
        TestDir(Some(dir.expect("a temporary directory")))
    }

    pub fn path(&self) -> &Path {
        self.0.as_ref().expect("taken only by drop").path()
    }

    /// Returns the path of a file in the directory as a string.
    pub fn file(&self, name: &str) -> String {
        self.path().join(name).display().to_string()
    }
}

impl Drop for TestDir {
    fn drop(&mut self) {
        if let Some(dir) = self.0.take()
            && std::thread::panicking()
        {
            eprintln!(
                "test directory kept for inspection: {}",
                dir.keep().display()
            );
        }
    }
}

/// Builds a `sterna clone` command that keeps its state in the test directory.
pub fn clone(dir: &TestDir, source: &str, target: &str) -> Sterna {
    let state = dir.file("state");
    Sterna::new(dir.path(), &["clone", source, target]).args(&["--state-dir", &state])
}

/// Returns the timeout for operations that take about a second on an idle machine.
pub fn short_wait() -> Duration {
    secs(30)
}

/// Returns the path of the program under test: `STERNA_TEST_BINARY`, or the binary that Cargo built
/// with the tests.
pub fn binary() -> String {
    std::env::var("STERNA_TEST_BINARY").unwrap_or_else(|_| {
        // Cargo puts test executables in `deps`, next to the binaries of the same profile.
        let test = std::env::current_exe().expect("path of the test executable");
        let deps = test.parent().expect("directory of the test executable");
        deps.with_file_name("sterna").display().to_string()
    })
}
