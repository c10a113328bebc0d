//! The evidence by which a snapshot judges DDL, and DDL after which a job needs a new plan.

use test_support::oracle::row_diff;
use test_support::processes::sterna_command::{CommandOutput, short_wait};
use test_support::test_env::{Kind, TestEnv};

use super::bank_fixture::{Bank, assert_balanced, held_midway, restore, transfer};
use super::recopy::{BACKUP, change_midway};

const ELSEWHERE: &str = "ALTER TABLE batch.entry COMMENT 'altered'";
/// Keeps the name, the columns and the `CREATE_TIME` of `entry`.
const EXCHANGE: &str = "DELETE FROM batch.entry; INSERT INTO batch.entry SELECT * FROM entry; \
    ALTER TABLE batch.entry EXCHANGE PARTITION p0 WITH TABLE entry; DELETE FROM batch.entry";

fn assert_proven(finished: &CommandOutput) {
    finished.expect_ok();
    for table in [0, 1] {
        // A new snapshot of the idle source proves even more.
        let proof = &finished.json()["tables"][table]["proof"];
        assert!(proof == "snapshot" || proof == "unchanged", "{finished}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_snapshot_proves_its_tables_with_any_privileges() {
    let lab = TestEnv::new(&[]).await.expect("available");
    for kind in [Kind::Mariadb, Kind::Mysql9] {
        let Some(bank) = Box::pin(Bank::open_with(&lab, kind, &[])).await else {
            continue;
        };
        bank.db.exec(&[
            "CREATE SCHEMA batch",
            "CREATE TABLE batch.entry (account integer NOT NULL, amount integer NOT NULL) PARTITION BY HASH (account) PARTITIONS 1",
        ]).await;
        transfer(&bank.db, 1, 2).await;
        // The application's DDL on other tables never ends.
        let copy = lab.database(Kind::Sqlite, "busy").await;
        let clone = bank.command(&lab, &["clone"], &copy.url);
        let (mut running, hold) = held_midway(clone, "worker-before-begin").await;
        bank.db.exec(&[ELSEWHERE]).await;
        hold.release();
        let application = async {
            while running.is_running() {
                bank.db.exec(&[ELSEWHERE]).await;
            }
        };
        let ended = tokio::time::timeout(short_wait(), Box::pin(application)).await;
        assert!(ended.is_ok(), "{}", running.err());
        assert_proven(&running.finish(short_wait()).await);
        assert_balanced(&copy).await;

        let binlog = "REPLICATION SLAVE, REPLICATION CLIENT";
        let extend = "ALTER TABLE entry ADD note int FIRST, ADD INDEX (amount)";
        let mut steps = vec![("USAGE", EXCHANGE)];
        steps.extend((kind == Kind::Mariadb).then_some(("PROCESS", EXCHANGE)));
        steps.extend([(binlog, EXCHANGE), (binlog, extend)]);
        for (step, (privileges, ddl)) in steps.into_iter().enumerate() {
            let grant = format!("GRANT {privileges} ON *.* TO auditor");
            bank.db
                .exec(&["REVOKE PROCESS ON *.* FROM auditor", &grant])
                .await;
            let archive = format!("file://{}", lab.dir.file(&format!("{kind:?}-{step}")));
            let backup = bank.command(&lab, BACKUP, &archive).args(&["--snapshot"]);
            assert_proven(&change_midway(&bank, backup, &[ddl]).await);
            assert_balanced(&restore(&lab, &archive).await).await;
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_dropped_column_or_table_starts_the_job_again() {
    let lab = TestEnv::new(&[]).await.expect("available");
    for kind in [Kind::Postgres, Kind::Mariadb] {
        let bank = Bank::open(&lab, kind).await.expect("available");
        transfer(&bank.db, 1, 2).await;
        bank.db
            .exec(&[
                "ALTER TABLE entry ADD one int, ADD two int",
                "CREATE TABLE old (id int PRIMARY KEY)",
                "GRANT SELECT ON old TO auditor",
            ])
            .await;
        let archive = format!("file://{}", lab.dir.file(&format!("{kind:?}")));
        change_midway(
            &bank,
            bank.command(&lab, BACKUP, &archive),
            &["DROP TABLE old"],
        )
        .await;
        assert_balanced(&restore(&lab, &archive).await).await;

        let copy = lab.database(Kind::Sqlite, "replanned").await;
        let clone = |url: &str| {
            bank.command(
                &lab,
                &["clone", "--drift=apply", "--target-mode=recreate"],
                url,
            )
        };
        change_midway(&bank, clone(&copy.url), &["ALTER TABLE entry DROP one"]).await;
        row_diff::assert_same(&bank.db, &copy, &[]).await;

        // A new plan would replace a table that the job has not created.
        let (copy, own) = (
            lab.database(Kind::Sqlite, "own").await,
            "CREATE TABLE own (id int)",
        );
        copy.exec(&[own, "INSERT INTO own VALUES (1)"]).await;
        let (running, hold) = held_midway(clone(&copy.url), "worker-before-begin").await;
        bank.db
            .exec(&[
                own,
                "GRANT SELECT ON own TO auditor",
                "ALTER TABLE entry DROP two",
            ])
            .await;
        hold.release();
        let stopped = running.finish(short_wait()).await;
        assert!(
            stopped.code == 1 && stopped.to_string().contains("ST2005"),
            "{stopped}"
        );
        assert_eq!(
            copy.query_bool("SELECT count(*) = 1 FROM own").await,
            Ok(true)
        );
    }
}
