//! Verification whose worker, leader or only process is killed. It does not repeat finished ranges
//! and reaches the same result as an uninterrupted run.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde_json::Value as Json;
use test_support::data::dataset;
use test_support::oracle::leftovers;
use test_support::processes::cluster::Cluster;
use test_support::processes::sterna_command::{CommandOutput, Sterna, SternaProcess};
use test_support::servers::mariadb::{self, PooledMariadb};
use test_support::wait::until;

use super::report_matching::{ExpectedDifference, TestValue, report_mismatches};

const ROWS: u64 = 100_000;
/// Settings that give about fifty ranges.
const CHUNKS: &str = "[chunk]\npartition_bytes = \"128KiB\"\nbucket_bytes = \"32KiB\"\n";
/// Rate limit that stretches verification to about five seconds, leaving time to kill a process.
const RATE: &str = "40k";
/// A lower rate for tests whose status polls start a process, which takes a second on a busy
/// machine.
const SLOW_RATE: &str = "20k";
const JOB_TIMEOUT: Duration = Duration::from_secs(600);
const JOB: &str = "shop";

/// A cluster that has copied a table, and a target that was damaged afterwards.
struct DamagedCopy {
    server: PooledMariadb,
    cluster: Cluster,
}

/// Statements that damage target rows with widely separated keys.
const DAMAGE: &[&str] = &[
    "DELETE FROM narrow WHERE id = 3",
    "UPDATE narrow SET name = 'Name-100' WHERE id = 300",
    "UPDATE narrow SET amount = amount + 0.01 WHERE id = 150000",
    "INSERT INTO narrow SELECT id + 1, n, name, amount, at FROM narrow WHERE id = 225000",
    "DELETE FROM narrow WHERE id = 300000",
];

fn expected_differences() -> Vec<ExpectedDifference> {
    let found = |class, id: u32| ExpectedDifference::new(class, "narrow", &[TestValue::number(id)]);
    let name = (TestValue::text("name-100"), TestValue::text("Name-100"));
    let amount = (TestValue::number("500.00"), TestValue::number("500.01"));
    vec![
        found("missing", 3),
        found("different", 300).columns(&[("name", name.0, name.1)]),
        found("different", 150_000).columns(&[("amount", amount.0, amount.1)]),
        found("extra", 225_001),
        found("missing", 300_000),
    ]
}

impl DamagedCopy {
    async fn start(coordinators: usize) -> DamagedCopy {
        let server = mariadb::acquire().await;
        let source = dataset::narrow_table(&server, "big", ROWS).await;
        let target = server.create("copy").await;
        let cluster = Box::pin(Cluster::start(coordinators, 2)).await;
        cluster.wait_workers(2).await;
        let applied = cluster.apply(JOB, &source, &target, CHUNKS).await;
        applied.expect_ok();
        cluster.wait_completed(JOB, JOB_TIMEOUT).await.expect_ok();
        server.exec("copy", DAMAGE).await;
        DamagedCopy { server, cluster }
    }

    fn verify(&self, args: &[&str]) -> Sterna {
        let command = ["verify", "-j", JOB, "-o", "json", "--progress", "none"];
        self.cluster.sterna(&command).args(args)
    }

    /// Starts a slow verification and waits until some of its ranges are done. Returns the process
    /// and the job name.
    async fn start_slow_verify(&self, number: u32) -> (SternaProcess, String) {
        let running = self.verify(&["--rate", SLOW_RATE]).spawn();
        let name = format!("{JOB}-verify-{number}");
        let done = |status: &Json| status["tasks"]["done"].as_u64() >= Some(10);
        let status = self
            .cluster
            .wait_status(&name, "some ranges", JOB_TIMEOUT, done)
            .await;
        let (done, total) = (&status["tasks"]["done"], &status["tasks"]["total"]);
        println!("{name}: {done} of {total} tasks are done");
        assert_eq!(
            status["phase"], "Verifying",
            "verification must still be running: {status:#}"
        );
        (running, name)
    }

