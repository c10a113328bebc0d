//! The leader calls a job's webhook once per condition, and does not reveal the webhook's URL.

use std::sync::{Arc, Mutex};

use axum::Router;
use axum::extract::State;
use axum::http::{StatusCode, Uri, header};
use serde_json::Value;
use test_support::data::dataset;
use test_support::processes::admin_client::AdminQuery;
use test_support::processes::cluster::Cluster;
use test_support::processes::sterna_command::{Sterna, TestDir, short_wait};
use test_support::servers::mariadb::MariadbServer;
use test_support::test_env::Kind;
use test_support::wait::until;

use super::{LIVE, STALL_AFTER_MS, apply, job_file, sqlite_job_file, wait_in_sync, wait_stalled};
use crate::cutover::engine_pairs::DatabasePair;
use crate::faults::fixture::server_pool::Engine;
use crate::groups::{commands, fixture};

const TOKEN: &str = "token-4f9Qx";

/// The path and JSON body of each request.
type Requests = Arc<Mutex<Vec<(String, Value)>>>;

/// An HTTP server that records its requests.
struct Receiver {
    origin: String,
    requests: Requests,
    server: tokio::task::JoinHandle<()>,
}

impl Receiver {
    /// Answers the first request with the status `first`, and all others with 200.
    async fn start(first: StatusCode) -> Receiver {
        let record = move |State(requests): State<Requests>, uri: Uri, body: String| async move {
            let mut requests = requests.lock().expect("the mutex is not poisoned");
            let status = if requests.is_empty() {
                first
            } else {
                StatusCode::OK
            };
            let body = serde_json::from_str(&body).unwrap_or_default();
            requests.push((uri.path().to_owned(), body));
            (status, [(header::LOCATION, "/elsewhere")])
        };
        let requests = Requests::default();
        let router = Router::new().fallback(record).with_state(requests.clone());
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await;
        let listener = listener.expect("a free port");
        Receiver {
            origin: format!("http://{}", listener.local_addr().expect("an address")),
            requests,
            server: tokio::spawn(async { axum::serve(listener, router).await.expect("serves") }),
        }
    }

    fn notify_section(&self) -> String {
        format!("[notify]\nurl = \"{}/hooks/{TOKEN}\"\n", self.origin)
    }

    fn bodies(&self) -> Vec<Value> {
        let requests = self.requests.lock().expect("the mutex is not poisoned");
        let body = |(path, body): &(String, Value)| {
            assert_eq!(*path, format!("/hooks/{TOKEN}"));
            body.clone()
        };
        requests.iter().map(body).collect()
    }

    /// Waits for as many requests as `events` has, and compares their events. Returns the last body.
    async fn expect(&self, events: &[&str]) -> Value {
        let bodies = until(&format!("{events:?}"), short_wait(), || async {
            Some(self.bodies()).filter(|bodies| bodies.len() >= events.len())
        })
        .await;
        let found = Vec::from_iter(bodies.iter().map(|body| body["event"].clone()));
        assert_eq!(found, events, "{bodies:#?}");
        bodies.last().cloned().expect("a request")
    }
}

impl Drop for Receiver {
    fn drop(&mut self) {
        self.server.abort();
    }
}

