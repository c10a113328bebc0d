//! A pool of private MariaDB servers. A test has exclusive use of a server, so it can check for
//! leftovers, create users and kill the server. Healthy servers are emptied and reused, so a run
//! starts about one per test thread.
//!
//! A watchdog shell reads from a pipe held by this process. It kills the server and removes its
//! directory when the test binary exits for any reason.

use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::{Mutex, OnceLock};

use mysql_async::prelude::Queryable;

use super::data_dir_template::{self, DataDirTemplate};
use crate::network::ports::database_port;
use crate::wait::{secs, until};

static POOL: Mutex<Vec<MariadbServer>> = Mutex::new(Vec::new());

const SYSTEM_DATABASES: [&str; 4] = ["mysql", "sys", "information_schema", "performance_schema"];

/// A pooled MariaDB server that one test uses exclusively.
pub struct PooledMariadb(Option<MariadbServer>);

/// Takes an idle server from the pool or starts a new one.
pub async fn acquire() -> PooledMariadb {
    let idle = POOL.lock().expect("the mutex is not poisoned").pop();
    PooledMariadb(Some(match idle {
        Some(server) => server,
        None => MariadbServer::start(&[]).await,
    }))
}

impl std::ops::Deref for PooledMariadb {
    type Target = MariadbServer;
    fn deref(&self) -> &MariadbServer {
        self.0.as_ref().expect("taken only by drop")
    }
}

impl std::ops::DerefMut for PooledMariadb {
    fn deref_mut(&mut self) -> &mut MariadbServer {
        self.0.as_mut().expect("taken only by drop")
    }
}

impl Drop for PooledMariadb {
    /// Returns the server to the pool, unless the test failed or the server cannot be emptied.
    fn drop(&mut self) {
        let Some(server) = self.0.take() else { return };
        if std::thread::panicking() {
            return;
        }
        // Use a separate thread and runtime, because drop may run inside the test's runtime.
        let emptied = std::thread::spawn(move || {
            let runtime = tokio::runtime::Builder::new_current_thread()
                .enable_all()
                .build()
                .expect("a runtime");
            runtime.block_on(server.wipe()).then_some(server)
        });
        if let Ok(Some(server)) = emptied.join() {
            POOL.lock().expect("the mutex is not poisoned").push(server);
        }
    }
}

/// A mariadbd process on 127.0.0.1 with its data in a temporary directory.
pub struct MariadbServer {
    pub port: u16,
    dir: PathBuf,
    extra_args: Vec<String>,
    process: Option<Child>,
    /// Kills the server when its stdin pipe from this process closes.
    watchdog: Option<Child>,
}

impl MariadbServer {
    /// Starts a server with the additional mariadbd options in `extra`.
    pub async fn start(extra: &[&str]) -> MariadbServer {
        let dir = tempfile::Builder::new()
            .prefix("sterna-mariadb-")
            .tempdir()
            .expect("a temporary directory");
        MariadbServer::start_in(dir.keep(), extra).await
    }

    /// Starts a server in the empty directory `dir`, which is removed with the server.
    pub async fn start_in(dir: PathBuf, extra: &[&str]) -> MariadbServer {
        static INSTALLED: OnceLock<DataDirTemplate> = OnceLock::new();
        data_dir_template::copy(&INSTALLED, install, &dir);
        MariadbServer::start_existing(dir, extra).await
    }

    /// Starts a server on the existing directory `dir/data`. `dir` is removed with the server.
    pub async fn start_existing(dir: PathBuf, extra: &[&str]) -> MariadbServer {
        chown_to_mysql(&dir);
        let mut server = MariadbServer {
            port: database_port(),
            dir,
            extra_args: extra.iter().map(|arg| (*arg).to_owned()).collect(),
            process: None,
            watchdog: None,
        };
        server.launch().await;
        server
    }

    /// Starts mariadbd on the existing data directory and waits until it accepts connections.
    pub async fn launch(&mut self) {
        self.launch_with_env(&[]).await;
    }

