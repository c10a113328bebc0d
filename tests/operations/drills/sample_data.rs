//! Drills and the demo on generated sample data.

use serde_json::Value;
use test_support::processes::admin_client::USER_AGENT;
use test_support::processes::sterna_command::{TestDir, short_wait};
use test_support::servers::mariadb::is_root;
use test_support::skip::report_skip;
use test_support::wait::{secs, until};

use super::{assert_no_local_leftovers, assert_passed, children, drill, read, sterna};

fn names(scenarios: &[Value]) -> Vec<&str> {
    Vec::from_iter(scenarios.iter().filter_map(|s| s["name"].as_str()))
}

#[tokio::test(flavor = "multi_thread")]
async fn standard_drill_runs_every_listed_scenario() {
    let dir = TestDir::new();
    let html = dir.file("drill.html");
    let args = [
        "standard", "--rows", "20000", "--seed", "1", "--html", &html,
    ];
    let finished = drill(&dir, &args).spawn().finish(secs(600)).await;
    let scenarios = assert_passed(&finished, 20_000);
    let list = sterna(&dir, &["drill", "list", "-o", "json"])
        .ok()
        .await
        .json();
    let listed = names(list["scenarios"].as_array().expect("a list"));
    let listed = Vec::from_iter(listed.into_iter().take_while(|name| *name != "live"));
    assert_eq!(names(&scenarios), listed[1..]);
    let page = read(&html);
    assert!(listed.iter().all(|name| page.contains(name)), "{page}");
    let frozen = scenarios.iter().find(|s| s["name"] == "freeze-worker");
    let frozen = frozen.expect("a scenario");
    assert!(frozen["recovery_ms"].as_u64() > Some(4_000), "{frozen}");
    assert_no_local_leftovers(&dir);
}

/// SQLite loses a prepared transaction with its worker, even after the decision to commit. The
/// mutation `decided-is-committed` makes this drill report that partition's rows as lost.
#[tokio::test(flavor = "multi_thread")]
async fn crash_before_commit_loses_no_rows() {
    let dir = TestDir::new();
    let args = ["crash-before-commit", "--rows", "1000", "--seed", "7"];
    let scenario = &assert_passed(&drill(&dir, &args).run().await, 1_000)[0];
    assert_eq!(scenario["faults"][0]["point"], "worker-after-prepare");
    assert_eq!(scenario["faults"][1]["point"], "worker-before-commit");
    assert!(scenario["rows_redone"].as_u64() > Some(0), "{scenario}");
}

#[tokio::test(flavor = "multi_thread")]
async fn replay_command_repeats_the_data_and_the_faults() {
    let dir = TestDir::new();
    // Returns the replay command, the fault and the sample database.
    let run = async |args: &[&str]| {
        let finished = drill(&dir, args).args(&["--keep"]).ok().await;
        let (_, kept) = finished
            .stderr
            .rsplit_once(" are in ")
            .expect("a directory");
        let data = std::fs::read(format!("{}/source.db", kept.trim())).expect("readable");
        let report = finished.json();
        let fault = &report["scenarios"][0]["faults"][0];
        let replay = report["replay"].as_str().expect("a command").to_owned();
        (replay, [fault["point"].clone(), fault["hit"].clone()], data)
    };
    let first = run(&["scale-workers", "--rows", "1000"]).await;
    let replay = Vec::from_iter(first.0.split(' ').skip(3));
    assert!(run(&replay).await == first, "{}", first.0);
    let other = run(&["scale-workers", "--rows", "1000", "--seed", "1000000"]).await;
    assert!(other.2 != first.2, "{}", first.0);
}

