//! The cutover hooks in `deploy/switch`, with real PgBouncer and HAProxy: traffic is switched, and
//! clients are never left paused.

use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::Instant;

use sqlx::{Connection, PgConnection};
use test_support::network::ports::free_port;
use test_support::servers::pgbouncer::{PgBouncer, hook_script};
use test_support::test_env::shared_postgres;
use test_support::wait::{secs, until};
use tokio::task::JoinHandle;

/// Runs a hook with the destination variables that a worker sets. Returns whether it succeeded.
fn call_hook(command: &mut Command, hook: &str, side: &str, port: u16, database: &str) -> bool {
    let called = command
        .env("STERNA_HOOK", hook)
        .env("STERNA_AUTHORITY", side)
        .env("STERNA_HOST", "127.0.0.1")
        .env("STERNA_PORT", port.to_string())
        .env("STERNA_DATABASE", database);
    called.status().expect("the process runs").success()
}

/// A client that writes continuously and must never receive an error.
struct WritingClient {
    written: Arc<AtomicU64>,
    should_stop: Arc<AtomicBool>,
    task: JoinHandle<()>,
}

impl WritingClient {
    async fn start(pooler: &PgBouncer) -> WritingClient {
        let conn = until("PgBouncer to answer", secs(20), || async {
            PgConnection::connect(&pooler.url()).await.ok()
        });
        let mut conn = conn.await;
        let (written, should_stop) = (Arc::<AtomicU64>::default(), Arc::<AtomicBool>::default());
        let (count, stop) = (Arc::clone(&written), Arc::clone(&should_stop));
        let task = tokio::spawn(async move {
            while !stop.load(SeqCst) {
                let row = sqlx::raw_sql("INSERT INTO t VALUES (1)");
                row.execute(&mut conn).await.expect("no error is seen");
                count.fetch_add(1, SeqCst);
            }
        });
        WritingClient {
            written,
            should_stop,
            task,
        }
    }

    /// Asserts that the client writes again, before the hook's timeout would release it anyway.
    async fn assert_writing(&self, what: &str) {
        let (before, started) = (self.written.load(SeqCst), Instant::now());
        until(what, secs(60), || async {
            (self.written.load(SeqCst) > before + 1).then_some(())
        })
        .await;
        assert!(started.elapsed() < secs(50), "{what}");
    }

    async fn stop(self) {
        self.should_stop.store(true, SeqCst);
        self.task.await.expect("no error was seen");
    }
}