    pub async fn launch_with_env(&mut self, env: &[(&str, &str)]) {
        let log = std::fs::File::create(self.dir.join("error.log")).expect("writable");
        let mut command = Command::new(find_program("mariadbd", "mysqld"));
        command.args([
            "--no-defaults",
            "--basedir=/usr",
            "--bind-address=127.0.0.1",
            "--local-infile=1",
            "--log-bin=bin",
            "--binlog-format=ROW",
            "--log-bin-trust-function-creators=1",
            "--server-id=1",
            "--sync-binlog=0",
            "--innodb-flush-log-at-trx-commit=2",
            "--innodb-buffer-pool-size=256M",
            "--innodb-log-file-size=96M",
            "--max-allowed-packet=256M",
            "--character-set-server=utf8mb4",
            "--skip-name-resolve",
        ]);
        command.arg(format!("--datadir={}", self.dir.join("data").display()));
        command.arg(format!("--tmpdir={}", self.dir.display()));
        command.arg(format!("--socket={}", self.dir.join("s.sock").display()));
        command.arg(format!("--pid-file={}", self.dir.join("pid").display()));
        command.arg(format!("--port={}", self.port));
        command
            .args(user_args())
            .args(&self.extra_args)
            .envs(env.iter().copied());
        command.stdin(Stdio::null()).stdout(Stdio::null());
        let child = command.stderr(log).spawn().expect("mariadbd starts");
        self.start_watchdog(child.id());
        self.process = Some(child);
        let this = &*self;
        until("MariaDB to answer", secs(60), || async {
            this.try_connect("").await
        })
        .await;
    }

    fn start_watchdog(&mut self, pid: u32) {
        self.stop_watchdog();
        let script = format!(
            "read _; kill -9 {pid} 2>/dev/null; rm -rf '{}'",
            self.dir.display()
        );
        let mut command = Command::new("sh");
        command.args(["-c", &script]).stdin(Stdio::piped());
        command.stdout(Stdio::null()).stderr(Stdio::null());
        // Use a separate process group, so that the watchdog survives signals sent to the tests.
        command.process_group(0);
        self.watchdog = Some(command.spawn().expect("sh starts"));
    }

    /// Kills the watchdog without triggering its cleanup.
    fn stop_watchdog(&mut self) {
        if let Some(mut watchdog) = self.watchdog.take() {
            let _ = watchdog.kill();
            let _ = watchdog.wait();
        }
    }

    /// Kills the server with SIGKILL and keeps its data for a restart.
    pub fn kill(&mut self) {
        if let Some(mut process) = self.process.take() {
            process.kill().expect("the process runs");
            process.wait().expect("the exit status is available");
        }
    }

    /// Shuts the server down with SIGTERM, as a service manager does, and keeps its data for a
    /// restart.
    pub async fn stop(&mut self) {
        let Some(mut process) = self.process.take() else {
            return;
        };
        let term = format!("kill -TERM {}", process.id());
        let sent = Command::new("sh").args(["-c", &term]).status();
        assert!(sent.expect("sh runs").success(), "{term}");
        until("MariaDB to end", secs(60), || {
            let ended = matches!(process.try_wait(), Ok(Some(_)));
            async move { ended.then_some(()) }
        })
        .await;
    }

    /// Returns the URL of a database, for root without a password.
    pub fn url(&self, database: &str) -> String {
        format!("mysql://root@127.0.0.1:{}/{database}", self.port)
    }

    async fn try_connect(&self, database: &str) -> Option<mysql_async::Conn> {
        let url = format!(
            "mysql://root@127.0.0.1:{}/{database}?prefer_socket=false&max_allowed_packet=268435456",
            self.port
        );
        mysql_async::Conn::from_url(url).await.ok()
    }

    /// Opens a connection as root.
    pub async fn connect(&self, database: &str) -> mysql_async::Conn {
        match self.try_connect(database).await {
            Some(conn) => conn,
            None => panic!("cannot connect to database {database:?} on the test MariaDB server"),
        }
    }

    /// Runs statements in order as root.
    pub async fn exec(&self, database: &str, statements: &[&str]) {
        let mut conn = self.connect(database).await;
        for statement in statements {
            if let Err(error) = conn.query_drop(*statement).await {
                panic!("{error}: {statement}");
            }
        }
        let _ = conn.disconnect().await;
    }

