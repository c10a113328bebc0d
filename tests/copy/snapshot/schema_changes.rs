//! The evidence by which a snapshot judges DDL, and DDL after which a job needs a new plan.

use test_support::oracle::row_diff;
use test_support::processes::sterna_command::{Sterna, short_wait};
use test_support::test_env::{Kind, TestEnv};

use super::bank_fixture::{Bank, PASSWORD, assert_balanced, held_midway, restore, transfer};
use super::recopy::{BACKUP, change_midway};

const ELSEWHERE: &str = "ALTER TABLE batch.entry COMMENT 'altered'";
/// Keeps the name, the columns and the `CREATE_TIME` of `entry`.
const EXCHANGE: &str = "DELETE FROM batch.entry; INSERT INTO batch.entry SELECT * FROM entry; \
    ALTER TABLE batch.entry EXCHANGE PARTITION p0 WITH TABLE entry; DELETE FROM batch.entry";

#[tokio::test(flavor = "multi_thread")]
async fn a_snapshot_proves_its_tables_or_reports_them() {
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
        let target = lab.database(Kind::Sqlite, "checked").await;
        let check = Sterna::new(lab.dir.path(), &["check", &bank.url, &target.url]);
        let checked = check.env("STERNA_SOURCE_PASSWORD", PASSWORD).run().await;
        assert!(checked.stdout.contains("snapshot-ddl"), "{checked}");
        let binlog = "REPLICATION SLAVE, REPLICATION CLIENT";
        let extend = "ALTER TABLE entry ADD note int FIRST, ADD INDEX (amount)";
        let mut steps = vec![("USAGE", ELSEWHERE, "as_copied")];
        steps.extend((kind == Kind::Mariadb).then_some(("PROCESS", EXCHANGE, "snapshot")));
        steps.extend([(binlog, EXCHANGE, "snapshot"), (binlog, extend, "snapshot")]);
        for (step, (privileges, ddl, proof)) in steps.into_iter().enumerate() {
            let grant = format!("GRANT {privileges} ON *.* TO auditor");
            bank.db
                .exec(&["REVOKE PROCESS ON *.* FROM auditor", &grant])
                .await;
            let archive = format!("file://{}", lab.dir.file(&format!("{kind:?}-{step}")));
            let backup = bank.command(&lab, BACKUP, &archive).args(&["--snapshot"]);
            let json = change_midway(&bank, backup, &[ddl]).await.json();
            // A new snapshot of the idle source proves even more.
            let found = json["tables"][1]["proof"].as_str().expect("a proof");
            assert!(
                found == proof || (proof, found) == ("snapshot", "unchanged"),
                "{ddl}: {json}"
            );
            let shown = Sterna::new(lab.dir.path(), &["backup", "show", &archive])
                .ok()
                .await;
            assert_eq!(
                shown.stdout.contains("may be inconsistent"),
                proof == "as_copied",
                "{shown}"
            );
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
