//! Tests of establishing the binlog start position while transactions are open on the source.

use std::time::{Duration, Instant};

use mysql_async::prelude::Queryable;
use test_support::servers::mysql9::Mysql9;
use tokio::time::{sleep, timeout};

use super::{BinlogFixture, TABLES, transactions_of};
use crate::mysql::support::{connect_at, private_server, query_at};

/// Checks that establishing the start position waits for the transactions that are open at that
/// position, and only for those.
async fn check_open_transactions(port: u16, waits_for_ordinary: bool) {
    let (fixture, _) = BinlogFixture::begin(port, "p0_wait", &TABLES).await;
    let mut conn = connect_at(port, &fixture.database).await;
    for prepared in [false, true] {
        let (begin, rest): (&str, &[&str]) = if prepared {
            ("XA START 'p0'", &["XA END 'p0'", "XA PREPARE 'p0'"])
        } else {
            ("BEGIN", &[])
        };
        conn.query_drop(begin).await.expect("begun");
        conn.query_drop("INSERT INTO a VALUES (1, 'open')")
            .await
            .expect("inserted");
        for statement in rest {
            conn.query_drop(*statement).await.expect("prepared");
        }
        if prepared || waits_for_ordinary {
            let early = timeout(Duration::from_secs(1), fixture.establish_start()).await;
            assert!(early.is_err(), "prepared: {prepared}");
        } else {
            fixture.establish_start().await;
        }
        let end = if prepared {
            "XA ROLLBACK 'p0'"
        } else {
            "ROLLBACK"
        };
        let (start, ended) = tokio::join!(fixture.establish_start(), async {
            sleep(Duration::from_millis(200)).await;
            conn.query_drop(end).await
        });
        ended.expect("ended");
        assert_eq!(
            fixture.read_from(&start.position).await.0,
            transactions_of(&[])
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn mariadb_start_position_waits_for_prepared_transactions() {
    // Use a private server, because write blocks in other tests would time out waiting for a
    // prepared transaction.
    let server = private_server("").await;
    check_open_transactions(server.port, false).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn mysql_start_position_waits_for_open_transactions() {
    let Some(server) = Mysql9::shared() else {
        return;
    };
    check_open_transactions(server.port, true).await;
}

/// MySQL fails to list transactions while one of them runs a statement that contains a four-byte
/// character.
#[tokio::test(flavor = "multi_thread")]
async fn start_position_tolerates_a_statement_with_an_emoji() {
    let Some(server) = Mysql9::shared() else {
        return;
    };
    let (fixture, _) = BinlogFixture::begin(server.port, "p0_emoji", &TABLES).await;
    let mut conn = connect_at(server.port, &fixture.database).await;
    for statement in ["BEGIN", "INSERT INTO a VALUES (1, 'x')"] {
        conn.query_drop(statement).await.expect("run");
    }
    let id = conn.id();
    let (start, refused) = tokio::join!(fixture.establish_start(), async {
        let held = conn.query_drop("SELECT '\u{1f600}', SLEEP(60)");
        let refused = async {
            let mut other = connect_at(server.port, "").await;
            let list = "SELECT trx_id FROM information_schema.innodb_trx";
            let deadline = Instant::now() + Duration::from_secs(20);
            let mut refused = false;
            while !refused && Instant::now() < deadline {
                // InnoDB does not refresh its cached transaction list if it is queried more often.
                sleep(Duration::from_millis(130)).await;
                refused = other.query_drop(list).await.is_err();
            }
            // Wait until the connector has also queried the list.
            let asked = format!(
                "SELECT MAX(event_id) FROM performance_schema.events_statements_history JOIN \
                 performance_schema.threads USING (thread_id) WHERE processlist_db = '{}' AND sql_text \
                 LIKE '%innodb_trx%'",
                fixture.database
            );
            let before = query_at(server.port, "", &asked).await;
            while query_at(server.port, "", &asked).await == before && Instant::now() < deadline {
                sleep(Duration::from_millis(20)).await;
            }
            let kill = format!("KILL QUERY {id}");
            other.query_drop(kill).await.expect("killed");
            refused
        };
        let (refused, _) = tokio::join!(refused, held);
        conn.query_drop("COMMIT").await.expect("committed");
        refused
    });
    assert!(
        refused,
        "the server no longer has this bug, so the workaround can be removed"
    );
    // The transaction committed after the start position was read.
    let (found, _) = fixture.read_from(&start.position).await;
    assert_eq!(found, transactions_of(&[&["a+1,x"]]));
}