    /// Asserts that the result equals that of the uninterrupted run and that no finished range was
    /// reassigned.
    async fn assert_same_result(&self, finished: &CommandOutput, name: &str, undisturbed: &Json) {
        assert_eq!(finished.code, 10, "{finished}");
        let report = finished.json();
        let wrongs = report_mismatches(&report, &expected_differences());
        assert!(wrongs.is_empty(), "{name}:\n{}", wrongs.join("\n"));
        assert_eq!(stable_fields(&report), stable_fields(undisturbed), "{name}");
        let events = self.cluster.events(name).await;
        assert_done_once(&events);
    }

    async fn tear_down(self) {
        drop(self.cluster);
        leftovers::none_in_mariadb(&self.server).await;
    }
}

/// Returns the parts of a report that are equal for any two verifications of the same data.
fn stable_fields(report: &Json) -> Json {
    let table = &report["tables"][0];
    let mut keys: Vec<Json> = { report["differences"].as_array().expect("a list").iter() }
        .map(|one| serde_json::json!([one["key_hash"], one["class"], one["columns"]]))
        .collect();
    keys.sort_by_key(Json::to_string);
    serde_json::json!({
        "rows": [table["rows_source"], table["rows_target"]],
        "digests": [table["digest_source"], table["digest_target"]],
        "counts": report["counts"],
        "differences": keys,
        "schema": report["schema_differences"],
    })
}

/// Asserts that each range finishes once and is not assigned afterwards. Returns the number of
/// assignments per range.
fn assert_done_once(events: &[Json]) -> BTreeMap<u64, usize> {
    let mut done: BTreeSet<u64> = BTreeSet::new();
    let mut given: BTreeMap<u64, usize> = BTreeMap::new();
    for event in events.iter().filter(|event| event["kind"] == "examine") {
        let task = event["task"].as_u64().expect("a number");
        match event["event"].as_str() {
            Some("task_assigned") => {
                assert!(
                    !done.contains(&task),
                    "a finished range was reassigned: {event}"
                );
                *given.entry(task).or_default() += 1;
            }
            Some("task_done") => assert!(done.insert(task), "done twice: {event}"),
            _ => {}
        }
    }
    assert!(done.len() > 20, "few ranges: {done:?}");
    assert_eq!(done.len(), given.len(), "every assigned range is finished");
    given
}

#[tokio::test(flavor = "multi_thread")]
async fn verification_survives_a_killed_worker() {
    let mut fixture = Box::pin(DamagedCopy::start(3)).await;
    let undisturbed = fixture.verify(&[]).run().await;
    fixture
        .assert_same_result(&undisturbed, "shop-verify-1", &undisturbed.json())
        .await;
    let undisturbed = undisturbed.json();
    let (running, name) = fixture.start_slow_verify(2).await;
    fixture.cluster.worker("w1").kill().await;
    let finished = running.finish(JOB_TIMEOUT).await;
    fixture
        .assert_same_result(&finished, &name, &undisturbed)
        .await;
    let events = fixture.cluster.events(&name).await;
    let assignments = assert_done_once(&events);
    let again = assignments.values().filter(|times| **times > 1).count();
    println!("{again} of {} ranges were given again", assignments.len());
    assert!(again > 0, "the killed worker had no range in progress");
    fixture.tear_down().await;
}

