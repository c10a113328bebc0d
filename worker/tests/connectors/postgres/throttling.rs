//! Tests of the PostgreSQL load probe and of throttled loading. A lock wait does not count as load,
//! a server is recognized under any host name, and a silent replica counts as lagging. A throttled
//! target finishes inserting each batch before the load call returns.

use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use common::plan::LoadSummary;
use common::row::batch::RowBatch;
use common::schema::{CellForm, TableRef};
use common::throttle::MetricValue;
use connector_base::{BatchSize, BulkLoader, Connector, LoadProbe};
use test_support::wait::{pause, secs};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use super::support::{
    column, connector, create_metadata, database, new_job_id, plan, server, server_without_prepare,
    table, text, txn,
};

/// Seconds from the Unix epoch to the PostgreSQL epoch, 2000-01-01.
const POSTGRES_EPOCH_SECS: u64 = 946_684_800;

async fn open_probe(url: &str) -> Box<dyn LoadProbe> {
    connector(url)
        .monitor()
        .open_load_probe()
        .await
        .expect("opened")
}

#[tokio::test(flavor = "multi_thread")]
async fn probe_ignores_locks_and_recognizes_host_aliases() {
    let server = server();
    server.create("gauge");
    server.sql("gauge", "CREATE TABLE t (id int)");
    let held = "BEGIN; LOCK TABLE t; PREPARE TRANSACTION 'gauge'";
    server.sql("gauge", held);
    let table = TableRef {
        schema: None,
        name: "t".to_owned(),
    };
    let url = server.url("gauge");
    let mut probe = open_probe(&url).await;
    assert!(
        !probe
            .read(Some(&table))
            .await
            .expect("a locked table should not cause an error")
    );
    assert!(probe.read(None).await.expect("answered"));
    server.sql("gauge", "ROLLBACK PREPARED 'gauge'");
    assert!(probe.read(Some(&table)).await.expect("answered"));

    // Numbers in scientific notation are accepted.
    let level = probe.level("SELECT 0.00001::float8").await;
    assert_eq!(level.expect("a number"), MetricValue(0));

    let marker = probe.mark().await.expect("marked");
    let mut same = open_probe(&url.replace("127.0.0.1", "localhost")).await;
    assert_ne!(probe.server(), same.server());
    assert!(same.has(&marker).await.expect("answered"));
    let mut another = open_probe(&server_without_prepare().url("postgres")).await;
    assert!(!another.has(&marker).await.expect("answered"));
}

#[tokio::test]
async fn throttled_load_ends_copy_after_each_batch() {
    let server = server();
    let target = database(server, "at_once");
    // A deferrable key keeps foreign key checks enabled, as they are for a role that may not
    // disable them.
    let ddl = "CREATE TABLE plain (id text, up text); CREATE TABLE tree (id text PRIMARY KEY, \
                up text REFERENCES tree, UNIQUE (up, id) DEFERRABLE)";
    server.sql("at_once", ddl);
    let job = new_job_id();
    create_metadata(server, "at_once", &job);
    let is_open = "SELECT count(*) FROM pg_stat_activity WHERE datname = 'at_once' AND state = 'active' \
                   AND query LIKE 'COPY %'";
    for (no, name, open) in [(0, "plain", "0"), (1, "tree", "1")] {
        let columns = ["id", "up"].map(|name| column(name, "text", text()));
        let plan = plan(&table(name, columns.to_vec()), CellForm::Native);
        let mut writer = target.writer(txn(&job, no, 1), plan).await.expect("opened");
        writer.begin(None).await.expect("begun");
        let batch_size = BatchSize::default();
        writer.keep_to(batch_size.clone());
        let mut loaded = LoadSummary::default();
        // Throttling starts after the first row. Every row references the last one.
        for (id, open) in [("a", Some("1")), ("b", Some(open)), ("c", None)] {
            let mut batch = RowBatch::new(2);
            batch.push(id.as_bytes());
            batch.push(b"c");
            writer.load(batch).await.expect("loaded");
            loaded.digest.rows += 1;
            if let Some(open) = open {
                assert_eq!(server.sql("at_once", is_open), open, "{name}, {id}");
            }
            batch_size.set(1);
        }
        writer.prepare(loaded).await.expect("prepared");
        writer.commit().await.expect("committed");
        let rows = format!("SELECT count(*) FROM {name}");
        assert_eq!(server.sql("at_once", &rows), "3");
    }
}

