//! Checks `deploy/prometheus` and `deploy/grafana` with a real Prometheus. Grafana itself is not run.

use std::collections::BTreeSet;
use std::process::Stdio;

use serde_json::{Value, json};
use test_support::data::dataset;
use test_support::network::ports::free_port;
use test_support::processes::cluster::Cluster;
use test_support::processes::fault_hold::FaultHold;
use test_support::processes::sterna_command::{TestDir, short_wait};
use test_support::servers::mariadb::MariadbServer;
use test_support::servers::postgres::PgServer;
use test_support::skip::are_installed;
use test_support::wait::until;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::process::{Child, Command};

use super::{LIVE, apply, job_file, sqlite_job_file, wait_in_sync, wait_stalled};

/// Metrics that need TLS or a cutover. Other tests check that they are exported.
const NOT_IN_SCENARIO: [&str; 3] = [
    "sterna_reverse_replication_stopped",
    "sterna_tls_expiry_timestamp_seconds",
    "sterna_worker_tls_expiry_timestamp_seconds",
];
const ODD_TABLE: &str = "a\"b\\c\nd";

fn read_file(path: &str) -> String {
    std::fs::read_to_string(test_support::project_file(path)).expect("readable")
}

fn read_yaml(path: &str) -> Value {
    serde_saphyr::from_str(&read_file(path)).expect("valid YAML")
}

/// Returns the elements of the array `key` of each value.
fn children<'a>(values: impl IntoIterator<Item = &'a Value>, key: &str) -> Vec<&'a Value> {
    let arrays = values.into_iter().filter_map(|value| value[key].as_array());
    arrays.flatten().collect()
}

fn strings<'a>(values: Vec<&'a Value>, key: &str) -> BTreeSet<&'a str> {
    let strings = values.into_iter().map(|value| value[key].as_str());
    strings.map(|text| text.expect("a string")).collect()
}

/// A Prometheus server with Sterna's rules, which is killed when dropped.
struct Prometheus {
    address: String,
    _process: Child,
    _dir: TestDir,
}

impl Prometheus {
    fn start(targets: &[&str]) -> Prometheus {
        let (dir, address) = (TestDir::new(), format!("127.0.0.1:{}", free_port()));
        let config = json!({
            "global": {"scrape_interval": "1s", "evaluation_interval": "1s"},
            "rule_files": [test_support::project_file("deploy/prometheus/rules.yml")],
            "scrape_configs": [{"job_name": "databases", "static_configs": [{"targets": targets}]}],
        });
        std::fs::write(dir.file("config.yml"), config.to_string()).expect("writable");
        let log = std::fs::File::create(dir.file("log")).expect("writable");
        let mut command = Command::new("prometheus");
        command.args(["--config.file=config.yml", "--storage.tsdb.path=data"]);
        command.args(["--web.listen-address", &address]);
        command
            .current_dir(dir.path())
            .stdin(Stdio::null())
            .stderr(log);
        Prometheus {
            _process: command
                .kill_on_drop(true)
                .spawn()
                .expect("Prometheus starts"),
            address,
            _dir: dir,
        }
    }

    /// Returns `None` while the server is starting. HTTP/1.0 avoids a chunked response.
    async fn get(&self, path: &str) -> Option<Value> {
        let mut stream = tokio::net::TcpStream::connect(&self.address).await.ok()?;
        let request = format!("GET /api/v1/{path} HTTP/1.0\r\n\r\n");
        stream.write_all(request.as_bytes()).await.ok()?;
        let mut response = String::new();
        stream.read_to_string(&mut response).await.ok()?;
        let body: Value = serde_json::from_str(response.split_once("\r\n\r\n")?.1).ok()?;
        assert_eq!(body["status"], "success", "{path}: {body}");
        Some(body["data"].clone())
    }

    async fn query(&self, expression: &str) -> Option<Vec<Value>> {
        let encoded =
            String::from_iter(url::form_urlencoded::byte_serialize(expression.as_bytes()));
        let data = self.get(&format!("query?query={encoded}")).await?;
        data["result"].as_array().cloned()
    }

    async fn wait_data(&self, expression: &str) -> Vec<Value> {
        until(expression, short_wait(), || async {
            self.query(expression)
                .await
                .filter(|found| !found.is_empty())
        })
        .await
    }

    /// Waits until the condition of an alert holds, without waiting for its `for` time.
    async fn wait_alert(&self, name: &str, labels: &str) {
        self.wait_data(&format!("ALERTS{{alertname=\"{name}\",{labels}}}"))
            .await;
    }
}

