//! Sources that do not support CDC, such as keyless tables without a full replica identity or
//! binlogs without full row images. `--follow` is rejected before anything is changed, and a
//! one-time copy succeeds with a note.

use test_support::oracle::row_diff;
use test_support::processes::sterna_command::{CommandOutput, Sterna};

use super::fixture::{CdcFixture, CdcSetup};
use crate::faults::fixture::server_pool::Engine;

/// Exit status when the source's change log is unusable as configured.
const EXIT_LOG_UNUSABLE: i32 = 8;

fn command(living: &CdcFixture, state: &str) -> Sterna {
    let dir = &living.cluster.dir;
    let ends = [living.source.url.as_str(), living.target.url.as_str()];
    Sterna::new(dir.path(), &["clone", ends[0], ends[1]]).args(&[
        "--state-dir",
        &dir.file(state),
        "--progress",
        "none",
    ])
}

/// Asserts that `--follow` fails with an error that contains `word`, and creates nothing on the
/// target.
async fn assert_cdc_rejected(living: &CdcFixture, word: &str) -> CommandOutput {
    let refused = command(living, "refused").args(&["--follow"]).run().await;
    assert_eq!(refused.code, EXIT_LOG_UNUSABLE, "{refused}");
    assert!(refused.stderr.contains("ST2012"), "{refused}");
    assert!(
        refused.stderr.contains(word),
        "{word} isn't named: {refused}"
    );
    let made = row_diff::tables(&living.target, row_diff::CompareMode::Exact).await;
    assert!(made.is_empty(), "tables were created: {made:?}");
    refused
}

/// Asserts that a copy without `--follow` succeeds with a note that contains `word`.
async fn assert_copied_with_note(living: &CdcFixture, word: &str) {
    let copied = command(living, "copied").args(&["-o", "json"]).ok().await;
    let report = copied.json();
    let told = format!("{report} {}", copied.stderr);
    assert!(told.contains(word), "{word} isn't named: {copied}");
    row_diff::assert_same(&living.source, &living.target, &[]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn keyless_postgres_table_requires_replica_identity_full() {
    let engine = Engine::PostgresPrepared;
    let set = CdcSetup::new(engine, engine);
    let set = set.setup_sql(|_| vec!["ALTER TABLE wl_dup REPLICA IDENTITY DEFAULT"]);
    let living = set.build().await.expect("PostgreSQL is always available");
    let refused = assert_cdc_rejected(&living, "wl_dup").await;
    let help = "REPLICA IDENTITY FULL";
    assert!(
        refused.stderr.contains(help),
        "the error has no remedy: {refused}"
    );
    assert_copied_with_note(&living, "wl_dup").await;
    living.discard().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn minimal_row_image_is_rejected() {
    let set = CdcSetup::new(Engine::Mariadb, Engine::Mariadb);
    let mut living = set.build().await.expect("MariaDB is always available");
    living.mark_servers_dirty();
    let minimal = "SET GLOBAL binlog_row_image = MINIMAL";
    living.source_server().exec(&[minimal]).await;
    assert_cdc_rejected(&living, "binlog_row_image").await;
    assert_copied_with_note(&living, "binlog_row_image").await;
    living.discard().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn statement_based_binlog_is_rejected() {
    let set = CdcSetup::new(Engine::Mariadb, Engine::Mariadb);
    let mut living = set.build().await.expect("MariaDB is always available");
    living.mark_servers_dirty();
    let statements = "SET GLOBAL binlog_format = STATEMENT";
    living.source_server().exec(&[statements]).await;
    assert_cdc_rejected(&living, "binlog_format").await;
    living.discard().await;
}

/// PostgreSQL writes cascaded changes to the WAL like any other change.
#[tokio::test(flavor = "multi_thread")]
async fn postgres_cascades_are_replicated() {
    let engine = Engine::PostgresPrepared;
    let set = CdcSetup::new(engine, engine).setup_sql(|_| {
        vec![
            "CREATE TABLE parent (id int PRIMARY KEY)",
            "CREATE TABLE child (id int PRIMARY KEY, \
             parent int REFERENCES parent (id) ON DELETE CASCADE ON UPDATE CASCADE)",
            "INSERT INTO parent SELECT generate_series(1, 20)",
            "INSERT INTO child SELECT g, 1 + g % 20 FROM generate_series(1, 200) g",
        ]
    });
    let mut living = set
        .start_caught_up()
        .await
        .expect("PostgreSQL is always available");
    for sql in [
        "DELETE FROM parent WHERE id = 3",
        "UPDATE parent SET id = 100 WHERE id = 4",
        "DELETE FROM parent WHERE id = 100",
    ] {
        living.source.exec(&[sql]).await;
        living.run_workload(10).await;
    }
    living.drain_and_compare().await;
    living.complete().await;
}
