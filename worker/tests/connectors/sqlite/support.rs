//! Helpers for the SQLite tests: temporary files, a complete copy through the connector, and dumps
//! that do not use Sterna's code.

use std::path::{Path, PathBuf};

use common::base::id::{JobUid, PartitionNo, TableNo, TaskNo};
use common::plan::partitioner::TableSplit;
use common::plan::{LoadSummary, TablePlan};
use common::protocol::lease::{Epoch, TxnId};
use common::protocol::task::TaskKind;
use common::row::batch::DigestColumn;
use common::row::digest::{Digest, RowHasher};
use common::schema::{CellForm, TableSchema};
use common::spec::job::{Endpoint, JobSpec, TargetMode};
use connector_base::{
    BulkLoader, CatalogReader, DdlRequest, Inspection, ReadRequest, RecoveryOutcome, Result, Role,
    RowSource, TargetDdl, TargetWriter,
};
use connector_sqlite::SqliteConnector;
use sqlx::sqlite::{SqliteConnectOptions, SqliteConnection};
use sqlx::{AssertSqlSafe, ConnectOptions, Row};

pub const UID: &str = "0123456789abcdef0123456789abcdef";

pub fn uid() -> JobUid {
    JobUid::parse(UID).expect("32 hex digits")
}

pub fn endpoint(path: &Path) -> Endpoint {
    Endpoint {
        url: format!("sqlite:{}", path.display()),
        password: None,
    }
}

pub fn connector(path: &Path) -> SqliteConnector {
    SqliteConnector::new(&endpoint(path)).expect("a path")
}

pub fn txn(partition: u32, epoch: u32) -> TxnId {
    TxnId {
        job: uid(),
        partition: PartitionNo(partition),
        epoch: Epoch(epoch),
    }
}

/// Opens a connection without using the code under test.
pub async fn connect(path: &Path) -> SqliteConnection {
    SqliteConnectOptions::new()
        .filename(path)
        .create_if_missing(true)
        .foreign_keys(false)
        .disable_statement_logging()
        // Wait for other connections that write to the file.
        .busy_timeout(std::time::Duration::from_secs(60))
        .connect()
        .await
        .expect("opens")
}

/// Runs a script of statements.
pub async fn run_script(path: &Path, sql: &str) {
    let mut conn = connect(path).await;
    sqlx::raw_sql(AssertSqlSafe(sql.to_owned()))
        .execute(&mut conn)
        .await
        .expect("the script is valid");
    sqlx::Connection::close(conn).await.expect("closes");
}

/// Runs a query and returns the first value of each row as text.
pub async fn query_column(path: &Path, sql: &str) -> Vec<String> {
    let mut conn = connect(path).await;
    let rows = sqlx::query(AssertSqlSafe(sql.to_owned()))
        .fetch_all(&mut conn)
        .await
        .expect("the query is valid");
    sqlx::Connection::close(conn).await.expect("closes");
    rows.iter()
        .map(|row| row.try_get_unchecked::<Vec<u8>, _>(0).expect("a cell"))
        .map(|bytes| String::from_utf8_lossy(&bytes).into_owned())
        .collect()
}

/// Returns the sorted rows of a table. Each value is shown with its storage class and its exact
/// content.
pub async fn dump(path: &Path, table: &TableSchema) -> Vec<String> {
    let quote = |name: &str| format!("\"{}\"", name.replace('"', "\"\""));
    let cells: Vec<String> = table
        .columns
        .iter()
        .map(|column| {
            let name = format!("t.{}", quote(&column.name));
            format!("typeof({name}) || ':' || ifnull(CASE typeof({name}) WHEN 'real' THEN printf('%!.20g', {name}) ELSE hex({name}) END, '')")
        })
        .collect();
    let sql = format!(
        "SELECT {} FROM {} AS t ORDER BY 1",
        cells.join(" || ',' || "),
        quote(&table.name)
    );
    query_column(path, &sql).await
}

/// Returns the sorted schema statements, excluding Sterna's own objects.
pub async fn schema(path: &Path) -> Vec<String> {
    query_column(
        path,
        "SELECT type || ' ' || name || ': ' || ifnull(sql, '') FROM sqlite_master \
         WHERE name NOT LIKE 'sterna_%' AND tbl_name NOT LIKE 'sterna_%' \
         ORDER BY 1",
    )
    .await
}

/// Returns a plan that copies one table as a single partition, with values in `form`.
pub fn plan(source: &TableSchema, target: &TableSchema, form: CellForm) -> TablePlan {
    TablePlan {
        binary: false,
        source: source.clone(),
        shaped: None,
        target: target.clone(),
        form,
        split: TableSplit::Whole,
        columns: Vec::new(),
        rule: None,
    }
}

/// Returns the specification of a job from an SQLite file to the `target` URL.
pub fn spec(from: &Path, target: &str) -> JobSpec {
    let url = target.to_owned();
    JobSpec::new(
        "test",
        endpoint(from),
        Endpoint {
            url,
            password: None,
        },
    )
}

