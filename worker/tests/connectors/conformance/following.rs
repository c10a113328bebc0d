//! Conformance tests for CDC sources. Starting from any position, changes are delivered exactly
//! once, or the stream stops with a specific error.

use common::change::FollowMode;
use common::code::{Code, ErrorClass};
use common::job::JobSpec;

use super::case::Case;
use super::follower::{Follower, Pair, followable, secure};
use super::ground::Ground;
use super::job;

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
const BACK: &[&str] = &[
    "DELETE FROM a",
    "DELETE FROM b",
    "INSERT INTO a VALUES (1, 'one'), (2, 'two'), (3, NULL)",
    "INSERT INTO b VALUES (1, 10, 'x'), (2, 20, 'y'), (3, 30, ''), (4, 40, NULL)",
];

/// The total number of rows in both tables after [`change`].
const ROWS: u64 = 9;

async fn change(case: &Case<'_>) {
    for transaction in CHANGES {
        let whole = [&["BEGIN"][..], transaction, &["COMMIT"]].concat();
        case.ground.run(&case.from, &whole).await;
    }
    let undone = ["BEGIN", "INSERT INTO a VALUES (99, 'never')", "ROLLBACK"];
    case.ground.run(&case.from, &undone).await;
}

/// Plans a CDC job between two databases of the same engine. Returns `None` if the server is
/// unavailable.
async fn begun<'a>(ground: &'a dyn Ground, name: &str) -> Option<Case<'a>> {
    let from = ground.source(name).await?;
    ground.run(&from, TABLES).await;
    let to = ground.place(name).await?;
    let mut spec = JobSpec::new(name, from.endpoint.clone(), to.endpoint.clone());
    spec.follow = FollowMode::Live;
    let mut case = Case::between(ground, from, to, spec).await;
    // Use the text format, as the change log does.
    for table in &mut case.plan.tables {
        table.binary = false;
    }
    Some(case)
}

/// Asserts that the source and the target have the same rows after [`change`].
async fn assert_equal(case: &Case<'_>) {
    let mut rows = 0;
    for table in &case.plan.tables {
        let there = job::read_back(case.target.as_ref(), table).await;
        let here = job::read_source(case.source.as_ref(), table).await;
        assert_eq!(there, here, "table {}", table.source.name);
        rows += here.rows;
    }
    // Check the count too, because two empty results would also match.
    assert_eq!(rows, ROWS);
}

/// Ends the job and asserts that it leaves nothing on the source or the target.
async fn ended(pair: &Pair<'_>) {
    let case = &pair.case;
    pair.source().release(&case.job).await.expect("released");
    case.resolve(0, 9, None, true).await.expect("resolved");
    for place in [&case.from, &case.to] {
        let left = case.ground.left(place, &case.job).await;
        assert_eq!(left, Vec::<String>::new());
    }
}

pub async fn a_source_that_is_written_to_is_followed_exactly(ground: &dyn Ground) {
    let Some(case) = begun(ground, "living").await else {
        return;
    };
    // Write after the start position but before the copy ends, so that the copy already contains
    // some of the changes.
    let mut first = true;
    let pair = Pair::copied(case, async |case| {
        if std::mem::take(&mut first) {
            change(case).await;
        }
    });
    let pair = pair.await;
    pair.catch_up(1, false).await.expect("replayed");
    assert_equal(&pair.case).await;
    ground.run(&pair.case.from, BACK).await;
    change(&pair.case).await;
    let end = pair.catch_up(2, true).await.expect("followed");
    assert_equal(&pair.case).await;
    // Read the checkpoint without opening an applier.
    let mark = pair.case.writable().follow_mark(&pair.case.job).await;
    let mark = mark.expect("read").map(|mark| mark.position);
    assert!(mark.is_some_and(|position| position.order <= end.order));
    ended(&pair).await;
}

/// Restarts CDC after every transaction. No transaction may be repeated or skipped.
pub async fn any_position_goes_on_with_what_comes_after_it(ground: &dyn Ground) {
    let Some(case) = begun(ground, "anywhere").await else {
        return;
    };
    let pair = Pair::copied(case, async |_| {}).await;
    pair.catch_up(1, false).await.expect("replayed");
    change(&pair.case).await;
    let end = pair.source().log_end().await.expect("a log");
    let mut applied = 0;
    for epoch in 2.. {
        let mut follower = Follower::new(&pair, epoch).await;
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
    ended(&pair).await;
}

pub async fn a_second_follower_fences_the_first_and_a_missing_row_is_named(ground: &dyn Ground) {
    let Some(case) = begun(ground, "second").await else {
        return;
    };
    let pair = Pair::copied(case, async |_| {}).await;
    let (mut first, _) = pair.applier(1).await;
    let (mut second, _) = pair.applier(2).await;
    let late = first.commit(&[(0, "{}".to_owned())]).await;
    let late = late.expect_err("a newer owner has taken over");
    assert_ne!(late.class, ErrorClass::Permanent, "{late}");
    second.commit(&[]).await.expect("the newer owner should be able to commit");
    drop((first, second));
    pair.catch_up(3, false).await.expect("replayed");
    let (from, to) = (&pair.case.from, &pair.case.to);
    ground.run(to, &["DELETE FROM a WHERE id = 3"]).await;
    ground
        .run(from, &["UPDATE a SET v = 'new' WHERE id = 3"])
        .await;
    let error = pair
        .catch_up(4, true)
        .await
        .expect_err("the row is missing");
    assert_eq!(error.failure.code, Code::ReplayMismatch);
    assert!(error.failure.what.contains("id = "), "{error}");
    ended(&pair).await;
}

pub async fn an_altered_table_stops_the_stream_by_name(ground: &dyn Ground) {
    let Some(case) = begun(ground, "altered").await else {
        return;
    };
    let pair = Pair::copied(case, async |_| {}).await;
    pair.catch_up(1, false).await.expect("replayed");
    let altered = [
        "INSERT INTO b VALUES (7, 70, 'before')",
        "ALTER TABLE a ADD COLUMN c INT DEFAULT 7",
        "INSERT INTO a (id, v) VALUES (7, 'after')",
    ];
    ground.run(&pair.case.from, &altered).await;
    let error = pair.catch_up(2, true).await.expect_err("a drift");
    assert_eq!(error.failure.code, Code::SchemaDrift);
    assert!(error.failure.what.starts_with("a: "), "{error}");
    ended(&pair).await;
}

pub async fn securing_is_repeated_and_taken_back(ground: &dyn Ground) {
    let Some(case) = begun(ground, "secured").await else {
        return;
    };
    let first = secure(&case).await.expect("secured");
    ground.run(&case.from, &["DELETE FROM a"]).await;
    let second = secure(&case).await.expect("again");
    assert_eq!(first.identity, second.identity);
    assert!(second.position.order >= first.position.order);
    let (source, job) = (followable(&case), &case.job);
    source.release(job).await.expect("released");
    source.release(job).await.expect("releasing twice should succeed");
    assert_eq!(ground.left(&case.from, job).await, Vec::<String>::new());
}