fn assert_pgbouncer_checks(pooler: &PgBouncer, port: u16) {
    let (hook, settings) = pooler.hook();
    let check = |name: &str, (key, value): (&str, &str)| {
        let mut command = Command::new(&hook);
        command
            .envs(settings.clone())
            .env("STERNA_CHECK", name)
            .env(key, value);
        call_hook(&mut command, "check", "target", port, "switch_new")
    };
    assert!(check("switch", ("PGBOUNCER_NAMES", "shop")));
    let not_admin = settings[0].1.replace("user=postgres", "user=app");
    for (name, mistake) in [
        ("hold", ("PGBOUNCER_NAME", "unknown")),
        ("hold", ("PGBOUNCER_NAMES", "shop unknown")),
        ("switch", ("PGBOUNCER_INI", "/nonexistent")),
        ("release", ("PGBOUNCER", not_admin.as_str())),
    ] {
        assert!(
            check(name, ("PGBOUNCER_NAME", "shop")) && !check(name, mistake),
            "{name}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn pgbouncer_switches_clients_without_errors_and_always_releases_them() {
    if !test_support::skip::are_installed(&["pgbouncer"]) {
        return;
    }
    let server = shared_postgres();
    for database in ["switch_old", "switch_new"] {
        server.create(database);
        server.sql(database, "CREATE TABLE t (n int)");
    }
    let pooler = PgBouncer::start(server.port, "switch_old");
    let client = WritingClient::start(&pooler).await;
    let (hook, settings) = pooler.hook();
    let hook = |name: &str, database: &str, hold: &str| {
        let mut command = Command::new(&hook);
        command.envs(settings.clone()).env("PGBOUNCER_HOLD", hold);
        call_hook(&mut command, name, "target", server.port, database)
    };
    let rows = |database: &str| server.sql(database, "SELECT count(*) FROM t");
    client.assert_writing("a client that writes").await;
    assert_pgbouncer_checks(&pooler, server.port);
    client.assert_writing("the checks to change nothing").await;
    assert!(hook("hold", "switch_old", "60"));
    let held = rows("switch_old");
    assert!(hook("switch", "switch_new", "60"));
    assert_eq!(
        (rows("switch_old"), rows("switch_new")),
        (held.clone(), "0".to_owned())
    );
    assert!(hook("release", "switch_new", "60") && hook("release", "switch_new", "60"));
    client
        .assert_writing("the client to write to the new database")
        .await;
    assert_eq!(rows("switch_old"), held);
    // No release follows this hold, so it must expire.
    assert!(hook("hold", "switch_new", "1"));
    client.assert_writing("the hold to expire").await;
    // A hold that times out waiting for an open transaction must also release the clients.
    let mut open = PgConnection::connect(&pooler.url())
        .await
        .expect("connected");
    sqlx::raw_sql("BEGIN")
        .execute(&mut open)
        .await
        .expect("begun");
    let (path, settings) = pooler.hook();
    let mut command = Command::new(path);
    command
        .envs(settings)
        .env("PGBOUNCER_WAIT", "1")
        .stderr(Stdio::null());
    assert!(!call_hook(
        &mut command,
        "hold",
        "source",
        server.port,
        "switch_new"
    ));
    client
        .assert_writing("the client to continue after the failed hold")
        .await;
    client.stop().await;
}

/// Starts a server that sends `name` to each client and keeps the connection open. Returns its
/// port.
fn start_greeter(name: &'static str) -> u16 {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let port = listener.local_addr().expect("it").port();
    std::thread::spawn(move || {
        let mut streams = Vec::new();
        for mut stream in listener.incoming().flatten() {
            // A health check may close its connection immediately.
            if stream.write_all(name.as_bytes()).is_ok() {
                streams.push(stream);
            }
        }
    });
    port
}

struct KillOnDrop(Child);

impl Drop for KillOnDrop {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

#[tokio::test]
async fn haproxy_switches_new_connections_and_closes_old_ones() {
    if !test_support::skip::are_installed(&["haproxy", "socat"]) {
        return;
    }
    let (source, target) = (start_greeter("source"), start_greeter("target"));
    let (port, folder) = (free_port(), tempfile::tempdir().expect("a directory"));
    let socket = folder.path().join("admin.sock").display().to_string();
    // Use the shipped configuration with this test's paths and ports.
    let shipped = std::fs::read_to_string(hook_script("haproxy.cfg")).expect("haproxy.cfg exists");
    let state = folder.path().join("servers").display().to_string();
    std::fs::write(&state, "").expect("written");
    let file = shipped
        .replace("/run/haproxy/admin.sock mode 660", &socket)
        .replace("/var/lib/haproxy/servers", &state)
        .replace("bind :5432", &format!("bind 127.0.0.1:{port}"))
        .replace("old.example:5432", &format!("127.0.0.1:{source}"))
        .replace("new.example:5432", &format!("127.0.0.1:{target}"));
    let path = folder.path().join("haproxy.cfg");
    std::fs::write(&path, file).expect("written");
    let mut haproxy = Command::new("haproxy");
    haproxy.arg("-f").arg(&path).stderr(Stdio::null());
    let _haproxy = KillOnDrop(haproxy.spawn().expect("haproxy is installed"));
    let connect = || {
        let mut stream = TcpStream::connect(("127.0.0.1", port)).ok()?;
        let mut name = [0; 6];
        stream.read_exact(&mut name).ok()?;
        Some((String::from_utf8_lossy(&name).into_owned(), stream))
    };
    let first = until("HAProxy to answer", secs(20), || async { connect() }).await;
    assert_eq!(first.0, "source");
    let hook = |name: &str, side: &str| {
        let mut command = Command::new(hook_script("haproxy"));
        command.env("HAPROXY", &socket).env("HAPROXY_STATE", &state);
        command.stderr(Stdio::null());
        call_hook(&mut command, name, side, 1, "shop")
    };
    for (key, value, passes) in [
        ("HAPROXY_STATE", state.as_str(), true),
        ("HAPROXY_STATE", "/nonexistent/servers", false),
        ("HAPROXY_BACKEND", "unknown", false),
        ("STERNA_CHECK", "release", false),
    ] {
        let mut command = Command::new(hook_script("haproxy"));
        command
            .env("HAPROXY", &socket)
            .env("STERNA_CHECK", "switch")
            .env(key, value);
        assert_eq!(
            call_hook(&mut command, "check", "target", 1, "shop"),
            passes,
            "{value}"
        );
    }
    assert_eq!(connect().expect("an answer").0, "source");
    assert!(!hook("hold", "source"), "it can't hold anybody");
    assert!(hook("switch", "target") && hook("switch", "target"));
    let mut old_stream = first.1;
    assert_eq!(
        old_stream.read(&mut [0; 9]).unwrap_or(0),
        0,
        "the old connection must be closed"
    );
    assert_eq!(connect().expect("an answer").0, "target");
    assert!(hook("switch", "source"));
    assert_eq!(connect().expect("an answer").0, "source");
}