    /// Creates an empty database and returns its URL.
    pub async fn create(&self, database: &str) -> String {
        self.exec("", &[&format!("CREATE DATABASE `{database}`")])
            .await;
        self.url(database)
    }

    /// Returns the number of committed rows in `database.table`, or 0 if the table does not exist.
    pub async fn count(&self, table: &str) -> u64 {
        let mut conn = self.connect("").await;
        let query = format!("SELECT COUNT(*) FROM {table}");
        let found: Option<u64> = conn.query_first(query).await.unwrap_or_default();
        let _ = conn.disconnect().await;
        found.unwrap_or_default()
    }

    /// Returns the names of all non-system databases.
    pub async fn databases(&self) -> Vec<String> {
        let mut conn = self.connect("").await;
        let all: Vec<String> = conn.query("SHOW DATABASES").await.expect("a list");
        let _ = conn.disconnect().await;
        all.into_iter()
            .filter(|name| !SYSTEM_DATABASES.contains(&name.as_str()))
            .collect()
    }

    /// Drops all databases and users that a test created. Returns false on failure.
    async fn wipe(&self) -> bool {
        let Some(mut conn) = self.try_connect("").await else {
            return false;
        };
        for name in self.databases().await {
            let drop = format!("SET lock_wait_timeout=5; DROP DATABASE `{name}`");
            if conn.query_drop(drop).await.is_err() {
                return false;
            }
        }
        let users = "SELECT CONCAT(QUOTE(user), '@', QUOTE(host)) FROM mysql.global_priv \
                     WHERE user NOT IN ('root', 'mariadb.sys')";
        let users: Vec<String> = conn.query(users).await.unwrap_or_default();
        for user in users {
            let _ = conn.query_drop(format!("DROP USER {user}")).await;
        }
        // Purge the binlog, which may hold millions of rows.
        conn.query_drop("RESET MASTER").await.is_ok()
    }
}

impl Drop for MariadbServer {
    fn drop(&mut self) {
        if let Some(mut process) = self.process.take() {
            let _ = process.kill();
            let _ = process.wait();
        }
        self.stop_watchdog();
        let _ = std::fs::remove_dir_all(&self.dir);
    }
}

/// Returns the path of whichever of two programs is installed. The name differs between
/// distributions.
fn find_program(name: &str, other: &str) -> PathBuf {
    for dir in ["/usr/sbin", "/usr/bin", "/usr/local/sbin", "/usr/local/bin"] {
        for name in [name, other] {
            let path = Path::new(dir).join(name);
            if path.exists() {
                return path;
            }
        }
    }
    panic!(
        "{name} is not installed: run scripts/test, which installs it, or \
         `apt-get install mariadb-server` (the tests start their own private server)"
    );
}

/// Returns the arguments that run the server as the mysql user if this process is root.
fn user_args() -> Vec<String> {
    if is_root() {
        vec!["--user=mysql".to_owned()]
    } else {
        Vec::new()
    }
}

/// Returns true if this process runs as root, judging by the owner of `/proc/self`.
pub fn is_root() -> bool {
    use std::os::unix::fs::MetadataExt;
    std::fs::metadata("/proc/self").is_ok_and(|meta| meta.uid() == 0)
}

fn chown_to_mysql(dir: &Path) {
    if is_root() {
        let chown = Command::new("chown")
            .args(["-R", "mysql"])
            .arg(dir)
            .status();
        assert!(
            chown.expect("chown").success(),
            "the system user mysql does not exist"
        );
    }
}

fn install(dir: &Path) {
    chown_to_mysql(dir);
    let output = Command::new(find_program("mariadb-install-db", "mysql_install_db"))
        .args(["--no-defaults", "--basedir=/usr", "--skip-test-db"])
        .arg("--auth-root-authentication-method=normal")
        .arg(format!("--datadir={}", dir.join("data").display()))
        // Concurrent installations would overwrite each other's temporary tables in a shared
        // directory.
        .arg(format!("--tmpdir={}", dir.display()))
        .args(user_args())
        .output()
        .expect("mariadb-install-db runs");
    assert!(
        output.status.success(),
        "mariadb-install-db failed: {}",
        String::from_utf8_lossy(&output.stderr)
    );
}
