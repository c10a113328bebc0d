//! Continues the jobs of clusters that earlier releases ran.
//!
//! A cluster fixture holds the data directory `c1` of a single coordinator and, per job, a job file
//! and two SQLite databases. The stored state contains absolute paths and the coordinator's address,
//! so the cluster runs in private mount and network namespaces. Where the user cannot create them,
//! the tests report that they were skipped.

use common::access::{Credentials, Role};
use coordinator::raft::snapshot_file;
use serde_json::Value;
use test_support::data::dataset;
use test_support::data::stored_fixtures::unpack_fixture;
use test_support::oracle::{self, leftovers};
use test_support::processes::sterna_command::{CommandOutput, Sterna, TestDir, read_lossy};
use test_support::skip::report_skip;

/// The binary may be under `/tmp`, so the script opens it before mounting over that directory.
const PREPARE_NAMESPACES: &str = r#"
exec 3<"$BINARY"
mount -t tmpfs sterna-test /tmp
mkdir "$ORIGINAL_PATH"
mount --no-canonicalize --bind . "$ORIGINAL_PATH"
touch /tmp/sterna
mount --no-canonicalize --bind /proc/self/fd/3 /tmp/sterna
ip link set lo up
export TMPDIR=/tmp
"#;

/// Reading the pipe waits until the coordinator listens; `jobs` waits until it is the leader.
const START_CLUSTER: &str = r#"
mkfifo /tmp/listening
/tmp/sterna coordinator --name c1 --data-dir c1 --listen "$STERNA_ADDR" >/tmp/listening &
exec 4</tmp/listening
read -r _ <&4
coordinator=$!
until /tmp/sterna jobs; do kill -0 "$coordinator"; done
/tmp/sterna worker --name w1 --join "$STERNA_ADDR" &
"#;

/// The job `paused` was paused during CDC. The job `moved` was cut over with reverse replication.
/// Both have pending changes.
const COMPLETE_BOTH_JOBS: &str = "
    /tmp/sterna set -j paused -o json >settings.json
    /tmp/sterna resume -j paused
    /tmp/sterna complete -j paused --yes
    /tmp/sterna wait -j paused --for completed
    /tmp/sterna reverse -j moved --wait --yes
    /tmp/sterna complete -j moved --lift --yes
    /tmp/sterna wait -j moved --for completed";

/// Starts the unpacked cluster and runs `commands`. Returns `None` if the test must be skipped.
async fn run_cluster(dir: &TestDir, variables: &str, commands: &str) -> Option<CommandOutput> {
    let prepare = format!("export {variables}{PREPARE_NAMESPACES}");
    let probe = Sterna::unshared(dir.path(), &prepare).run().await;
    if probe.code != 0 {
        report_skip(&format!(
            "cannot create namespaces: {}",
            probe.stderr.trim()
        ));
        return None;
    }
    let script = format!("{prepare}{START_CLUSTER}{commands}");
    Some(Sterna::unshared(dir.path(), &script).ok().await)
}

async fn assert_migrated(dir: &TestDir, source: &str, target: &str) {
    let (source, target) = (dir.file(source), dir.file(target));
    oracle::assert_equal(&format!("sqlite:{source}"), &format!("sqlite:{target}")).await;
    leftovers::no_objects_in_sqlite(&source).await;
    leftovers::no_objects_in_sqlite(&target).await;
}

/// Checks the results of [`COMPLETE_BOTH_JOBS`]. The job `paused` has throttling settings from both
/// its job file and `sterna set`.
async fn assert_both_jobs_completed(dir: &TestDir) {
    let output = read_lossy(&dir.path().join("settings.json"));
    let output: Value = serde_json::from_str(&output).expect("valid JSON");
    let windows = r#"[{ days = "mon-fri", from = "08:00", to = "19:00", tz = "Europe/Paris", max_rate = { rows = "20k/s" } }]"#;
    for (key, expected) in [
        ("throttle.governor", "false"),
        ("throttle.max_rate.bytes", "20MB/s"),
        ("throttle.max_rate.rows", "50k/s"),
        ("windows", windows),
    ] {
        assert_eq!(output["settings"][key]["is"], expected, "{key}: {output}");
    }
    assert_migrated(dir, "paused-src.db", "paused-dst.db").await;
    assert_migrated(dir, "moved-src.db", "moved-dst.db").await;
}

