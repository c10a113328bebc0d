//! Tests of the binlog change stream on real servers: it delivers complete transactions from any
//! position and reports schema changes.

mod row_images;
mod schema_trace;
mod server_conditions;
mod start_position;
mod statement_effects;
mod statements_doc_page;
mod unsupported_sources;

use std::time::Duration;

use common::base::id::JobUid;
use common::cdc::{ChangeOp, Position, StartPosition};
use common::plan::TablePlan;
use connector_base::api::change_stream_and_applier::{
    CaptureSetupRequest, ChangeEvent, ChangeStream, StreamRequest,
};
use connector_base::{CdcSource, LeaseCheck, LogPositions};
use connector_mysql::MysqlConnector;
use mysql_async::prelude::Queryable;
use test_support::servers::mysql9::Mysql9;
use tokio::time::timeout;

use super::support::{
    connect_at, create_pair_at, new_job_id, plan, private_server, run_at, shared_port,
};

const DEADLINE: Duration = Duration::from_secs(240);

/// A source database with a CDC job's tables and identity.
pub struct BinlogFixture {
    pub port: u16,
    pub database: String,
    pub source: MysqlConnector,
    pub job: JobUid,
    pub tables: Vec<TablePlan>,
    pub identity: String,
}

/// The changes of one transaction, formatted as `table+row` (insert), `table-row` (delete) or
/// `table:old>new` (update).
pub type RenderedTransaction = Vec<String>;

impl BinlogFixture {
    /// Creates the tables from their statements and establishes the start position.
    pub async fn begin(
        port: u16,
        name: &str,
        tables: &[(&str, &str)],
    ) -> (BinlogFixture, StartPosition) {
        let (source, _) = create_pair_at(port, name).await;
        let database = format!("{name}_s");
        let mut plans = Vec::new();
        for (table, statement) in tables {
            run_at(port, &database, &[statement]).await;
            plans.push(plan(&source, table).await);
        }
        let job = new_job_id();
        let mut fixture = BinlogFixture {
            port,
            database,
            source,
            job,
            tables: plans,
            identity: String::new(),
        };
        let start = fixture.establish_start().await;
        fixture.identity = start.identity.clone();
        (fixture, start)
    }

    pub async fn establish_start(&self) -> StartPosition {
        let work = CaptureSetupRequest {
            job: self.job.clone(),
            tables: self.tables.clone(),
            skipped: Default::default(),
            may_fail_over: false,
            sets_identity: false,
            publication: None,
            current: LeaseCheck::always(),
        };
        let start = timeout(DEADLINE, self.source.establish_start_position(work)).await;
        start
            .expect("in time")
            .expect("the start position should be established")
    }

    pub async fn run(&self, statements: &[&str]) {
        run_at(self.port, &self.database, statements).await;
    }

    pub async fn open(&self, after: &Position) -> connector_base::Result<Box<dyn ChangeStream>> {
        self.source.changes(self.request(after)).await
    }

    pub fn request(&self, after: &Position) -> StreamRequest {
        StreamRequest {
            job: self.job.clone(),
            tables: self.tables.clone(),
            after: after.clone(),
            identity: self.identity.clone(),
            since: Default::default(),
            choice: None,
            strangers: Default::default(),
            kept_from: None,
        }
    }

    /// Returns all transactions from a position to the current end of the binlog, and the final
    /// position.
    pub async fn read_from(&self, after: &Position) -> (Vec<RenderedTransaction>, Position) {
        let mut stream = self.open(after).await.expect("opened");
        self.read_to_end(&mut stream).await
    }

    pub async fn read_to_end(
        &self,
        stream: &mut Box<dyn ChangeStream>,
    ) -> (Vec<RenderedTransaction>, Position) {
        let end = self
            .source
            .log_end()
            .await
            .expect("the binlog position should be readable");
        let mut found = Vec::new();
        loop {
            match next_item(stream, &self.tables).await {
                Ok(StreamItem::Whole(transaction, position)) => {
                    found.push(transaction);
                    if position.order >= end.order {
                        return (found, position);
                    }
                }
                Ok(StreamItem::Idle(position)) if position.order >= end.order => {
                    return (found, position);
                }
                Ok(StreamItem::Idle(_)) => {}
                Ok(StreamItem::Drift(statement)) => panic!("drift: {statement}"),
                Err(error) => panic!("{error}"),
            }
        }
    }

