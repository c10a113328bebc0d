//! MariaDB's `BINLOG_GTID_POS` returns NULL after an event that exceeds `max_allowed_packet`.
//! Positions after such an event stay usable, and another history is still detected.

use test_support::processes::sterna_command::{Sterna, TestDir};
use test_support::servers::mariadb::MariadbServer;

use crate::cutover::fixture::CutoverFixture;

/// Logs the 700 kB row twice in one event.
const LARGE_UPDATE: &str = "UPDATE file SET downloads = downloads + 1";

async fn start_shop() -> MariadbServer {
    let server = MariadbServer::start(&["--max-allowed-packet=1M"]).await;
    server.create("shop").await;
    let table = "CREATE TABLE file (id INT PRIMARY KEY, downloads INT, body LONGBLOB)";
    let row = "INSERT INTO file VALUES (1, 0, REPEAT('x', 700000))";
    server.exec("shop", &[table, row]).await;
    server
}

#[tokio::test(flavor = "multi_thread")]
async fn a_job_cuts_over_fails_back_and_completes() {
    let server = start_shop().await;
    let (source, target) = (server.url("shop"), server.create("copy").await);
    let job = CutoverFixture::start(TestDir::new(), &source, &target, "", &[]).await;
    server.exec("shop", &[LARGE_UPDATE]).await;
    job.switch("cutover").await;
    server.exec("copy", &[LARGE_UPDATE]).await;
    job.switch("reverse").await;
    job.complete().await;
    assert_eq!(server.count("shop.file WHERE downloads = 2").await, 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn incremental_backups_continue_only_the_same_history() {
    let (server, dir) = (start_shop().await, TestDir::new());
    let (source, target) = (server.url("shop"), server.create("copy").await);
    let archive = format!("file://{}", dir.file("archive"));
    let sterna =
        |args: &[&str]| Sterna::new(dir.path(), args).env("XDG_STATE_HOME", &dir.file("state"));
    let backup = |mode| sterna(&["backup", "create", &source, &archive, mode]);
    server.exec("", &["RESET MASTER"]).await;
    for mode in ["--keep-log", "--since=latest", "--since=latest"] {
        server.exec("shop", &[LARGE_UPDATE]).await;
        backup(mode).ok().await;
    }
    sterna(&["restore", &archive, &target]).ok().await;
    assert_eq!(server.count("copy.file WHERE downloads = 3").await, 1);

    // The same offsets with other GTIDs, and then the same GTIDs at other offsets.
    let shifted = "UPDATE file SET downloads = downloads + 100";
    for (first_gtid, update) in [(50, LARGE_UPDATE), (1, shifted)] {
        let number = format!("SET gtid_seq_no = {first_gtid}");
        let history = ["RESET MASTER", &number, update, update, update, update];
        server.exec("shop", &history).await;
        let refused = backup("--since=latest").run().await;
        assert!(refused.stderr.contains("ST2014"), "{refused}");
    }
}