pub fn full_scan(table: &TableSchema, form: CellForm) -> ReadRequest {
    ReadRequest {
        binary: false,
        table: table.clone(),
        canonical: table.clone(),
        form,
        key: Default::default(),
        ranges: Vec::new(),
        losses: Vec::new(),
        pinned: false,
        portion: Default::default(),
        room: Default::default(),
        counted: false,
        condition: None,
    }
}

/// Computes the digest of the rows that `request` reads.
pub async fn digest(connector: &SqliteConnector, request: ReadRequest) -> Result<Digest> {
    let columns: Vec<DigestColumn> = request
        .canonical
        .copied_columns()
        .map(|column| DigestColumn::new(&column.canonical, request.form))
        .collect();
    let mut hasher = RowHasher::default();
    let mut digest = Digest::default();
    let mut reader = connector.read(request).await?;
    while let Some(batch) = reader.next().await? {
        assert!(!batch.is_empty());
        batch.digest_into(&columns, &mut hasher, &mut digest);
    }
    Ok(digest)
}

/// Loads everything `request` reads into the open transaction of `writer`.
pub async fn load(
    source: &SqliteConnector,
    request: ReadRequest,
    writer: &mut dyn TargetWriter,
) -> Result<LoadSummary> {
    let columns: Vec<DigestColumn> = request
        .canonical
        .copied_columns()
        .map(|column| DigestColumn::new(&column.canonical, request.form))
        .collect();
    let mut hasher = RowHasher::default();
    let mut loaded = LoadSummary::default();
    let mut reader = source.read(request).await?;
    while let Some(batch) = reader.next().await? {
        batch.digest_into(&columns, &mut hasher, &mut loaded.digest);
        loaded.bytes += batch.bytes() as u64;
        writer.load(batch).await?;
    }
    Ok(loaded)
}

pub fn ddl_work(kind: TaskKind, task: u32, plans: &[TablePlan]) -> DdlRequest {
    let spec = JobSpec {
        target_mode: TargetMode::RequireEmpty,
        ..JobSpec::new("test", endpoint(Path::new("/s")), endpoint(Path::new("/t")))
    };
    DdlRequest {
        job: uid(),
        task: TaskNo(task),
        epoch: Epoch(1),
        kind,
        spec,
        tables: plans.to_vec(),
        objects: Vec::new(),
        current: connector_base::LeaseCheck::always(),
    }
}

/// Runs a complete copy: creates the tables, loads each as one partition, and creates the indexes
/// and other objects. Returns the source inspection.
pub async fn copy(from: &Path, to: &Path) -> Result<Inspection> {
    let (source, target) = (connector(from), connector(to));
    let spec = spec(from, &format!("sqlite:{}", to.display()));
    let inspection = source.inspect(Role::Source, &spec).await?;
    target.inspect(Role::Target, &spec).await?;
    let form = CellForm::Native;
    let plans: Vec<TablePlan> = inspection.tables.iter().map(|t| plan(t, t, form)).collect();
    target.define(ddl_work(TaskKind::Create, 0, &plans)).await?;
    for (no, table) in (0u32..).zip(&plans) {
        let mut writer = target.writer(txn(no, 1), table.clone()).await?;
        assert_eq!(writer.begin(None).await?, RecoveryOutcome::Absent);
        let request = full_scan(&table.source, form);
        let loaded = load(&source, request.clone(), &mut *writer).await?;
        writer.prepare(loaded).await?;
        writer.commit().await?;
        let back = digest(&target, request).await?;
        assert_eq!(back, loaded.digest, "{}", table.source.name);
    }
    for no in 0..plans.len() as u32 {
        let kind = TaskKind::Index { table: TableNo(no) };
        target.define(ddl_work(kind, no + 1, &plans)).await?;
    }
    let objects = DdlRequest {
        objects: inspection.objects.clone(),
        current: connector_base::LeaseCheck::always(),
        ..ddl_work(TaskKind::Objects, plans.len() as u32 + 1, &plans)
    };
    target.define(objects.clone()).await?;
    // Repeat the task, as a second worker would.
    let again = DdlRequest {
        task: TaskNo(10_000),
        ..objects
    };
    target.define(again).await?;
    Ok(inspection)
}

/// Returns the specification of a job between two placeholder SQLite paths.
pub fn dummy_spec() -> JobSpec {
    spec(Path::new("/s"), "sqlite:/t")
}

/// Inspects a source file for a job to the `target` URL.
pub async fn inspect_for(from: &Path, target: &str) -> Inspection {
    let inspected = connector(from)
        .inspect(Role::Source, &spec(from, target))
        .await;
    inspected.expect("a source")
}

/// Creates a temporary directory and returns it with a source path and a target path inside it.
pub fn temp_paths() -> (tempfile::TempDir, PathBuf, PathBuf) {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let (from, to) = (directory.path().join("s.db"), directory.path().join("t.db"));
    (directory, from, to)
}
