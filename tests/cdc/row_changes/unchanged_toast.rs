//! Unchanged TOAST values, which PostgreSQL omits from the WAL record of an update. Rows with such
//! values change keys, are deleted and swap unique values, during and after the copy.

use test_support::oracle::row_diff;
use test_support::processes::sterna_command::Sterna;
use test_support::test_env::{Database, Kind, TestEnv};

use crate::cdc::fixture::{CdcFixture, CdcSetup};
use crate::faults::fixture::server_control::query_strings;
use crate::faults::fixture::server_pool::Engine;

const ENGINE: Engine = Engine::PostgresPrepared;
const ROWS: u32 = 6_000;

fn page_table(_: &Database) -> Vec<&'static str> {
    vec![
        "CREATE TABLE page (id int PRIMARY KEY, body text, code text UNIQUE)",
        "ALTER TABLE page ALTER body SET STORAGE EXTERNAL",
        "INSERT INTO page SELECT g, repeat(md5(g::text), 90), g FROM generate_series(1, 6000) g",
    ]
}

/// Transactions that each change one row's key, delete a previously moved row and insert a new one,
/// so the table always has [`ROWS`] rows.
const CHANGE_KEYS: &str = "DO $$ BEGIN FOR i IN 1..6000 LOOP \
     UPDATE page SET id = id + 1000000 WHERE id = i; \
     IF i > 25 THEN DELETE FROM page WHERE id = i - 25 + 1000000; \
     INSERT INTO page VALUES (i + 3000000, repeat('y', 2500), 'n' || i); END IF; \
     COMMIT; PERFORM pg_sleep(0.0005); END LOOP; END $$";

/// Swaps the unique values of a row with a TOAST value and a small row.
const SWAP_UNIQUE_VALUES: &str = "DO $$ BEGIN \
     INSERT INTO page VALUES (1, repeat(md5('1'), 90), 'x'), (2, 'small', 'y'); COMMIT; \
     UPDATE page SET code = '~' WHERE id = 1; UPDATE page SET code = 'x' WHERE id = 2; \
     UPDATE page SET code = 'y' WHERE id = 1; END $$";

fn spawn_writer(fixture: &CdcFixture) -> tokio::task::JoinHandle<()> {
    let source = fixture.source.clone();
    tokio::spawn(async move { source.exec(&[CHANGE_KEYS]).await })
}

#[tokio::test(flavor = "multi_thread")]
async fn point_in_time_copy_has_every_row() {
    let fixture = CdcSetup::new(ENGINE, ENGINE)
        .setup_sql(page_table)
        .build()
        .await;
    let fixture = fixture.expect("PostgreSQL is always available");
    let writer = spawn_writer(&fixture);
    let dir = &fixture.cluster.dir;
    let urls = [fixture.source.url.as_str(), fixture.target.url.as_str()];
    let clone = Sterna::new(dir.path(), &["clone", urls[0], urls[1], "-t", "page"])
        .args(&["--state-dir", &dir.file("unsent"), "--progress", "none"])
        .args(&["--partition-size", "1MiB"]);
    clone.ok().await;
    let count = query_strings(&fixture.target, "SELECT count(*)::text FROM page").await;
    assert_eq!(count, [ROWS.to_string()]);
    writer.await.expect("the writer finishes");
    fixture.discard().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn cdc_preserves_unchanged_toast_values() {
    let setup = CdcSetup::new(ENGINE, ENGINE).setup_sql(page_table);
    let mut fixture = setup.build().await.expect("PostgreSQL is always available");
    let writer = spawn_writer(&fixture);
    fixture.apply("stop").await.expect_ok();
    fixture.until_caught_up().await;
    writer.await.expect("the writer finishes");
    fixture.source.exec(&[SWAP_UNIQUE_VALUES]).await;
    fixture.complete().await;
}

/// Returns the setup of a table with a column generated from a TOAST value and a small value. On
/// another engine it becomes an ordinary column.
fn note_table(_: &Database) -> Vec<&'static str> {
    vec![
        "CREATE TABLE note (id int PRIMARY KEY, title varchar(40) NOT NULL, body text, about \
         varchar(80) NOT NULL GENERATED ALWAYS AS (title || md5(body)) STORED)",
        "ALTER TABLE note ALTER body SET STORAGE EXTERNAL",
        "INSERT INTO note SELECT g, 'old', repeat(md5(g::text), 90) FROM generate_series(1, 1500) g",
    ]
}