#[tokio::test(flavor = "multi_thread")]
async fn frozen_worker_does_not_outlive_a_killed_drill() {
    let dir = TestDir::new();
    let mut running = drill(&dir, &["freeze-worker", "--rows", "1000"]).spawn();
    running.wait_output("kill -STOP", short_wait()).await;
    running.kill().await;
    until("all children to exit", short_wait(), || async {
        children(&dir).is_empty().then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn demo_keeps_its_cluster_running_for_its_own_files_only() {
    let dir = TestDir::new();
    let args = ["demo", "--rows", "1000", "--keep-running", "-o", "json"];
    let mut demo = sterna(&dir, &args).spawn();
    demo.wait_output("until Ctrl-C", short_wait()).await;
    let notes = demo.err();
    let word_after = |prefix: &str| {
        let (_, rest) = notes.split_once(prefix).expect("printed");
        rest.split_whitespace().next().expect("a word")
    };
    let (address, token) = word_after("dashboard: http://")
        .split_once("/#token=")
        .expect("a token");
    std::net::TcpStream::connect(address).expect("the dashboard's coordinator is running");
    assert!(children(&dir).iter().all(|(_, line)| !line.contains(token)));

    let (source, target) = (dir.file("private.db"), dir.file("copy.db"));
    let job = format!(
        "name = \"other\"\n[source]\nurl = \"sqlite:{source}\"\n[target]\nurl = \"sqlite:{target}\"\n"
    );
    std::fs::write(dir.file("job.toml"), job).expect("writable");
    let apply = ["apply", "-f", "job.toml", "--wait-for", "Completed", "-C"];
    let refused = sterna(&dir, &apply)
        .args(&[word_after("sterna -C ")])
        .run()
        .await;
    assert!(refused.stderr.contains("ST8009"), "{refused}");

    demo.signal("INT");
    let finished = demo.finish(short_wait()).await;
    finished.expect_ok();
    let report = finished.json();
    assert!(
        report["equal"] == true && report["rows"] == 1_000,
        "{report}"
    );
    let has_killed = report["killed_worker"].is_string() && report["killed_leader"].is_string();
    assert!(has_killed && report["failover_ms"].is_u64(), "{report}");
    assert_no_local_leftovers(&dir);
}

#[tokio::test(flavor = "multi_thread")]
async fn invalid_arguments_start_nothing() {
    let dir = TestDir::new();
    let cases: [&[&str]; 7] = [
        &["live", "sqlite:a.db", "sqlite:b.db", "--table", "orders"],
        &["kill-everyone"],
        &["standard", "sqlite:a.db"],
        &["standard", "sqlite:a.db", "sqlite:b.db", "--rows", "5000"],
        &["standard", "sqlite:a.db", "file:///backups"],
        &["standard", "--table", "orders"],
        &["standard", "--html", "no/such/directory/drill.html"],
    ];
    for args in cases {
        let finished = drill(&dir, args).run().await;
        assert_eq!(finished.code, 2, "{args:?}: {finished}");
    }
    assert_no_local_leftovers(&dir);
}

#[tokio::test(flavor = "multi_thread")]
async fn other_local_users_cannot_reach_the_cluster() {
    if !is_root() {
        return report_skip("running as another user requires root");
    }
    let dir = TestDir::new();
    let mut demo = sterna(&dir, &["demo", "--rows", "1000", "--keep-running"]).spawn();
    demo.wait_output("until Ctrl-C", short_wait()).await;
    let notes = demo.err();
    let (_, rest) = notes.split_once("sterna -C ").expect("printed");
    let relays = rest.split_whitespace().next().expect("addresses");
    let mut addresses = Vec::from_iter(relays.split(',').map(str::to_owned));
    let sockets = tokio::process::Command::new("ss").arg("-Hltnp").output();
    let sockets = String::from_utf8(sockets.await.expect("ss runs").stdout).expect("text");
    for (pid, _) in children(&dir) {
        let own = { sockets.lines() }.filter(|line| line.contains(&format!("pid={pid},")));
        addresses.extend(own.filter_map(|line| Some(line.split_whitespace().nth(3)?.to_owned())));
    }
    let answers = async |address: &str, user: u32| {
        let mut curl = tokio::process::Command::new("sh");
        let script = r#"printf '\0\0\0\0\0' | curl -s --noproxy '*' --http2-prior-knowledge -A "$1" \
            -H 'content-type: application/grpc' --data-binary @- "$0/sterna.cluster.v1.Admin/ListPeers""#;
        curl.args(["-c", script, address, USER_AGENT])
            .current_dir("/")
            .uid(user);
        String::from_utf8_lossy(&curl.output().await.expect("runs").stdout).contains("peers")
    };
    let mut reachable = 0;
    for address in &addresses {
        assert!(!answers(address, 65_534).await, "{address}");
        reachable += u32::from(answers(address, 0).await);
    }
    // Three coordinators, each with its relay.
    assert_eq!(reachable, 6, "{addresses:?}");
    demo.signal("INT");
    demo.finish(short_wait()).await;
}
