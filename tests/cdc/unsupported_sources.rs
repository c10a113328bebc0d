//! Sources that do not support CDC, such as keyless tables without a full replica identity or
//! binlogs without full row images. `--follow` is rejected before anything is changed, and a
//! one-time copy succeeds with a note.

use test_support::oracle::row_diff;
use test_support::processes::sterna_command::{CommandOutput, Sterna};

use super::fixture::{CdcFixture, CdcSetup};
use crate::faults::fixture::server_pool::Engine;

/// Exit status when the source's change log is unusable as configured.
const EXIT_LOG_UNUSABLE: i32 = 8;

fn command(fixture: &CdcFixture, state: &str) -> Sterna {
    let dir = &fixture.cluster.dir;
    let urls = [fixture.source.url.as_str(), fixture.target.url.as_str()];
    Sterna::new(dir.path(), &["clone", urls[0], urls[1]]).args(&[
        "--state-dir",
        &dir.file(state),
        "--progress",
        "none",
    ])
}

/// Asserts that `--follow` fails with an error that contains `word`, and creates nothing on the
/// target.
async fn assert_cdc_rejected(fixture: &CdcFixture, word: &str) -> CommandOutput {
    let refused = command(fixture, "refused").args(&["--follow"]).run().await;
    assert_eq!(refused.code, EXIT_LOG_UNUSABLE, "{refused}");
    assert!(refused.stderr.contains("ST2012"), "{refused}");
    assert!(
        refused.stderr.contains(word),
        "{word} isn't named: {refused}"
    );
    let created = row_diff::tables(&fixture.target, row_diff::CompareMode::Exact).await;
    assert!(created.is_empty(), "tables were created: {created:?}");
    refused
}

/// Asserts that a copy without `--follow` succeeds with a note that contains `word`.
async fn assert_copied_with_note(fixture: &CdcFixture, word: &str) {
    let copied = command(fixture, "copied").args(&["-o", "json"]).ok().await;
    let report = copied.json();
    let output = format!("{report} {}", copied.stderr);
    assert!(output.contains(word), "{word} isn't named: {copied}");
    row_diff::assert_same(&fixture.source, &fixture.target, &[]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn keyless_postgres_table_requires_replica_identity_full() {
    let engine = Engine::PostgresPrepared;
    let setup = CdcSetup::new(engine, engine);
    let setup = setup.setup_sql(|_| vec!["ALTER TABLE wl_dup REPLICA IDENTITY DEFAULT"]);
    let fixture = setup.build().await.expect("PostgreSQL is always available");
    let refused = assert_cdc_rejected(&fixture, "wl_dup").await;
    let help = "REPLICA IDENTITY FULL";
    assert!(
        refused.stderr.contains(help),
        "the error has no remedy: {refused}"
    );
    assert_copied_with_note(&fixture, "wl_dup").await;
    fixture.discard().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn minimal_row_image_is_rejected() {
    let setup = CdcSetup::new(Engine::Mariadb, Engine::Mariadb);
    let mut fixture = setup.build().await.expect("MariaDB is always available");
    fixture.mark_servers_dirty();
    let minimal = "SET GLOBAL binlog_row_image = MINIMAL";
    fixture.source_server().exec(&[minimal]).await;
    assert_cdc_rejected(&fixture, "binlog_row_image").await;
    assert_copied_with_note(&fixture, "binlog_row_image").await;
    fixture.discard().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn statement_based_binlog_is_rejected() {
    let setup = CdcSetup::new(Engine::Mariadb, Engine::Mariadb);
    let mut fixture = setup.build().await.expect("MariaDB is always available");
    fixture.mark_servers_dirty();
    let statements = "SET GLOBAL binlog_format = STATEMENT";
    fixture.source_server().exec(&[statements]).await;
    assert_cdc_rejected(&fixture, "binlog_format").await;
    fixture.discard().await;
}

/// PostgreSQL writes cascaded changes to the WAL like any other change.
#[tokio::test(flavor = "multi_thread")]
async fn postgres_cascades_are_replicated() {
    let engine = Engine::PostgresPrepared;
    let setup = CdcSetup::new(engine, engine).setup_sql(|_| {
        vec![
            "CREATE TABLE parent (id int PRIMARY KEY)",
            "CREATE TABLE child (id int PRIMARY KEY, \
             parent int REFERENCES parent (id) ON DELETE CASCADE ON UPDATE CASCADE)",
            "INSERT INTO parent SELECT generate_series(1, 20)",
            "INSERT INTO child SELECT g, 1 + g % 20 FROM generate_series(1, 200) g",
        ]
    });
    let mut fixture = setup
        .start_caught_up()
        .await
        .expect("PostgreSQL is always available");
    for sql in [
        "DELETE FROM parent WHERE id = 3",
        "UPDATE parent SET id = 100 WHERE id = 4",
        "DELETE FROM parent WHERE id = 100",
    ] {
        fixture.source.exec(&[sql]).await;
        fixture.run_workload(10).await;
    }
    fixture.drain_and_compare().await;
    fixture.complete().await;
}
