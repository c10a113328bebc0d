//! The options, refusals, advice and output of resync. `tests/cdc/resync` tests the rows that it
//! writes.

use serde_json::{Value, json};
use test_support::oracle::row_diff;
use test_support::processes::cluster::Cluster;
use test_support::processes::sterna_command::{Sterna, TestDir, short_wait};
use test_support::test_env::{Database, Kind, TestEnv};
use test_support::wait::until;

const TABLE: [&str; 3] = [
    "PRAGMA journal_mode = WAL",
    "CREATE TABLE t (id INTEGER PRIMARY KEY, v INT)",
    "INSERT INTO t VALUES (1, 1), (2, 2), (3, 3)",
];
/// Requires one insert, one update and one delete on a target that has the rows of [`TABLE`].
const CHANGES: [&str; 3] = [
    "INSERT INTO t VALUES (4, 4)",
    "UPDATE t SET v = 0 WHERE id = 2",
    "DELETE FROM t WHERE id = 3",
];
const LOSE_LOG: &str = "UPDATE sterna_log SET purged = 1000000";
const SUMMARY: &str = "finished; 1 row inserted, 1 updated, 1 deleted";

async fn databases() -> (TestEnv, Database, Database) {
    let lab = TestEnv::new(&[Kind::Sqlite]).await.expect("available");
    let source = lab.database(Kind::Sqlite, "source").await;
    let target = lab.database(Kind::Sqlite, "target").await;
    source.exec(&TABLE).await;
    (lab, source, target)
}

/// Returns a target that was loaded from a dump of an earlier state of the source.
async fn outdated_dump() -> (TestEnv, Database, Database) {
    let (lab, source, target) = databases().await;
    target.exec(&TABLE).await;
    source.exec(&CHANGES).await;
    (lab, source, target)
}

