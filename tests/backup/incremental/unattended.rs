//! Scheduled backups recover from killed, extra and overlapping runs, and leave no gap between chains.

use test_support::processes::fault_hold::FaultHold;
use test_support::processes::sterna_command::{SternaProcess, short_wait};
use test_support::test_env::Kind;

use super::fixture::{ChainFixture, dump};
use super::postgres_chains::TWO_TABLES;

const HOURLY: &[&str] = &["--full-every", "7d"];

async fn start_and_hold(chain: &ChainFixture, options: &[&str], fault: &str) -> SternaProcess {
    let mut process = chain
        .create(options)
        .env("STERNA_LOG", "warn")
        .env("STERNA_FAULT", fault)
        .spawn();
    process
        .wait_output("fault point stalls", short_wait())
        .await;
    process
}

#[tokio::test(flavor = "multi_thread")]
async fn chain_survives_killed_extra_and_overlapping_runs() {
    let (chain, hold) = (
        ChainFixture::new(Kind::Postgres, TWO_TABLES).await,
        FaultHold::new(),
    );
    chain.create(HOURLY).ok().await;
    start_and_hold(&chain, &["--keep-log"], &hold.at("worker-before-prepare"))
        .await
        .kill()
        .await;
    chain.create(&["--since", "latest"]).ok().await;
    chain.assert_one_slot().await;
    chain.create(&[]).ok().await;
    chain.source.exec(&["UPDATE a SET n = 1"]).await;

    let first = start_and_hold(&chain, HOURLY, &hold.at("follow-after-commit")).await;
    let mut second = chain.create(HOURLY).spawn();
    second
        .wait_output("waiting for another backup", short_wait())
        .await;
    hold.release();
    first.finish(short_wait()).await.expect_ok();
    second.finish(short_wait()).await.expect_ok();

    // Without its slot, the chain cannot continue.
    chain.assert_continues().await;
    let report = chain.create(HOURLY).args(&["-o", "json"]).ok().await.json();
    assert!(report["report"]["changes"].is_null(), "{report}");
    chain.assert_continues().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn run_after_a_kill_during_verification_has_the_newer_rows() {
    let (chain, hold) = (
        ChainFixture::new(Kind::Postgres, TWO_TABLES).await,
        FaultHold::new(),
    );
    for options in [&[][..], HOURLY] {
        start_and_hold(&chain, options, &hold.at("resolve-midway"))
            .await
            .kill()
            .await;
        chain.source.exec(&["UPDATE a SET n = n + 1"]).await;
        chain.create(options).ok().await;
        assert_eq!(
            dump(&chain.restore(&[]).await.1),
            dump(&chain.source),
            "{options:?}"
        );
    }
    chain.assert_continues().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn run_after_a_killed_incremental_has_the_newer_indexes() {
    let chain = ChainFixture::new(Kind::Postgres, TWO_TABLES).await;
    chain.create(HOURLY).ok().await;
    let hold = FaultHold::new();
    start_and_hold(&chain, HOURLY, &hold.at("follow-after-commit"))
        .await
        .kill()
        .await;
    chain.source.exec(&["CREATE INDEX newer ON a (n)"]).await;
    chain.create(HOURLY).ok().await;
    assert_eq!(dump(&chain.restore(&[]).await.1), dump(&chain.source));
    chain.assert_continues().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn no_gap_lies_between_two_chains() {
    let chain = ChainFixture::new(Kind::Postgres, TWO_TABLES).await;
    chain.create(HOURLY).ok().await;
    chain.source.exec(&["UPDATE a SET n = 1"]).await;
    let (moment, expected) = (chain.moment().await, dump(&chain.source));
    chain.source.exec(&["UPDATE a SET n = 2"]).await;
    chain.create(&["--full-every", "1ms"]).ok().await;
    chain.assert_one_slot().await;
    let (restore, restored) = chain.restore(&["--to-time", &moment]).await;
    restore.expect_ok();
    assert_eq!(dump(&restored), expected);

    // The last backup of the old chain has the newest name, but does not keep that chain alive.
    chain.list("prune", &["--keep-last", "1"], "backups").await;
    assert_eq!(chain.list("list", &[], "backups").await.len(), 1);
    for (max_age, code) in [("1h", 0), ("1ms", 6)] {
        let checked = chain
            .sterna(&["backup", "check", &chain.archive.url, "--max-age", max_age])
            .run()
            .await;
        assert_eq!(checked.code, code, "{checked}");
    }
    chain.assert_continues().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn tables_outside_the_change_log_do_not_end_a_schedule() {
    let chain = ChainFixture::new(Kind::Postgres, TWO_TABLES).await;
    let source = &chain.source;
    source
        .exec(&["CREATE UNLOGGED TABLE cache AS SELECT 1 AS n"])
        .await;
    let first = chain.create(HOURLY).ok().await;
    assert!(first.stdout.contains("consistency NOT verified"), "{first}");
    source.exec(&["UPDATE a SET n = 1"]).await;
    let (moment, expected) = (chain.moment().await, dump(source));
    source.exec(&["UPDATE cache SET n = 2"]).await;
    chain.create(HOURLY).ok().await;
    assert_eq!(dump(&chain.restore(&[]).await.1), dump(source));
    let (refused, _) = chain.restore(&["--to-time", &moment]).await;
    assert!(
        refused.code != 0 && refused.stderr.contains("ST2011"),
        "{refused}"
    );
    let accepted = ["--to-time", &moment, "--accept", "changed-results:*cache"];
    let (restore, restored) = chain.restore(&accepted).await;
    assert!(restore.to_string().contains("does not cover"), "{restore}");
    assert_eq!(dump(&restored), expected);

    source
        .exec(&["CREATE TABLE keyless AS SELECT 1 AS n"])
        .await;
    chain.create(HOURLY).ok().await;
    assert_eq!(dump(&chain.restore(&[]).await.1), dump(source));
    source
        .exec(&["ALTER TABLE keyless ADD PRIMARY KEY (n)"])
        .await;
    chain.assert_continues().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn deferred_tables_are_restored_with_foreign_keys_and_after_set_logged() {
    let tables = [
        "CREATE TABLE a (id int PRIMARY KEY)",
        "CREATE UNLOGGED TABLE cache (id int PRIMARY KEY REFERENCES a ON DELETE CASCADE)",
        "INSERT INTO a VALUES (1), (2); INSERT INTO cache TABLE a",
    ];
    let chain = ChainFixture::new(Kind::Postgres, &tables).await;
    let source = &chain.source;
    chain.create(HOURLY).ok().await;
    source.exec(&["DELETE FROM a WHERE id = 1"]).await;
    let moment = chain.moment().await;
    for change in [
        "INSERT INTO a VALUES (3); INSERT INTO cache VALUES (3)",
        "ALTER TABLE cache SET LOGGED; DELETE FROM a WHERE id = 2",
    ] {
        source.exec(&[change]).await;
        chain.create(HOURLY).ok().await;
        assert_eq!(dump(&chain.restore(&[]).await.1), dump(source), "{change}");
    }
    // The copy of the child is older than the deletion of its parent.
    let accepted = [
        "--to-time",
        &moment,
        "--accept=changed-results:*cache",
        "--accept=omitted-integrity:*cache",
    ];
    let (restore, restored) = chain.restore(&accepted).await;
    restore.expect_ok();
    let is_valid = "SELECT convalidated FROM pg_constraint WHERE contype = 'f'";
    assert_eq!(restored.query_bool(is_valid).await, Ok(false));
}

#[tokio::test(flavor = "multi_thread")]
async fn chain_with_a_missing_file_is_replaced() {
    let chain = ChainFixture::new(Kind::Postgres, TWO_TABLES).await;
    chain.create(HOURLY).ok().await;
    let remove = format!("rm -r {}/*/data/b-*", chain.archive.name);
    let removed = std::process::Command::new("sh")
        .args(["-c", &remove])
        .status();
    assert!(removed.expect("sh runs").success());
    let refused = chain.create(&["--since", "latest"]).run().await;
    assert!(
        refused.code != 0 && refused.stderr.contains("ST5001"),
        "{refused}"
    );
    chain.create(HOURLY).ok().await;
    chain.assert_continues().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn chain_that_an_unlogged_cascade_ends_is_replaced() {
    let tables = [
        "CREATE TABLE a (id int PRIMARY KEY)",
        "CREATE TABLE b (id int PRIMARY KEY, a int, FOREIGN KEY (a) REFERENCES a (id) ON UPDATE CASCADE)",
        "INSERT INTO a VALUES (1)",
        "INSERT INTO b VALUES (1, 1)",
    ];
    let chain = ChainFixture::new(Kind::Mariadb, &tables).await;
    chain.create(HOURLY).ok().await;
    chain.source.exec(&["UPDATE a SET id = 7"]).await;
    let refused = chain.create(&["--since", "latest"]).run().await;
    assert!(refused.stderr.contains("ST2005"), "{refused}");
    // A snapshot cannot start a chain.
    assert!(!refused.stderr.contains("--snapshot"), "{refused}");
    chain.create(HOURLY).ok().await;
    chain.source.exec(&["INSERT INTO a VALUES (8)"]).await;
    chain.assert_continues().await;
}
