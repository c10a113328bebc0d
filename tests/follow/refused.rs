//! Sources that do not support CDC, such as keyless tables without a full replica identity or
//! binlogs without full row images. `--follow` is rejected before anything is changed, and a
//! one-time copy succeeds with a note.

use super::living::{Living, Set};
use crate::faults::pool::Engine;
use crate::harness::oracle::values;
use crate::harness::process::{Finished, Sterna};

/// Exit status when the source's change log is unusable as configured.
const LOG_UNUSABLE: i32 = 8;

fn command(living: &Living, state: &str) -> Sterna {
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
async fn refuses(living: &Living, word: &str) -> Finished {
    let refused = command(living, "refused").args(&["--follow"]).run().await;
    assert_eq!(refused.code, LOG_UNUSABLE, "{refused}");
    assert!(refused.stderr.contains("ST2012"), "{refused}");
    assert!(
        refused.stderr.contains(word),
        "{word} isn't named: {refused}"
    );
    let made = values::tables(&living.target, values::View::Exact).await;
    assert!(made.is_empty(), "tables were created: {made:?}");
    refused
}

/// Asserts that a copy without `--follow` succeeds with a note that contains `word`.
async fn is_copied_with_a_note(living: &Living, word: &str) {
    let copied = command(living, "copied").args(&["-o", "json"]).ok().await;
    let report = copied.json();
    let told = format!("{report} {}", copied.stderr);
    assert!(told.contains(word), "{word} isn't named: {copied}");
    values::assert_same(&living.source, &living.target, &[]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_keyless_table_of_postgres_without_whole_old_rows() {
    let engine = Engine::PostgresPrepared;
    let set = Set::new(engine, engine);
    let set = set.before(|_| vec!["ALTER TABLE wl_dup REPLICA IDENTITY DEFAULT"]);
    let living = set.stage().await.expect("PostgreSQL is always available");
    let refused = refuses(&living, "wl_dup").await;
    let help = "REPLICA IDENTITY FULL";
    assert!(refused.stderr.contains(help), "the error has no remedy: {refused}");
    is_copied_with_a_note(&living, "wl_dup").await;
    living.discard().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_binary_log_without_whole_rows() {
    let set = Set::new(Engine::Mariadb, Engine::Mariadb);
    let mut living = set.stage().await.expect("MariaDB is always available");
    living.spoil();
    let minimal = "SET GLOBAL binlog_row_image = MINIMAL";
    living.source_server().exec(&[minimal]).await;
    refuses(&living, "binlog_row_image").await;
    is_copied_with_a_note(&living, "binlog_row_image").await;
    living.discard().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_binary_log_of_statements() {
    let set = Set::new(Engine::Mariadb, Engine::Mariadb);
    let mut living = set.stage().await.expect("MariaDB is always available");
    living.spoil();
    let statements = "SET GLOBAL binlog_format = STATEMENT";
    living.source_server().exec(&[statements]).await;
    refuses(&living, "binlog_format").await;
    living.discard().await;
}

/// PostgreSQL writes cascaded changes to the WAL like any other change.
#[tokio::test(flavor = "multi_thread")]
async fn a_cascade_of_postgres_is_followed() {
    let engine = Engine::PostgresPrepared;
    let set = Set::new(engine, engine).before(|_| {
        vec![
            "CREATE TABLE parent (id int PRIMARY KEY)",
            "CREATE TABLE child (id int PRIMARY KEY, \
             parent int REFERENCES parent (id) ON DELETE CASCADE ON UPDATE CASCADE)",
            "INSERT INTO parent SELECT generate_series(1, 20)",
            "INSERT INTO child SELECT g, 1 + g % 20 FROM generate_series(1, 200) g",
        ]
    });
    let mut living = set.caught_up().await.expect("PostgreSQL is always available");
    for sql in [
        "DELETE FROM parent WHERE id = 3",
        "UPDATE parent SET id = 100 WHERE id = 4",
        "DELETE FROM parent WHERE id = 100",
    ] {
        living.source.exec(&[sql]).await;
        living.live_on(10).await;
    }
    living.settle().await;
    living.complete().await;
}