#[tokio::test(flavor = "multi_thread")]
async fn conflicting_options_are_refused() {
    let dir = TestDir::new();
    for (line, expected) in [
        (
            "clone sqlite:a sqlite:b --resync --no-replay",
            "--no-replay",
        ),
        ("clone sqlite:a sqlite:b --resync --snapshot", "--snapshot"),
        ("clone sqlite:a sqlite:b --resync --cancel", "--cancel"),
        (
            "clone sqlite:a sqlite:b --auto-resync --no-replay",
            "follow.auto_resync",
        ),
        (
            "clone sqlite:a sqlite:b --auto-resync --target-mode append",
            "follow.auto_resync",
        ),
        ("follow sqlite:a sqlite:b", "--from"),
        ("follow sqlite:a sqlite:b --resync --from 1", "follow.adopt"),
        (
            "backup create sqlite:a file:///absent --resync",
            "cannot resync",
        ),
        (
            "backup create sqlite:a file:///absent --auto-resync",
            "cannot resync",
        ),
        ("restore file:///absent sqlite:b --resync", "cannot resync"),
        ("verify sqlite:a sqlite:b --auto-resync", "--auto-resync"),
    ] {
        let args: Vec<&str> = line.split(' ').collect();
        let command = Sterna::new(dir.path(), &args).env("XDG_STATE_HOME", &dir.file("state"));
        let refused = command.run().await;
        assert!(
            refused.code == 2 && refused.stderr.contains(expected),
            "{line}: {refused}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn job_file_conflicts_name_their_keys() {
    let dir = TestDir::new();
    for (lines, key) in [
        ("[follow]\nadopt = true\nmode = 'off'", "follow.adopt"),
        (
            "[follow]\nadopt = true\nmode = 'live'\nfrom = '1'",
            "follow.adopt",
        ),
        ("mode = 'recreate'\n[follow]\nadopt = true", "target.mode"),
        (
            "[follow]\nauto_resync = true\nmode = 'off'",
            "follow.auto_resync",
        ),
        ("[follow]\nsource_failovers = 1", "source_failovers"),
    ] {
        let ends = "name = 'j'\n[source]\nurl = 'sqlite:a'\n[target]\nurl = 'sqlite:b'";
        std::fs::write(dir.file("job.toml"), format!("{ends}\n{lines}")).expect("writable");
        let refused = Sterna::new(dir.path(), &["plan", "-f", "job.toml"])
            .run()
            .await;
        assert!(
            refused.code == 2 && refused.stderr.contains(key),
            "{lines}: {refused}"
        );
    }
}

/// The repeated `--target-mode recreate` must not drop the tables again.
#[tokio::test(flavor = "multi_thread")]
async fn clone_follows_the_advice_after_a_lost_log() {
    let (lab, source, target) = databases().await;
    let options = ["--target-mode", "recreate"];
    lab.follow_until_synced(&source, &target, &options).await;
    source.exec(&CHANGES).await;
    source.exec(&[LOSE_LOG]).await;
    let clone = || lab.follow(&source, &target, &options).args(&["--complete"]);
    let stopped = clone().run().await;
    for words in ["ST2013", "the same command with --resync"] {
        assert!(stopped.stderr.contains(words), "{words}: {stopped}");
    }
    assert_eq!(clone().run().await.code, stopped.code);
    let ended = clone().args(&["--resync"]).ok().await;
    assert!(ended.stdout.contains(SUMMARY), "{ended}");
    row_diff::assert_same(&source, &target, &[]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn auto_resync_can_be_added_to_a_stopped_job() {
    let (lab, source, target) = databases().await;
    lab.follow_until_synced(&source, &target, &[]).await;
    source.exec(&CHANGES).await;
    source.exec(&[LOSE_LOG]).await;
    let options = ["--auto-resync", "--complete"];
    let ended = lab.follow(&source, &target, &options).ok().await;
    assert!(ended.stdout.contains(SUMMARY), "{ended}");
}

#[tokio::test(flavor = "multi_thread")]
async fn append_mode_is_neither_advised_nor_allowed_to_resync() {
    let (lab, source, target) = databases().await;
    target
        .exec(&[TABLE[0], TABLE[1], "INSERT INTO t VALUES (9, 9)"])
        .await;
    let options = ["--target-mode", "append"];
    lab.follow_until_synced(&source, &target, &options).await;
    source.exec(&[CHANGES[0], LOSE_LOG]).await;
    let stopped = lab.follow(&source, &target, &options).run().await;
    assert!(
        stopped.stderr.contains("ST2013") && !stopped.stderr.contains("resync"),
        "{stopped}"
    );
    let refused = lab.follow(&source, &target, &["--resync"]).run().await;
    assert_eq!(refused.code, 2, "{refused}");
    let is_kept = "SELECT count(*) = 1 FROM t WHERE id = 9";
    assert_eq!(target.query_bool(is_kept).await, Ok(true));
}

#[tokio::test(flavor = "multi_thread")]
async fn clone_without_a_job_adopts_the_target() {
    let (lab, source, target) = outdated_dump().await;
    let ended = lab
        .clone(&source, &target, &["--resync", "-o", "json"])
        .ok()
        .await
        .json();
    let expected = json!({
        "finished": true, "step": "finished", "parts_done": 1, "parts_total": 1,
        "rows_inserted": 1, "rows_updated": 1, "rows_deleted": 1,
    });
    assert_eq!(ended["follow"]["resync"], expected, "{ended:#}");
    assert_eq!(ended["follow"]["source_failovers"], 0);
    assert_eq!(ended["rows_copied"], 0);
    row_diff::assert_same(&source, &target, &[]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn adoption_replaces_a_refused_job_and_continues_without_the_option() {
    let (lab, source, target) = outdated_dump().await;
    let refused = lab.follow(&source, &target, &[]).run().await;
    assert!(refused.stderr.contains("ST3001"), "{refused}");
    lab.follow_until_synced(&source, &target, &["--resync"])
        .await;
    let ended = lab.follow(&source, &target, &["--complete"]).ok().await;
    assert!(ended.stdout.contains(SUMMARY), "{ended}");
    row_diff::assert_same(&source, &target, &[]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn resync_recovers_from_a_mistyped_position() {
    for position in ["nonsense", "999999"] {
        let (lab, source, target) = outdated_dump().await;
        let follow = |args: &[&str]| {
            let line = [
                "follow",
                &source.url,
                &target.url,
                "--state-dir",
                "state",
                "--complete",
            ];
            Sterna::new(lab.dir.path(), &line).args(args)
        };
        let stopped = follow(&["--from", position]).run().await;
        assert_ne!(stopped.code, 0, "{stopped}");
        follow(&["--from", position, "--resync"]).ok().await;
        row_diff::assert_same(&source, &target, &[]).await;
    }
}

async fn http_page(cluster: &Cluster, path: &str) -> String {
    let (name, http) = (&cluster.coordinators[0].name, &cluster.coordinators[0].http);
    let curl = format!(
        "curl -s --noproxy '*' -H 'Accept: text/html' \
         -H \"Authorization: Bearer $(cat {name}/dashboard-token)\" http://{http}/{path}"
    );
    Sterna::shell(cluster.dir.path(), &curl).ok().await.stdout
}

/// Asserts that the status, the metrics and the dashboard show this state of the only table.
async fn assert_table_state(cluster: &Cluster, state: &str) {
    let status = cluster.status("j").await;
    assert_eq!(status["table_states"]["t"]["state"], state, "{status:#}");
    let metrics = http_page(cluster, "metrics").await;
    let sample = format!("sterna_tables{{job=\"j\",state=\"{state}\",migration=\"j\"}} 1");
    assert!(metrics.contains(&sample), "{metrics}");
    let page = http_page(cluster, "api/v1/jobs/j/tables").await;
    assert!(page.contains(state), "{page}");
}

async fn wait_until(cluster: &Cluster, what: &str, condition: impl Fn(&Value) -> bool) -> Value {
    until(what, short_wait(), || async {
        Some(cluster.status("j").await).filter(&condition)
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn cluster_advises_runs_and_reports_a_resync() {
    let (_lab, source, target) = databases().await;
    let mut cluster = Box::pin(Cluster::start(1, 1)).await;
    let live = "[follow]\nmode = 'live'";
    cluster
        .apply("j", &source.url, &target.url, live)
        .await
        .expect_ok();
    let in_sync = |status: &Value| status["follow"]["in_sync"] == true;
    let status = wait_until(&cluster, "CDC", in_sync).await;
    assert_eq!(status["follow"]["resync"], Value::Null);

    let lose_changes = format!("BEGIN; {}; {LOSE_LOG}; COMMIT", CHANGES.join("; "));
    source.exec(&[lose_changes]).await;
    let has_failed = |status: &Value| status["phase"] == "Failed";
    let status = wait_until(&cluster, "the failure", has_failed).await;
    let advice = status["failure"]["fixes"][0].as_str().expect("advice");
    assert!(advice.ends_with("sterna resync -j j"), "{advice}");
    assert_eq!(
        cluster.sterna(&["resync", "-j", "absent"]).run().await.code,
        6
    );

    // A drained worker leaves the resync unfinished.
    let worker = &cluster.workers[0].name;
    cluster.sterna(&["node", "drain", worker]).ok().await;
    for _ in 0..2 {
        let follow = &cluster.json(&["resync", "-j", "j"]).await["follow"];
        assert_eq!(follow["resync"]["step"], "starting", "{follow:#}");
        assert_eq!(
            [&follow["in_sync"], &follow["lag_ms"]],
            [&json!(false), &Value::Null]
        );
    }
    let text = cluster.sterna(&["status", "-j", "j"]).ok().await;
    assert!(
        text.stdout.contains("\nresync  ") && !text.stdout.contains("\nlag"),
        "{text}"
    );

    assert_table_state(&cluster, "syncing").await;
    cluster.start_worker("w9", &[]);
    let status = wait_until(&cluster, "the end of the resync", in_sync).await;
    assert_eq!(status["follow"]["resync"]["finished"], true, "{status:#}");
    let text = cluster.sterna(&["status", "-j", "j"]).ok().await;
    assert!(text.stdout.contains(SUMMARY), "{text}");
    let page = http_page(&cluster, "api/v1/jobs/j").await;
    assert!(page.contains(SUMMARY), "{page}");
    assert_table_state(&cluster, "streaming").await;
    let events = cluster.events("j").await;
    let starts = events
        .iter()
        .filter(|event| event["event"] == "resync_started");
    assert_eq!(starts.count(), 1, "{events:#?}");

    source
        .exec(&["CREATE TABLE added (id INTEGER PRIMARY KEY)"])
        .await;
    // A CDC task looks for new tables when it starts.
    for verb in ["pause", "resume"] {
        cluster.sterna(&[verb, "-j", "j"]).ok().await;
    }
    wait_until(&cluster, "a new table to withhold in_sync", |status| {
        status["table_states"]["added"]["state"] == "new"
            && status["follow"]["lag_ms"] == 0
            && !in_sync(status)
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn adopted_job_can_be_verified_but_a_plain_copy_cannot_resync() {
    let (lab, source, target) = outdated_dump().await;
    let cluster = Box::pin(Cluster::start(1, 1)).await;
    let adopt = "[follow]\nmode = 'live'\nadopt = true\nauto_resync = true";
    cluster
        .apply("j", &source.url, &target.url, adopt)
        .await
        .expect_ok();
    wait_until(&cluster, "CDC", |status| {
        status["follow"]["in_sync"] == true
    })
    .await;
    cluster.sterna(&["verify", "-j", "j"]).ok().await;

    let other = lab.database(Kind::Sqlite, "other").await;
    let off = "[follow]\nmode = 'off'";
    cluster
        .apply("copy", &target.url, &other.url, off)
        .await
        .expect_ok();
    cluster.wait_completed("copy", short_wait()).await;
    let refused = cluster.sterna(&["resync", "-j", "copy"]).run().await;
    assert_eq!(refused.code, 7, "{refused}");
}