/// The job `shop` was paused during CDC. The old release's triggers capture the new changes.
#[tokio::test(flavor = "multi_thread")]
async fn a_job_that_6b55739_paused_is_resumed_and_completed() {
    let dir = unpack_fixture("6b55739-cluster");
    let changes = "
        INSERT INTO customer VALUES (9001, 'Ada', 'ada@example.org');
        INSERT INTO orders VALUES (9001, 9001, 12.5, '2026-12-25');
        UPDATE customer SET name = 'renamed' WHERE id = 7;
        DELETE FROM orders WHERE id = 11";
    dataset::sqlite_exec(&dir.file("src.db"), changes).await;

    let variables = "ORIGINAL_PATH=/tmp/sterna-compat STERNA_ADDR=127.0.0.1:47081";
    let commands = "
        /tmp/sterna status -j shop
        /tmp/sterna resume -j shop
        /tmp/sterna complete -j shop --yes
        /tmp/sterna wait -j shop --for completed";
    let Some(ran) = run_cluster(&dir, variables, commands).await else {
        return;
    };
    assert!(ran.stdout.contains("next: sterna resume"), "paused: {ran}");
    assert_migrated(&dir, "src.db", "dst.db").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn f66aab4_jobs_keep_their_settings_resume_and_fail_back() {
    let dir = unpack_fixture("f66aab4-cluster");
    let variables = "ORIGINAL_PATH=/tmp/sterna-compat3 STERNA_ADDR=127.0.0.1:27083";
    if run_cluster(&dir, variables, COMPLETE_BOTH_JOBS)
        .await
        .is_none()
    {
        return;
    }
    assert_both_jobs_completed(&dir).await;
}

/// Runs `commands` on the TLS cluster of `354db363`, completes both jobs, and returns the cluster's
/// credentials. Returns `None` if the test must be skipped.
async fn complete_354db363_jobs(dir: &TestDir, commands: &str) -> Option<Credentials> {
    // The fixture has no keys. The worker reads its policy from the TLS directory.
    Sterna::new(dir.path(), &["tls", "init", "--tls-dir", "pki"])
        .ok()
        .await;
    std::fs::copy(dir.file("worker.policy"), dir.file("pki/worker.policy")).expect("writable");
    let variables =
        "ORIGINAL_PATH=/tmp/sterna-compat4 STERNA_ADDR=127.0.0.1:27084 STERNA_TLS_DIR=pki";
    let commands = format!(
        "{commands}{COMPLETE_BOTH_JOBS}
        /tmp/sterna events --audit -o json >audit.jsonl
        /tmp/sterna operator snapshot save final.snapshot"
    );
    run_cluster(dir, variables, &commands).await?;
    assert_both_jobs_completed(dir).await;
    let hook_output = read_lossy(&dir.path().join("switched"));
    assert_eq!(hook_output, "source\n", "the policy allows the hook");
    assert_354db363_audit_records(&read_lossy(&dir.path().join("audit.jsonl")));

    let credentials = read_credentials(dir, "final.snapshot");
    let serial = "86c1b89abe2ee237549134efd692786e6b195a5";
    assert_eq!(Vec::from_iter(&credentials.revoked_serials), [serial]);
    Some(credentials)
}

/// Reads a snapshot, because no command prints token hashes or revoked serial numbers.
fn read_credentials(dir: &TestDir, snapshot: &str) -> Credentials {
    let file = std::fs::read(dir.file(snapshot)).expect("the snapshot exists");
    let state = snapshot_file::decode(&file).expect("a valid snapshot");
    state.credentials().clone()
}

fn assert_354db363_audit_records(json_lines: &str) {
    let parse = |line| serde_json::from_str(line).expect("valid JSON");
    let records: Vec<Value> = json_lines.lines().map(parse).collect();
    let stored = [
        ("admin", "submit_job", Some("paused")),
        ("admin", "submit_job", Some("moved")),
        ("alice", "amend_job", Some("paused")),
        ("alice", "set_intent", Some("paused")),
        ("alice", "cut_over", Some("moved")),
        ("admin", "create_token", None),
        ("admin", "revoke_certificate", None),
        ("admin", "save_snapshot", None),
    ];
    for (record, (user, event, job)) in records[..stored.len()].iter().zip(stored) {
        assert_eq!(record["event"], event, "{record}");
        assert_eq!(record["job"].as_str(), job, "{record}");
        assert_eq!(record["user"], user, "{record}");
    }
    for (seq, record) in (1..).zip(&records) {
        assert_eq!(record["seq"], seq, "new records continue the sequence");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_354db363_data_directory_keeps_its_jobs_and_access_control() {
    let dir = unpack_fixture("354db363-cluster");
    let Some(credentials) = complete_354db363_jobs(&dir, "").await else {
        return;
    };
    let token = &credentials.tokens["metrics"];
    let hash = "0c9c5125f0d26648e54c6d2486a5462473a5ffe40dbb6520a212440c2ea8138f";
    assert_eq!((token.hash.as_str(), token.role), (hash, Role::Read));
    assert_eq!(read_credentials(&dir, "cluster.snapshot"), credentials);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_354db363_snapshot_restores_into_a_new_cluster() {
    let dir = unpack_fixture("354db363-cluster");
    std::fs::remove_dir_all(dir.file("c1")).expect("writable");
    // Both jobs and the reverse replication of `moved` are first reconciled with their databases.
    let commands = "
        /tmp/sterna operator snapshot restore cluster.snapshot
        until [ $(/tmp/sterna events -o json | grep task_done | grep -c reconcile) = 3 ]; do :; done
        /tmp/sterna resume -j moved";
    if let Some(credentials) = complete_354db363_jobs(&dir, commands).await {
        assert!(credentials.tokens.is_empty(), "a restore drops tokens");
    }
}

/// The cluster was killed while two jobs were resyncing (`comparing`, `replaying`) and two were
/// reloading a table (`reloading`, `swapping`). Each target had a damaged row before, and each source
/// has pending changes, also in a table without a key.
#[tokio::test(flavor = "multi_thread")]
async fn the_resyncs_and_reloads_of_354db363_continue() {
    let dir = unpack_fixture("354db363-recovery");
    let variables = "ORIGINAL_PATH=/tmp/sterna-compat5 STERNA_ADDR=127.0.0.1:27085";
    let jobs = "comparing replaying reloading swapping";
    let commands = format!(
        "for job in {jobs}; do /tmp/sterna complete -j $job --yes; done
        for job in {jobs}; do /tmp/sterna wait -j $job --for completed; done"
    );
    if run_cluster(&dir, variables, &commands).await.is_none() {
        return;
    }
    for job in jobs.split(' ') {
        assert_migrated(&dir, &format!("{job}-src.db"), &format!("{job}-dst.db")).await;
    }
}
