//! Conformance tests for CDC sources. Starting from any position, changes are delivered exactly
//! once, or the stream stops with a specific error.

use common::base::error_code::{Code, ErrorClass};
use common::cdc::FollowMode;
use common::spec::job::JobSpec;

use super::backend::TestBackend;
use super::fixture::ConformanceFixture;
use super::job_steps;
use super::test_replicator::{CdcPair, TestReplicator, cdc_source, establish_start};

const TABLES: &[&str] = &[
    "CREATE TABLE a (id INT NOT NULL PRIMARY KEY, v VARCHAR(20))",
    "CREATE TABLE b (id INT NOT NULL PRIMARY KEY, u INT NOT NULL UNIQUE, v VARCHAR(200))",
    "INSERT INTO a VALUES (1, 'one'), (2, 'two'), (3, NULL)",
    "INSERT INTO b VALUES (1, 10, 'x'), (2, 20, 'y'), (3, 30, ''), (4, 40, NULL)",
];

/// The test transactions. Their keys have gaps and are not in ascending order.
const CHANGES: &[&[&str]] = &[
    &["INSERT INTO a VALUES (10, 'ten'), (11, 'it''s')"],
    &[
        "UPDATE a SET v = 'uno' WHERE id = 1",
        "INSERT INTO b VALUES (5, 50, 'new')",
        "DELETE FROM a WHERE id = 2",
    ],
    &["UPDATE a SET id = 12 WHERE id = 11"],
    // Two rows swap their unique values.
    &[
        "UPDATE b SET u = -1 WHERE id = 1",
        "UPDATE b SET u = 10 WHERE id = 2",
        "UPDATE b SET u = 20 WHERE id = 1",
    ],
    &[
        "DELETE FROM b WHERE id = 3",
        "INSERT INTO b VALUES (3, 30, 'again')",
    ],
    &["UPDATE b SET v = NULL WHERE id < 3"],
    &[
        "INSERT INTO a VALUES (20, 'for a moment')",
        "DELETE FROM a WHERE id = 20",
    ],
];

/// Statements that undo [`CHANGES`], so that the changes can be repeated.
const RESET: &[&str] = &[
    "DELETE FROM a",
    "DELETE FROM b",
    "INSERT INTO a VALUES (1, 'one'), (2, 'two'), (3, NULL)",
    "INSERT INTO b VALUES (1, 10, 'x'), (2, 20, 'y'), (3, 30, ''), (4, 40, NULL)",
];

/// The total number of rows in both tables after [`write_changes`].
const ROWS: u64 = 9;

async fn write_changes(case: &ConformanceFixture<'_>) {
    for transaction in CHANGES {
        let statements = [&["BEGIN"][..], transaction, &["COMMIT"]].concat();
        case.backend.run(&case.from, &statements).await;
    }
    let undone = ["BEGIN", "INSERT INTO a VALUES (99, 'never')", "ROLLBACK"];
    case.backend.run(&case.from, &undone).await;
}

/// Plans a CDC job between two databases of the same engine. Returns `None` if the server is
/// unavailable.
async fn cdc_fixture<'a>(
    backend: &'a dyn TestBackend,
    name: &str,
) -> Option<ConformanceFixture<'a>> {
    let from = backend.source(name).await?;
    backend.run(&from, TABLES).await;
    let to = backend.empty_database(name).await?;
    let mut spec = JobSpec::new(name, from.endpoint.clone(), to.endpoint.clone());
    spec.follow = FollowMode::Live;
    let mut case = ConformanceFixture::between(backend, from, to, spec).await;
    // Use the text format, as the change log does.
    for table in &mut case.plan.tables {
        table.binary = false;
    }
    Some(case)
}

/// Asserts that the source and the target have the same rows after [`write_changes`].
async fn assert_equal(case: &ConformanceFixture<'_>) {
    let mut rows = 0;
    for table in &case.plan.tables {
        let at_target = job_steps::target_digest(case.target.as_ref(), table).await;
        let at_source = job_steps::source_digest(case.source.as_ref(), table).await;
        assert_eq!(at_target, at_source, "table {}", table.source.name);
        rows += at_source.rows;
    }
    // Check the count too, because two empty results would also match.
    assert_eq!(rows, ROWS);
}

/// Ends the job and asserts that it leaves nothing on the source or the target.
async fn finish_job(pair: &CdcPair<'_>) {
    let case = &pair.case;
    pair.source().release(&case.job).await.expect("released");
    case.resolve(0, 9, None, true).await.expect("resolved");
    for database in [&case.from, &case.to] {
        let left = case.backend.leftovers(database, &case.job).await;
        assert_eq!(left, Vec::<String>::new());
    }
}

