//! A job whose target is the source under another name, or its replica or primary, is rejected
//! before anything changes, in every target mode. Separate databases on one server are allowed.

use test_support::processes::sterna_command::{Sterna, TestDir};
use test_support::servers::mariadb::MariadbServer;
use test_support::servers::postgres;
use test_support::test_env::{Kind, TestEnv, mysql_exec};
use test_support::wait::{secs, until};

const CRATES: [&str; 2] = [
    "CREATE TABLE crate (id INT PRIMARY KEY, v VARCHAR(9))",
    "INSERT INTO crate VALUES (1, 'x'), (2, 'y')",
];

/// Asserts that `clone` in every target mode, `plan` and `check` all reject the pair.
async fn assert_pair_rejected(dir: &TestDir, source: &str, target: &str) {
    // A state directory is tied to one source and target.
    let pair = format!("{source}-{target}").replace(|c: char| !c.is_ascii_alphanumeric(), "");
    for mode in ["require-empty", "append", "truncate", "recreate"] {
        let args = ["clone", source, target, "--target-mode", mode];
        let state = dir.file(&format!("{mode}-{pair}"));
        let run = Sterna::new(dir.path(), &args).args(&["--state-dir", &state]);
        let finished = run.run().await;
        assert_eq!(finished.code, 8, "{target} {mode}: {finished}");
        assert!(finished.stderr.contains("ST3008"), "{target}: {finished}");
    }
    let planned = Sterna::new(dir.path(), &["plan", source, target])
        .run()
        .await;
    assert_eq!(planned.code, 8, "{target}: {planned}");
    let checked = Sterna::new(dir.path(), &["check", source, target])
        .run()
        .await;
    assert_eq!(checked.code, 8, "{target}: {checked}");
    assert!(checked.stdout.contains("another-database"), "{checked}");
}

#[tokio::test(flavor = "multi_thread")]
async fn source_under_another_name_is_rejected_as_target() {
    let kinds = [Kind::Sqlite, Kind::Mariadb, Kind::Postgres];
    let lab = TestEnv::new(&kinds)
        .await
        .expect("these engines are always available");
    for kind in kinds {
        let source = lab.database(kind, "one").await;
        source.exec(&CRATES).await;
        let elsewhere = source.url.replace("127.0.0.1", "localhost");
        let others = match kind {
            Kind::Sqlite => {
                let (soft, hard) = (lab.dir.file("soft.db"), lab.dir.file("hard.db"));
                std::os::unix::fs::symlink(&source.name, &soft).expect("linked");
                std::fs::hard_link(&source.name, &hard).expect("linked");
                let paths = [soft, hard, format!("{}-wal", source.name)];
                paths.map(|path| format!("sqlite:{path}")).to_vec()
            }
            Kind::Postgres => vec![elsewhere, format!("{}?sslmode=disable", source.url)],
            _ => vec![elsewhere, format!("{}?ssl-mode=disabled", source.url)],
        };
        for other in &others {
            assert_pair_rejected(&lab.dir, &source.url, other).await;
        }
        let again = lab.database(kind, "two").await;
        lab.copy(&source, &again, &["--target-mode", "recreate"])
            .await;
    }
}

/// Overwriting a primary would also delete the rows of the replica that is the source.
#[tokio::test(flavor = "multi_thread")]
async fn replica_and_its_primary_are_rejected() {
    let dir = TestDir::new();
    let primary = postgres::PgServer::start(&[]);
    primary.create("shop");
    primary.sql("shop", &CRATES.join("; "));
    let standby = primary.standby();
    assert_pair_rejected(&dir, &standby.url("shop"), &primary.url("shop")).await;
    let (primary, replica) = (
        MariadbServer::start(&["--server-id=11", "--max-allowed-packet=1M"]).await,
        MariadbServer::start(&["--server-id=12"]).await,
    );
    let shop = primary.create("shop").await;
    // `BINLOG_GTID_POS` cannot read past the event of this update.
    let large_event = [
        "CREATE TABLE file (n INT, body LONGBLOB) SELECT 0 n, REPEAT('x', 700000) body",
        "UPDATE file SET n = 1",
        "DROP TABLE file",
    ];
    mysql_exec(&shop, &large_event).await;
    mysql_exec(&shop, &CRATES).await;
    let follow = format!(
        "CHANGE MASTER TO master_host = '127.0.0.1', master_port = {}, master_user = 'root', \
         master_use_gtid = no",
        primary.port
    );
    replica.exec("", &[&follow, "START SLAVE"]).await;
    until("the replica to have the rows", secs(60), || async {
        (replica.count("shop.crate").await == 2).then_some(())
    })
    .await;
    assert_pair_rejected(&dir, &replica.url("shop"), &shop).await;
    assert_pair_rejected(&dir, &shop, &replica.url("shop")).await;
    let checked = Sterna::new(dir.path(), &["check", &replica.url("shop"), &shop])
        .superuser("binlog coordinates are compared only if replication status is visible")
        .run()
        .await;
    assert!(
        checked.stdout.contains("is a replica of target"),
        "{checked}"
    );
    assert_eq!(primary.count("shop.crate").await, 2);
    // A different database on the primary is a valid target.
    let (source, copy) = (replica.url("shop"), primary.create("copy").await);
    let copied = Sterna::new(dir.path(), &["clone", &source, &copy])
        .run()
        .await;
    assert_eq!(copied.code, 0, "{copied}");

    replica.exec("", &["STOP SLAVE IO_THREAD"]).await;
    until("the primary to notice the disconnect", secs(60), || async {
        primary.exec("", &["FLUSH BINARY LOGS"]).await;
        let senders = "information_schema.processlist WHERE command = 'Binlog Dump'";
        (primary.count(senders).await == 0).then_some(())
    })
    .await;
    assert_pair_rejected(&dir, &source, &shop).await;

    replica.exec("", &["STOP SLAVE"]).await;
    let swapped = ["clone", &source, &shop, "--target-mode", "recreate"];
    let refused = Sterna::new(dir.path(), &swapped).run().await;
    assert!(refused.stderr.contains("ST3009"), "{refused}");
    let check =
        || Sterna::new(dir.path(), &["check", "--include-check=direction"]).args(&swapped[1..]);
    assert_eq!(check().run().await.code, 8);
    replica.exec("", &["RESET REPLICA ALL"]).await;
    check()
        .superuser("only replica status shows a promotion")
        .ok()
        .await;
}