const UPDATE_NOTES: &str = "DO $$ BEGIN FOR i IN 1..1500 LOOP \
     UPDATE note SET title = 'new ' || i WHERE id = i; \
     UPDATE note SET id = id + 100000, title = title || '!' WHERE id = i - 25; \
     DELETE FROM note WHERE id = i - 50 + 100000 AND i % 3 = 0; \
     IF i % 5 = 0 THEN UPDATE note SET body = repeat(md5(title), 90) WHERE id = i; END IF; \
     COMMIT; PERFORM pg_sleep(0.0005); END LOOP; END $$";

/// Asserts that every row's generated value matches its inputs, which holds at any point in time.
async fn assert_generated_values(target: &Database) {
    let wrong = "SELECT concat(count(*), '') FROM note WHERE about <> concat(title, md5(body))";
    assert_eq!(query_strings(target, wrong).await, ["0"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn column_generated_from_toast_is_correct_in_a_copy() {
    let setup = CdcSetup::new(ENGINE, Engine::Mariadb).setup_sql(note_table);
    let fixture = setup
        .build()
        .await
        .expect("both engines are always available");
    let source = fixture.source.clone();
    let writer = tokio::spawn(async move { source.exec(&[UPDATE_NOTES]).await });
    let dir = &fixture.cluster.dir;
    let urls = [fixture.source.url.as_str(), fixture.target.url.as_str()];
    let clone = Sterna::new(dir.path(), &["clone", urls[0], urls[1], "-t", "note"])
        .args(&["--state-dir", &dir.file("made"), "--progress", "none"])
        .args(&[
            "--partition-size",
            "1MiB",
            "--accept=changed-results:note.*",
        ]);
    clone.ok().await;
    assert_generated_values(&fixture.target).await;
    writer.await.expect("the writer finishes");
    fixture.discard().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn column_generated_from_toast_is_correct_during_cdc() {
    let setup = CdcSetup::new(ENGINE, Engine::Mariadb)
        .options("accept = ['changed-results:note.*']")
        .setup_sql(note_table);
    let mut fixture = setup
        .build()
        .await
        .expect("both engines are always available");
    fixture.apply("stop").await.expect_ok();
    fixture.until_caught_up().await;
    fixture.source.exec(&[UPDATE_NOTES]).await;
    fixture.complete().await;
}

/// Values missing from the WAL are read from the source table, which has been altered since.
#[tokio::test(flavor = "multi_thread")]
async fn table_altered_before_the_toast_read_is_reloaded() {
    let lab = TestEnv::new(&[Kind::Postgres]).await.expect("available");
    for (alter, name) in [("RENAME TO memo", "memo"), ("DROP spare", "note")] {
        let source = lab.database(Kind::Postgres, "unread").await;
        let target = lab.database(Kind::Sqlite, "unread_copy").await;
        source.exec(&note_table(&source)).await;
        source.exec(&["ALTER TABLE note ADD spare int"]).await;
        let accept = "--accept=changed-results:*.about";
        lab.follow_until_synced(&source, &target, &[accept]).await;
        let update = "UPDATE note SET title = 'new' WHERE id = 1";
        source
            .exec(&[update, &format!("ALTER TABLE note {alter}")])
            .await;
        let job = || lab.follow(&source, &target, &["--complete", accept]);
        let stopped = job().run().await;
        assert!(stopped.stderr.contains("error[ST2015]"), "{stopped}");
        job()
            .args(&["--drift", "apply", "--dropped", "drop"])
            .ok()
            .await;
        let is_computed = format!("SELECT about LIKE 'new%' FROM {name} WHERE id = 1");
        assert_eq!(target.query_bool(&is_computed).await, Ok(true));
        row_diff::assert_same(&source, &target, &[]).await;
    }
}
