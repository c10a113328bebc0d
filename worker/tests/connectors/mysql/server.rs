//! The MariaDB server shared by all tests in this binary, and helpers for queries, plans and
//! digests.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicU32, Ordering};

use common::digest::{Digest, RowHasher};
use common::epoch::{Epoch, TxnId};
use common::id::{JobUid, PartitionNo, TaskNo};
use common::job::{Endpoint, JobSpec, TargetMode};
use common::partition::Split;
use common::plan::{Loaded, TablePlan};
use common::schema::{CellForm, KeyRange, TableSchema};
use common::task::TaskKind;
use common::value::DigestColumn;
use mysql_async::prelude::Queryable;
use worker::connector::mysql::Mysql;
use worker::connector::{
    Connector, DefineWork, Inspection, ReadRequest, Role, TargetWriter, Writable,
};
use worker::secret::Secrets;

use crate::harness::server::Server;

/// Returns the port of the shared MariaDB server, which starts on first use.
pub fn port() -> u16 {
    static SERVER: OnceLock<Server> = OnceLock::new();
    let start = || {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
            .expect("a runtime");
        runtime.block_on(Server::start(&[]))
    };
    // Start in a separate thread, because the current thread may already be inside a runtime.
    let started = || std::thread::spawn(start).join().expect("MariaDB starts");
    SERVER.get_or_init(started).port
}

/// Starts a MariaDB server with the given options for a single test, which may kill and restart it.
pub async fn private(options: &str) -> Server {
    let options: Vec<&str> = options.split_whitespace().collect();
    Server::start(&options).await
}

/// Connects to `database` on the shared server. An empty name selects no database.
pub async fn connect(database: &str) -> mysql_async::Conn {
    connect_at(port(), database).await
}

/// Connects to `database` on the server at `port`.
pub async fn connect_at(port: u16, database: &str) -> mysql_async::Conn {
    let options = mysql_async::OptsBuilder::default()
        .ip_or_hostname("127.0.0.1")
        .tcp_port(port)
        .user(Some("root"))
        .prefer_socket(false)
        .db_name((!database.is_empty()).then_some(database));
    mysql_async::Conn::new(options)
        .await
        .expect("the test's server answers")
}

/// Runs statements in `database` on the shared server.
pub async fn run(database: &str, statements: &[&str]) {
    run_at(port(), database, statements).await;
}

/// Runs statements in `database` on the server at `port`.
pub async fn run_at(port: u16, database: &str, statements: &[&str]) {
    let mut conn = connect_at(port, database).await;
    conn.query_drop("SET NAMES utf8mb4").await.expect("set");
    conn.query_drop("SET time_zone='+00:00', sql_mode='STRICT_ALL_TABLES,NO_AUTO_VALUE_ON_ZERO'")
        .await
        .expect("set");
    for statement in statements {
        conn.query_drop(*statement)
            .await
            .unwrap_or_else(|error| panic!("{statement}: {error}"));
    }
    conn.disconnect().await.expect("closed");
}

/// Runs a query on the shared server and returns its first value.
pub async fn ask(database: &str, sql: &str) -> String {
    ask_at(port(), database, sql).await
}

/// Runs a query on the server at `port` and returns its first value.
pub async fn ask_at(port: u16, database: &str, sql: &str) -> String {
    let mut conn = connect_at(port, database).await;
    let cell: Option<Option<String>> = conn
        .query_first(sql)
        .await
        .unwrap_or_else(|error| panic!("{sql}: {error}"));
    conn.disconnect().await.expect("closed");
    cell.flatten().unwrap_or_default()
}

/// Creates the empty databases `NAME_s` and `NAME_t` on the shared server and returns their
/// connectors.
pub async fn pair(name: &str) -> (Mysql, Mysql) {
    pair_at(port(), name).await
}

/// Creates the empty databases `NAME_s` and `NAME_t` on the server at `port` and returns their
/// connectors.
pub async fn pair_at(port: u16, name: &str) -> (Mysql, Mysql) {
    let (source, target) = (format!("{name}_s"), format!("{name}_t"));
    run_at(
        port,
        "",
        &[
            &format!("DROP DATABASE IF EXISTS {source}"),
            &format!("DROP DATABASE IF EXISTS {target}"),
            &format!("CREATE DATABASE {source} CHARACTER SET utf8mb4"),
            &format!("CREATE DATABASE {target} CHARACTER SET utf8mb4"),
        ],
    )
    .await;
    let open = |database: &str| {
        let endpoint = endpoint_at(port, database);
        Mysql::new(&endpoint, &Secrets::default()).expect("a valid URL")
    };
    (open(&source), open(&target))
}

pub fn endpoint(database: &str) -> Endpoint {
    endpoint_at(port(), database)
}

/// Returns the endpoint of `database`, whose name must already be percent-encoded.
pub fn endpoint_at(port: u16, database: &str) -> Endpoint {
    Endpoint {
        url: format!("mysql://root@127.0.0.1:{port}/{database}"),
        password: None,
    }
}

