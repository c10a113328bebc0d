//! Routine operation: operator mistakes cause no damage, and logs report each state change once.

use serde_json::Value;
use test_support::network::ports::free_port;
use test_support::processes::cluster::Cluster;
use test_support::processes::fault_hold::FaultHold;
use test_support::processes::sterna_command::{self, Sterna, TestDir, short_wait};
use test_support::servers::mariadb::is_root;
use test_support::servers::postgres;
use test_support::skip::report_skip;
use test_support::wait::{secs, until};

/// With one of three coordinators down, only that coordinator can be removed.
#[tokio::test(flavor = "multi_thread")]
async fn removing_a_peer_never_breaks_the_quorum() {
    let mut cluster = Cluster::start(3, 0).await;
    let leader = cluster.leader().await;
    let mut others = (0..3).filter(|index| cluster.coordinators[*index].name != leader);
    let (dead, healthy) = (others.next().expect("two"), others.next().expect("two"));
    let name = |index: usize| cluster.coordinators[index].name.clone();
    let (dead_name, healthy) = (name(dead), name(healthy));
    let process = cluster.coordinators[dead].process.take();
    process.expect("the process runs").kill().await;
    let unreachable = |peers: &[Value]| peers.iter().any(|peer| peer["state"] == "unreachable");
    cluster.wait_peers("the loss", unreachable).await;
    for live_peer in [&healthy, &leader] {
        let remove = ["operator", "raft", "remove-peer", live_peer];
        let refused = cluster.sterna(&remove).run().await;
        assert_ne!(refused.code, 0, "{refused}");
        assert!(refused.stderr.contains(&dead_name), "{refused}");
        assert!(
            refused.stderr.contains("ST1007") && !refused.stderr.contains("job's"),
            "{refused}"
        );
    }
    let lost = cluster.coordinators.iter().position(|c| c.name == leader);
    let leading = cluster.coordinators[lost.expect("ours")].process.as_ref();
    let stderr = leading.expect("the process runs").err();
    let warnings = { stderr.lines() }
        .filter(|line| line.contains("coordinator is unreachable") && line.contains(&dead_name));
    assert!(warnings.count() <= 1, "{stderr}");
    let remove = ["operator", "raft", "remove-peer", &dead_name];
    cluster.sterna(&remove).ok().await;
    cluster
        .wait_peers("two members", |peers| peers.len() == 2)
        .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn data_directory_of_another_coordinator_is_identified() {
    let mut cluster = Cluster::start(1, 0).await;
    let process = cluster.coordinators[0].process.take();
    process.expect("the process runs").kill().await;
    let name = cluster.coordinators[0].name.clone();
    let listen = format!("127.0.0.1:{}", free_port());
    let folder = cluster.dir.file(&name);
    let args = [
        "coordinator",
        "--name",
        "stranger",
        "--data-dir",
        &folder,
        "--listen",
        &listen,
    ];
    let refused = Sterna::new(cluster.dir.path(), &args).run().await;
    assert_eq!(refused.code, 7, "{refused}");
    let expected = format!("--name {name}");
    assert!(refused.stderr.contains(&expected), "{refused}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_coordinator_without_tls_listens_only_on_loopback() {
    let dir = TestDir::new();
    for (listen, http) in [("0.0.0.0:0", "127.0.0.1:0"), ("127.0.0.1:0", "0.0.0.0:0")] {
        let args = [
            "coordinator",
            "--name",
            "c1",
            "--data-dir",
            "c1",
            "--listen",
            listen,
            "--http",
            http,
        ];
        let refused = Sterna::new(dir.path(), &args).run().await;
        assert!(
            refused.stderr.contains("ST1001") && refused.stderr.contains("--allow-plaintext"),
            "{refused}"
        );
        assert!(!dir.path().join("c1").exists());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn worker_logs_the_unreachable_coordinator_address() {
    let dir = TestDir::new();
    let address = format!("127.0.0.1:{}", free_port());
    let args = ["worker", "--name", "lonely", "--join", &address];
    let worker = Sterna::new(dir.path(), &args).spawn();
    let is_logged = || async { worker.err().contains(&address).then_some(()) };
    until("the address in the worker's log", secs(30), is_logged).await;
}

/// The name must still be shown after the worker is lost.
#[tokio::test(flavor = "multi_thread")]
async fn events_show_worker_names() {
    let mut cluster = Cluster::start(1, 0).await;
    cluster.start_worker("blue", &[]);
    cluster.wait_workers(1).await;
    let (source, target) = (cluster.dir.file("a.db"), cluster.dir.file("b.db"));
    test_support::data::dataset::sqlite_exec(&source, "CREATE TABLE t (id integer PRIMARY KEY)")
        .await;
    let (from, to) = (format!("sqlite:{source}"), format!("sqlite:{target}"));
    cluster.apply("small", &from, &to, "").await.expect_ok();
    cluster.wait_completed("small", secs(60)).await.expect_ok();
    let named = |output: &str| output.contains("worker=blue") && !output.contains("worker=w");
    let events = ["events", "-j", "small"];
    let output = cluster.sterna(&events).ok().await;
    assert!(named(&output.stdout), "{output}");
    cluster.worker("blue").kill().await;
    let lost = || async {
        let events = cluster.sterna(&["events"]).ok().await;
        events.stdout.contains("worker_lost").then_some(())
    };
    until("the worker to be lost", secs(60), lost).await;
    let output = cluster.sterna(&events).ok().await;
    assert!(named(&output.stdout), "{output}");
}

/// A job reads files with the permissions of the user who runs it, so other local users must not
/// submit or view jobs.
#[tokio::test(flavor = "multi_thread")]
async fn coordinators_without_tls_reject_other_local_users() {
    use std::os::unix::fs::PermissionsExt;
    if !is_root() {
        report_skip("running as another user requires root");
        return;
    }
    let dir = TestDir::new();
    let (source, target) = (dir.file("a.db"), dir.file("b.db"));
    let table = "PRAGMA journal_mode = wal; CREATE TABLE t (id integer PRIMARY KEY)";
    test_support::data::dataset::sqlite_exec(&source, table).await;
    let (from, to) = (format!("sqlite:{source}"), format!("sqlite:{target}"));
    let args = ["clone", &from, &to, "--follow", "--progress", "plain"];
    let clone = Sterna::new(dir.path(), &args).args(&["--state-dir", &dir.file("state")]);
    let mut clone = clone.spawn();
    clone.wait_output("in sync", secs(60)).await;
    let progress = clone.err();
    let address = progress
        .split("sterna -C ")
        .nth(1)
        .and_then(|rest| rest.split(' ').next());
    let address = address
        .expect("the output contains the coordinator address")
        .to_owned();
    // Copy the binary to a directory where any user can execute it.
    let binary = dir.file("sterna");
    std::fs::copy(sterna_command::binary(), &binary).expect("copied");
    let open = std::fs::Permissions::from_mode(0o755);
    std::fs::set_permissions(dir.path(), open).expect("ours");
    let (private, shared) = tokio::join!(
        Cluster::start(1, 0),
        Cluster::with_env(1, 0, &[("STERNA_ALLOW_PLAINTEXT", "true")])
    );
    for (address, exit_code) in [
        (address.clone(), 4),
        (private.addresses(), 4),
        (shared.addresses(), 0),
    ] {
        let mut other = tokio::process::Command::new(&binary);
        other.args(["-C", &address, "jobs"]).current_dir("/");
        let result = other.uid(65_534).gid(65_534).output().await.expect("run");
        let stderr = String::from_utf8_lossy(&result.stderr);
        assert_eq!(result.status.code(), Some(exit_code), "{stderr}");
        assert_eq!(
            stderr.contains("user who started it"),
            exit_code != 0,
            "{stderr}"
        );
    }
    let own = Sterna::new(dir.path(), &["-C", &address, "jobs"])
        .ok()
        .await;
    assert!(own.stdout.contains("Following"), "{own}");
}

/// A failed job reports its replication slot. `--cancel` drops the slot, and `operator slot drop`
/// does so if the job's state is lost.
#[tokio::test(flavor = "multi_thread")]
async fn slot_of_a_failed_job_can_be_released() {
    let started = tokio::task::spawn_blocking(|| postgres::PgServer::start(&[]));
    let server = started.await.expect("the server starts");
    server.create("shop");
    let table =
        "CREATE TABLE scale (id int PRIMARY KEY, w float8); INSERT INTO scale VALUES (1, '-0')";
    server.sql("shop", table);
    let slots = || server.sql("postgres", "SELECT slot_name FROM pg_replication_slots");
    let dir = TestDir::new();
    let (from, to) = (server.url("shop"), format!("sqlite:{}", dir.file("b.db")));
    let clone = |state: &str, more: &[&str]| {
        let state = dir.file(state);
        let args = ["clone", &from, &to, "--state-dir", &state];
        Sterna::new(dir.path(), &args).args(more)
    };
    let failed = clone("one", &[]).run().await;
    let slot = slots();
    assert!(slot.starts_with("sterna_"), "{slot:?}: {failed}");
    assert!(
        failed.stderr.contains(&slot) && failed.stderr.contains("--cancel"),
        "{failed}"
    );
    clone("one", &["--cancel"]).ok().await;
    assert_eq!(slots(), "");
    let again = clone("lost", &["--target-mode", "recreate"]).run().await;
    assert_ne!(again.code, 0, "{again}");
    let slot = slots();
    // Delete the state needed to resume the job.
    std::fs::remove_dir_all(dir.file("lost")).expect("the job's state");
    let operator = |args: &[&str]| Sterna::new(dir.path(), &["operator", "slot"]).args(args);
    let listed = operator(&["list", &from]).ok().await;
    assert!(listed.stdout.contains(&slot), "{listed}");
    operator(&["drop", &from, &slot]).ok().await;
    assert_eq!(slots(), "");
}

/// A job needs its replication slot even when not reading from it: during the bulk copy, and while
/// stopped but resumable.
#[tokio::test(flavor = "multi_thread")]
async fn slot_needed_by_a_job_cannot_be_dropped() {
    let started = tokio::task::spawn_blocking(|| postgres::PgServer::start(&[]));
    let server = started.await.expect("the server starts");
    server.create("shop");
    let table = "CREATE TABLE item (id int PRIMARY KEY); INSERT INTO item VALUES (1)";
    server.sql("shop", table);
    let slots = || server.sql("postgres", "SELECT slot_name FROM pg_replication_slots");
    let dir = TestDir::new();
    let (from, to) = (server.url("shop"), format!("sqlite:{}", dir.file("b.db")));
    let sterna = |args: &[&str]| {
        let state_home = dir.file("home");
        Sterna::new(dir.path(), args).env("XDG_STATE_HOME", &state_home)
    };
    let clone = || sterna(&["clone", &from, &to]).env("STERNA_LOG", "warn");
    let refused = async |why: &str| {
        let drop = ["operator", "slot", "drop", &from, &slots()];
        let refused = sterna(&drop).run().await;
        let is_refused = refused.code == 7 && refused.stderr.contains(why);
        assert!(is_refused, "{refused}");
    };
    let stalls = |hold: &FaultHold| clone().env("STERNA_FAULT", &hold.at("worker-before-commit"));
    let hold = FaultHold::new();
    // Use a state directory that `operator slot drop` does not search.
    let copy = stalls(&hold).env("XDG_STATE_HOME", &dir.file("other"));
    let mut copy = copy.spawn();
    copy.wait_output("fault point stalls", short_wait()).await;
    refused("is in use by a running job").await;
    hold.release();
    copy.finish(short_wait()).await.expect_ok();
    let state_args = ["--state-dir", &dir.file("state")];
    let hold = FaultHold::new();
    let again = stalls(&hold).args(&["--target-mode", "recreate"]);
    let mut copy = again.args(&state_args).spawn();
    copy.wait_output("fault point stalls", short_wait()).await;
    copy.signal("INT");
    // After this message the job starts no more work, so it cannot complete.
    copy.wait_output("stopping: ", short_wait()).await;
    hold.release();
    copy.finish(short_wait()).await;
    refused("/state --cancel").await;
    clone().args(&["--cancel"]).args(&state_args).ok().await;
    assert_eq!(slots(), "");
}
