//! Tests of the binlog stream under server restarts, purged binlogs, checksum and compression
//! settings, and writes to unrelated databases.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use common::base::error_code::{Code, ErrorClass};
use connector_base::LogPositions;
use connector_base::api::change_stream_and_applier::ChangeEvent;
use mysql_async::prelude::Queryable;
use test_support::servers::mysql9::Mysql9;
use test_support::wait::{secs, until};

use super::{BinlogFixture, TABLES, transactions_of};
use crate::mysql::load::two_phase_commit::shared_ports;
use crate::mysql::support::{connect_at, private_server, query_at, run_at};

#[tokio::test(flavor = "multi_thread")]
async fn binlog_is_read_with_any_checksum_and_compression_setting() {
    for options in [
        "--log-bin-compress=ON --log-bin-compress-min-len=10",
        "--log-bin-compress=ON --log-bin-compress-min-len=10 --binlog-checksum=NONE \
         --binlog-row-metadata=FULL",
        "--binlog-checksum=CRC32 --binlog-annotate-row-events=OFF",
    ] {
        let server = private_server(options).await;
        let (fixture, start) = BinlogFixture::begin(server.port, "ways", &TABLES).await;
        fixture
            .run(&[
                "INSERT INTO a VALUES (1, 'one'), (2, 'two')",
                "INSERT INTO b VALUES (1, REPEAT('x', 3000000))",
                "FLUSH BINARY LOGS",
                "UPDATE a SET v = CONCAT(v, ' and some more')",
                "CREATE TABLE other (id INT PRIMARY KEY, what VARCHAR(200))",
                "DELETE FROM b",
            ])
            .await;
        let expected = transactions_of(&[
            &["a+1,one", "a+2,two"],
            &["b+1,3000000 bytes"],
            &["a:1,one>1,one and some more", "a:2,two>2,two and some more"],
            &["b-1,3000000 bytes"],
        ]);
        assert_eq!(
            fixture.read_from(&start.position).await.0,
            expected,
            "{options}"
        );
    }
}

/// A restart ends the stream with a transient error, and resuming from the last position misses no
/// changes.
#[tokio::test(flavor = "multi_thread")]
async fn stream_resumes_after_mariadb_restart() {
    let mut server = private_server("").await;
    let (fixture, start) = BinlogFixture::begin(server.port, "again", &TABLES).await;
    fixture.run(&["INSERT INTO a VALUES (1, 'one')"]).await;
    let mut stream = fixture.open(&start.position).await.expect("opened");
    let (found, mut position) = fixture.read_to_end(&mut stream).await;
    assert_eq!(found, transactions_of(&[&["a+1,one"]]));
    for round in 2..4 {
        if round == 2 {
            server.kill();
        } else {
            server.stop().await;
        }
        let error = loop {
            if let Err(error) = stream.next().await {
                break error;
            }
        };
        assert_eq!(error.class, ErrorClass::Transient, "{error}");
        server.launch().await;
        let insert = format!("INSERT INTO a VALUES ({round}, 'more')");
        fixture.run(&[&insert]).await;
        stream = fixture.open(&position).await.expect("opened");
        let (found, end) = fixture.read_to_end(&mut stream).await;
        assert_eq!(found, transactions_of(&[&[&format!("a+{round},more")]]));
        position = end;
    }
}