pub fn connector(database: &str) -> Mysql {
    Mysql::new(&endpoint(database), &Secrets::default()).expect("a valid URL")
}

/// Returns a unique job ID.
pub fn job() -> JobUid {
    static NEXT: AtomicU32 = AtomicU32::new(1);
    let number = NEXT.fetch_add(1, Ordering::Relaxed);
    JobUid::parse(&format!("{:016x}{number:016x}", std::process::id())).expect("32 hex digits")
}

pub fn txn(job: &JobUid, partition: u32, epoch: u32) -> TxnId {
    TxnId {
        job: job.clone(),
        partition: PartitionNo(partition),
        epoch: Epoch(epoch),
    }
}

/// Inspects the source and returns a plan that copies one table unchanged.
pub async fn plan(source: &Mysql, table: &str) -> TablePlan {
    let inspection = source.inspect(Role::Source, &spec()).await;
    plan_of(&inspection.expect("inspected"), table)
}

/// Returns a plan that copies one table of an existing inspection unchanged.
pub fn plan_of(inspection: &Inspection, table: &str) -> TablePlan {
    let mut tables = inspection.tables.iter();
    let schema = tables
        .find(|found| found.name == table)
        .expect("the table should exist");
    as_it_is(schema)
}

/// Returns a plan that copies a table unchanged.
pub fn as_it_is(schema: &TableSchema) -> TablePlan {
    TablePlan {
        binary: false,
        source: schema.clone(),
        shaped: None,
        target: schema.clone(),
        form: CellForm::Native,
        split: Split::Whole,
        columns: Vec::new(),
        rule: None,
    }
}

pub fn spec() -> JobSpec {
    JobSpec::new("test", endpoint("x"), endpoint("y"))
}

/// Builds the request for a DDL task.
pub fn work(
    job: &JobUid,
    task: u32,
    epoch: u32,
    kind: TaskKind,
    tables: &[TablePlan],
) -> DefineWork {
    DefineWork {
        job: job.clone(),
        task: TaskNo(task),
        epoch: Epoch(epoch),
        kind,
        spec: spec(),
        tables: tables.to_vec(),
        objects: Vec::new(),
        current: worker::connector::Current::always(),
    }
}

/// Sets the target mode of a DDL request.
pub fn work_in(mode: TargetMode, mut work: DefineWork) -> DefineWork {
    work.spec.target_mode = mode;
    work
}

pub fn whole(table: &TableSchema, canonical: &TableSchema, form: CellForm) -> ReadRequest {
    ReadRequest {
        table: table.clone(),
        canonical: canonical.clone(),
        form,
        key: Vec::new(),
        ranges: Vec::new(),
        losses: Vec::new(),
        pinned: false,
        binary: false,
        portion: Default::default(),
        room: Default::default(),
        counted: false,
    }
}

/// Runs a DDL task on the target and retries transient errors such as deadlocks, as a worker does.
pub async fn define(target: &Mysql, work: DefineWork) {
    let defined = crate::conformance::job::define(target, work).await;
    defined.expect("defined");
}

/// Computes the digest of the rows that `request` reads.
pub async fn digest(connector: &Mysql, request: ReadRequest) -> Digest {
    let columns: Vec<DigestColumn> = request
        .canonical
        .copied_columns()
        .map(|column| DigestColumn::new(&column.canonical, request.form))
        .collect();
    let mut reader = connector.read(request).await.expect("opened");
    let (mut hasher, mut digest) = (RowHasher::default(), Digest::default());
    while let Some(batch) = reader.next().await.expect("read") {
        batch.digest_into(&columns, &mut hasher, &mut digest);
    }
    digest
}

/// Computes the digest of the given key ranges of a table.
pub async fn digest_of(
    connector: &Mysql,
    table: &TableSchema,
    key: &[String],
    ranges: Vec<KeyRange>,
) -> Digest {
    let mut request = whole(table, table, CellForm::Native);
    request.key = key.to_vec();
    request.ranges = ranges;
    digest(connector, request).await
}

/// Reads the planned table from the source and loads it into `writer`. The caller must prepare the
/// transaction.
pub async fn load(source: &Mysql, plan: &TablePlan, writer: &mut dyn TargetWriter) -> Loaded {
    let columns: Vec<DigestColumn> = plan
        .source
        .copied_columns()
        .map(|column| DigestColumn::new(&column.canonical, CellForm::Native))
        .collect();
    let request = whole(&plan.source, &plan.source, CellForm::Native);
    let mut reader = source.read(request).await.expect("opened");
    let (mut hasher, mut loaded) = (RowHasher::default(), Loaded::default());
    while let Some(batch) = reader.next().await.expect("read") {
        batch.digest_into(&columns, &mut hasher, &mut loaded.digest);
        loaded.bytes += batch.bytes() as u64;
        writer.load(batch).await.expect("loaded");
    }
    loaded
}

/// Returns the prepared transactions of one job.
pub async fn prepared(target: &Mysql, job: &JobUid) -> Vec<TxnId> {
    let mut listed = target.prepared().await.expect("listed");
    listed.retain(|txn| txn.job == *job);
    listed
}