/// One worker exits at a fault point while reading a range, and the others continue.
#[tokio::test(flavor = "multi_thread")]
async fn a_worker_dies_in_the_middle_of_a_range() {
    let mut fixture = Box::pin(DamagedCopy::start(1)).await;
    let undisturbed = fixture.verify(&[]).run().await.json();
    let fault = [("STERNA_FAULT", "verify-midway=exit@7")];
    fixture.cluster.start_worker("doomed", &fault);
    fixture.cluster.wait_workers(3).await;
    let running = fixture.verify(&["--rate", RATE]).spawn();
    let victim = fixture.cluster.workers.pop().expect("just started");
    let died = victim.finish(JOB_TIMEOUT).await;
    assert!(
        died.stderr.contains("verify-midway") || died.stdout.contains("verify-midway"),
        "{died}"
    );
    let finished = running.finish(JOB_TIMEOUT).await;
    fixture
        .assert_same_result(&finished, "shop-verify-2", &undisturbed)
        .await;
    let events = fixture.cluster.events("shop-verify-2").await;
    assert!(assert_done_once(&events).values().any(|times| *times > 1));
    fixture.tear_down().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn verification_survives_a_killed_leader() {
    let mut fixture = Box::pin(DamagedCopy::start(3)).await;
    let undisturbed = fixture.verify(&[]).run().await.json();
    let (running, name) = fixture.start_slow_verify(2).await;
    let (old, took) = fixture.cluster.kill_leader().await;
    println!("{old} was killed; another leads after {took:?}");
    let finished = running.finish(JOB_TIMEOUT).await;
    fixture
        .assert_same_result(&finished, &name, &undisturbed)
        .await;
    fixture.tear_down().await;
}

/// Without a cluster, running the same command again reads only the unfinished ranges.
#[tokio::test(flavor = "multi_thread")]
async fn killed_verify_resumes_on_rerun() {
    let server = mariadb::acquire().await;
    let source = dataset::narrow_table(&server, "big", ROWS).await;
    let dir = test_support::processes::sterna_command::TestDir::new();
    let create = "CREATE TABLE narrow LIKE big.narrow";
    let copy = "INSERT INTO narrow SELECT * FROM big.narrow";
    let target = server.create("copy").await;
    server.exec("copy", &[create, copy]).await;
    server.exec("copy", DAMAGE).await;
    let command = |rate: &str, state: &str, progress: &str| {
        let state = dir.file(state);
        Sterna::new(dir.path(), &["verify", &source, &target])
            .args(&["--state-dir", &state, "--progress", progress, "-o", "json"])
            .args(&["--partition-size", "64KiB", "--rate", rate])
    };
    let before = rows_read(&server).await;
    let undisturbed = command(RATE, "first", "none").run().await;
    let read_undisturbed = rows_read(&server).await - before;
    let wrongs = report_mismatches(&undisturbed.json(), &expected_differences());
    assert!(wrongs.is_empty(), "{}", wrongs.join("\n"));
    let mut running = command(RATE, "second", "json").spawn();
    let done = until("some ranges", JOB_TIMEOUT, || async {
        rows_compared(&running.err()).filter(|rows| *rows > ROWS / 5)
    })
    .await;
    running.kill().await;
    assert!(done < ROWS, "verification finished before the kill");
    let before = rows_read(&server).await;
    let again = command(RATE, "second", "none").run().await;
    let read = rows_read(&server).await - before;
    assert_eq!(again.code, 10, "{again}");
    assert_eq!(
        stable_fields(&again.json()),
        stable_fields(&undisturbed.json())
    );
    println!("{done} rows were compared before, {read} rows read after it");
    // The bound is loose because differing ranges are read several times and some ranges were in
    // flight.
    assert!(
        read + done < read_undisturbed,
        "{read} rows read, {done} were done, {read_undisturbed} are read in one run"
    );
    leftovers::none_in_mariadb(&server).await;
}

/// Returns the latest `rows_compared` value in the JSON progress output.
fn rows_compared(progress: &str) -> Option<u64> {
    let lines = progress.lines().rev();
    let mut parsed = lines.filter_map(|line| serde_json::from_str::<Json>(line).ok());
    parsed.find_map(|line| line["rows_compared"].as_u64())
}

/// Returns the number of rows that the server's storage engines have read so far.
async fn rows_read(server: &mariadb::MariadbServer) -> u64 {
    use mysql_async::prelude::Queryable;
    let mut conn = server.connect("").await;
    let sum = "SELECT CAST(SUM(VARIABLE_VALUE) AS UNSIGNED) FROM information_schema.GLOBAL_STATUS \
               WHERE VARIABLE_NAME IN ('HANDLER_READ_NEXT', 'HANDLER_READ_RND_NEXT')";
    let rows: Option<u64> = conn.query_first(sum).await.expect("a number");
    rows.expect("a row")
}