    /// Streams from `after` and returns the first schema-changing statement or error.
    pub async fn first_drift(&self, after: &Position) -> Result<String, connector_base::Error> {
        let mut stream = self.open(after).await?;
        loop {
            if let StreamItem::Drift(statement) = next_item(&mut stream, &self.tables).await? {
                return Ok(statement);
            }
        }
    }
}

enum StreamItem {
    Whole(RenderedTransaction, Position),
    Idle(Position),
    Drift(String),
}

/// Reads the next complete transaction, idle position or schema change.
async fn next_item(
    stream: &mut Box<dyn ChangeStream>,
    tables: &[TablePlan],
) -> Result<StreamItem, connector_base::Error> {
    let mut rendered: Option<RenderedTransaction> = None;
    loop {
        let event = timeout(DEADLINE, stream.next()).await.expect("in time")?;
        match event {
            ChangeEvent::Begin(_) => assert!(rendered.replace(Vec::new()).is_none(), "begun twice"),
            ChangeEvent::Rows(batch) => {
                let rendered = rendered.as_mut().expect("begun");
                let name = &tables[batch.table.0 as usize].source.name;
                let columns = batch.rows.columns();
                let cells: Vec<String> = batch
                    .rows
                    .cells()
                    .map(|cell| match cell {
                        Some(cell) if cell.len() > 100 => format!("{} bytes", cell.len()),
                        Some(cell) => String::from_utf8_lossy(cell).into_owned(),
                        None => "NULL".to_owned(),
                    })
                    .collect();
                let mut rows = cells.chunks(columns).map(|row| row.join(","));
                for op in &batch.ops {
                    let mut next = || rows.next().expect("a row for each image");
                    rendered.push(match op {
                        ChangeOp::Insert => format!("{name}+{}", next()),
                        ChangeOp::Delete => format!("{name}-{}", next()),
                        ChangeOp::Update => format!("{name}:{}>{}", next(), next()),
                        ChangeOp::Truncate => format!("{name} truncated"),
                    });
                }
                assert!(rows.next().is_none(), "rows without an operation");
            }
            ChangeEvent::Commit { position, .. } => {
                return Ok(StreamItem::Whole(rendered.expect("begun"), position));
            }
            ChangeEvent::Idle { position } => {
                assert!(rendered.is_none(), "idle within a transaction");
                return Ok(StreamItem::Idle(position));
            }
            ChangeEvent::Drift(drift) => return Ok(StreamItem::Drift(drift.statement)),
        }
    }
}

pub const TABLES: [(&str, &str); 2] = [
    ("a", "CREATE TABLE a (id INT PRIMARY KEY, v VARCHAR(20))"),
    ("b", "CREATE TABLE b (id INT PRIMARY KEY, v LONGTEXT)"),
];

pub fn transactions_of(transactions: &[&[&str]]) -> Vec<RenderedTransaction> {
    let words = |words: &&[&str]| words.iter().map(|word| (*word).to_owned()).collect();
    transactions.iter().map(words).collect()
}

async fn check_transactions(port: u16) {
    let (fixture, start) = BinlogFixture::begin(port, "whole_tx", &TABLES).await;
    fixture
        .run(&[
            "CREATE TABLE other (id INT PRIMARY KEY)",
            "INSERT INTO other VALUES (1)",
            "INSERT INTO a VALUES (1, 'one'), (2, 'two')",
            "BEGIN",
            "UPDATE a SET v = 'uno' WHERE id = 1",
            "INSERT INTO other VALUES (2)",
            "INSERT INTO b VALUES (7, NULL)",
            "SAVEPOINT s",
            "INSERT INTO b VALUES (8, 'gone')",
            "ROLLBACK TO s",
            "DELETE FROM a WHERE id = 2",
            "COMMIT",
            "BEGIN",
            "INSERT INTO a VALUES (3, 'never')",
            "ROLLBACK",
            "FLUSH BINARY LOGS",
            "CREATE INDEX i ON other (id)",
            "CREATE TABLE IF NOT EXISTS a (id INT PRIMARY KEY)",
            "CREATE VIEW w AS SELECT * FROM a",
            "UPDATE a SET id = 4 WHERE id = 1",
            "TRUNCATE b",
        ])
        .await;
    let expected = transactions_of(&[
        &["a+1,one", "a+2,two"],
        &["a:1,one>1,uno", "b+7,NULL", "a-2,two"],
        &["a:1,uno>4,uno"],
        &["b truncated"],
    ]);
    let (found, end) = fixture.read_from(&start.position).await;
    assert_eq!(found, expected);
    // Resuming from any commit position yields exactly the later transactions.
    let mut stream = fixture.open(&start.position).await.expect("opened");
    let mut positions = Vec::new();
    while positions.len() < expected.len() {
        if let StreamItem::Whole(_, position) =
            next_item(&mut stream, &fixture.tables).await.expect("read")
        {
            positions.push(position);
        }
    }
    // MariaDB blocks a job's next stream while it is still writing to the previous, unread one.
    drop(stream);
    for (at, position) in positions.iter().enumerate() {
        let (rest, _) = fixture.read_from(position).await;
        assert_eq!(rest, expected[at + 1..], "after {position}");
    }
    assert_eq!(fixture.read_from(&end).await.0, transactions_of(&[]));
    assert_backlog_shrinks(&fixture, &start.position, &end).await;
    fixture
        .source
        .release(&fixture.job)
        .await
        .expect("released");
}

