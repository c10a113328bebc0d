//! Tests that a pinned read reports its exact binlog position under concurrent writes. Replaying
//! the table's changes up to that position must yield the rows that were read.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::time::{Duration, Instant};

use common::schema::CellForm;
use connector_base::shared::connection::secrets::Secrets;
use connector_base::{CatalogReader, ReadRequest, Role, RowSource};
use connector_mysql::MysqlConnector;
use mysql_async::prelude::Queryable;
use test_support::servers::mysql9::Mysql9;

use super::{RowCounts, binlog_end, replay_binlog, rows_of};
use crate::mysql::support::{connect_at, endpoint_at, full_scan, run_at, shared_port, spec};

const TIMEOUT: Duration = Duration::from_secs(120);

/// Runs multi-row transactions, separated by `pause`, until `stop` is set.
async fn run_writer(
    port: u16,
    database: String,
    stop: Arc<AtomicBool>,
    pause: Duration,
    count: Arc<AtomicU32>,
) {
    let mut conn = connect_at(port, &database).await;
    while !stop.load(Ordering::Relaxed) {
        let mut done = Ok(());
        for sql in [
            "BEGIN",
            "INSERT INTO t VALUES (1, 'dup'), (1, 'dup'), (2, NULL)",
            "UPDATE t SET a = a + 1 WHERE a < 5 LIMIT 2",
            "DELETE FROM t WHERE a > 3 LIMIT 1",
            "COMMIT",
        ] {
            if done.is_ok() {
                done = conn.query_drop(sql).await;
            }
        }
        match done {
            Ok(()) => drop(count.fetch_add(1, Ordering::Relaxed)),
            // Without a key, the writers lock each other's rows, so deadlocks are expected.
            Err(error) => {
                assert!(error.to_string().contains("1213"), "{error}");
                conn.query_drop("ROLLBACK").await.expect("rolled back");
            }
        }
        tokio::time::sleep(pause).await;
    }
}

/// Reads a table from a pinned snapshot and returns the binlog position and the rows.
async fn pinned_read(
    source: &MysqlConnector,
    table: &common::schema::TableSchema,
) -> (String, RowCounts) {
    let request = ReadRequest {
        pinned: true,
        binary: false,
        ..full_scan(table, table, CellForm::Native)
    };
    let mut reader = source.read(request).await.expect("opened");
    let position = reader.snapshot().expect("a position");
    let mut rows = RowCounts::new();
    while let Some(batch) = reader.next().await.expect("read") {
        for row in rows_of(&batch) {
            *rows.entry(row).or_default() += 1;
        }
    }
    (position, rows)
}

async fn check_read_positions(port: u16, engine: &str, pause: Duration) {
    let database = format!("pinned_{}_{}", engine.to_lowercase(), pause.as_millis());
    let from = binlog_end(port).await;
    run_at(
        port,
        "",
        &[
            &format!("DROP DATABASE IF EXISTS {database}"),
            &format!("CREATE DATABASE {database}"),
            &format!("CREATE TABLE {database}.t (a INT, b VARCHAR(9)) ENGINE={engine}"),
        ],
    )
    .await;
    let stop = Arc::new(AtomicBool::new(false));
    let written = Arc::new(AtomicU32::new(0));
    let writers: Vec<_> = (0..3)
        .map(|_| {
            let (database, stop) = (database.clone(), stop.clone());
            tokio::spawn(run_writer(port, database, stop, pause, written.clone()))
        })
        .collect();
    let source =
        MysqlConnector::new(&endpoint_at(port, &database), &Secrets::default()).expect("valid");
    let inspection = source
        .inspect(Role::Source, &spec())
        .await
        .expect("inspected");
    let table = &inspection.tables[0];
    let mut reads = Vec::new();
    for _ in 0..2 {
        // Wait for some commits, so that the reads differ however slow the writers are.
        let (before, started) = (written.load(Ordering::Relaxed), Instant::now());
        while written.load(Ordering::Relaxed) < before + 5 {
            assert!(started.elapsed() < TIMEOUT, "no writes were observed");
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        for _ in 0..4 {
            reads.push(pinned_read(&source, table).await);
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }
    stop.store(true, Ordering::Relaxed);
    for writer in writers {
        writer.await.expect("ran");
    }
    let positions: std::collections::BTreeSet<_> =
        reads.iter().map(|(position, _)| position).collect();
    assert!(positions.len() > 1, "nothing was written between the reads");
    for (position, rows) in reads {
        let coordinates = position.split(' ').next().unwrap_or_default();
        let (file, offset) = coordinates.rsplit_once(':').expect("file and offset");
        let until = (file.as_bytes().to_vec(), offset.parse().expect("a number"));
        let nets = replay_binlog(port, &database, &inspection.tables, &from, Some(until)).await;
        let logged = &nets["t"][0];
        assert_eq!(logged.error, None);
        assert!(
            logged.rows == rows,
            "{engine} {pause:?}: {position} splits wrongly"
        );
    }
}

const PAUSES: [Duration; 2] = [Duration::ZERO, Duration::from_millis(60)];

#[tokio::test]
async fn mariadb_pinned_read_reports_its_binlog_position() {
    for pause in PAUSES {
        check_read_positions(shared_port(), "InnoDB", pause).await;
    }
    check_read_positions(shared_port(), "MyISAM", PAUSES[1]).await;
}

#[tokio::test]
async fn mysql9_pinned_read_reports_its_binlog_position() {
    let Some(server) = Mysql9::shared() else {
        return;
    };
    for pause in PAUSES {
        check_read_positions(server.port, "InnoDB", pause).await;
    }
}