/// With Nagle's algorithm, the end of a COPY would wait at least 40 ms for the server's delayed
/// ACK.
#[tokio::test]
async fn short_copy_does_not_wait_for_a_delayed_ack() {
    let server = server();
    let target = database(server, "no_timer");
    server.sql("no_timer", "CREATE TABLE t (id text)");
    let job = new_job_id();
    create_metadata(server, "no_timer", &job);
    let plan = plan(
        &table("t", vec![column("id", "text", text())]),
        CellForm::Native,
    );
    let mut writer = target.writer(txn(&job, 0, 1), plan).await.expect("opened");
    writer.begin(None).await.expect("begun");
    let batch_size = BatchSize::default();
    batch_size.set(1);
    writer.keep_to(batch_size);
    // Take the minimum to tolerate machine load. Skip the first loads, because a new connection is
    // always acknowledged immediately.
    let mut quickest = Duration::MAX;
    for no in 0..60 {
        let mut batch = RowBatch::new(1);
        batch.push(b"a");
        let started = Instant::now();
        writer.load(batch).await.expect("loaded");
        if no >= 20 {
            quickest = quickest.min(started.elapsed());
        }
    }
    assert!(quickest < Duration::from_millis(39), "{quickest:?}");
    writer.rollback().await.expect("rolled back");
}

/// A minimal replication client that the server treats as a physical replica.
struct FakeReplica(TcpStream);

impl FakeReplica {
    async fn start(port: u16, name: &str, lsn: &str) -> FakeReplica {
        let wire = TcpStream::connect(("127.0.0.1", port)).await;
        let mut replica = FakeReplica(wire.expect("it listens"));
        let mut hello = (3_u32 << 16).to_be_bytes().to_vec();
        let parameters = [
            "user",
            "postgres",
            "replication",
            "true",
            "application_name",
            name,
            "",
        ];
        for word in parameters {
            hello.extend(word.as_bytes());
            hello.push(0);
        }
        replica.send(None, &hello).await;
        replica.read_until_message(b'Z').await;
        let start = format!("START_REPLICATION PHYSICAL {lsn}\0");
        replica.send(Some(b'Q'), start.as_bytes()).await;
        replica.read_until_message(b'W').await;
        replica
    }

    async fn send(&mut self, kind: Option<u8>, body: &[u8]) {
        let mut message = Vec::from_iter(kind);
        message.extend((body.len() as u32 + 4).to_be_bytes());
        message.extend(body);
        self.0.write_all(&message).await.expect("sent");
    }

    async fn read_until_message(&mut self, awaited: u8) {
        loop {
            let kind = self.0.read_u8().await.expect("a message");
            let length = self.0.read_u32().await.expect("its length");
            let mut body = vec![0; length as usize - 4];
            self.0
                .read_exact(&mut body)
                .await
                .expect("the complete message body");
            assert_ne!(kind, b'E', "{}", String::from_utf8_lossy(&body));
            if kind == awaited {
                return;
            }
        }
    }

    /// Sends a standby status update with the given replay position, timestamped `ago` in the past.
    async fn send_status(&mut self, applied: u64, ago: Duration) {
        let now = SystemTime::now().duration_since(UNIX_EPOCH);
        let at = now.expect("after 1970") - secs(POSTGRES_EPOCH_SECS) - ago;
        let mut status = vec![b'r'];
        for field in [applied, applied, applied, at.as_micros() as u64] {
            status.extend(field.to_be_bytes());
        }
        status.push(0);
        self.send(Some(b'd'), &status).await;
    }
}

/// Simulates a subscriber whose apply worker is blocked on a lock, so that the server keeps showing
/// its last status.
#[tokio::test(flavor = "multi_thread")]
async fn silent_replica_lags_since_its_last_status() {
    let server = server();
    let mut probe = open_probe(&server.url("postgres")).await;
    let lsn = server.sql("postgres", "SELECT pg_current_wal_flush_lsn()");
    let mut replica = FakeReplica::start(server.port, "silent", lsn.trim()).await;
    let (nothing, everything) = (1, u64::MAX);
    // The lag that the server itself measures cannot exceed the duration of this test.
    for (applied, ago, behind) in [
        (nothing, 60, 60_000..90_000),
        // A replica that has applied everything is not lagging, however long it is silent.
        (everything, 60, 0..50_000),
        (nothing, 60, 60_000..90_000),
        // A replica that has just reported is not silent.
        (nothing, 0, 0..50_000),
    ] {
        replica.send_status(applied, secs(ago)).await;
        let deadline = Instant::now() + secs(30);
        loop {
            let lag = probe.lag(Some("silent")).await;
            if matches!(&lag, Ok(MetricValue(lag)) if behind.contains(lag)) {
                break;
            }
            assert!(Instant::now() < deadline, "{applied}, {ago}: {lag:?}");
            pause(Duration::from_millis(20)).await;
        }
    }
}
