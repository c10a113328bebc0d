//! Checks that this version can use the data that earlier releases stored.
//!
//! Each tarball in `compat/` was written by the release in its name. Never regenerate one; add
//! another for a later release.
//!
//! A cluster fixture holds the data directory `c1` of a single coordinator and, per job, a job file
//! and two SQLite databases. The stored state contains absolute paths and the coordinator's address,
//! so the cluster runs in private mount and network namespaces. These require root on Linux;
//! elsewhere the tests report that they were skipped.

mod archives;
mod exported_paths;
mod formats;

use test_support::data::dataset;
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

/// Reading the pipe waits until the coordinator listens; `status` waits until it is the leader.
const START_CLUSTER: &str = r#"
mkfifo /tmp/listening
/tmp/sterna coordinator --name c1 --data-dir c1 --listen "$STERNA_ADDR" >/tmp/listening &
exec 4</tmp/listening
read -r _ <&4
coordinator=$!
until /tmp/sterna status -j "$JOB"; do kill -0 "$coordinator"; done
/tmp/sterna worker --name w1 --join "$STERNA_ADDR" &
"#;

/// Unpacks `compat/NAME.tar.gz` into a new temporary directory.
fn unpack_fixture(name: &str) -> TestDir {
    let dir = TestDir::new();
    let path = format!("{}/tests/compat/{name}.tar.gz", env!("CARGO_MANIFEST_DIR"));
    let mut tar = std::process::Command::new("tar");
    let unpacked = tar.args(["-xzf", &path]).current_dir(dir.path()).status();
    assert!(unpacked.expect("tar runs").success());
    dir
}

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

    let variables = "ORIGINAL_PATH=/tmp/sterna-compat STERNA_ADDR=127.0.0.1:47081 JOB=shop";
    let commands = "
        /tmp/sterna resume -j shop
        /tmp/sterna complete -j shop --yes
        /tmp/sterna wait -j shop --for completed";
    let Some(ran) = run_cluster(&dir, variables, commands).await else {
        return;
    };
    assert!(ran.stdout.contains("next: sterna resume"), "paused: {ran}");
    assert_migrated(&dir, "src.db", "dst.db").await;
}

/// The job `paused` was paused during CDC and has throttling settings from both its job file and
/// `sterna set`. The job `moved` was cut over with reverse replication. Each has 21 pending changes.
#[tokio::test(flavor = "multi_thread")]
async fn f66aab4_jobs_keep_their_settings_resume_and_fail_back() {
    let dir = unpack_fixture("f66aab4-cluster");
    let variables = "ORIGINAL_PATH=/tmp/sterna-compat3 STERNA_ADDR=127.0.0.1:27083 JOB=paused";
    let commands = "
        /tmp/sterna set -j paused -o json >settings.json
        /tmp/sterna resume -j paused
        /tmp/sterna complete -j paused --yes
        /tmp/sterna wait -j paused --for completed
        /tmp/sterna reverse -j moved --wait --yes
        /tmp/sterna complete -j moved --lift --yes
        /tmp/sterna wait -j moved --for completed";
    if run_cluster(&dir, variables, commands).await.is_none() {
        return;
    }
    let output = read_lossy(&dir.path().join("settings.json"));
    let output: serde_json::Value = serde_json::from_str(&output).expect("valid JSON");
    let windows = r#"[{ days = "mon-fri", from = "08:00", to = "19:00", tz = "Europe/Paris", max_rate = { rows = "20k/s" } }]"#;
    for (key, expected) in [
        ("throttle.governor", "false"),
        ("throttle.max_rate.bytes", "20MB/s"),
        ("throttle.max_rate.rows", "50k/s"),
        ("windows", windows),
    ] {
        assert_eq!(output["settings"][key]["is"], expected, "{key}: {output}");
    }
    assert_migrated(&dir, "paused-src.db", "paused-dst.db").await;
    assert_migrated(&dir, "moved-src.db", "moved-dst.db").await;
}
