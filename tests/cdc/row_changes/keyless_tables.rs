//! A table without a key that receives writes during the copy: each change is applied exactly once.

use test_support::oracle::row_diff;
use test_support::processes::sterna_command::short_wait;
use test_support::test_env::{Kind, TestEnv};
use test_support::wait::until;

/// Splitting this table by rowid would read each partition at a different time.
#[tokio::test(flavor = "multi_thread")]
async fn large_keyless_sqlite_table_gets_each_change_once() {
    let lab = TestEnv::new(&[Kind::Sqlite]).await.expect("available");
    let source = lab.database(Kind::Sqlite, "keyless").await;
    let target = lab.database(Kind::Sqlite, "keyless_copy").await;
    source.exec(&["PRAGMA journal_mode = WAL"]).await;
    source
        .exec(&[
            "CREATE TABLE t (n int, v int, filling text)",
            "WITH RECURSIVE s(n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM s WHERE n < 5000) \
             INSERT INTO t SELECT n, 0, hex(randomblob(50)) FROM s",
        ])
        .await;
    let small = ["--partition-size", "16KiB"];
    let mut job = lab.follow(&source, &target, &small).spawn();
    until("the Following phase", short_wait(), || {
        let is_over = job.err().contains("Following") || !job.is_running();
        let source = &source;
        async move {
            let everywhere = "UPDATE t SET v = v + 1 WHERE n % 100 = 0";
            source.exec(&[everywhere]).await;
            is_over.then_some(())
        }
    })
    .await;
    job.wait_output("in sync", short_wait()).await;
    job.signal("INT");
    job.finish(short_wait()).await;
    let again = lab.follow(&source, &target, &small);
    again.args(&["--complete"]).ok().await;
    row_diff::assert_same(&source, &target, &[]).await;
}