/// The stream reports an awaited position on reaching it, even if unrelated writes follow.
#[tokio::test(flavor = "multi_thread")]
async fn awaited_position_is_reported_when_reached() {
    for port in shared_ports() {
        let (fixture, start) = BinlogFixture::begin(port, "awaited", &TABLES).await;
        let table = "CREATE TABLE other (id INT PRIMARY KEY AUTO_INCREMENT)";
        let write = "INSERT INTO other VALUES ()";
        fixture.run(&[table, write]).await;
        let log_end = async || {
            fixture
                .source
                .log_end()
                .await
                .expect("the end position should be readable")
                .order
        };
        let awaited = log_end().await;
        fixture.run(&[write, write, write]).await;
        let end = log_end().await;
        let mut stream = fixture.open(&start.position).await.expect("opened");
        stream.tell_at(awaited);
        let reported = loop {
            match stream.next().await.expect("an event") {
                ChangeEvent::Idle { position } if position.order < awaited => {}
                ChangeEvent::Idle { position } => break position.order,
                other => panic!("{other:?}"),
            }
        };
        assert!(reported < end, "{reported:?} is beyond {awaited:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn stream_resumes_after_mysql_restart() {
    let Some(server) = Mysql9::start() else {
        return;
    };
    let (fixture, start) = BinlogFixture::begin(server.port, "again", &TABLES).await;
    fixture.run(&["INSERT INTO a VALUES (1, 'one')"]).await;
    let mut stream = fixture.open(&start.position).await.expect("opened");
    let (found, position) = fixture.read_to_end(&mut stream).await;
    assert_eq!(found, transactions_of(&[&["a+1,one"]]));
    server.kill();
    let error = loop {
        if let Err(error) = stream.next().await {
            break error;
        }
    };
    assert_eq!(error.class, ErrorClass::Transient, "{error}");
    server.restart();
    fixture.run(&["INSERT INTO a VALUES (2, 'more')"]).await;
    assert_eq!(
        fixture.read_from(&position).await.0,
        transactions_of(&[&["a+2,more"]])
    );
    // Resetting the binlog restarts its file names and GTIDs.
    run_at(server.port, "", &["RESET BINARY LOGS AND GTIDS"]).await;
    fixture.run(&["INSERT INTO a VALUES (3, 'x')"]).await;
    let error = fixture.first_drift(&position).await.expect_err("refused");
    let codes = [Code::LogLost, Code::SourceOther];
    assert!(codes.contains(&error.failure.code), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn purged_or_reset_binlog_is_reported() {
    let server = private_server("").await;
    let (fixture, start) = BinlogFixture::begin(server.port, "purge", &TABLES).await;
    fixture
        .run(&[
            "INSERT INTO a VALUES (1, 'one')",
            "FLUSH BINARY LOGS",
            "INSERT INTO a VALUES (2, 'two')",
        ])
        .await;
    let (_, end) = fixture.read_from(&start.position).await;
    // The server does not purge a file that a session is still reading.
    let deadline = Instant::now() + Duration::from_secs(120);
    let error = loop {
        fixture.run(&["PURGE BINARY LOGS TO 'bin.000002'"]).await;
        match fixture.open(&start.position).await {
            Err(error) => break error,
            Ok(_) if Instant::now() > deadline => panic!("the binlog file was not purged"),
            Ok(_) => tokio::time::sleep(Duration::from_millis(50)).await,
        }
    };
    assert_eq!(error.failure.code, Code::LogLost, "{error}");
    assert!(
        error
            .failure
            .what
            .contains("oldest available file is bin.000002"),
        "{error}"
    );
    assert_eq!(error.class, ErrorClass::Permanent);
    assert_eq!(fixture.read_from(&end).await.0, transactions_of(&[]));
    // Create a new binlog whose files have the same names and extend beyond the saved position.
    fixture.run(&["RESET MASTER", "FLUSH BINARY LOGS"]).await;
    let row = "INSERT INTO b VALUES (1, REPEAT('x', 100000))";
    fixture.run(&[row]).await;
    let error = fixture.first_drift(&end).await.expect_err("refused");
    assert_eq!(error.failure.code, Code::SourceOther, "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_reset_binlog_with_the_same_offsets_and_gtids_is_reported() {
    let server = private_server("").await;
    let (fixture, _) = BinlogFixture::begin(server.port, "reset", &TABLES).await;
    let insert = |id: u32| format!("INSERT INTO a VALUES ({id}, 'row')");
    fixture.run(&["RESET MASTER"]).await;
    let empty = fixture.establish_start().await.position;
    fixture.run(&[&insert(1)]).await;
    let start = fixture.establish_start().await.position;
    // As on a lagging replica, the transaction is older than its file.
    fixture
        .run(&["SET timestamp = 1000000000", &insert(2)])
        .await;
    let (_, end) = fixture.read_from(&start).await;
    assert_eq!(fixture.read_from(&end).await.0, transactions_of(&[]));
    fixture.run(&["FLUSH BINARY LOGS"]).await;
    let rotated = fixture.establish_start().await.position;

    let later = "SET timestamp = UNIX_TIMESTAMP() + 60";
    let ddl = "ALTER TABLE a ADD c INT";
    fixture
        .run(&[later, "RESET MASTER", &insert(3), &insert(4)])
        .await;
    fixture.run(&[later, "FLUSH BINARY LOGS", ddl]).await;
    for position in [empty, start, end, rotated] {
        let error = fixture.first_drift(&position).await.expect_err("refused");
        assert_eq!(error.failure.code, Code::LogLost, "{error}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn idle_positions_fall_on_transaction_boundaries() {
    for port in shared_ports() {
        let (fixture, start) = BinlogFixture::begin(port, "beside", &TABLES).await;
        run_at(port, "beside_t", &["CREATE TABLE log (n INT)"]).await;
        let mut others = connect_at(port, "beside_t").await;
        let mut stream = fixture.open(&start.position).await.expect("opened");
        let ended = AtomicBool::new(false);
        let writing = async {
            while !ended.load(Ordering::Relaxed) {
                let written = others.query_drop("INSERT INTO log VALUES (1)").await;
                written.expect("written");
            }
        };
        let reading = async {
            let mut positions = Vec::new();
            while positions.len() < 3 {
                match stream.next().await.expect("read") {
                    ChangeEvent::Idle { position } => positions.push(position),
                    event => panic!(
                        "unexpected event, since no table of the job was modified: {event:?}"
                    ),
                }
            }
            ended.store(true, Ordering::Relaxed);
            positions
        };
        let ((), positions) = tokio::join!(writing, reading);
        // An unread stream would block the next one.
        drop(stream);
        for position in positions {
            assert_eq!(
                fixture.read_from(&position).await.0,
                transactions_of(&[]),
                "{position}"
            );
        }
    }
}

/// Simulates a frozen or partitioned worker with more binlog data pending than the socket buffers
/// hold.
#[tokio::test(flavor = "multi_thread")]
async fn stalled_reader_does_not_block_the_next_stream() {
    let server = private_server("--binlog-checksum=CRC32").await;
    let (fixture, start) = BinlogFixture::begin(server.port, "stuck", &TABLES).await;
    let _stalled = fixture.open(&start.position).await.expect("opened");
    fixture
        .run(&["INSERT INTO b SELECT seq, REPEAT('x', 1000000) FROM seq_1_to_60"])
        .await;
    let is_stuck = async |command: &str| {
        let sql = format!(
            "SELECT COUNT(*) FROM information_schema.processlist WHERE command = '{command}' AND state = 'Writing to net'"
        );
        (query_at(server.port, "", &sql).await == "1").then_some(())
    };
    until(
        "the stalled reader's socket buffer to fill",
        secs(60),
        || is_stuck("Binlog Dump"),
    )
    .await;
    let _silent = fixture.open(&start.position).await.expect("opened");
    until("the server to kill the stalled reader", secs(60), || {
        is_stuck("Killed")
    })
    .await;
    assert_eq!(fixture.read_from(&start.position).await.0.len(), 1);
}
