//! Single changes to the source at a known moment of the copy.

use test_support::oracle::row_diff;
use test_support::processes::sterna_command::{CommandOutput, Sterna, short_wait};
use test_support::test_env::{Kind, TestEnv};
use test_support::wait::until;

use super::bank_fixture::{Bank, assert_balanced, held_midway, restore, transfer};

pub const BACKUP: &[&str] = &["backup", "create"];

/// Runs `statements` on the source when two partitions of `account` are copied and `entry` is not.
pub async fn change_midway(bank: &Bank, command: Sterna, statements: &[&str]) -> CommandOutput {
    let (running, hold) = held_midway(command, "worker-before-begin").await;
    bank.db.exec(statements).await;
    hold.release();
    let finished = running.finish(short_wait()).await;
    finished.expect_ok();
    finished
}

#[tokio::test(flavor = "multi_thread")]
async fn a_late_write_behind_a_symbolic_link_replaces_one_partition_on_every_target() {
    let lab = TestEnv::new(&[Kind::Postgres, Kind::Mariadb])
        .await
        .expect("available");
    let mut bank = Bank::open(&lab, Kind::Sqlite).await.expect("available");
    std::os::unix::fs::symlink(&bank.db.name, lab.dir.file("link.db")).expect("linked");
    bank.url = format!("sqlite:{}", lab.dir.file("link.db"));
    for kind in [Kind::Sqlite, Kind::Postgres, Kind::Mariadb] {
        let copy = lab.database(kind, "late").await;
        let clone = bank.command(&lab, &["clone"], &copy.url);
        let finished = change_midway(
            &bank,
            clone,
            &["UPDATE account SET balance = balance + 1 WHERE id = 7"],
        )
        .await;
        assert_eq!(
            finished.json()["report"]["partitions_redone"],
            1,
            "{finished}"
        );
        row_diff::assert_same(&bank.db, &copy, &[]).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_late_write_is_copied_again_into_a_partitioned_table() {
    let lab = TestEnv::new(&[Kind::Postgres]).await.expect("available");
    let bank = Bank::open(&lab, Kind::Sqlite).await.expect("available");
    bank.db.exec(&["PRAGMA journal_mode = DELETE"]).await;
    let copy = lab.database(Kind::Postgres, "partitioned").await;
    lab.copy(&bank.db, &copy, &[]).await;
    copy.exec(&[
        "ALTER TABLE account RENAME TO template",
        "CREATE TABLE account (LIKE template, PRIMARY KEY (id)) PARTITION BY RANGE (id)",
        "CREATE TABLE accounts PARTITION OF account DEFAULT",
        "DROP TABLE template CASCADE",
    ])
    .await;
    let clone = bank.command(&lab, &["clone", "--target-mode", "truncate"], &copy.url);
    change_midway(&bank, clone, &["UPDATE account SET balance = 1"]).await;
    let is_current = "SELECT count(*) = 4000 AND max(balance) = 1 FROM accounts";
    assert_eq!(copy.query_bool(is_current).await, Ok(true));
}

#[tokio::test(flavor = "multi_thread")]
async fn keyless_cast_and_myisam_tables_are_rewritten_in_place() {
    let lab = TestEnv::new(&[Kind::Postgres]).await.expect("available");
    let bank = Bank::open(&lab, Kind::Mariadb).await.expect("available");
    // Without its key, `account` is one of three partitions.
    bank.db.exec(&["CREATE TABLE third (id int)"]).await;
    let cast = ["--cast=varchar(33)=date", "--accept=type-cast:*"];
    let steps = [
        (
            Kind::Postgres,
            "ADD day varchar(33) DEFAULT '2020-01-01'",
            &cast[..],
        ),
        (Kind::Sqlite, "ENGINE = MyISAM", &[]),
        (
            Kind::Sqlite,
            "ENGINE = InnoDB, DROP PRIMARY KEY, DROP KEY owner",
            &[],
        ),
    ];
    for (step, (kind, change, args)) in steps.into_iter().enumerate() {
        let alter = format!("ALTER TABLE account {change}; ANALYZE TABLE account");
        bank.db.exec(&[alter]).await;
        let copy = lab.database(kind, &format!("kept{step}")).await;
        let clone = || bank.command(&lab, &["clone"], &copy.url).args(args);
        // SQLite also loses a decided transaction. A prepared one would block the ALTER TABLE.
        let point = if kind == Kind::Sqlite {
            "worker-before-commit"
        } else {
            "worker-before-begin"
        };
        let (mut first, _hold) = held_midway(clone(), point).await;
        let is_settled =
            "SELECT count(*) = 0 FROM pg_prepared_xacts WHERE database = current_database()";
        until("the earlier commits", short_wait(), || async {
            (kind == Kind::Sqlite || copy.query_bool(is_settled).await == Ok(true)).then_some(())
        })
        .await;
        first.kill().await;
        copy.exec(&[
            "ALTER TABLE account ADD mark int",
            "UPDATE account SET mark = 1",
        ])
        .await;
        let day = format!("day = '203{step}-01-01'");
        bank.db
            .exec(&[format!("UPDATE account SET {day} WHERE id % 10 = 0")])
            .await;
        clone().ok().await;
        let is_kept = format!(
            "SELECT count(*) = 4000 AND count(mark) > 0 AND count(*) FILTER (WHERE {day}) = 400 FROM account"
        );
        assert_eq!(copy.query_bool(&is_kept).await, Ok(true), "{change}");
    }
}

/// Each owner moves to another partition, so old and new rows cannot be in the target together.
#[tokio::test(flavor = "multi_thread")]
async fn a_write_to_a_file_without_a_wal_is_not_blocked_and_may_move_unique_values() {
    let lab = TestEnv::new(&[]).await.expect("available");
    let bank = Bank::open(&lab, Kind::Sqlite).await.expect("available");
    bank.db.exec(&["PRAGMA journal_mode = DELETE"]).await;
    let copy = lab.database(Kind::Sqlite, "moved").await;
    let moves = [
        "UPDATE account SET id = id + 10000",
        "UPDATE account SET id = (id + 1100) % 4000",
    ];
    change_midway(&bank, bank.command(&lab, &["clone"], &copy.url), &moves).await;
    row_diff::assert_same(&bank.db, &copy, &[]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn ddl_after_the_snapshot_neither_waits_nor_empties_a_table() {
    let lab = TestEnv::new(&[]).await.expect("available");
    for kind in [Kind::Postgres, Kind::Mariadb] {
        let bank = Bank::open(&lab, kind).await.expect("available");
        transfer(&bank.db, 1, 2).await;
        let truncate = ["TRUNCATE entry", "INSERT INTO entry VALUES (1, -5), (2, 5)"];
        let extend = [
            "CREATE TABLE later (id int)",
            "ALTER TABLE account ADD note int",
        ];
        for (name, statements) in [("truncate", truncate), ("extend", extend)] {
            let archive = format!("file://{}", lab.dir.file(&format!("{kind:?}-{name}")));
            let finished =
                change_midway(&bank, bank.command(&lab, BACKUP, &archive), &statements).await;
            let is_warned = finished.json()["notes"]
                .to_string()
                .contains("may be inconsistent");
            assert!(!is_warned, "{finished}");
            assert_balanced(&restore(&lab, &archive).await).await;
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn replaced_and_renamed_tables_and_columns_keep_their_values() {
    const REPLACE_COLUMN: &str = "ALTER TABLE entry ADD cents int; UPDATE entry SET cents = amount; \
        ALTER TABLE entry DROP amount; ALTER TABLE entry RENAME COLUMN cents TO amount";
    const FILL: &str = "INSERT INTO batch.entry SELECT * FROM entry";
    let postgres = (
        "CREATE TABLE batch.entry (account int, amount int); GRANT SELECT ON batch.entry TO auditor",
        "DROP TABLE entry; ALTER TABLE batch.entry SET SCHEMA public",
    );
    let mysql = (
        "CREATE TABLE batch.entry (account int, amount int); GRANT SELECT ON batch.* TO auditor",
        "RENAME TABLE entry TO batch.old, batch.entry TO entry",
    );
    let lab = TestEnv::new(&[]).await.expect("available");
    for (kind, (create, swap)) in [
        (Kind::Postgres, postgres),
        (Kind::Mariadb, mysql),
        (Kind::Mysql9, mysql),
    ] {
        let Some(bank) = Bank::open(&lab, kind).await else {
            continue;
        };
        bank.db.exec(&["CREATE SCHEMA batch", create]).await;
        transfer(&bank.db, 1, 2).await;
        let harmless = match kind {
            Kind::Postgres => [
                "ALTER TABLE account RENAME id TO number",
                "ALTER TABLE entry RENAME TO posting",
            ],
            _ => [
                "ALTER TABLE entry ADD note int",
                "CREATE TABLE later (id int)",
            ],
        };
        let mut steps = vec![vec![FILL, swap], vec![REPLACE_COLUMN]];
        // MySQL itself refuses to read a table that has gained a column.
        steps.extend((kind != Kind::Mysql9).then(|| harmless.to_vec()));
        for (step, statements) in steps.iter().enumerate() {
            let archive = format!("file://{}", lab.dir.file(&format!("{kind:?}-{step}")));
            let mut backup = bank.command(&lab, BACKUP, &archive);
            if kind == Kind::Postgres && step == 0 {
                backup = backup.args(&["-x", "batch.*"]);
            }
            change_midway(&bank, backup, statements).await;
            assert_balanced(&restore(&lab, &archive).await).await;
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn sessions_that_an_administrator_ends_cost_a_new_snapshot() {
    let lab = TestEnv::new(&[]).await.expect("available");
    let terminate =
        "SELECT pg_terminate_backend(pid, 60000) FROM pg_stat_activity WHERE usename = 'auditor'";
    for (kind, kill) in [
        (Kind::Postgres, terminate),
        (Kind::Mariadb, "KILL USER auditor"),
    ] {
        let bank = Bank::open(&lab, kind).await.expect("available");
        let archive = format!("file://{}", lab.dir.file(&format!("{kind:?}")));
        let statements = ["UPDATE account SET balance = 1", kill];
        let finished =
            change_midway(&bank, bank.command(&lab, BACKUP, &archive), &statements).await;
        let copy = restore(&lab, &archive).await;
        assert_eq!(
            copy.query_bool("SELECT count(*) = 4000 AND min(balance) = 1 FROM account")
                .await,
            Ok(true),
            "{finished}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_changed_myisam_table_is_not_reported_as_part_of_the_snapshot() {
    let lab = TestEnv::new(&[]).await.expect("available");
    let bank = Bank::open(&lab, Kind::Mariadb).await.expect("available");
    bank.db.exec(&["ALTER TABLE account ENGINE = MyISAM"]).await;
    let backup = bank.command(&lab, BACKUP, &format!("file://{}", lab.dir.file("archive")));
    let backup = backup.args(&["--snapshot", "--allow-changing-source"]);
    let json = change_midway(&bank, backup, &["UPDATE account SET balance = 1"])
        .await
        .json();
    let proofs = [0, 1].map(|table| json["tables"][table]["proof"].clone());
    assert_eq!(proofs, ["as_copied", "snapshot"], "{json}");

    // Without that option, the backup fails and starts over.
    let archive = format!("file://{}", lab.dir.file("strict"));
    let backup = bank.command(&lab, BACKUP, &archive);
    change_midway(&bank, backup, &["UPDATE account SET balance = 3"]).await;
    let is_current = "SELECT min(balance) = 3 FROM account";
    assert_eq!(
        restore(&lab, &archive).await.query_bool(is_current).await,
        Ok(true)
    );

    // InnoDB's change marker does not move either.
    let copy = lab.database(Kind::Sqlite, "strict").await;
    let clone = bank.command(&lab, &["clone", "--no-replay"], &copy.url);
    let (running, hold) = held_midway(clone, "worker-before-begin").await;
    bank.db.exec(&["UPDATE account SET balance = 2"]).await;
    hold.release();
    let strict = running.finish(short_wait()).await;
    assert!(
        strict.code == 1 && strict.to_string().contains("ST2005"),
        "{strict}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_write_before_the_first_read_of_an_uncovered_table_is_noticed() {
    let lab = TestEnv::new(&[]).await.expect("available");
    let foreign = "CREATE EXTENSION postgres_fdw; CREATE SCHEMA remote; ALTER TABLE entry SET SCHEMA remote; \
        CREATE SERVER own FOREIGN DATA WRAPPER postgres_fdw OPTIONS (host '127.0.0.1', port '{port}', dbname 'bank'); \
        CREATE USER MAPPING FOR PUBLIC SERVER own OPTIONS (user 'postgres', password_required 'false'); \
        CREATE TABLE entry (LIKE remote.entry) PARTITION BY LIST (account); GRANT SELECT ON entry TO auditor; \
        CREATE FOREIGN TABLE far PARTITION OF entry DEFAULT SERVER own OPTIONS (schema_name 'remote', table_name 'entry')";
    let double = [
        "UPDATE account SET balance = balance * 2",
        "UPDATE entry SET amount = amount * 2",
    ];
    for kind in [Kind::Mariadb, Kind::Postgres] {
        let bank = Bank::open(&lab, kind).await.expect("available");
        transfer(&bank.db, 1, 2).await;
        let setup = match kind {
            Kind::Postgres => foreign.replace("{port}", &bank.postgres().port.to_string()),
            _ => "ALTER TABLE entry ENGINE = Aria".to_owned(),
        };
        bank.db.exec(&[setup]).await;
        // A job that has not created its tables takes no second snapshot.
        let copy = lab.database(Kind::Sqlite, "early").await;
        copy.exec(&[
            "CREATE TABLE account (id integer PRIMARY KEY, balance integer, owner text)",
            "CREATE TABLE entry (account integer, amount integer)",
        ])
        .await;
        let verb = ["clone", "--target-mode=append", "-t=account", "-t=entry"];
        let clone = bank.command(&lab, &verb, &copy.url);
        let (running, hold) = held_midway(clone, "worker-before-begin").await;
        bank.db.exec(&double).await;
        hold.release();
        let refused = running.finish(short_wait()).await;
        assert!(
            refused.code == 1 && refused.to_string().contains("ST2005"),
            "{refused}"
        );
    }
}

/// With a binlog, a snapshot keeps its metadata locks, and `LOCK TABLES` would cost a new one.
#[tokio::test(flavor = "multi_thread")]
async fn an_aria_table_can_be_locked_during_a_backup() {
    let lab = TestEnv::new(&[]).await.expect("available");
    let bank = Bank::open_with(&lab, Kind::Mariadb, &[])
        .await
        .expect("available");
    bank.db.exec(&["ALTER TABLE account ENGINE = Aria"]).await;
    let archive = format!("file://{}", lab.dir.file("archive"));
    let write = "LOCK TABLES account WRITE; UPDATE account SET balance = 1; UNLOCK TABLES";
    change_midway(&bank, bank.command(&lab, BACKUP, &archive), &[write]).await;
    let is_current = "SELECT min(balance) = 1 FROM account";
    assert_eq!(
        restore(&lab, &archive).await.query_bool(is_current).await,
        Ok(true)
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn appended_rows_are_never_deleted_after_a_lost_snapshot() {
    let lab = TestEnv::new(&[]).await.expect("available");
    let bank = Bank::open(&lab, Kind::Sqlite).await.expect("available");
    let copy = lab.database(Kind::Sqlite, "shared").await;
    let append = || {
        bank.command(&lab, &["clone"], &copy.url).args(&[
            "--target-mode",
            "append",
            "--verify",
            "none",
        ])
    };
    let (mut first, _hold) = held_midway(append(), "worker-before-begin").await;
    first.kill().await;
    bank.db.exec(&["UPDATE account SET balance = 1"]).await;
    let resumed = append().run().await;
    assert!(
        resumed.code == 1 && resumed.to_string().contains("ST2005"),
        "{resumed}"
    );
    assert_eq!(
        copy.query_bool("SELECT max(balance) = 0 FROM account")
            .await,
        Ok(true)
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backup_survives_a_cascading_delete_that_the_binlog_omits() {
    let lab = TestEnv::new(&[Kind::Mariadb]).await.expect("available");
    let source = lab.database(Kind::Mariadb, "cascade").await;
    source.exec(&[
        "CREATE TABLE parent (id int PRIMARY KEY); INSERT INTO parent VALUES (1), (2)",
        "CREATE TABLE child (id int PRIMARY KEY, FOREIGN KEY (id) REFERENCES parent (id) ON DELETE CASCADE)",
        "INSERT INTO child VALUES (1), (2); CREATE TABLE third (id int)",
    ]).await;
    let archive = format!("file://{}", lab.dir.file("archive"));
    let backup = Sterna::new(lab.dir.path(), BACKUP).args(&[&source.url, &archive]);
    let (running, hold) = held_midway(backup, "worker-before-begin").await;
    source.exec(&["DELETE FROM parent WHERE id = 1"]).await;
    hold.release();
    running.finish(short_wait()).await.expect_ok();
    let both = "SELECT count(*) = 2 FROM parent JOIN child USING (id)";
    assert_eq!(
        restore(&lab, &archive).await.query_bool(both).await,
        Ok(true)
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_standby_shows_the_commit_of_a_transaction_that_was_open_before_the_copy() {
    let lab = TestEnv::new(&[]).await.expect("available");
    let mut bank = Bank::open(&lab, Kind::Postgres).await.expect("available");
    let standby = bank.postgres().standby();
    bank.url = bank.url.replace(bank.db.port(), &standby.port.to_string());
    let replayed = async |sql: &str| {
        until("the standby to catch up", short_wait(), || async {
            (standby.sql("bank", sql).trim() == "t").then_some(())
        })
        .await;
    };
    let mut open = bank.db.pg().await;
    let update = sqlx::raw_sql("BEGIN; UPDATE account SET owner = 'late' WHERE id = 7");
    update.execute(&mut open).await.expect("updated");
    transfer(&bank.db, 1, 2).await;
    replayed("SELECT count(*) = 2 FROM entry").await;
    let archive = format!("file://{}", lab.dir.file("archive"));
    let (running, hold) =
        held_midway(bank.command(&lab, BACKUP, &archive), "worker-before-begin").await;
    sqlx::raw_sql("COMMIT")
        .execute(&mut open)
        .await
        .expect("committed");
    replayed("SELECT owner = 'late' FROM account WHERE id = 7").await;
    hold.release();
    let finished = running.finish(short_wait()).await;
    assert_eq!(
        finished.json()["report"]["source_proof"],
        "Snapshot",
        "{finished}"
    );
    assert_balanced(&restore(&lab, &archive).await).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_partition_that_is_truncated_after_the_snapshot_is_not_read_as_empty() {
    let lab = TestEnv::new(&[]).await.expect("available");
    let bank = Bank::open(&lab, Kind::Postgres).await.expect("available");
    bank.db.exec(&[
        "DROP TABLE entry; CREATE TABLE entry (account int, amount int) PARTITION BY RANGE (amount)",
        "CREATE TABLE debit PARTITION OF entry FOR VALUES FROM (MINVALUE) TO (0)",
        "CREATE TABLE credit PARTITION OF entry DEFAULT; GRANT SELECT ON entry, debit, credit TO auditor",
    ]).await;
    transfer(&bank.db, 1, 2).await;
    let copy = lab.database(Kind::Sqlite, "partitioned").await;
    let refill = ["TRUNCATE debit; INSERT INTO entry VALUES (1, -5)"];
    change_midway(&bank, bank.command(&lab, &["clone"], &copy.url), &refill).await;
    assert_balanced(&copy).await;
}
