//! Partitions and inheritance children that are created after the first cutover, in a job whose
//! reverse replication has a fixed list of tables.

use test_support::processes::sterna_command::TestDir;
use test_support::servers::postgres::bin_dir;

use super::engine_pairs::{DatabasePair, EXIT_ABORTED};
use super::fixture::CutoverFixture;
use crate::faults::fixture::server_pool::Engine;

async fn reverse_with_new_children() {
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
    // With a row filter, schema changes are not replicated back.
    let filter = [
        "--set",
        "table=[{ name = 'mixedcase', filter = 'id == 1' }]",
    ];
    let urls = (&*source.url, &*target.url);
    let fixture = CutoverFixture::start_with(dir, urls, &hooks, &[], &filter).await;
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

    let late = "CREATE TABLE orders_2 PARTITION OF orders FOR VALUES IN (2); INSERT INTO orders VALUES (2)";
    std::fs::write(&late_sql, late).expect("writable");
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
