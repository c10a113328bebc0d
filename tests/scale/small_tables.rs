//! Copying many small tables in one transaction, and the round trips that each table costs.

use test_support::oracle::row_diff::assert_same;
use test_support::processes::sterna_command::{Sterna, clone};
use test_support::test_env::{Database, Kind, TestEnv};
use test_support::traffic::TrafficProxy;

const SERVERS: [Kind; 2] = [Kind::Postgres, Kind::Mariadb];

async fn small_tables(env: &TestEnv, kind: Kind, count: u64) -> Database {
    let database = env.database(kind, "small").await;
    let statements = (0..count).flat_map(|no| {
        [
            format!("CREATE TABLE t{no:02} (id int PRIMARY KEY, k int)"),
            format!("CREATE INDEX t{no:02}_k ON t{no:02} (k)"),
            format!("INSERT INTO t{no:02} VALUES (1, {no}), (2, NULL)"),
        ]
    });
    database.exec(&Vec::from_iter(statements)).await;
    database
}

/// Twenty tables, of which one is empty and one has no key. With one slot they form one group.
struct GroupCopy {
    env: TestEnv,
    source: Database,
    target: Database,
}

impl GroupCopy {
    async fn new(from: Kind, to: Kind) -> Option<GroupCopy> {
        let env = TestEnv::new(&[from, to]).await?;
        let source = small_tables(&env, from, 19).await;
        source
            .exec(&[
                "DELETE FROM t03",
                "CREATE TABLE t05_log (k int)",
                "INSERT INTO t05_log VALUES (1), (1)",
            ])
            .await;
        if from == Kind::Postgres {
            source
                .exec(&["ALTER TABLE t05_log REPLICA IDENTITY FULL"])
                .await;
        }
        let target = env.database(to, "copy").await;
        Some(GroupCopy {
            env,
            source,
            target,
        })
    }

    fn command(&self, args: &[&str]) -> Sterna {
        clone(&self.env.dir, &self.source.url, &self.target.url)
            .args(&["--workers", "1", "--slots", "1", "--no-governor"])
            .args(args)
    }

    async fn crash_at(&self, fault: &str, args: &[&str]) {
        let crashed = self.command(args).env("STERNA_FAULT", fault).run().await;
        assert_eq!(crashed.code, 134, "{fault}: {crashed}");
    }

    async fn finish(&self, args: &[&str]) {
        self.command(args).ok().await;
        assert_same(&self.source, &self.target, &[]).await;
        self.env.no_leftovers(&self.target).await;
    }
}

/// Returns the round trips to source and target for a verified copy of `tables` tables.
async fn round_trips(env: &TestEnv, kind: Kind, tables: u64) -> [u64; 2] {
    let source = small_tables(env, kind, tables).await;
    let target = env.database(kind, "copy").await;
    let port = source.port().parse().expect("a port");
    let (from, to) = tokio::join!(
        TrafficProxy::start(port, None),
        TrafficProxy::start(port, None)
    );
    let through = |proxy: &TrafficProxy, database: &Database| Database {
        url: proxy.url(&database.url),
        ..database.clone()
    };
    let args = ["--workers", "1", "--slots", "2", "--no-governor"];
    env.clone(&through(&from, &source), &through(&to, &target), &args)
        .ok()
        .await;
    assert_same(&source, &target, &[]).await;
    [from, to].map(|proxy| proxy.take().round_trips)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_small_table_costs_few_round_trips() {
    let env = TestEnv::new(&SERVERS).await.expect("always enabled");
    for kind in SERVERS {
        let few = round_trips(&env, kind, 20).await;
        let many = round_trips(&env, kind, 60).await;
        for (few, many) in few.into_iter().zip(many) {
            assert!(
                many <= 60 * 20 && many <= few + 40 * 8,
                "{kind:?}: {few} round trips for 20 tables, {many} for 60"
            );
        }
    }
}

async fn crash_at_each_step(from: Kind, to: Kind) {
    let Some(copy) = GroupCopy::new(from, to).await else {
        return;
    };
    for fault in [
        "worker-mid-load=exit@9",
        "worker-after-prepare=exit",
        "worker-before-commit=exit",
    ] {
        copy.crash_at(fault, &[]).await;
        copy.source
            .exec(&["UPDATE t07 SET k = k + 1", "INSERT INTO t05_log VALUES (1)"])
            .await;
    }
    copy.finish(&[]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_group_survives_crashes_and_writes_into_mariadb() {
    crash_at_each_step(Kind::Postgres, Kind::Mariadb).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_group_survives_crashes_and_writes_into_postgres() {
    crash_at_each_step(Kind::Mariadb, Kind::Postgres).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_group_survives_crashes_and_writes_into_mysql9() {
    crash_at_each_step(Kind::Mysql9, Kind::Mysql9).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_snapshot_replaces_changed_tables_of_a_decided_group() {
    for (kind, fault, changed) in [
        (Kind::Postgres, "worker-before-commit=exit", "t07"),
        (Kind::Mariadb, "worker-after-commit=exit", "t00"),
    ] {
        let copy = GroupCopy::new(kind, kind).await.expect("always enabled");
        copy.crash_at(fault, &["--snapshot"]).await;
        copy.source
            .exec(&[
                format!("UPDATE {changed} SET k = 99").as_str(),
                "INSERT INTO t05_log VALUES (2)",
            ])
            .await;
        copy.finish(&["--snapshot"]).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_altered_table_is_reloaded_while_its_group_continues() {
    for kind in SERVERS {
        let copy = GroupCopy::new(kind, kind).await.expect("always enabled");
        let args = ["--drift", "apply"];
        copy.crash_at("worker-before-begin=exit", &args).await;
        copy.source.exec(&["ALTER TABLE t07 DROP COLUMN k"]).await;
        copy.finish(&args).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rejected_row_names_its_table_and_rolls_back_the_group() {
    for kind in SERVERS {
        let copy = GroupCopy::new(kind, kind).await.expect("always enabled");
        copy.crash_at("worker-before-begin=exit", &[]).await;
        copy.target
            .exec(&["ALTER TABLE t07 ADD CONSTRAINT low CHECK (k < 0)"])
            .await;
        let failed = copy.command(&[]).run().await;
        let named = ["t00", "t06", "t07", "t08"].map(|table| failed.stderr.contains(table));
        assert!(
            failed.code != 0 && named == [false, false, true, false],
            "{failed}"
        );
        let is_empty = copy.target.query_bool("SELECT count(*) = 0 FROM t00").await;
        assert_eq!(is_empty, Ok(true));
        copy.target
            .exec(&["ALTER TABLE t07 DROP CONSTRAINT low"])
            .await;
        copy.finish(&[]).await;
    }
}
