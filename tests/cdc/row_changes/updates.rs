//! Updates keep the values of columns that only the target has, even where UPDATE cannot apply them.

use test_support::processes::sterna_command::{Sterna, short_wait};
use test_support::test_env::{Database, Kind, TestEnv};
use test_support::wait::until;

pub(super) async fn wait_for(database: &Database, query: &str) {
    until(query, short_wait(), || async {
        (database.query_bool(query).await == Ok(true)).then_some(())
    })
    .await;
}

async fn create_tables(source: &Database) {
    let (identity, stamp, prepare) = match source.kind {
        Kind::Postgres => (
            "GENERATED ALWAYS AS IDENTITY",
            "",
            "ALTER TABLE bag REPLICA IDENTITY FULL",
        ),
        Kind::Sqlite => ("", "", "PRAGMA journal_mode = WAL"),
        _ => ("AUTO_INCREMENT", "ON UPDATE CURRENT_TIMESTAMP", "DO 0"),
    };
    let create = format!(
        "CREATE TABLE t (id integer {identity} PRIMARY KEY, born int, code int UNIQUE, n int \
         DEFAULT 0, seen timestamp NULL DEFAULT '2020-01-01 00:00:00' {stamp})"
    );
    source
        .exec(&[
            &create,
            "CREATE TABLE bag (born int, n int)",
            prepare,
            "INSERT INTO t (born, code) VALUES (1, 1), (2, 2), (3, 3), (4, 4)",
            "INSERT INTO bag VALUES (1, 0), (1, 0), (2, 0)",
        ])
        .await;
}

async fn keeps_target_only_columns(kind: Kind) {
    let Some(lab) = TestEnv::new(&[kind]).await else {
        return;
    };
    let source = lab.database(kind, "updates").await;
    let target = lab.database(kind, "updates_copy").await;
    create_tables(&source).await;
    let mut job = lab.follow(&source, &target, &[]).spawn();
    job.wait_output("in sync", short_wait()).await;
    for table in ["t", "bag"] {
        target
            .exec(&[
                format!("ALTER TABLE {table} ADD own int"),
                format!("UPDATE {table} SET own = born"),
            ])
            .await;
    }
    let new_key = match kind {
        Kind::Postgres => "DEFAULT",
        _ => "9",
    };
    let steps = [
        vec![("n = 0".to_owned(), 1)],
        [("code = 0", 1), ("code = 1", 2), ("code = 2", 1)]
            .map(|(set, id)| (set.to_owned(), id))
            .to_vec(),
        vec![(format!("id = {new_key}"), 3)],
    ];
    for (no, step) in (1..).zip(steps) {
        let mut statements = vec!["BEGIN".to_owned()];
        for (set, id) in step {
            statements.push(format!("UPDATE t SET {set}, seen = seen WHERE id = {id}"));
        }
        statements.push(format!("UPDATE t SET n = {no}, seen = seen"));
        statements.extend([format!("UPDATE bag SET n = {no}"), "COMMIT".to_owned()]);
        source.exec(&statements).await;
        let kept = format!("n = {no} AND own = born");
        wait_for(
            &target,
            &format!("SELECT count(*) = 4 FROM t WHERE {kept} AND seen < '2021-01-01'"),
        )
        .await;
        wait_for(
            &target,
            &format!("SELECT count(*) = 3 FROM bag WHERE {kept}"),
        )
        .await;
        if (kind, no) == (Kind::Postgres, 1) {
            wait_for(&target, "SELECT n_tup_hot_upd = 8 AND n_tup_del = 0 FROM pg_stat_user_tables WHERE relname = 't'").await;
        }
    }
    if kind.is_mysql() {
        source
            .exec(&[
                "BEGIN",
                "DELETE FROM t WHERE id = 4",
                "INSERT INTO t (id) VALUES (4)",
                "COMMIT",
            ])
            .await;
        wait_for(&target, "SELECT own IS NULL FROM t WHERE id = 4").await;
    }
    job.signal("INT");
    job.finish(short_wait()).await;
    lab.follow(&source, &target, &["--complete"]).ok().await;
}

/// Rows take each other's keys: first three, and then more than fit into the apply buffer.
#[tokio::test(flavor = "multi_thread")]
async fn exchanged_keys_keep_target_only_columns() {
    let lab = TestEnv::new(&[Kind::Postgres, Kind::Sqlite])
        .await
        .expect("available");
    for (kind, key, body, prepare) in [
        (
            Kind::Sqlite,
            "",
            "hex(zeroblob(25000))",
            "PRAGMA journal_mode = WAL",
        ),
        (
            Kind::Postgres,
            "DEFERRABLE",
            "repeat('x', 50000)",
            "ALTER TABLE t REPLICA IDENTITY FULL",
        ),
    ] {
        let source = lab.database(kind, "exchange").await;
        let target = lab.database(kind, "exchange_copy").await;
        let create = format!("CREATE TABLE t (id integer PRIMARY KEY {key}, born int, body text");
        let fill = "WITH RECURSIVE g(n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM g WHERE n < 400) \
                    INSERT INTO t SELECT n, n, '' FROM g";
        source.exec(&[&format!("{create})"), prepare, fill]).await;
        target.exec(&[format!("{create}, own int)")]).await;
        let check = Sterna::new(lab.dir.path(), &["check", &source.url, &target.url]);
        let checked = check
            .args(&["--follow", "--target-mode", "truncate"])
            .run()
            .await;
        assert!(checked.stdout.contains("target-only-columns"), "{checked}");
        let mut job = lab
            .follow(&source, &target, &["--target-mode", "truncate"])
            .spawn();
        job.wait_output("in sync", short_wait()).await;
        assert_eq!(job.err().matches("target-only-columns").count(), 1);
        target.exec(&["UPDATE t SET own = born"]).await;
        source
            .exec(&[
                "BEGIN",
                "UPDATE t SET id = -id WHERE id <= 3",
                "UPDATE t SET id = -id % 3 + 1 WHERE id < 0",
                "DELETE FROM t WHERE id = 4",
                "UPDATE t SET id = 4 WHERE id = 5",
                "INSERT INTO t VALUES (5, 0, '')",
                "COMMIT",
            ])
            .await;
        let kept = "FROM t WHERE coalesce(own, 0) = born";
        wait_for(
            &target,
            &format!("SELECT count(*) = 5 {kept} AND id <> born"),
        )
        .await;
        let shift = format!("UPDATE t SET id = 1 - id, body = {body}");
        source
            .exec(&["BEGIN", "UPDATE t SET id = -id", &shift, "COMMIT"])
            .await;
        wait_for(
            &target,
            &format!("SELECT count(*) = 400 AND max(id) = 401 {kept}"),
        )
        .await;
        job.signal("INT");
        job.finish(short_wait()).await;
        lab.follow(&source, &target, &["--target-mode", "truncate", "--cancel"])
            .run()
            .await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn postgres_keeps_target_only_columns() {
    keeps_target_only_columns(Kind::Postgres).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn mysql_keeps_target_only_columns() {
    keeps_target_only_columns(Kind::Mariadb).await;
    keeps_target_only_columns(Kind::Mysql9).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn sqlite_keeps_target_only_columns() {
    keeps_target_only_columns(Kind::Sqlite).await;
}