#[test]
fn every_rule_has_a_test_that_fires_it() {
    let rules = read_yaml("deploy/prometheus/rules.yml");
    let tests = read_yaml("deploy/prometheus/rules_test.yml");
    let mut cases = children(children([&tests], "tests"), "alert_rule_test");
    cases.retain(|case| !children([*case], "exp_alerts").is_empty());
    let alerts = strings(children(children([&rules], "groups"), "rules"), "alert");
    assert_eq!(alerts, strings(cases, "alertname"));
    let manual = read_file("docs/operations/monitoring.md");
    for alert in alerts {
        assert!(manual.contains(alert), "monitoring.md lacks {alert}");
    }
    if !are_installed(&["promtool"]) {
        return;
    }
    let mut promtool = std::process::Command::new("promtool");
    promtool.args([
        "test",
        "rules",
        &test_support::project_file("deploy/prometheus/rules_test.yml"),
    ]);
    let output = promtool.output().expect("promtool runs");
    assert!(output.status.success(), "{output:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn prometheus_evaluates_every_rule_and_panel_on_a_running_cluster() {
    if !are_installed(&["prometheus"]) {
        return;
    }
    let mut cluster = Cluster::start(1, 0).await;
    let (commit, worker_http) = (FaultHold::new(), format!("127.0.0.1:{}", free_port()));
    let fault = commit.at("worker-before-commit");
    cluster.start_worker(
        "w1",
        &[("STERNA_HTTP", &worker_http), ("STERNA_FAULT", &fault)],
    );
    let prometheus = Prometheus::start(&[&cluster.coordinators[0].http, &worker_http]);

    let file = sqlite_job_file(&cluster, "odd", "").await;
    let create = format!("CREATE TABLE [{ODD_TABLE}] (id INTEGER PRIMARY KEY)");
    dataset::sqlite_exec(&cluster.dir.file("odd.db"), &create).await;
    apply(&cluster, &file).await;
    let (servers, ()) = tokio::join!(start_servers(), async {
        let in_doubt = "sterna_transactions_in_doubt_age_seconds{migration=\"odd\"} > 0";
        prometheus.wait_data(in_doubt).await;
        commit.release();
    });
    start_jobs(&cluster, &servers).await;

    for (alert, job) in [
        ("SternaJobFailed", "broken"),
        ("SternaJobStalled", "held"),
        ("SternaLogHeadroomLow", "mariadb"),
        ("SternaDifferencesFound", "odd.+"),
    ] {
        let labels = format!("migration=~\"{job}\"");
        prometheus.wait_alert(alert, &labels).await;
    }
    assert_queries_have_data(&prometheus).await;
    let tables = "sterna_table_rows_copied_total{migration=\"odd\",table!=\"t\"}";
    assert_eq!(
        prometheus.wait_data(tables).await[0]["metric"]["table"],
        ODD_TABLE
    );
    for series in prometheus.wait_data("{exported_job!=\"\"}").await {
        let labels = &series["metric"];
        assert_eq!(labels["migration"], labels["exported_job"], "{labels}");
    }

    let mut coordinator = cluster.coordinators[0].process.take().expect("running");
    let no_leader = prometheus
        .query("ALERTS{alertname=\"SternaNoLeader\"}")
        .await;
    assert_eq!(no_leader, Some(Vec::new()));
    coordinator.kill().await;
    prometheus.wait_alert("SternaNoLeader", "").await;
    prometheus.wait_alert("SternaCoordinatorDown", "").await;
}

/// Starts servers that limit their change log by time and by size.
async fn start_servers() -> (MariadbServer, PgServer) {
    let postgres = tokio::task::spawn_blocking(|| PgServer::start(&["max_slot_wal_keep_size=1GB"]));
    let mariadb = MariadbServer::start(&["--binlog-expire-logs-seconds=1800"]).await;
    (mariadb, postgres.await.expect("PostgreSQL starts"))
}

/// Starts two CDC jobs, a job that fails, a throttled job, and a verification that finds differences.
async fn start_jobs(cluster: &Cluster, (mariadb, postgres): &(MariadbServer, PgServer)) {
    postgres.create("shop");
    postgres.sql("shop", "CREATE TABLE t (id int PRIMARY KEY)");
    let sources = [
        ("mariadb", dataset::narrow_table(mariadb, "shop", 10).await),
        ("postgres", postgres.url("shop")),
    ];
    for (name, source) in sources {
        let target = format!("sqlite:{}", cluster.dir.file(&format!("{name}.db")));
        apply(cluster, &job_file(cluster, name, (&source, &target), LIVE)).await;
        wait_in_sync(cluster, name).await;
    }
    dataset::ids_sqlite(&cluster.dir.file("broken-copy.db"), 1).await;
    apply(cluster, &sqlite_job_file(cluster, "broken", "").await).await;
    let not_found = format!(
        "[throttle]\nhttp = \"http://{}/none\"",
        cluster.coordinators[0].http
    );
    apply(cluster, &sqlite_job_file(cluster, "held", &not_found).await).await;
    cluster
        .wait_completed("odd", short_wait())
        .await
        .expect_ok();
    dataset::sqlite_exec(
        &cluster.dir.file("odd-copy.db"),
        "DELETE FROM t WHERE id = 3",
    )
    .await;
    let verified = cluster.sterna(&["verify", "-j", "odd"]).run().await;
    assert_eq!(verified.code, 10, "{verified}");
    wait_stalled(cluster, "held", "paused by").await;
}

/// Every panel must return data, and every rule must evaluate and use only metrics that have data.
async fn assert_queries_have_data(prometheus: &Prometheus) {
    let dashboard = read_file("deploy/grafana/sterna.json");
    let dashboard: Value = serde_json::from_str(&dashboard).expect("valid JSON");
    let panels = strings(
        children(children([&dashboard], "panels"), "targets"),
        "expr",
    );
    assert!(!panels.is_empty());
    for panel in &panels {
        let query = panel.replace("$migration", ".+");
        prometheus
            .wait_data(&query.replace("$__rate_interval", "1m"))
            .await;
    }
    let loaded = prometheus.get("rules").await.expect("the rules");
    let rules = children(children([&loaded], "groups"), "rules");
    assert_eq!(
        strings(rules.clone(), "health"),
        BTreeSet::from(["ok"]),
        "{loaded}"
    );
    let reference = read_file("docs/reference/metrics.md");
    for query in strings(rules, "query").union(&panels) {
        let words = query.split(|c: char| !c.is_ascii_alphanumeric() && c != '_');
        for metric in words.filter(|word| word.starts_with("sterna_")) {
            if NOT_IN_SCENARIO.contains(&metric) {
                assert!(reference.contains(&format!("`{metric}`")), "{metric}");
            } else {
                prometheus.wait_data(metric).await;
            }
        }
    }
}
