//! Private PostgreSQL servers that tests can kill and restart. Each runs in a temporary directory
//! on a free loopback port.
//!
//! A watchdog shell reads from a pipe held by this process. It stops the server and removes the
//! directory when the value is dropped or the test binary exits for any reason.

use std::io::Write;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::OnceLock;

use super::data_dir_template::{self, DataDirTemplate};
use super::mariadb::is_root;
use crate::network::ports::{database_port, free_port};
use crate::skip::report_skip;

/// Settings of every test server. With these settings, data survives `kill -9` but not a machine
/// crash. They go into postgresql.conf rather than the command line, so that ALTER SYSTEM can
/// override them.
const SETTINGS: &[&str] = &[
    "fsync=off",
    "listen_addresses=127.0.0.1",
    // Four concurrent tests share one server, each with sessions for the job, the workload and the
    // test itself.
    "max_connections=200",
    "shared_buffers=64MB",
    "max_prepared_transactions=200",
    "wal_level=logical",
    // A stopped job keeps its replication slot so that it can resume.
    "max_replication_slots=400",
    "max_wal_senders=60",
    "max_wal_size=512MB",
    "log_min_messages=warning",
];

/// Further settings of a server with third-party extensions.
const EXTENSION_SETTINGS: &[&str] = &[
    "shared_preload_libraries=timescaledb,pg_cron",
    "dynamic_shared_memory_type=mmap",
    "timescaledb.telemetry_level=off",
    "timescaledb.max_background_workers=0",
    "cron.database_name=postgres",
    "cron.use_background_workers=on",
    "jit=off",
];

/// The password of the test accounts with which Sterna connects.
pub const ACCOUNT_PASSWORD: &str = "account-pw-7Qx";

/// Script that creates a database cluster with the test accounts.
///
/// `postgres` owns the objects that tests create, so membership in it stands for "owns the database
/// and its tables". It is not the bootstrap superuser: its members get no access to the system
/// catalogs, and attributes are never inherited. `job_source` is a member of `job_target` because
/// one job's target can be the next job's source. The verifier is that of [`ACCOUNT_PASSWORD`] with
/// 16 iterations, which keeps connections cheap.
const INIT: &str = r#"
set -e
mkdir -p "$DIR"
if [ "$(id -u)" = 0 ]; then chown "$($AS id -u)" "$DIR"; fi
$AS "$BIN/initdb" -D "$DIR/data" -U bootstrap --auth=trust --encoding=UTF8 --locale=C.UTF-8 -N
verifier='SCRAM-SHA-256$16:c3Rlcm5hLXRlc3Qtc2FsdA==$lrLW3xnFxE1S+ymswKO6pZvJ93cNEviPXFCUdzAKzSg=:/kT845s66o/WVK+BVm1bU2Lg6yFLc+c8QfXAHrvJBKw='
major=$(cut -d. -f1 "$DIR/data/PG_VERSION")
read_all='IN ROLE pg_read_all_data' read_stats=', pg_read_all_stats' method=scram-sha-256
if [ "$major" -lt 14 ]; then read_all=; fi
if [ "$major" -lt 10 ]; then read_stats= method=md5 verifier=$PASSWORD; fi
if [ "$major" -ge 15 ]; then
  disable_triggers='GRANT SET ON PARAMETER session_replication_role, deadlock_timeout TO job_target'
else
  disable_triggers='ALTER ROLE job_target SUPERUSER; ALTER ROLE job_cutover SUPERUSER'
