//! Connection reuse, keepalive, compression and the connection budget.

use serde_json::Value;
use test_support::processes::cluster::{Cluster, http_get};
use test_support::processes::fault_hold::FaultHold;
use test_support::processes::sterna_command::{TestDir, clone, read_lossy, short_wait};
use test_support::servers::mariadb::MariadbServer;
use test_support::servers::postgres::PgServer;
use test_support::traffic::{Traffic, TrafficProxy};
use test_support::wait::until;

const ROWS: u64 = 4_000;
/// Job options that divide the table into about 100 partitions.
const MANY_PARTITIONS: &str = "[chunk]\npartition_bytes = \"32KiB\"\n[throttle]\ngovernor = false";

/// Starts a server on which the unprivileged roles `shop` and `copy` each own a database.
fn start_postgres(settings: &[&str]) -> PgServer {
    let server = PgServer::start(settings);
    for name in ["shop", "copy"] {
        server.create(name);
        server.sql(
            name,
            &format!("CREATE ROLE {name} LOGIN; ALTER DATABASE {name} OWNER TO {name}"),
        );
    }
    let table = format!(
        "SET ROLE shop; CREATE TABLE t (id int PRIMARY KEY, body text);
         INSERT INTO t SELECT n, repeat('x', 800) FROM generate_series(1, {ROWS}) n; ANALYZE t"
    );
    server.sql("shop", &table);
    server
}

fn postgres_url(server: &PgServer, name: &str) -> String {
    format!("postgres://{name}@127.0.0.1:{}/{name}", server.port)
}

async fn start_mariadb() -> MariadbServer {
    let server = MariadbServer::start(&[]).await;
    for name in ["shop", "copy"] {
        server.create(name).await;
        let grant = format!("GRANT ALL ON {name}.* TO {name}@'127.0.0.1'");
        server
            .exec(name, &[&format!("CREATE USER {name}@'127.0.0.1'"), &grant])
            .await;
    }
    let table = format!(
        "CREATE TABLE t (id int PRIMARY KEY) SELECT seq AS id, REPEAT('x', 800) AS body FROM seq_1_to_{ROWS}"
    );
    server.exec("shop", &[&table, "ANALYZE TABLE t"]).await;
    server
}

fn mariadb_url(server: &MariadbServer, name: &str) -> String {
    format!("mysql://{name}@127.0.0.1:{}/{name}", server.port)
}

/// Clones through proxies, and returns the traffic of both sides.
async fn clone_counted(
    ports: [u16; 2],
    [source, target]: [String; 2],
    partition_size: &str,
) -> [Traffic; 2] {
    let proxies = [
        TrafficProxy::start(ports[0], None).await,
        TrafficProxy::start(ports[1], None).await,
    ];
    let dir = TestDir::new();
    clone(&dir, &proxies[0].url(&source), &proxies[1].url(&target))
        .args(&[
            "--partition-size",
            partition_size,
            "--slots",
            "2",
            "--no-governor",
        ])
        .args(&["--verify", "none"])
        .ok()
        .await;
    proxies.map(|proxy| proxy.take())
}

/// The target admits three prepared transactions of the job, which has seven slots.
#[tokio::test(flavor = "multi_thread")]
async fn partitions_are_even_when_the_target_limits_the_writers() {
    let (server, dir) = (
        start_postgres(&["max_prepared_transactions=6"]),
        TestDir::new(),
    );
    let [source, target] = ["shop", "copy"].map(|name| postgres_url(&server, name));
    clone(&dir, &source, &target)
        .args(&["--partition-size", "1MiB", "--slots", "7", "--no-governor"])
        .ok()
        .await;
    let sizes = "SELECT count(*) FROM t GROUP BY xmin::text ORDER BY 1";
    let sizes = server.sql("copy", sizes);
    let sizes = Vec::from_iter(
        sizes
            .lines()
            .map(|rows| rows.parse::<u64>().expect("a count")),
    );
    assert!(
        sizes.len() >= 3 && sizes[sizes.len() - 1] < sizes[0] * 12 / 10,
        "{sizes:?}"
    );
}