pub async fn concurrent_writes_are_replicated_exactly(backend: &dyn TestBackend) {
    let Some(case) = cdc_fixture(backend, "living").await else {
        return;
    };
    // Write after the start position but before the copy ends, so that the copy already contains
    // some of the changes.
    let mut first = true;
    let pair = CdcPair::initial_copy(case, async |case| {
        if std::mem::take(&mut first) {
            write_changes(case).await;
        }
    });
    let pair = pair.await;
    pair.catch_up(1, false).await.expect("replayed");
    assert_equal(&pair.case).await;
    backend.run(&pair.case.from, RESET).await;
    write_changes(&pair.case).await;
    let end = pair.catch_up(2, true).await.expect("followed");
    assert_equal(&pair.case).await;
    // Read the checkpoint without opening an applier.
    let checkpoint = pair.case.writable().checkpoint(&pair.case.job).await;
    let checkpoint = checkpoint
        .expect("read")
        .map(|checkpoint| checkpoint.position);
    assert!(checkpoint.is_some_and(|position| position.order <= end.order));
    finish_job(&pair).await;
}

/// Restarts CDC after every transaction. No transaction may be repeated or skipped.
pub async fn stream_resumes_from_any_position(backend: &dyn TestBackend) {
    let Some(case) = cdc_fixture(backend, "anywhere").await else {
        return;
    };
    let pair = CdcPair::initial_copy(case, async |_| {}).await;
    pair.catch_up(1, false).await.expect("replayed");
    write_changes(&pair.case).await;
    let end = pair.source().log_end().await.expect("a log");
    let mut applied = 0;
    for epoch in 2.. {
        let mut follower = TestReplicator::new(&pair, epoch).await;
        while follower.transactions == 0 && follower.position.order < end.order {
            follower.step(&pair, true).await.expect("followed");
        }
        applied += follower.transactions;
        if follower.position.order >= end.order {
            break;
        }
    }
    // An engine may deliver several transactions as one.
    assert!((1..=CHANGES.len() as u64).contains(&applied), "{applied}");
    assert_equal(&pair.case).await;
    finish_job(&pair).await;
}

pub async fn second_applier_fences_the_first_and_missing_row_is_reported(
    backend: &dyn TestBackend,
) {
    let Some(case) = cdc_fixture(backend, "second").await else {
        return;
    };
    let pair = CdcPair::initial_copy(case, async |_| {}).await;
    let (mut first, _) = pair.applier(1).await;
    let (mut second, _) = pair.applier(2).await;
    let late = first.commit(&[(0, "{}".to_owned())]).await;
    let late = late.expect_err("a newer owner has taken over");
    assert_ne!(late.class, ErrorClass::Permanent, "{late}");
    second
        .commit(&[])
        .await
        .expect("the newer owner should be able to commit");
    drop((first, second));
    pair.catch_up(3, false).await.expect("replayed");
    let (from, to) = (&pair.case.from, &pair.case.to);
    backend.run(to, &["DELETE FROM a WHERE id = 3"]).await;
    backend
        .run(from, &["UPDATE a SET v = 'new' WHERE id = 3"])
        .await;
    let error = pair
        .catch_up(4, true)
        .await
        .expect_err("the row is missing");
    assert_eq!(error.failure.code, Code::ReplayMismatch);
    assert!(error.failure.what.contains("id = "), "{error}");
    finish_job(&pair).await;
}

pub async fn altered_table_stops_the_stream_with_schema_drift(backend: &dyn TestBackend) {
    let Some(case) = cdc_fixture(backend, "altered").await else {
        return;
    };
    let pair = CdcPair::initial_copy(case, async |_| {}).await;
    pair.catch_up(1, false).await.expect("replayed");
    let altered = [
        "INSERT INTO b VALUES (7, 70, 'before')",
        "ALTER TABLE a ADD COLUMN c INT DEFAULT 7",
        "INSERT INTO a (id, v) VALUES (7, 'after')",
    ];
    backend.run(&pair.case.from, &altered).await;
    let error = pair.catch_up(2, true).await.expect_err("a drift");
    assert_eq!(error.failure.code, Code::SchemaDrift);
    assert!(error.failure.what.starts_with("a: "), "{error}");
    finish_job(&pair).await;
}

pub async fn cdc_setup_and_release_are_idempotent(backend: &dyn TestBackend) {
    let Some(case) = cdc_fixture(backend, "secured").await else {
        return;
    };
    let first = establish_start(&case)
        .await
        .expect("the start position should be established");
    backend.run(&case.from, &["DELETE FROM a"]).await;
    let second = establish_start(&case).await.expect("again");
    assert_eq!(first.identity, second.identity);
    assert!(second.position.order >= first.position.order);
    let (source, job) = (cdc_source(&case), &case.job);
    source.release(job).await.expect("released");
    source
        .release(job)
        .await
        .expect("releasing twice should succeed");
    assert_eq!(
        backend.leftovers(&case.from, job).await,
        Vec::<String>::new()
    );
}
