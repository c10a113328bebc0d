//! Private MySQL 9 servers, managed by `tests/servers/mysql`, for behavior that MariaDB does not
//! cover.
//!
//! The server and its data are removed when the test process exits for any reason. A test fails if
//! the server cannot be started. `STERNA_TEST_MYSQL9=off` reports such tests as skipped.

use std::io::{BufRead, BufReader, Read};
use std::os::unix::process::CommandExt;
use std::process::{Child, Command, Stdio};
use std::sync::OnceLock;

use crate::network::ports::database_port;
use crate::skip::report_skip;

/// Script that starts the server, prints its URL and removes the server when this process exits.
const WATCHDOG_SCRIPT: &str = r#"
bash "$SCRIPT" start "$NAME" "$PORT" || { bash "$SCRIPT" wipe "$NAME"; exit 1; }
read -r _
bash "$SCRIPT" wipe "$NAME"
"#;

/// Default mysqld options. Caches are reduced because an idle server otherwise uses half a
/// gigabyte.
const OPTIONS: &str = "--max-allowed-packet=256M --innodb-flush-log-at-trx-commit=2 \
    --log-bin-trust-function-creators=1 \
    --innodb-log-buffer-size=8M --table-open-cache=256 --table-definition-cache=400 \
    --performance-schema-error-size=0 --performance-schema-digests-size=100";

/// A running MySQL 9 server.
pub struct Mysql9 {
    pub port: u16,
    name: String,
    options: String,
    /// Removes the server when its stdin pipe from this process closes.
    watchdog: Child,
}

impl Mysql9 {
    /// Starts a private server. Returns `None` if MySQL 9 tests are disabled.
    pub fn start() -> Option<Mysql9> {
        Mysql9::start_with(&[])
    }

    /// Returns true if MySQL 9 tests are enabled. Otherwise reports the current test as skipped.
    pub fn is_enabled() -> bool {
        let enabled = std::env::var("STERNA_TEST_MYSQL9").as_deref() != Ok("off");
        if !enabled {
            report_skip("STERNA_TEST_MYSQL9=off, nothing was tested on MySQL 9");
        }
        enabled
    }

    /// Starts a private server with additional mysqld options, which must not contain spaces.
    /// Returns `None` if MySQL 9 tests are disabled.
    pub fn start_with(extra: &[&str]) -> Option<Mysql9> {
        if !Mysql9::is_enabled() {
            return None;
        }
        let port = database_port();
        let script = script_path();
        let name = format!("sterna-{}-{port}", std::process::id());
        let options = format!("{OPTIONS} {}", extra.join(" "));
        let mut watchdog = Command::new("bash")
            .args(["-c", WATCHDOG_SCRIPT])
            .env("SCRIPT", script)
            .env("NAME", &name)
            .env("PORT", port.to_string())
            .env("MYSQL_ARGS", &options)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            // Use a separate process group, so that the watchdog survives signals sent to the
            // test's group and can stop mysqld.
            .process_group(0)
            .spawn()
            .expect("bash runs");
        let mut url = String::new();
        let stdout = watchdog.stdout.take().expect("piped");
        let read = BufReader::new(stdout).read_line(&mut url);
        if read.is_err() || !url.starts_with("mysql://") {
            let mut why = String::new();
            let mut stderr = watchdog.stderr.take().expect("piped");
            let _ = stderr.read_to_string(&mut why);
            eprintln!("{script} failed to start MySQL 9: {why}");
            panic!(
                "MySQL 9 is unavailable: set STERNA_TEST_MYSQL9=off to skip the tests that \
                 need it"
            );
        }
        Some(Mysql9 {
            port,
            name,
            options,
            watchdog,
        })
    }

    /// Kills the server with SIGKILL. [`Mysql9::restart`] starts it again.
    pub fn kill(&self) {
        self.run_script("kill", &[]);
    }

    /// Shuts the server down cleanly. [`Mysql9::restart`] starts it again.
    pub fn stop(&self) {
        self.run_script("stop", &[]);
    }

    /// Restarts the server with the same port and data, and waits until it accepts connections.
    pub fn restart(&self) {
        self.run_script("start", &[&self.port.to_string()]);
    }

    fn run_script(&self, verb: &str, more: &[&str]) {
        let ran = Command::new("bash")
            .args([script_path(), verb, &self.name])
            .args(more)
            .env("MYSQL_ARGS", &self.options)
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .status()
            .expect("bash runs");
        assert!(ran.success(), "MySQL 9 {}: {verb} failed", self.name);
    }

    /// Returns the server shared by all tests of this binary.
    pub fn shared() -> Option<&'static Mysql9> {
        static SHARED: OnceLock<Option<Mysql9>> = OnceLock::new();
        // Check on every call, so that each skipped test is reported rather than only the first.
        if !Mysql9::is_enabled() {
            return None;
        }
        SHARED.get_or_init(Mysql9::start).as_ref()
    }
}

fn script_path() -> &'static str {
    concat!(env!("CARGO_MANIFEST_DIR"), "/../servers/mysql")
}

impl Drop for Mysql9 {
    fn drop(&mut self) {
        drop(self.watchdog.stdin.take());
        let _ = self.watchdog.wait();
    }
}
