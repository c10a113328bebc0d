//! The PostgreSQL servers shared by all tests in this binary, one per two-phase commit mode, and
//! helpers for plans, loads and digests.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicU32, Ordering};

use common::base::id::{JobUid, PartitionNo};
use common::plan::partitioner::TableSplit;
use common::plan::{LoadSummary, TablePlan};
use common::protocol::lease::{Epoch, TxnId};
use common::row::batch::{DigestColumn, RowBatch};
use common::row::digest::{Digest, RowHasher};
use common::schema::{CanonicalType, CellForm, Column, TableSchema};
use common::spec::job::Endpoint;
use connector_base::shared::connection::secrets::Secrets;
use connector_base::{BulkLoader, Error, ReadRequest, RowSource, TargetWriter};
use connector_postgres::Postgres;
use test_support::servers::postgres::PgServer;

/// Returns the shared server that supports prepared transactions.
pub fn server() -> &'static PgServer {
    static SERVER: OnceLock<PgServer> = OnceLock::new();
    SERVER.get_or_init(|| PgServer::start_shared(&[]))
}

/// Returns the shared server on which prepared transactions are disabled.
pub fn server_without_prepare() -> &'static PgServer {
    static SERVER: OnceLock<PgServer> = OnceLock::new();
    SERVER.get_or_init(|| PgServer::start_shared(&["max_prepared_transactions=0"]))
}

/// Creates an empty database and returns its connector.
pub fn database(server: &PgServer, name: &str) -> Postgres {
    server.create(name);
    connector(&server.url(name))
}

pub fn connector(url: &str) -> Postgres {
    Postgres::new(&endpoint(url), &Secrets::default()).expect("a valid URL")
}

pub fn endpoint(url: &str) -> Endpoint {
    Endpoint {
        url: url.to_owned(),
        password: None,
    }
}

/// Creates the metadata tables and fence row that a create task would create.
pub fn create_metadata(server: &PgServer, database: &str, job: &JobUid) {
    server.sql(
        database,
        &format!(
            "CREATE SCHEMA IF NOT EXISTS sterna;
             CREATE TABLE IF NOT EXISTS sterna.fence (job text NOT NULL, unit text NOT NULL,
               epoch bigint NOT NULL, n bigint NOT NULL, session bigint NOT NULL,
               session_start bigint NOT NULL, PRIMARY KEY (job, unit));
             CREATE TABLE IF NOT EXISTS sterna.ledger (job text NOT NULL, part bigint NOT NULL,
               epoch bigint NOT NULL, row_count bigint NOT NULL, byte_count bigint NOT NULL,
               digest text NOT NULL, PRIMARY KEY (job, part));
             INSERT INTO sterna.fence VALUES ('{job}', 't0', 1, 0, 0, 0);"
        ),
    );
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

pub fn column(name: &str, native: &str, canonical: CanonicalType) -> Column {
    Column {
        always_has_fraction: false,
        is_implicit: false,
        name: name.to_owned(),
        native_type: native.to_owned(),
        canonical,
        nullable: true,
        default: None,
        auto_increment: false,
        charset: None,
        collation: None,
        updates_itself: false,
        stored_as: None,
        generated: None,
        comment: String::new(),
    }
}

pub fn text() -> CanonicalType {
    CanonicalType::Text { max_chars: None }
}

pub fn table(name: &str, columns: Vec<Column>) -> TableSchema {
    TableSchema {
        name: name.to_owned(),
        schema: None,
        member: None,
        columns,
        primary_key: Vec::new(),
        indexes: Vec::new(),
        foreign_keys: Vec::new(),
        auto_increment: None,
        native_options: String::new(),
        native_ddl: None,
        native_key: None,
        non_transactional: false,
        admits_violations: false,
        sequence_ddl: Vec::new(),
        checks: Vec::new(),
        comment: String::new(),
        rows_estimate: 0,
        bytes_estimate: 0,
    }
}

/// Returns a plan that copies one table unchanged.
pub fn plan(schema: &TableSchema, form: CellForm) -> TablePlan {
    TablePlan {
        binary: false,
        source: schema.clone(),
        shaped: None,
        target: schema.clone(),
        form,
        split: TableSplit::Whole,
        columns: Vec::new(),
        rule: None,
    }
}

/// Computes the digest of the rows that `request` reads.
pub async fn digest(connector: &Postgres, request: ReadRequest) -> Digest {
    let columns = digest_columns(&request);
    let mut reader = connector.read(request).await.expect("opened");
    let (mut hasher, mut digest) = (RowHasher::default(), Digest::default());
    while let Some(batch) = reader.next().await.expect("read") {
        batch.digest_into(&columns, &mut hasher, &mut digest);
    }
    digest
}

pub fn digest_columns(request: &ReadRequest) -> Vec<DigestColumn> {
    let columns = request.canonical.copied_columns();
    let digested = |column: &Column| {
        if request.binary {
            DigestColumn::as_it_is(&column.canonical)
        } else {
            DigestColumn::new(&column.canonical, request.form)
        }
    };
    columns.map(digested).collect()
}

/// Reads the planned table from the source and loads it into `writer`. The caller must prepare the
/// transaction.
pub async fn load(
    source: &Postgres,
    plan: &TablePlan,
    writer: &mut dyn TargetWriter,
) -> LoadSummary {
    let mut request = ReadRequest::whole_source(plan);
    request.binary = plan.binary;
    let columns = digest_columns(&request);
    let mut reader = source.read(request).await.expect("opened");
    let (mut hasher, mut loaded) = (RowHasher::default(), LoadSummary::default());
    while let Some(batch) = reader.next().await.expect("read") {
        batch.digest_into(&columns, &mut hasher, &mut loaded.digest);
        loaded.bytes += batch.bytes() as u64;
        writer.load(batch).await.expect("loaded");
    }
    loaded
}

/// Loads a batch that the server must reject and returns the error, which may be deferred until the
/// COPY ends. `before` holds the totals of earlier batches.
pub async fn load_error(
    writer: &mut dyn TargetWriter,
    batch: RowBatch,
    before: LoadSummary,
) -> Error {
    let mut loaded = before;
    loaded.digest.rows += batch.rows() as u64;
    match writer.load(batch).await {
        Err(error) => error,
        Ok(()) => writer.prepare(loaded).await.expect_err("refused"),
    }
}

/// Copies the plan's table as one partition.
pub async fn copy(
    source: &Postgres,
    target: &Postgres,
    plan: &TablePlan,
    txn: TxnId,
) -> LoadSummary {
    let mut writer = target.writer(txn, plan.clone()).await.expect("opened");
    writer.begin(None).await.expect("begun");
    let loaded = load(source, plan, writer.as_mut()).await;
    writer.prepare(loaded).await.expect("prepared");
    writer.commit().await.expect("committed");
    loaded
}