/// The limits include loading the rows and the job's fixed cost. Storage overhead adds up to half
/// as many partitions again.
async fn assert_partitions_are_cheap(ports: [u16; 2], urls: [String; 2]) {
    let partitions = ROWS * 800 / (32 << 10);
    let traffic = clone_counted(ports, urls, "32KiB").await;
    let counts = format!("{partitions} partitions: {traffic:?}");
    // Writes to a target on the same server can cause a second read of the source.
    let limit = if ports[0] == ports[1] { 16 } else { 12 };
    assert!(traffic[0].round_trips < limit * partitions, "{counts}");
    assert!(traffic[1].round_trips < 20 * partitions, "{counts}");
    assert!(
        traffic.iter().all(|side| side.connections < partitions),
        "{counts}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn postgres_partitions_share_connections_and_round_trips() {
    let server = start_postgres(&[]);
    assert_partitions_are_cheap(
        [server.port; 2],
        ["shop", "copy"].map(|name| postgres_url(&server, name)),
    )
    .await;
    assert_eq!(
        server.sql("copy", "SELECT count(*) FROM t"),
        ROWS.to_string()
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn mariadb_partitions_share_connections_and_round_trips() {
    // On one server, the target's writes make the number of source reads depend on timing.
    let (source, server) = (start_mariadb().await, start_mariadb().await);
    assert_partitions_are_cheap(
        [source.port, server.port],
        [mariadb_url(&source, "shop"), mariadb_url(&server, "copy")],
    )
    .await;
    assert_eq!(server.count("copy.t").await, ROWS);
}

#[tokio::test(flavor = "multi_thread")]
async fn mariadb_rows_are_compressed_in_both_directions() {
    let server = start_mariadb().await;
    let urls = [
        mariadb_url(&server, "shop") + "?compress=on",
        mariadb_url(&server, "copy") + "?useCompression=true",
    ];
    let [source, target] = clone_counted([server.port; 2], urls, "1MiB").await;
    assert!(source.bytes_to_client < ROWS * 200, "{source:?}");
    assert!(target.bytes_to_server < ROWS * 200, "{target:?}");
    assert_eq!(server.count("copy.t").await, ROWS);
}

#[tokio::test(flavor = "multi_thread")]
async fn postgres_connections_use_the_configured_keepalive() {
    let (server, dir, hold) = (start_postgres(&[]), TestDir::new(), FaultHold::new());
    let target = postgres_url(&server, "copy") + "?keepalives=1&keepalives_idle=3000";
    let mut running = clone(&dir, &postgres_url(&server, "shop"), &target)
        .env("STERNA_LOG", "warn")
        .env("STERNA_FAULT", &hold.at_each("worker-after-begin"))
        .spawn();
    running
        .wait_output("fault point stalls", short_wait())
        .await;
    let sql = "SELECT min(client_port) FROM pg_stat_activity WHERE usename = 'copy' AND state = 'idle in transaction'";
    let port: u16 = server.sql("copy", sql).parse().expect("a port");
    let addresses = format!(":{port:04X} 0100007F:{:04X} 01", server.port);
    // The kernel shows the keepalive timer as `02:`, then the remaining hundredths of a second.
    let remaining = until("the keepalive timer", short_wait(), || async {
        let sockets = read_lossy("/proc/net/tcp".as_ref());
        let socket = sockets.lines().find(|line| line.contains(&addresses))?;
        u64::from_str_radix(socket.split_whitespace().nth(5)?.strip_prefix("02:")?, 16).ok()
    })
    .await;
    assert!((200_000..=300_000).contains(&remaining), "{remaining}");
}

/// Starts a job on one worker, whose partitions wait at the fault point `at`.
async fn start_held_job(
    [source, target]: [String; 2],
    slots: u32,
    at: &str,
) -> (Cluster, FaultHold) {
    let (mut cluster, hold) = (Cluster::start(1, 0).await, FaultHold::new());
    cluster.slots = slots;
    cluster.start_worker("first", &[("STERNA_FAULT", &hold.at_each(at))]);
    cluster
        .apply("shop", &source, &target, MANY_PARTITIONS)
        .await
        .expect_ok();
    (cluster, hold)
}

async fn wait_for_bottleneck(cluster: &Cluster, bottleneck: &str) -> Value {
    let is_named = |status: &Value| {
        status["limited_by"]
            .as_str()
            .is_some_and(|text| text.contains(bottleneck))
    };
    cluster
        .wait_status("shop", bottleneck, short_wait(), is_named)
        .await
}

async fn workers_desired(cluster: &Cluster) -> f64 {
    let (_, metrics) = http_get(&cluster.coordinators[0].http, "/metrics")
        .await
        .expect("metrics");
    let line = metrics
        .lines()
        .find(|line| line.starts_with("sterna_workers_desired"));
    line.and_then(|line| line.rsplit(' ').next()?.parse().ok())
        .expect("the gauge")
}

async fn assert_completes_without_failed_attempts(cluster: &Cluster) {
    cluster
        .wait_completed("shop", short_wait())
        .await
        .expect_ok();
    let events = Value::from(cluster.events("shop").await).to_string();
    assert!(!events.contains("ST2001"), "{events}");
}

#[tokio::test(flavor = "multi_thread")]
async fn late_workers_use_the_connections_of_a_large_server() {
    let server = start_postgres(&["max_prepared_transactions=100"]);
    let urls = ["shop", "copy"].map(|name| postgres_url(&server, name));
    let (mut cluster, hold) = start_held_job(urls, 2, "worker-after-begin").await;
    wait_for_bottleneck(&cluster, "all slots are busy").await;
    // The demand grows with the running partitions, which may not have been leased yet.
    until("a demand for more workers", short_wait(), || async {
        (workers_desired(&cluster).await > 1.0).then_some(())
    })
    .await;
    cluster.slots = 38;
    cluster.start_worker(
        "late",
        &[("STERNA_FAULT", &hold.at_each("worker-after-begin"))],
    );
    until("40 open transactions", short_wait(), || async {
        let sql = "SELECT count(*) FROM pg_stat_activity WHERE usename = 'copy' AND state = 'idle in transaction'";
        (server.sql("copy", sql) == "40").then_some(())
    })
    .await;
    hold.release();
    assert_completes_without_failed_attempts(&cluster).await;
    assert!(workers_desired(&cluster).await < 1.0);
}

#[tokio::test(flavor = "multi_thread")]
async fn many_slots_do_not_exhaust_a_server_that_is_source_and_target() {
    let server = start_postgres(&["max_connections=35"]);
    let urls = ["shop", "copy"].map(|name| postgres_url(&server, name));
    let (cluster, hold) = start_held_job(urls, 48, "worker-mid-read").await;
    wait_for_bottleneck(&cluster, "connection budget").await;
    hold.release();
    assert_completes_without_failed_attempts(&cluster).await;
    let log = read_lossy(&server.log_path());
    assert!(
        !log.contains("too many clients") && !log.contains("slots are reserved"),
        "{log}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn refused_connections_are_back_pressure() {
    let server = start_mariadb().await;
    let urls = ["shop", "copy"].map(|name| mariadb_url(&server, name));
    let (cluster, hold) = start_held_job(urls, 4, "worker-before-begin").await;
    let is_copying = |status: &Value| status["phase"] == "Copying";
    cluster
        .wait_status("shop", "the copy", short_wait(), is_copying)
        .await;
    // In MariaDB, -1 allows no connection and 0 any number.
    let limit =
        |limit: i32| format!("ALTER USER copy@'127.0.0.1' WITH MAX_USER_CONNECTIONS {limit}");
    server.exec("copy", &[&limit(-1), "KILL USER copy"]).await;
    hold.release();
    wait_for_bottleneck(&cluster, "target connection budget (the server is refusing").await;
    server.exec("copy", &[&limit(0)]).await;
    assert_completes_without_failed_attempts(&cluster).await;
    assert_eq!(server.count("copy.t").await, ROWS);
}

/// Submits a CDC job for each of `count` new databases, alternating between two addresses of the
/// server. The first worker starts afterwards, so that all jobs compete at once.
async fn submit_cdc_jobs(server: &PgServer, count: usize, role_options: &str) -> Cluster {
    let mut cluster = Cluster::start(1, 0).await;
    let role = format!("CREATE ROLE app LOGIN REPLICATION {role_options}");
    server.sql("postgres", &role);
    for n in 0..count {
        let (name, host) = (format!("d{n}"), ["127.0.0.1", "localhost"][n % 2]);
        server.sql("postgres", &format!("CREATE DATABASE {name} OWNER app"));
        server.sql(&name, "SET ROLE app; CREATE TABLE t (id int PRIMARY KEY)");
        let source = format!("postgres://app@{host}:{}/{name}", server.port);
        let target = format!("sqlite:{}", cluster.dir.file(&format!("{name}.db")));
        let applied = cluster.apply(&name, &source, &target, "[follow]\nmode = \"live\"");
        applied.await.expect_ok();
    }
    cluster.slots = 12;
    cluster.start_worker("first", &[]);
    cluster
}

/// Waits until at least two jobs replicate and all others are queued for `resource`. Returns the
/// names of both kinds.
async fn wait_for_queue(cluster: &Cluster, resource: &str) -> [Vec<String>; 2] {
    until("running and queued jobs", short_wait(), || async {
        let list = cluster.json(&["jobs"]).await;
        let mut names = [Vec::new(), Vec::new()];
        for job in list["jobs"].as_array()? {
            let is_queued = job["queued"]["resource"] == resource;
            let name = job["job"]
                .as_str()
                .filter(|_| is_queued || job["phase"] == "Following")?;
            names[usize::from(is_queued)].push(name.to_owned());
        }
        (names[0].len() >= 2).then_some(names)
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn cdc_jobs_leave_connections_for_the_application() {
    for (setting, role_options) in [
        ("max_connections=25", ""),
        ("max_connections=100", "CONNECTION LIMIT 22"),
    ] {
        let server = PgServer::start(&[setting]);
        let cluster = submit_cdc_jobs(&server, 8, role_options).await;
        let [running, queued] = wait_for_queue(&cluster, "connections").await;
        assert!(!queued.is_empty());
        cluster.sterna(&["complete", "-j", &running[0]]).ok().await;
        cluster
            .wait_completed(&running[0], short_wait())
            .await
            .expect_ok();
        let log = read_lossy(&server.log_path());
        assert!(
            !log.contains("too many") && !log.contains("slots are reserved"),
            "{log}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn cdc_job_waits_for_the_wal_sender_of_another_job() {
    let server = PgServer::start(&["max_wal_senders=3"]);
    let cluster = submit_cdc_jobs(&server, 3, "").await;
    let [running, queued] = wait_for_queue(&cluster, "replication_slot").await;
    let slots = server.sql("postgres", "SELECT count(*) FROM pg_replication_slots");
    assert_eq!((slots.as_str(), queued.len()), ("2", 1));
    server.kill();
    let is_unmeasured = |status: &Value| status["queued"]["resource"] == "unknown";
    cluster
        .wait_status(&queued[0], "the outage", short_wait(), is_unmeasured)
        .await;
    server.restart();
    assert_eq!(
        wait_for_queue(&cluster, "replication_slot").await[1],
        queued
    );
    cluster.sterna(&["complete", "-j", &running[0]]).ok().await;
    let is_following = |status: &Value| status["phase"] == "Following";
    cluster
        .wait_status(&queued[0], "admission", short_wait(), is_following)
        .await;
}
