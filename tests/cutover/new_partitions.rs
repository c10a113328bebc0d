//! Partitions and inheritance children that are created just before a failback or completion.

use serde_json::Value;
use test_support::processes::sterna_command::TestDir;
use test_support::servers::postgres::bin_dir;

use super::engine_pairs::{DatabasePair, EXIT_ABORTED, query_u64};
use super::fixture::CutoverFixture;
use crate::faults::fixture::server_pool::Engine;

/// Starts a job with a partitioned table. Every switch runs the file `late.sql` on the target.
async fn start(options: &[&str]) -> (DatabasePair, CutoverFixture) {
    let dir = TestDir::new();
    let pair = DatabasePair::new([Engine::PostgresPrepared; 2], &dir)
        .await
        .expect("available");
    let (source, target) = (&pair.source, &pair.target);
    let schema = [
        "CREATE TABLE orders (id int PRIMARY KEY) PARTITION BY LIST (id)",
        "CREATE TABLE orders_1 PARTITION OF orders FOR VALUES IN (1)",
    ];
    source.exec(&schema).await;
    // The hold hook runs after the cutover's checks, just before writes are stopped.
    let late_sql = dir.file("late.sql");
    std::fs::write(&late_sql, "").expect("writable");
    let psql = [
        &bin_dir().join("psql").display().to_string(),
        "-X",
        "-f",
        &late_sql,
        &target.url,
    ]
    .map(str::to_owned);
    let hooks = format!(
        "hold = {{ exec = {psql:?}, timeout = '120s' }}\nrelease = {{ exec = ['true'] }}\n"
    );
    let urls = (&*source.url, &*target.url);
    let fixture = CutoverFixture::start_with(dir, urls, &hooks, &[], options).await;
    (pair, fixture)
}

/// Returns the SQL that creates a partition with one row.
fn add_partition(id: u32) -> String {
    format!(
        "CREATE TABLE orders_{id} PARTITION OF orders FOR VALUES IN ({id}); \
         INSERT INTO orders VALUES ({id})"
    )
}

/// Completes the job and returns its JSON report.
async fn complete(fixture: CutoverFixture, options: &[&str]) -> Value {
    let args = [&["complete", "--yes"], options].concat();
    fixture.run(&args).await.expect_ok();
    let output = fixture.finish().await;
    output.expect_ok();
    output.json()["report"].clone()
}

async fn reverse_with_new_children() {
    // With a row filter, schema changes are not replicated back.
    let filter = [
        "--set",
        "table=[{ name = 'mixedcase', filter = 'id == 1' }]",
    ];
    let (pair, fixture) = Box::pin(start(&filter)).await;
    let (target, late_sql) = (&pair.target, fixture.file("late.sql"));
    fixture.switch("cutover").await;
    let refused_for = async |table: &str| {
        let refused = fixture.run(&["reverse", "--yes", "--wait"]).await;
        assert_eq!(refused.code, EXIT_ABORTED, "{refused}");
        assert!(refused.stderr.contains(table), "{refused}");
    };

    target
        .exec(&["CREATE TABLE rare_word () INHERITS (word)"])
        .await;
    refused_for("rare_word").await;
    target
        .exec(&["ALTER TABLE rare_word NO INHERIT word"])
        .await;

    std::fs::write(&late_sql, add_partition(2)).expect("writable");
    refused_for("orders_2").await;
    std::fs::write(&late_sql, "").expect("writable");
    target
        .exec(&["ALTER TABLE orders DETACH PARTITION orders_2"])
        .await;

    fixture.switch("reverse").await;
    let dir = fixture.complete().await;
    pair.tear_down().await;
    drop(dir);
}

#[tokio::test(flavor = "multi_thread")]
async fn reverse_refuses_while_a_child_table_is_not_replicated() {
    Box::pin(reverse_with_new_children()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn completion_without_a_cutover_copies_a_late_partition() {
    let (pair, fixture) = Box::pin(start(&["--drift", "apply", "-o", "json"])).await;
    pair.source.exec(&[&add_partition(2)]).await;
    let report = complete(fixture, &[]).await;
    assert_eq!(query_u64(&pair.target, "SELECT id FROM orders").await, 2);
    assert_eq!(report.get("retired_side"), Some(&Value::Null));
    pair.tear_down().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn failback_waits_for_a_late_partition_and_completion_names_the_retired_side() {
    let (pair, fixture) = Box::pin(start(&["-o", "json"])).await;
    fixture.switch("cutover").await;
    std::fs::write(fixture.file("late.sql"), add_partition(2)).expect("writable");
    let refused = fixture.run(&["reverse", "--yes", "--wait"]).await;
    assert_eq!(refused.code, EXIT_ABORTED, "{refused}");
    assert!(refused.stderr.contains("orders_2"), "{refused}");

    std::fs::write(fixture.file("late.sql"), "").expect("writable");
    fixture.until_ready("reverse").await;
    fixture.switch("reverse").await;
    assert_eq!(query_u64(&pair.source, "SELECT id FROM orders").await, 2);

    let report = complete(fixture, &["--lift"]).await;
    assert_eq!(report["retired_side"], "target");
    pair.tear_down().await;
}