fi
$AS "$BIN/postgres" --single -F -D "$DIR/data" -c exit_on_error=on postgres <<END
CREATE ROLE postgres LOGIN SUPERUSER CREATEDB CREATEROLE REPLICATION BYPASSRLS
ALTER DATABASE postgres OWNER TO postgres
CREATE ROLE job_reader LOGIN PASSWORD '$verifier' $read_all
CREATE ROLE job_target LOGIN BYPASSRLS PASSWORD '$verifier' IN ROLE postgres
CREATE ROLE job_source LOGIN REPLICATION BYPASSRLS PASSWORD '$verifier' IN ROLE job_target
CREATE ROLE job_cutover LOGIN REPLICATION BYPASSRLS PASSWORD '$verifier' IN ROLE job_target, pg_signal_backend $read_stats
$disable_triggers
END
$AS sed -i '1i host all job_reader,job_source,job_target,job_cutover 127.0.0.1/32 '$method "$DIR/data/pg_hba.conf"
"#;

/// Script that resets the WAL to match the system identifier in `pg_control`.
const RESET_WAL: &str = r#"$AS "$BIN/pg_resetwal" -D "$DIR/data""#;

const BASE_BACKUP: &str = r#"
set -e
mkdir -p "$DIR"
if [ "$(id -u)" = 0 ]; then chown postgres "$DIR"; fi
$AS "$BIN/pg_basebackup" -D "$DIR/data" -d "$PRIMARY" -R -X stream -c fast --no-sync $OPTIONS
"#;

const START: &str = r#"
set -e
$AS "$BIN/pg_ctl" -D "$DIR/data" -l "$DIR/log" -s -w -t 300 -o "$OPTIONS" start
"#;

const STOP: &str = r#"
$AS "$BIN/pg_ctl" -D "$DIR/data" -s -w -t 300 -m fast stop
"#;

/// Script that kills all server processes together. A child that outlived the postmaster would keep
/// the shared memory attached.
const KILL: &str = r#"
pid=$(head -n 1 "$DIR/data/postmaster.pid") || exit 1
kill -STOP "$pid"
children=$(ps -o pid= --ppid "$pid")
kill -KILL "$pid" $children
for gone in "$pid" $children; do timeout 120 tail -s 0.02 --pid="$gone" -f /dev/null; done
rm -f "$DIR/data/postmaster.pid"
"#;

/// Script that makes the server accept only TLS connections, as managed services do.
const REQUIRE_TLS: &str = r#"
set -e
cd "$DIR/data"
$AS openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 2 -subj /CN=localhost -keyout server.key -out server.crt
$AS chmod 600 server.key
printf 'host%s all 127.0.0.1/32 trust\n' 'ssl all' 'ssl replication' >pg_hba.conf
echo 'ssl = on' >>postgresql.conf
$AS "$BIN/pg_ctl" -D . reload
timeout 120 sh -c 'until "$BIN/psql" -XAtqU postgres -h 127.0.0.1 -p "$PORT" -c "SHOW ssl" | grep -q on; do :; done'
"#;

/// Script that requires one user to authenticate with a client certificate signed by `$AUTHORITY`.
const REQUIRE_CLIENT_CERT: &str = r#"
set -e
cd "$DIR/data"
install -m 644 "$AUTHORITY" clients.crt
printf 'hostssl all %s 127.0.0.1/32 %s\n' known cert all trust >pg_hba.conf
echo "ssl_ca_file = 'clients.crt'" >>postgresql.conf
$AS "$BIN/pg_ctl" -D . reload
timeout 120 sh -c 'until "$BIN/psql" -XAtqU postgres -h 127.0.0.1 -p "$PORT" -c "SHOW ssl_ca_file" | grep -q crt; do :; done'
"#;

const START_PGBOUNCER: &str = r#"
set -e
cat >"$DIR/$MODE.ini" <<END
[databases]
* = host=127.0.0.1 port=$SERVER user=postgres
[pgbouncer]
listen_addr = 127.0.0.1
listen_port = $PORT
unix_socket_dir =
auth_type = any
pool_mode = $MODE
server_tls_sslmode = prefer
logfile = $DIR/$MODE.log
pidfile = $DIR/$MODE.pid
END
PATH="$PATH:/usr/sbin" $AS pgbouncer -q -d "$DIR/$MODE.ini"
timeout 120 sh -c 'until "$BIN/pg_isready" -q -h 127.0.0.1 -p "$PORT"; do :; done'
"#;

