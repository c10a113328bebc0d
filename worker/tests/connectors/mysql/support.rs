//! The MariaDB server shared by all tests in this binary, and helpers for queries, plans and
//! digests.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicU32, Ordering};

use common::base::id::{JobUid, PartitionNo, TaskNo};
use common::plan::partitioner::TableSplit;
use common::plan::{LoadSummary, TablePlan};
use common::protocol::lease::{Epoch, TxnId};
use common::protocol::task::TaskKind;
use common::row::batch::DigestColumn;
use common::row::digest::{Digest, RowHasher};
use common::schema::RangeKey;
use common::schema::{CellForm, KeyRange, TableSchema};
use common::spec::job::{Endpoint, JobSpec, TargetMode};
use connector_base::shared::connection::secrets::Secrets;
use connector_base::{
    BulkLoader, CatalogReader, DdlRequest, Inspection, ReadRequest, Role, RowSource, TargetWriter,
};
use connector_mysql::MysqlConnector;
use mysql_async::prelude::Queryable;
use test_support::servers::mariadb::MariadbServer;

/// Returns the port of the shared MariaDB server, which starts on first use.
pub fn shared_port() -> u16 {
    static SERVER: OnceLock<MariadbServer> = OnceLock::new();
    let start = || {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
            .expect("a runtime");
        runtime.block_on(MariadbServer::start(&[]))
    };
    // Start in a separate thread, because the current thread may already be inside a runtime.
    let started = || std::thread::spawn(start).join().expect("MariaDB starts");
    SERVER.get_or_init(started).port
}

/// Starts a MariaDB server with the given options for a single test, which may kill and restart it.
pub async fn private_server(options: &str) -> MariadbServer {
    let options: Vec<&str> = options.split_whitespace().collect();
    MariadbServer::start(&options).await
}

/// Connects to `database` on the shared server. An empty name selects no database.
pub async fn connect(database: &str) -> mysql_async::Conn {
    connect_at(shared_port(), database).await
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
    run_at(shared_port(), database, statements).await;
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
pub async fn query(database: &str, sql: &str) -> String {
    query_at(shared_port(), database, sql).await
}

/// Runs a query on the server at `port` and returns its first value.
pub async fn query_at(port: u16, database: &str, sql: &str) -> String {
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
pub async fn create_pair(name: &str) -> (MysqlConnector, MysqlConnector) {
    create_pair_at(shared_port(), name).await
}

/// Creates the empty databases `NAME_s` and `NAME_t` on the server at `port` and returns their
/// connectors.
pub async fn create_pair_at(port: u16, name: &str) -> (MysqlConnector, MysqlConnector) {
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
        MysqlConnector::new(&endpoint, &Secrets::default()).expect("a valid URL")
    };
    (open(&source), open(&target))
}

pub fn endpoint(database: &str) -> Endpoint {
    endpoint_at(shared_port(), database)
}

/// Returns the endpoint of `database`, whose name must already be percent-encoded.
pub fn endpoint_at(port: u16, database: &str) -> Endpoint {
    Endpoint {
        url: format!("mysql://root@127.0.0.1:{port}/{database}"),
        password: None,
    }
}

pub fn connector(database: &str) -> MysqlConnector {
    MysqlConnector::new(&endpoint(database), &Secrets::default()).expect("a valid URL")
}

/// Returns a unique job ID.
pub fn new_job_id() -> JobUid {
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
pub async fn plan(source: &MysqlConnector, table: &str) -> TablePlan {
    let inspection = source.inspect(Role::Source, &spec()).await;
    plan_of(&inspection.expect("inspected"), table)
}

/// Returns a plan that copies one table of an existing inspection unchanged.
pub fn plan_of(inspection: &Inspection, table: &str) -> TablePlan {
    let mut tables = inspection.tables.iter();
    let schema = tables
        .find(|found| found.name == table)
        .expect("the table should exist");
    identity_plan(schema)
}

/// Returns a plan that copies a table unchanged.
pub fn identity_plan(schema: &TableSchema) -> TablePlan {
    TablePlan {
        binary: false,
        source: schema.clone(),
        shaped: None,
        target: schema.clone(),
        form: CellForm::Native,
        split: TableSplit::Whole,
        columns: Vec::new(),
        rule: None,
    }
}

pub fn spec() -> JobSpec {
    JobSpec::new("test", endpoint("x"), endpoint("y"))
}

/// Builds the request for a DDL task.
pub fn ddl_work(
    job: &JobUid,
    task: u32,
    epoch: u32,
    kind: TaskKind,
    tables: &[TablePlan],
) -> DdlRequest {
    DdlRequest {
        job: job.clone(),
        task: TaskNo(task),
        epoch: Epoch(epoch),
        kind,
        spec: spec(),
        tables: tables.to_vec(),
        objects: Vec::new(),
        current: connector_base::LeaseCheck::always(),
    }
}

/// Sets the target mode of a DDL request.
pub fn with_mode(mode: TargetMode, mut work: DdlRequest) -> DdlRequest {
    work.spec.target_mode = mode;
    work
}

pub fn full_scan(table: &TableSchema, canonical: &TableSchema, form: CellForm) -> ReadRequest {
    ReadRequest {
        table: table.clone(),
        canonical: canonical.clone(),
        form,
        key: Default::default(),
        ranges: Vec::new(),
        losses: Vec::new(),
        pinned: false,
        binary: false,
        portion: Default::default(),
        room: Default::default(),
        counted: false,
        condition: None,
    }
}

/// Runs a DDL task on the target and retries transient errors such as deadlocks, as a worker does.
pub async fn run_ddl(target: &MysqlConnector, work: DdlRequest) {
    let defined = crate::conformance::job_steps::run_ddl(target, work).await;
    defined.expect("defined");
}

/// Computes the digest of the rows that `request` reads.
pub async fn digest(connector: &MysqlConnector, request: ReadRequest) -> Digest {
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
pub async fn digest_ranges(
    connector: &MysqlConnector,
    table: &TableSchema,
    key: &RangeKey,
    ranges: Vec<KeyRange>,
) -> Digest {
    let mut request = full_scan(table, table, CellForm::Native);
    request.key = key.clone();
    request.ranges = ranges;
    digest(connector, request).await
}

/// Reads the planned table from the source and loads it into `writer`. The caller must prepare the
/// transaction.
pub async fn load(
    source: &MysqlConnector,
    plan: &TablePlan,
    writer: &mut dyn TargetWriter,
) -> LoadSummary {
    let columns: Vec<DigestColumn> = plan
        .source
        .copied_columns()
        .map(|column| DigestColumn::new(&column.canonical, CellForm::Native))
        .collect();
    let request = full_scan(&plan.source, &plan.source, CellForm::Native);
    let mut reader = source.read(request).await.expect("opened");
    let (mut hasher, mut loaded) = (RowHasher::default(), LoadSummary::default());
    while let Some(batch) = reader.next().await.expect("read") {
        batch.digest_into(&columns, &mut hasher, &mut loaded.digest);
        loaded.bytes += batch.bytes() as u64;
        writer.load(batch).await.expect("loaded");
    }
    loaded
}

/// Returns the prepared transactions of one job.
pub async fn prepared(target: &MysqlConnector, job: &JobUid) -> Vec<TxnId> {
    let mut listed = target.prepared().await.expect("listed");
    listed.retain(|txn| txn.job == *job);
    listed
}
