//! CDC of one tenant leaves the target's other tenants alone, although PostgreSQL logs only old keys.

use test_support::processes::sterna_command::{Sterna, short_wait};
use test_support::test_env::{Database, Kind, TestEnv};

use super::updates::wait_for;

const CREATE: &str = "CREATE TABLE t (id int PRIMARY KEY, tenant int NOT NULL, n int, body text)";
const RESIDENTS: &str = "SELECT count(*) = 3 FROM t WHERE tenant = 2 AND n = 0";

/// Returns the source, the target and the job file. Tenant 1 stays and has the keys of tenant 2.
async fn set_up(lab: &TestEnv, to: Kind, filter: &str) -> (Database, Database, String) {
    let source = lab.database(Kind::Postgres, "tenants").await;
    let target = lab.database(to, "tenants_shard").await;
    source.exec(&[
        CREATE,
        "ALTER TABLE t ALTER body SET STORAGE EXTERNAL",
        "INSERT INTO t SELECT g, CASE WHEN g < 5 THEN 1 ELSE 7 END, 0, repeat('x', 3000) FROM generate_series(1, 7) g",
    ]).await;
    target
        .exec(&[
            CREATE,
            "INSERT INTO t VALUES (1, 2, 0, ''), (2, 2, 0, ''), (4711, 2, 0, '')",
        ])
        .await;
    let job = format!(
        "name = 'move'\nsource = {{ url = \"{}\" }}\ntarget = {{ url = \"{}\", mode = 'append' }}\n\
         table = [{{ name = 't', filter = '{filter}' }}]",
        source.url, target.url
    );
    let file = lab.dir.file("job.toml");
    std::fs::write(&file, job).expect("written");
    (source, target, file)
}

#[tokio::test(flavor = "multi_thread")]
async fn changes_stay_within_the_scope() {
    for to in [Kind::Postgres, Kind::Mariadb, Kind::Sqlite] {
        let lab = TestEnv::new(&[Kind::Postgres, to])
            .await
            .expect("available");
        let (source, target, file) = set_up(&lab, to, "tenant == 7").await;
        let follow = || {
            Sterna::new(lab.dir.path(), &["clone", "-f", &file, "--follow"]).args(&[
                "--progress",
                "plain",
                "--state-dir",
                &lab.dir.file("state"),
            ])
        };
        let mut job = follow().spawn();
        job.wait_output("in sync", short_wait()).await;
        source
            .exec(&[
                "DELETE FROM t WHERE id = 1",
                "UPDATE t SET id = 60 WHERE id = 6",
                "UPDATE t SET tenant = 8 - tenant WHERE id IN (4, 5)",
                "UPDATE t SET n = 1",
            ])
            .await;
        wait_for(
            &target,
            "SELECT sum(id) = 71 AND min(n * length(body)) = 3000 FROM t WHERE tenant = 7",
        )
        .await;
        source
            .exec(&["TRUNCATE t", "INSERT INTO t VALUES (8, 7, 0, '')"])
            .await;
        wait_for(&target, "SELECT sum(id) = 8 FROM t WHERE tenant = 7").await;
        source
            .exec(&["INSERT INTO t VALUES (4711, 7, 1, '')"])
            .await;
        let stopped = job.finish(short_wait()).await;
        assert!(
            stopped.code != 0 && stopped.to_string().contains("4711"),
            "{stopped}"
        );
        assert_eq!(target.query_bool(RESIDENTS).await, Ok(true), "{to:?}");
        follow().args(&["--cancel"]).run().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_unknown_scope_needs_old_rows() {
    let lab = TestEnv::new(&[Kind::Postgres, Kind::Sqlite])
        .await
        .expect("available");
    let (source, _, file) = set_up(&lab, Kind::Sqlite, "tenant * 2 == 14").await;
    let command = |name: &str| Sterna::new(lab.dir.path(), &[name, "-f", &file, "--follow"]);
    for name in ["check", "clone"] {
        let refused = command(name).run().await;
        assert!(
            refused.code != 0 && refused.to_string().contains("REPLICA IDENTITY FULL"),
            "{refused}"
        );
    }
    source.exec(&["ALTER TABLE t REPLICA IDENTITY FULL"]).await;
    command("check").ok().await;
}