/// Script that stops the server and removes its directory. A zombie counts as exited: the init
/// process of a container was observed to take up to two seconds to reap it.
const WATCHDOG_SCRIPT: &str = r#"
read -r _
for pool in "$DIR"/*.pid; do [ ! -s "$pool" ] || kill -KILL "$(cat "$pool")"; done
if [ -s "$DIR/data/postmaster.pid" ]; then
  pid=$(head -n 1 "$DIR/data/postmaster.pid")
  kill -QUIT "$pid" && timeout 120 sh -c 'while grep -qs "^State:.[^Z]" "/proc/$0/status"; do sleep 0.02; done' "$pid"
fi
rm -rf "$DIR"
"#;

/// A PostgreSQL server that is removed when dropped.
pub struct PgServer {
    pub port: u16,
    dir: PathBuf,
    /// Stops the server when its stdin pipe from this process closes.
    watchdog: Child,
}

impl PgServer {
    /// Starts a server with additional settings such as `max_prepared_transactions=0`.
    pub fn start(settings: &[&str]) -> PgServer {
        PgServer::start_in(std::env::temp_dir().join(new_dir_name()), settings)
    }

    /// Starts a server for many tests, in `STERNA_TEST_SHARED_DIR` if that is set.
    ///
    /// The tests' databases stay, because `DROP DATABASE` waits for every session of the server,
    /// including those that other tests stall. Autovacuum runs rarely, because it would otherwise
    /// start a process every minute for each of these databases.
    pub fn start_shared(settings: &[&str]) -> PgServer {
        let parent = std::env::var_os("STERNA_TEST_SHARED_DIR");
        let parent = parent.map_or_else(std::env::temp_dir, PathBuf::from);
        let settings = [&["autovacuum_naptime=1h"], settings].concat();
        PgServer::start_in(parent.join(new_dir_name()), &settings)
    }

    /// Starts a server in `dir`, which must be empty or absent and is removed with the server.
    pub fn start_in(dir: PathBuf, settings: &[&str]) -> PgServer {
        static INSTALLED: OnceLock<DataDirTemplate> = OnceLock::new();
        data_dir_template::copy(&INSTALLED, |dir| run_script(INIT, dir, &[]), &dir);
        reset_system_identifier(&dir);
        PgServer::with_data(dir, settings)
    }

    /// Starts a server on the existing directory `dir/data`. `dir` is removed with the server.
    pub fn start_existing(dir: PathBuf) -> PgServer {
        PgServer::with_data(dir, &[])
    }

    /// Starts a server of another PostgreSQL version, whose binaries are in `bin`.
    pub fn start_with_binaries(bin: &Path) -> PgServer {
        PgServer::start_binaries_with(bin, &[])
    }

    /// Starts a server like [`PgServer::start_with_binaries`], with additional settings.
    pub fn start_binaries_with(bin: &Path, settings: &[&str]) -> PgServer {
        let dir = std::env::temp_dir().join(new_dir_name());
        std::fs::create_dir(&dir).expect("writable");
        std::os::unix::fs::symlink(bin, dir.join("bin")).expect("writable");
        run_script(INIT, &dir, &[]);
        PgServer::with_data(dir, settings)
    }

    /// Starts PostgreSQL 18 with PostGIS, pgvector, pg_partman, pg_cron and TimescaleDB in the chroot
    /// of `tests/servers/extensions`, or reports the test as skipped. pg_cron can be created only in
    /// the database `postgres`.
    pub fn start_with_extensions(settings: &[&str]) -> Option<PgServer> {
        if !is_root() || !chroot_dir().join("etc/sterna-extensions").exists() {
            report_skip("the servers of tests/servers/extensions are not installed, or need root");
            return None;
        }
        let dir = chroot_dir().join("srv").join(new_dir_name());
        std::fs::create_dir(&dir).expect("writable");
        std::os::unix::fs::symlink("/usr/lib/postgresql/18/bin", dir.join("bin"))
            .expect("writable");
        run_script(INIT, &dir, &[]);
        Some(PgServer::with_data(
            dir,
            &[EXTENSION_SETTINGS, settings].concat(),
        ))
    }

    /// Returns the output of the server's own `pg_dump`.
    pub fn dump(&self, database: &str, options: &[&str]) -> String {
        let output = script_command(r#"$AS "$BIN/pg_dump" "$@""#, &self.dir)
            .arg("pg_dump")
            .args(options)
            .arg(self.url(database))
            .output()
            .expect("sh runs");
        let stderr = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success(), "pg_dump: {stderr}");
        String::from_utf8_lossy(&output.stdout).into_owned()
    }

    /// Starts a hot standby of this server and waits until it accepts connections.
    pub fn standby(&self) -> PgServer {
        self.standby_with("", &[])
    }

    /// Starts a hot standby that streams through a new physical slot named `standby`, with
    /// additional settings.
    pub fn standby_with_slot(&self, settings: &[&str]) -> PgServer {
        self.standby_with("--create-slot --slot standby", settings)
    }

    fn standby_with(&self, backup_options: &str, settings: &[&str]) -> PgServer {
        let dir = std::env::temp_dir().join(new_dir_name());
        if let Ok(bin) = self.dir.join("bin").read_link() {
            std::fs::create_dir(&dir).expect("writable");
            std::os::unix::fs::symlink(bin, dir.join("bin")).expect("writable");
        }
        let primary = format!(
            "host=127.0.0.1 port={} user=postgres dbname=postgres",
            self.port
        );
        let variables = [("PRIMARY", primary.as_str()), ("OPTIONS", backup_options)];
        run_script(BASE_BACKUP, &dir, &variables);
        PgServer::with_data(dir, settings)
    }

    /// Promotes a standby and waits until it accepts writes.
    pub fn promote(&self) {
        assert_eq!(self.sql("postgres", "SELECT pg_promote(true, 300)"), "t");
    }

    fn with_data(dir: PathBuf, settings: &[&str]) -> PgServer {
        let port = database_port();
        let watchdog = script_command(WATCHDOG_SCRIPT, &dir)
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            // Use a separate process group, so that the watchdog survives signals sent to the
            // test's group.
            .process_group(0)
            .spawn()
            .expect("sh runs");
        let mut lines = String::new();
        for setting in SETTINGS.iter().chain(settings) {
            let (name, value) = setting.split_once('=').expect("NAME=VALUE");
            lines.push_str(&format!("{name} = '{value}'\n"));
        }
        let mut file = std::fs::OpenOptions::new()
            .append(true)
            .open(dir.join("data/postgresql.conf"))
            .expect("postgresql.conf exists");
        file.write_all(lines.as_bytes()).expect("written");
        let server = PgServer {
            port,
            dir,
            watchdog,
        };
        server.launch();
        server
    }

    fn launch(&self) {
        let options = format!("-p {} -k {}", self.port, self.dir.display());
        run_script(START, &self.dir, &[("OPTIONS", &options)]);
    }

    /// Kills all processes of the server with SIGKILL.
    pub fn kill(&self) {
        run_script(KILL, &self.dir, &[]);
    }

    /// Returns true if the server has a postmaster PID file.
    pub fn is_running(&self) -> bool {
        self.dir.join("data/postmaster.pid").exists()
    }

    /// Performs a fast shutdown, which does not wait for clients to disconnect.
    pub fn stop(&self) {
        run_script(STOP, &self.dir, &[]);
    }

    /// Restarts a killed or stopped server with the same port and data.
    pub fn restart(&self) {
        self.launch();
    }

    /// Crashes the server, copies its data directory and restarts it.
    pub fn take_disk_snapshot(&self) {
        self.kill();
        run_script(r#"cp -a "$DIR/data" "$DIR/snapshot""#, &self.dir, &[]);
        self.launch();
    }

    /// Restarts the server with the data of [`PgServer::take_disk_snapshot`].
    pub fn revert_to_disk_snapshot(&self) {
        self.kill();
        let script = r#"rm -r "$DIR/data" && mv "$DIR/snapshot" "$DIR/data""#;
        run_script(script, &self.dir, &[]);
        self.launch();
    }

    /// Makes the server reject connections without TLS.
    pub fn require_tls(&self) {
        let port = self.port.to_string();
        run_script(REQUIRE_TLS, &self.dir, &[("PORT", &port)]);
    }

    /// Requires the user "known" to present a client certificate signed by `authority`.
    pub fn require_client_cert(&self, authority: &str) {
        self.require_tls();
        let port = self.port.to_string();
        run_script(
            REQUIRE_CLIENT_CERT,
            &self.dir,
            &[("PORT", &port), ("AUTHORITY", authority)],
        );
    }

    /// Starts a PgBouncer with the given `pool_mode` in front of the server and returns its port.
    pub fn start_pgbouncer(&self, mode: &str) -> u16 {
        let port = free_port();
        let (at, server) = (port.to_string(), self.port.to_string());
        run_script(
            START_PGBOUNCER,
            &self.dir,
            &[("PORT", &at), ("SERVER", &server), ("MODE", mode)],
        );
        port
    }

    /// Makes the server a standby without a primary at its next start.
    pub fn enable_standby_mode(&self) {
        std::fs::write(self.dir.join("data/standby.signal"), "").expect("written");
    }

    /// Returns the path of the server's log file.
    pub fn log_path(&self) -> PathBuf {
        self.dir.join("log")
    }

    /// Returns the URL of a database, for the superuser.
    pub fn url(&self, database: &str) -> String {
        format!("postgres://postgres@127.0.0.1:{}/{database}", self.port)
    }

    /// Creates an empty database.
    pub fn create(&self, database: &str) {
        self.sql(
            "postgres",
            &format!("CREATE DATABASE \"{database}\" TEMPLATE template0"),
        );
    }

    /// Runs statements with psql and panics at the first error. Returns one line per row, with
    /// values separated by `|`.
    pub fn sql(&self, database: &str, script: &str) -> String {
        self.try_sql(database, script)
            .unwrap_or_else(|error| panic!("{database}: {error}"))
    }

    /// Runs statements with psql. Returns its output, or its error output if a statement fails.
    pub fn try_sql(&self, database: &str, script: &str) -> Result<String, String> {
        let mut psql = Command::new(bin_dir().join("psql"))
            .args(["-XAtq", "-v", "ON_ERROR_STOP=1", "-U", "postgres"])
            .args(["-h", "127.0.0.1", "-p", &self.port.to_string()])
            .args(["-d", database, "-f", "-"])
            .env("PGCLIENTENCODING", "UTF8")
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .expect("psql runs");
        let mut input = psql.stdin.take().expect("piped");
        let script = script.as_bytes().to_vec();
        // Write from a separate thread, because psql may fill its output pipe before it has read
        // all input.
        let writer = std::thread::spawn(move || input.write_all(&script));
        let output = psql.wait_with_output().expect("psql ends");
        // psql closes its input early if it stops at an error.
        let _ = writer.join().expect("the writer thread does not panic");
        if output.status.success() {
            Ok(String::from_utf8_lossy(&output.stdout)
                .trim_end_matches('\n')
                .to_owned())
        } else {
            Err(String::from_utf8_lossy(&output.stderr).into_owned())
        }
    }
}

impl Drop for PgServer {
    fn drop(&mut self) {
        drop(self.watchdog.stdin.take());
        let _ = self.watchdog.wait();
    }
}

fn new_dir_name() -> String {
    format!("sterna-pg-{}-{}", std::process::id(), free_port())
}

/// Gives a copied data directory a new system identifier, as `pg_createsubscriber` does. Servers
/// are distinguished by this identifier.
fn reset_system_identifier(dir: &Path) {
    let path = dir.join("data/global/pg_control");
    let mut control = std::fs::read(&path).expect("initdb created pg_control");
    let sum = |bytes: &[u8]| crc32c(bytes).to_ne_bytes();
    // The offset of the checksum differs between versions.
    let mut offsets = (8..512usize).step_by(4);
    let offset = offsets.find(|at| sum(&control[..*at]) == control[*at..*at + 4]);
    let offset = offset.expect("pg_control has a checksum");
    let number = (u64::from(std::process::id()) << 32) | u64::from(free_port());
    control[..8].copy_from_slice(&number.to_ne_bytes());
    let checksum = sum(&control[..offset]);
    control[offset..offset + 4].copy_from_slice(&checksum);
    std::fs::write(&path, control).expect("writable");
    run_script(RESET_WAL, dir, &[]);
}

/// Computes CRC-32C bit by bit, which is fast enough for a few hundred bytes.
fn crc32c(bytes: &[u8]) -> u32 {
    let bit = |sum: u32| match sum & 1 {
        0 => sum >> 1,
        _ => (sum >> 1) ^ 0x82F6_3B78,
    };
    let byte = |sum: u32, byte: &u8| (0..8).fold(sum ^ u32::from(*byte), |sum, _| bit(sum));
    !bytes.iter().fold(!0, byte)
}

/// Returns the directory of the PostgreSQL binaries: `STERNA_TEST_POSTGRES_BIN` if set, else the
/// newest Debian installation, else a directory in `PATH`.
pub fn bin_dir() -> PathBuf {
    if let Some(bin) = std::env::var_os("STERNA_TEST_POSTGRES_BIN") {
        return PathBuf::from(bin);
    }
    let versions = std::fs::read_dir("/usr/lib/postgresql").into_iter();
    let mut found: Vec<(u32, PathBuf)> = versions
        .flatten()
        .flatten()
        .filter_map(|entry| {
            let version = entry.file_name().to_str()?.parse().ok()?;
            let bin = entry.path().join("bin");
            bin.join("initdb").exists().then_some((version, bin))
        })
        .collect();
    found.sort();
    if let Some((_, bin)) = found.pop() {
        return bin;
    }
    let path = std::env::var_os("PATH").unwrap_or_default();
    std::env::split_paths(&path)
        .find(|bin| bin.join("initdb").exists())
        .expect("PostgreSQL's initdb is in /usr/lib/postgresql/*/bin or in PATH")
}

