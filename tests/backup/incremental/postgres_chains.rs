//! Backups of PostgreSQL contain what they claim to, and their chains can be continued.

use test_support::processes::fault_hold::FaultHold;
use test_support::processes::sterna_command::short_wait;
use test_support::test_env::Kind;

use super::fixture::{ChainFixture, dump};

pub const TWO_TABLES: &[&str] = &[
    "CREATE TABLE a (id int PRIMARY KEY, n int); INSERT INTO a VALUES (1, 0)",
    "CREATE TABLE b (id int PRIMARY KEY, n int); INSERT INTO b VALUES (1, 0)",
];

#[tokio::test(flavor = "multi_thread")]
async fn rows_may_share_a_deferrable_key_within_a_transaction() {
    let chain = ChainFixture::new(Kind::Postgres, &[
        "CREATE TABLE item (id int PRIMARY KEY DEFERRABLE INITIALLY DEFERRED, name text)",
        "ALTER TABLE item REPLICA IDENTITY FULL",
        "INSERT INTO item VALUES (1, 'a'), (2, 'b'), (3, 'b'), (4, NULL), (5, '')",
        "CREATE TABLE parted (id int PRIMARY KEY DEFERRABLE, name text) PARTITION BY RANGE (id)",
        "CREATE TABLE leaf PARTITION OF parted DEFAULT; ALTER TABLE leaf REPLICA IDENTITY FULL",
        "INSERT INTO parted SELECT * FROM item",
    ])
    .await;
    let ChainFixture { lab, source, .. } = &chain;
    let follower = lab.database(Kind::Sqlite, "follower").await;
    lab.follow_until_synced(source, &follower, &[]).await;
    chain.create(&["--keep-log"]).ok().await;
    source.exec(&[
        "UPDATE item SET id = id + 1",
        "UPDATE item SET id = 8 - id",
        "INSERT INTO item VALUES (6, 'new'); UPDATE item SET name = name || '!' WHERE id = 6; DELETE FROM item WHERE name = 'a!'",
        "INSERT INTO item VALUES (2, 'gone'); DELETE FROM item WHERE name = 'gone'",
        "INSERT INTO parted VALUES (90, 'gone'); TRUNCATE parted; INSERT INTO parted SELECT * FROM item ORDER BY id",
        "UPDATE parted SET id = id + 1",
    ]).await;
    // Completion compares every row with the source.
    lab.follow(source, &follower, &["--complete"]).ok().await;
    chain.assert_continues().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn verification_does_not_advance_the_slot_of_a_chain() {
    let chain = ChainFixture::new(Kind::Postgres, TWO_TABLES).await;
    let (copying, replayed) = (FaultHold::new(), FaultHold::new());
    let faults = format!(
        "{},{}",
        copying.at("worker-before-prepare"),
        replayed.at("verify-midway")
    );
    let full = chain
        .create(&["--keep-log", "--slots", "1"])
        .env("STERNA_LOG", "warn");
    // One slot verifies the tables in turn: each later one reopens the stream further ahead.
    let more = ["c", "d"].map(|name| {
        format!("CREATE TABLE {name} (LIKE a INCLUDING ALL); INSERT INTO {name} TABLE a")
    });
    chain.source.exec(&more).await;
    let updates = ["a", "b", "c", "d"].map(|name| format!("UPDATE {name} SET n = n + 1"));
    let mut full = full.env("STERNA_FAULT", &faults).spawn();
    full.wait_output("worker-before-prepare", short_wait())
        .await;
    chain.source.exec(&updates).await;
    copying.release();
    full.wait_output("verify-midway", short_wait()).await;
    chain.source.exec(&updates).await;
    replayed.release();
    full.finish(short_wait()).await.expect_ok();
    chain.assert_continues().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_partial_backup_does_not_end_the_complete_chain() {
    let chain = ChainFixture::new(Kind::Postgres, TWO_TABLES).await;
    chain.create(&["--keep-log"]).ok().await;
    chain.create(&["--keep-log", "-t", "b"]).ok().await;
    chain.source.exec(&["UPDATE a SET n = 1"]).await;
    chain.assert_continues().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_next_run_unpublishes_a_table_that_lost_its_replica_identity() {
    let chain = ChainFixture::new(Kind::Postgres, TWO_TABLES).await;
    let (source, hourly) = (&chain.source, ["--full-every", "7d"]);
    chain.create(&hourly).ok().await;
    let drop_key = "ALTER TABLE a DROP CONSTRAINT a_pkey, ADD UNIQUE (id)";
    source
        .exec(&[drop_key, "INSERT INTO a VALUES (2, 0)"])
        .await;
    chain.create(&hourly).ok().await;
    assert_eq!(dump(&chain.restore(&[]).await.1), dump(source));
    source
        .exec(&[
            "UPDATE a SET n = 1",
            "DELETE FROM a WHERE id = 1",
            "UPDATE b SET n = 1",
            "ALTER TABLE a ADD PRIMARY KEY (id)",
        ])
        .await;
    // The chain copies the table and follows it again.
    chain.create(&["--since", "latest"]).ok().await;
    source.exec(&["UPDATE a SET n = 2"]).await;
    chain.assert_continues().await;
}