/// Asserts that the reported binlog backlog is smaller at `end` than at `start`.
async fn assert_backlog_shrinks(fixture: &BinlogFixture, start: &Position, end: &Position) {
    let behind = async |position| {
        let state = fixture.source.log_state(&fixture.job, position).await;
        state.expect("known").behind_bytes
    };
    // Other tests write to the same binlog, so retry until no write falls between the measurements.
    let (all, rest) = loop {
        let rest = behind(end).await;
        let all = behind(start).await;
        if behind(end).await == rest {
            break (all, rest);
        }
    };
    assert!(all > rest + 500, "{all} and {rest} bytes");
}

#[tokio::test(flavor = "multi_thread")]
async fn mariadb_streams_complete_transactions() {
    check_transactions(shared_port()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn mysql_streams_complete_transactions() {
    let Some(server) = Mysql9::shared() else {
        return;
    };
    check_transactions(server.port).await;
}

/// Prepares XA transactions, commits other transactions, reopens the stream, and then commits or
/// rolls back the XA transactions.
async fn check_xa_transactions(port: u16) {
    let (fixture, initial) = BinlogFixture::begin(port, "xa_follow", &TABLES).await;
    let database = &fixture.database;
    for (xid, row) in [
        ("one", "(1, 'xa')"),
        ("two", "(2, 'xa')"),
        ("three", "(3, 'xa')"),
    ] {
        let mut conn = connect_at(port, database).await;
        for statement in [
            format!("XA START '{xid}','b',7"),
            format!("INSERT INTO a VALUES {row}"),
            format!("XA END '{xid}','b',7"),
            format!("XA PREPARE '{xid}','b',7"),
        ] {
            conn.query_drop(statement).await.expect("prepared");
        }
        conn.disconnect().await.expect("closed");
    }
    fixture.run(&["INSERT INTO a VALUES (10, 'x')"]).await;
    let (found, middle) = fixture.read_from(&initial.position).await;
    assert_eq!(found, transactions_of(&[&["a+10,x"]]));
    assert!(middle.text.contains(" from "), "{middle}");
    let finish = |sql: &'static str| async move {
        // The server may still be closing the session that prepared the transaction.
        let deadline = std::time::Instant::now() + DEADLINE;
        let mut conn = connect_at(port, "").await;
        while let Err(error) = conn.query_drop(sql).await {
            assert!(std::time::Instant::now() < deadline, "{sql}: {error}");
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    finish("XA COMMIT 'two','b',7").await;
    fixture
        .run(&["FLUSH BINARY LOGS", "INSERT INTO a VALUES (11, 'y')"])
        .await;
    let (found, later) = fixture.read_from(&middle).await;
    assert_eq!(found, transactions_of(&[&["a+2,xa"], &["a+11,y"]]));
    assert!(later.text.contains(" from "), "{later}");
    finish("XA ROLLBACK 'one','b',7").await;
    finish("XA COMMIT 'three','b',7").await;
    for (start, expected) in [
        (&later, transactions_of(&[&["a+3,xa"]])),
        (
            &middle,
            transactions_of(&[&["a+2,xa"], &["a+11,y"], &["a+3,xa"]]),
        ),
        (
            &initial.position,
            transactions_of(&[&["a+10,x"], &["a+2,xa"], &["a+11,y"], &["a+3,xa"]]),
        ),
    ] {
        let (found, end) = fixture.read_from(start).await;
        assert_eq!(found, expected, "from {start}");
        assert!(!end.text.contains(" from "), "{end}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn mariadb_streams_xa_transactions_at_commit() {
    // Use a private server, because write blocks in other tests would time out waiting for a
    // prepared transaction.
    let server = private_server("").await;
    check_xa_transactions(server.port).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn mysql_streams_xa_transactions_at_commit() {
    let Some(server) = Mysql9::shared() else {
        return;
    };
    check_xa_transactions(server.port).await;
}

async fn check_schema_drift(port: u16) {
    let (fixture, start) = BinlogFixture::begin(port, "drift_follow", &TABLES).await;
    fixture
        .run(&[
            "INSERT INTO a VALUES (1, 'x')",
            "ALTER TABLE a ADD COLUMN w INT",
            "INSERT INTO a VALUES (2, 'y', 3)",
        ])
        .await;
    let statement = fixture.first_drift(&start.position).await.expect("a drift");
    assert_eq!(statement, "ALTER TABLE a ADD COLUMN w INT");
    // Resume after the statement with the new table definitions.
    let mut stream = fixture.open(&start.position).await.expect("opened");
    let beyond = loop {
        match timeout(DEADLINE, stream.next()).await.expect("in time") {
            Ok(ChangeEvent::Drift(drift)) => break drift.position,
            Ok(_) => {}
            Err(error) => panic!("{error}"),
        }
    };
    drop(stream);
    let now = vec![
        plan(&fixture.source, "a").await,
        plan(&fixture.source, "b").await,
    ];
    let fixture = BinlogFixture {
        tables: now,
        ..fixture
    };
    assert_eq!(
        fixture.read_from(&beyond).await.0,
        transactions_of(&[&["a+2,y,3"]])
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn schema_change_stops_the_mariadb_stream() {
    check_schema_drift(shared_port()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn schema_change_stops_the_mysql_stream() {
    let Some(server) = Mysql9::shared() else {
        return;
    };
    check_schema_drift(server.port).await;
}

async fn check_large_rows(port: u16) {
    let (fixture, start) = BinlogFixture::begin(port, "large_follow", &TABLES).await;
    fixture
        .run(&[
            "INSERT INTO b VALUES (1, REPEAT('x', 20 << 20))",
            "INSERT INTO a VALUES (1, 'after')",
            "BEGIN",
            "INSERT INTO b VALUES (2, REPEAT('y', 40 << 20))",
            "INSERT INTO b VALUES (3, REPEAT('z', 40 << 20))",
            "INSERT INTO b VALUES (4, 'small')",
            "COMMIT",
        ])
        .await;
    let (found, _) = fixture.read_from(&start.position).await;
    let expected = transactions_of(&[
        &["b+1,20971520 bytes"],
        &["a+1,after"],
        &["b+2,41943040 bytes", "b+3,41943040 bytes", "b+4,small"],
    ]);
    assert_eq!(found, expected);
}

#[tokio::test(flavor = "multi_thread")]
async fn mariadb_streams_rows_larger_than_a_packet() {
    check_large_rows(shared_port()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn mysql_streams_rows_larger_than_a_packet() {
    let Some(server) = Mysql9::shared() else {
        return;
    };
    check_large_rows(server.port).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn mysql_streams_compressed_transactions() {
    let Some(server) = Mysql9::shared() else {
        return;
    };
    let (fixture, start) = BinlogFixture::begin(server.port, "zip_follow", &TABLES).await;
    fixture
        .run(&[
            "SET SESSION binlog_transaction_compression = ON",
            "INSERT INTO a VALUES (1, 'one')",
            "BEGIN",
            "INSERT INTO b VALUES (1, REPEAT('x', 2000000))",
            "UPDATE a SET v = 'uno'",
            "COMMIT",
            "SET SESSION binlog_transaction_compression = OFF",
            "DELETE FROM a",
        ])
        .await;
    let expected = transactions_of(&[
        &["a+1,one"],
        &["b+1,2000000 bytes", "a:1,one>1,uno"],
        &["a-1,uno"],
    ]);
    assert_eq!(fixture.read_from(&start.position).await.0, expected);
}