/// Builds a shell command for the server in `dir`. `$AS` drops privileges, because PostgreSQL
/// refuses to run as root.
fn script_command(script: &str, dir: &Path) -> Command {
    let mut command = Command::new("sh");
    command
        .args(["-c", script])
        .current_dir("/")
        .env("DIR", dir)
        .env("PASSWORD", ACCOUNT_PASSWORD)
        .env(
            "BIN",
            dir.join("bin").read_link().unwrap_or_else(|_| bin_dir()),
        )
        .env("LC_ALL", "C.UTF-8");
    if dir.starts_with(chroot_dir()) {
        let enter = format!("chroot --userspec=postgres {}", chroot_dir().display());
        command.env("AS", enter).env_remove("TMPDIR");
    } else if is_root() {
        let user = "setpriv --reuid=postgres --regid=postgres --clear-groups";
        command.env("AS", user);
    }
    command
}

fn chroot_dir() -> PathBuf {
    PathBuf::from(std::env::var_os("MYSQL_ROOT").unwrap_or_else(|| "/opt/unstable-root".into()))
}

fn run_script(script: &str, dir: &Path, more: &[(&str, &str)]) {
    let ran = script_command(script, dir)
        .envs(more.iter().copied())
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .status()
        .expect("sh runs");
    let log = std::fs::read_to_string(dir.join("log")).unwrap_or_default();
    assert!(ran.success(), "PostgreSQL in {}: {log}", dir.display());
}