/// Only the job files and the Raft log may contain the token.
fn assert_token_is_hidden(cluster: &Cluster) {
    for (path, content) in cluster.all_written_files() {
        let is_output = [".out", ".err", ".json"]
            .iter()
            .any(|end| path.ends_with(end));
        let has_token = String::from_utf8_lossy(&content).contains(TOKEN);
        assert!(!(is_output && has_token), "{path} contains the token");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn each_condition_is_sent_once_across_a_leader_change() {
    let receiver = Receiver::start(StatusCode::SERVICE_UNAVAILABLE).await;
    let mut cluster = Cluster::start(3, 0).await;
    let more = format!("{LIVE}{}", receiver.notify_section());
    let file = sqlite_job_file(&cluster, "shop", &more).await;
    apply(&cluster, &file).await;
    let mut events = vec!["stalled", "stalled"];
    let retried = receiver.expect(&events).await;
    assert_eq!(retried["job"], "shop");
    let text = retried["text"].as_str().expect("a text");
    assert!(text.contains("no worker"), "{text}");

    // Neither command has the job's URL, and neither may change it.
    let set = ["set", "-j", "shop", "throttle.max_rate.rows=50k/s"];
    cluster.sterna(&set).ok().await;
    let again = cluster.sterna(&["apply", "-f", &file]).ok().await;
    assert!(again.stdout.contains("unchanged"), "{again}");
    let spec = cluster
        .query(AdminQuery::Spec("shop"))
        .await
        .expect("a reply");
    assert!(!spec["notify"]["url"].as_str().expect("set").contains(TOKEN));

    cluster.kill_leader().await;
    wait_stalled(&cluster, "shop", "no worker").await;
    cluster.start_worker("w1", &[]);
    events.push("caught-up");
    receiver.expect(&events).await;

    cluster.worker("w1").signal("TERM");
    events.push("stalled");
    receiver.expect(&events).await;
    let is_long_behind =
        |status: &Value| status["follow"]["lag_ms"].as_u64() > Some(2 * STALL_AFTER_MS);
    cluster
        .wait_status("shop", "a long lag", short_wait(), is_long_behind)
        .await;
    cluster.start_worker("w2", &[]);
    events.push("caught-up");
    receiver.expect(&events).await;

    cluster.complete("shop").await;
    dataset::sqlite_exec(
        &cluster.dir.file("shop-copy.db"),
        "DELETE FROM t WHERE id = 3",
    )
    .await;
    let verify = ["verify", "-j", "shop", "--plan", "plan.json"];
    let verified = cluster.sterna(&verify).run().await;
    assert_eq!(verified.code, 10, "{verified}");
    events.push("differences");
    receiver.expect(&events).await;
    cluster.events("shop").await;
    assert_token_is_hidden(&cluster);
}

#[tokio::test(flavor = "multi_thread")]
async fn low_headroom_and_endless_retries_are_sent_if_selected() {
    let receiver = Receiver::start(StatusCode::OK).await;
    let mut server = MariadbServer::start(&["--binlog-expire-logs-seconds=1800"]).await;
    let source = dataset::narrow_table(&server, "shop", 10).await;
    let cluster = Cluster::start(1, 1).await;
    let target = format!("sqlite:{}", cluster.dir.file("target.db"));
    let events = "events = [\"low-headroom\", \"stalled\"]";
    let more = format!("{LIVE}{}{events}", receiver.notify_section());
    let file = job_file(&cluster, "shop", (&source, &target), &more);
    apply(&cluster, &file).await;
    wait_in_sync(&cluster, "shop").await;
    receiver.expect(&["low-headroom"]).await;

    // A running CDC task reconnects by itself for a minute, but a new one fails at once.
    cluster.sterna(&["pause", "-j", "shop"]).ok().await;
    let is_stopped = |status: &Value| status["follow"]["lag_bytes"].is_null();
    cluster
        .wait_status("shop", "CDC to stop", short_wait(), is_stopped)
        .await;
    server.kill();
    cluster.sterna(&["resume", "-j", "shop"]).ok().await;
    wait_stalled(&cluster, "shop", "retrying after").await;
    receiver.expect(&["low-headroom", "stalled"]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn only_allowed_webhooks_are_accepted_and_redirects_are_not_followed() {
    let receiver = Receiver::start(StatusCode::TEMPORARY_REDIRECT).await;
    let mut cluster = Cluster::unstarted(1);
    cluster.coordinator_args = vec![format!("--allow-webhook={}/hooks", receiver.origin)];
    cluster.start_coordinators().await;
    let allowed = receiver.notify_section();
    let file = sqlite_job_file(&cluster, "shop", &allowed).await;
    let text = std::fs::read_to_string(&file).expect("readable");
    let assert_refused = async |from: &str, to: &str| {
        std::fs::write(cluster.dir.file("other.toml"), text.replace(from, to)).expect("writable");
        let refused = cluster.sterna(&["apply", "-f", "other.toml"]).run().await;
        assert_ne!(refused.code, 0, "{refused}");
        assert!(refused.stderr.contains("notify."), "{refused}");
    };
    assert_refused("/hooks/", "/hooks2/").await;
    assert_refused("/hooks/", "/[redacted]/").await;
    assert_refused("[notify]", "[notify]\nevents = [\"stuck\"]").await;
    apply(&cluster, &file).await;
    assert_refused("/hooks/", "/hooks/../").await;

    let coordinator = cluster.coordinators[0].process.as_mut().expect("running");
    coordinator
        .wait_output("notification abandoned", short_wait())
        .await;
    receiver.expect(&["stalled"]).await;
    assert_token_is_hidden(&cluster);
}

#[tokio::test(flavor = "multi_thread")]
async fn clone_reports_each_failure_before_it_exits() {
    let receiver = Receiver::start(StatusCode::OK).await;
    let cluster = Cluster::unstarted(0);
    let file = sqlite_job_file(&cluster, "shop", &receiver.notify_section()).await;
    dataset::ids_sqlite(&cluster.dir.file("shop-copy.db"), 1).await;
    for runs in 1..=2 {
        let args = ["clone", "-f", &file, "--state-dir", "state"];
        let failed = Sterna::new(cluster.dir.path(), &args).run().await;
        assert_ne!(failed.code, 0, "{failed}");
        assert!(!failed.to_string().contains(TOKEN), "{failed}");
        let bodies = receiver.bodies();
        assert_eq!(bodies.len(), runs, "{bodies:#?}");
        assert_eq!(bodies[runs - 1]["event"], "failed");
        let code = bodies[runs - 1]["code"].as_str().expect("an error code");
        assert!(failed.stderr.contains(code), "{failed}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn http_hooks_and_the_cutover_alert_need_no_ca_certificates() {
    let hooks = Receiver::start(StatusCode::CONFLICT).await;
    let alerts = Receiver::start(StatusCode::OK).await;
    let env = [
        ("SSL_CERT_FILE", "/dev/null"),
        ("SSL_CERT_DIR", "/nonexistent"),
        ("STERNA_ALLOW_COMMANDS", "true"),
    ];
    let cluster = Cluster::with_env(1, 1, &env).await;
    let pair = Box::pin(DatabasePair::new([Engine::Sqlite; 2], &cluster.dir))
        .await
        .expect("available");
    let url = format!("{}/hooks/{TOKEN}", hooks.origin);
    let more = format!(
        "{LIVE}{}events = ['stalled']\n[cutover]\nhold.http = '{url}'\n\
         switch.http = '{url}#sterna-check'\nrelease.exec = ['false']",
        alerts.notify_section()
    );
    cluster
        .apply("shop", &pair.source.url, &pair.target.url, &more)
        .await
        .expect_ok();
    wait_in_sync(&cluster, "shop").await;
    let cutover = |option| cluster.sterna(&["cutover", "-j", "shop", option]);
    let refused = cutover("--dry-run").run().await;
    assert_eq!(refused.code, 13, "{refused}");
    cutover("--yes").ok().await;
    alerts.expect(&["stalled"]).await;
    let bodies = hooks.bodies();
    let calls = Vec::from_iter(bodies.iter().map(|body| body["hook"].clone()));
    assert_eq!(calls, ["check", "check", "hold", "switch"]);
    assert_eq!(bodies[0]["check"], "switch");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_group_reports_once_that_it_has_caught_up() {
    let receiver = Receiver::start(StatusCode::OK).await;
    let server = fixture::Server::start(Kind::Postgres, &[]).await;
    let job = commands::split(&server).await + fixture::LIVE + &receiver.notify_section();
    let group = fixture::RunningGroup::start(TestDir::new(), &job).await;
    assert_eq!(receiver.expect(&["caught-up"]).await["job"], "shop");
    group.complete().await;
    receiver.expect(&["caught-up"]).await;
}
