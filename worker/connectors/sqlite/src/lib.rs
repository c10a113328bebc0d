//! The SQLite connector, for sources and targets.
//!
//! A database has a single writer, so partitions are written one at a time, each in a transaction
//! that stays open until the commit decision. Open transactions do not survive a process crash, so
//! recovery relies only on the ledger.

#![warn(unreachable_pub)]

mod apply;
mod catalog;
mod cdc;
mod connection;
mod cutover;
mod ddl;
pub mod demo_database;
mod error;
mod load;
mod preflight;
mod read;

use std::os::unix::fs::{MetadataExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};

use async_trait::async_trait;
use common::base::error_code::Code;
use common::base::fault_injection::Fault;
use common::base::id::{JobUid, TableNo};
use common::cdc::lineage::{Lineage, SourceOrigin};
use common::cdc::{CdcAvailability, Checkpoint, LogOrder, LogState, Position, StartPosition};
use common::cutover::block_scope::BlockScope;
use common::plan::preflight_result::Check;
use common::plan::{Plan, TablePlan};
use common::protocol::job_records::JobRecords;
use common::protocol::lease::TxnId;
use common::protocol::snapshot_task::OutdatedPartitions;
use common::protocol::task::TaskKind;
use common::schema::counters::CounterFloor;
use common::schema::inventory::Item;
use common::schema::inventory::reconcile::CatalogEntry;
use common::schema::{
    EndpointFacts, Engine, InspectedTable, KeySample, SchemaObject, TableRef, TableSchema,
    WriteCounters,
};
use common::spec::job::{Endpoint, JobSpec};
use connector_base::api::native_value_conversion::{ArchiveSupport, DynamicTyping};
use connector_base::api::object_editor::ObjectEditor;
use connector_base::api::row_evaluator::RowEvaluator;
use connector_base::api::snapshot::{Snapshot, SnapshotRequest};
use connector_base::shared::connection::scratch_database::ScratchSession;
use connector_base::shared::fault_injection;
use connector_base::shared::read::null_count::ServerCounts;
use connector_base::{
    ApplierRequest, CaptureSetupRequest, CdcSource, ChangeStream, CheckRequest, Connector,
    ConnectorDescriptor, DatabaseIdentity, DdlRequest, Error, IdentityMarker, Inspection,
    ReadRequest, ResolveRequest, Result, Role, SourceReader, SourceTransaction, StreamRequest,
    TargetApplier, TargetConnector, TargetTableState, TargetWriter, WaitCondition, WriteBlocker,
};

use self::apply::change_applier;
use self::catalog::{adapt_source_tables, inspection, rowid, schema_objects, value_format};
use self::connection::lock_holders;
use self::connection::session::{OpenMode, SqliteSession, args, cell, quote};
use self::ddl::schema_tasks;
use self::load::{discard_partitions, job_cleanup, metadata_tables, partition_writer};
use self::preflight::index_key_size;
use self::read::reader::{self, row_count};
use self::read::{backup_row_conversion, key_sampling, snapshot, source_write_detection};

/// The connector for one SQLite database file.
#[derive(Clone, Debug)]
pub struct SqliteConnector {
    path: PathBuf,
    block_scope: BlockScope,
}

impl SqliteConnector {
    /// Creates a connector for `sqlite:PATH` or `sqlite://PATH`. The path is used verbatim, without
    /// URL decoding.
    pub fn new(endpoint: &Endpoint) -> Result<SqliteConnector> {
        let rest = endpoint.url.strip_prefix("sqlite:").unwrap_or_default();
        let path = rest.strip_prefix("//").unwrap_or(rest);
        if path.is_empty() || path.contains(":memory:") || path.contains('\0') {
            let what = format!(
                "{}: a SQLite URL must specify a database file, for example sqlite:shop.db",
                endpoint.url
            );
            return Err(Error::permanent(Code::Usage, what));
        }
        // Use an absolute path so that SQLite never interprets it as a `file:` URI.
        match std::path::absolute(path) {
            Ok(path) => Ok(SqliteConnector {
                block_scope: BlockScope::default(),
                path,
            }),
            Err(error) => Err(Error::permanent(
                Code::Usage,
                format!("cannot resolve path {path}: {error}"),
            )),
        }
    }

    /// Creates the database file unless it exists. The file is as readable as a `source` that is a
    /// file too, and otherwise private. SQLite gives its journals the same mode.
    fn create_file(&self, source: &Endpoint) -> std::io::Result<()> {
        let source = SqliteConnector::new(source).ok();
        let file = std::fs::File::options()
            .write(true)
            .create_new(true)
            .mode(0o600)
            .open(&self.path)?;
        let Some(source) = source.and_then(|source| source.path.metadata().ok()) else {
            return Ok(());
        };
        // The permissions of the source's group say nothing about another group.
        if source.mode() & 0o004 != 0 || source.gid() == file.metadata()?.gid() {
            let mode = 0o600 | (source.mode() & 0o044);
            file.set_permissions(std::fs::Permissions::from_mode(mode))?;
        }
        Ok(())
    }

    fn path_error(&self, code: Code, why: &str) -> Error {
        Error::permanent(code, format!("{} {why}", self.path.display()))
    }

    /// Returns whether the database file exists. Fails if the path is a directory.
    async fn exists(&self) -> Result<bool> {
        match tokio::fs::metadata(&self.path).await {
            Ok(found) if found.is_dir() => {
                Err(self.path_error(Code::NoSuchDatabase, "is a directory, not a database file"))
            }
            Ok(_) => Ok(true),
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(false),
            Err(error) => {
                Err(self.path_error(Code::Unreachable, &format!("cannot be accessed: {error}")))
            }
        }
    }

    async fn open(&self, role: Role, access: OpenMode) -> Result<SqliteSession> {
        SqliteSession::open(&self.path, role, access, 64).await
    }

    /// Opens a session that reads the rows of one table.
    async fn open_reader(&self, role: Role) -> Result<SqliteSession> {
        if role == Role::Source && !self.exists().await? {
            return Err(self.path_error(Code::NoSuchDatabase, "does not exist"));
        }
        SqliteSession::open_pooled(&self.path, role, OpenMode::Read, 64).await
    }

    async fn open_source(&self) -> Result<SqliteSession> {
        if !self.exists().await? {
            return Err(self.path_error(Code::NoSuchDatabase, "does not exist"));
        }
        self.open(Role::Source, OpenMode::Read).await
    }

    async fn read_source(&self, spec: &JobSpec) -> Result<(Inspection, Vec<Item>)> {
        let mut session = self.open_source().await?;
        let marker = source_write_detection::change_marker(&self.path).await?;
        let facts = read_endpoint_facts(&mut session).await?;
        // A listed table may be dropped before it is sampled. Without a WAL, a snapshot would block writers.
        if session.is_wal_mode().await? {
            session.begin_snapshot().await?;
        }
        let mut tables = inspection::read_tables(&mut session).await?;
        let bytes = file_bytes(&mut session).await?;
        // Skip excluded tables, which may be unreadable because of an application-defined
        // collation.
        let chosen = spec.choose(facts.engine, &tables);
        for table in tables.iter_mut().filter(|it| chosen.contains(&it.name)) {
            let (rows, bytes) = key_sampling::estimate_size(&mut session, table, bytes).await?;
            table.rows_estimate = rows;
            table.bytes_estimate = bytes;
        }
        let mut notes = adapt_source_tables::adapt_tables(&mut session, &mut tables, spec).await?;
        let names: Vec<&str> = tables.iter().map(|table| table.name.as_str()).collect();
        let (chosen, _) = spec.select(&names);
        let (objects, object_notes) = schema_objects::read_objects(&mut session, &chosen).await?;
        notes.extend(object_notes.texts);
        if session.is_utf16().await? {
            notes.push(
                "the source text encoding is UTF-16; a new target database uses UTF-8".to_owned(),
            );
        }
        session.close().await;
        let inspection = Inspection {
            facts,
            tables,
            mark: Some(marker),
            objects,
            notes,
        };
        Ok((inspection, object_notes.items))
    }

    async fn inspect_target(&self) -> Result<Inspection> {
        if !self.exists().await? {
            self.check_directory().await?;
            let mut session =
                SqliteSession::open(Path::new(":memory:"), Role::Target, OpenMode::Create, 2)
                    .await?;
            let facts = read_endpoint_facts(&mut session).await?;
            session.close().await;
            return Ok(Inspection {
                facts,
                tables: Vec::new(),
                mark: None,
                objects: Vec::new(),
                notes: Vec::new(),
            });
        }
        self.require_writable(&self.path).await?;
        let mut session = self.open(Role::Target, OpenMode::Write).await?;
        let facts = read_endpoint_facts(&mut session).await?;
        // Test write access by acquiring and releasing the write lock. A lock held by another
        // process is not an error.
        match session.begin_write(0).await {
            Ok(()) => session.rollback().await?,
            Err(error) if error.class == common::base::error_code::ErrorClass::Transient => {}
            Err(error) => return Err(error),
        }
        let tables = inspection::read_tables(&mut session).await?;
        session.close().await;
        Ok(Inspection {
            facts,
            tables,
            mark: None,
            objects: Vec::new(),
            notes: Vec::new(),
        })
    }

    /// Fails if `path` has no write permission. SQLite would silently open such a file read-only.
    /// The check also applies to root, to respect the owner's intent.
    async fn require_writable(&self, path: &Path) -> Result<()> {
        match tokio::fs::metadata(path).await {
            Ok(found) if found.permissions().readonly() => {
                let what = format!("{} is read-only", path.display());
                Err(Error::permanent(Code::TargetReadOnly, what))
            }
            Ok(_) => Ok(()),
            Err(error) => {
                let what = format!("cannot access {}: {error}", path.display());
                Err(Error::permanent(Code::NoSuchDatabase, what))
            }
        }
    }

    /// Checks that files can be created in the database's directory.
    async fn check_directory(&self) -> Result<()> {
        let directory = self.path.parent().unwrap_or(Path::new("/"));
        self.require_writable(directory).await?;
        let mut probe = self.path.clone().into_os_string();
        probe.push(".sterna-check");
        let created = tokio::fs::File::create_new(&probe).await;
        match created {
            Ok(_) => {
                // A failure only leaves an empty file with a recognizable name.
                let _ = tokio::fs::remove_file(&probe).await;
                Ok(())
            }
            Err(error) if error.kind() == std::io::ErrorKind::AlreadyExists => Ok(()),
            Err(error) => {
                let what = format!(
                    "cannot create a file in directory {}: {error}",
                    directory.display()
                );
                Err(Error::permanent(Code::TargetReadOnly, what))
            }
        }
    }
}

async fn read_endpoint_facts(session: &mut SqliteSession) -> Result<EndpointFacts> {
    let row = session
        .query_row("SELECT sqlite_version()", args([]))
        .await?;
    let version = row.map(|row| cell(&row, 0)).transpose()?;
    Ok(EndpointFacts {
        archive: None,
        folds_names: true,
        engine: Engine::Sqlite,
        version: version.unwrap_or_default(),
        durable_prepare: false,
        writers_max: 1,
        has_unknown_encoding: false,
        schema: None,
    })
}

async fn file_bytes(session: &mut SqliteSession) -> Result<u64> {
    let pages = session.query_i64("PRAGMA page_count", args([])).await?;
    let size = session.query_i64("PRAGMA page_size", args([])).await?;
    Ok(pages.unwrap_or(0).unsigned_abs() * size.unwrap_or(0).unsigned_abs())
}

pub const KIND: ConnectorDescriptor = ConnectorDescriptor {
    open: |endpoint, _| Ok(Box::new(SqliteConnector::new(endpoint)?)),
    to_staging: change_applier::use_staging_tables,
    archive_support: ArchiveSupport {
        value_format: value_format::column_value_format,
        dynamic_typing: Some(DynamicTyping {
            infer_types: backup_row_conversion::infer_backup_types,
            cell_decoder: read::row_decoder::cell_decoder,
            batch_converter: backup_row_conversion::canonical_converter,
        }),
        parse_position: cdc::parse_log_order,
        point_in_time_caveat: |_| None,
    },
};

#[async_trait]
impl Connector for SqliteConnector {
    fn is_unique_conflict(&self, rejection: &Error) -> bool {
        error::is_duplicate_key(rejection)
    }

    async fn inspect(&self, role: Role, spec: &JobSpec) -> Result<Inspection> {
        match role {
            Role::Source => Ok(self.read_source(spec).await?.0),
            Role::Target => self.inspect_target().await,
        }
    }

    async fn enumerate(&self, _: &JobSpec) -> Result<Vec<CatalogEntry>> {
        let mut session = self.open_source().await?;
        let entries = catalog::inventory::enumerate(&mut session).await;
        session.close().await;
        entries
    }

    async fn inspect_source(&self, spec: &JobSpec) -> Result<(Inspection, Vec<Item>)> {
        self.read_source(spec).await
    }

    async fn sample(&self, table: TableSchema, buckets: u32) -> Result<InspectedTable> {
        let rowid = rowid::rowid_name(&table);
        key_sampling::sample_table(self.open_reader(Role::Source).await?, table, rowid, buckets)
            .await
    }

    async fn sample_living(&self, table: TableSchema, buckets: u32) -> Result<InspectedTable> {
        if table.change_key().is_empty() {
            let key = read::hash_classes::sample(&table, buckets);
            return Ok(InspectedTable { schema: table, key });
        }
        let rowid = rowid::stable_rowid_name(&table);
        key_sampling::sample_table(self.open_reader(Role::Source).await?, table, rowid, buckets)
            .await
    }

    async fn sample_target(&self, table: TableSchema, parts: u32) -> Result<KeySample> {
        let (session, rowid) = (
            self.open_reader(Role::Target).await?,
            rowid::rowid_name(&table),
        );
        Ok(key_sampling::sample_table(session, table, rowid, parts)
            .await?
            .key)
    }

    async fn mark(&self) -> Result<Option<WriteCounters>> {
        source_write_detection::change_marker(&self.path)
            .await
            .map(Some)
    }

    async fn row_evaluator(&self) -> Result<Box<dyn RowEvaluator>> {
        Ok(Box::new(preflight::row_evaluator::SqliteEvaluator))
    }

    async fn count(&self, table: &TableRef, limit: u64) -> Result<u64> {
        let mut session = self.open_reader(Role::Target).await?;
        let name = quote(&table.name);
        let sql = format!("SELECT count(*) FROM (SELECT 1 FROM {name} LIMIT {limit})");
        let rows = session.query_i64(&sql, args([])).await?;
        session.close().await;
        Ok(rows.map_or(0, i64::unsigned_abs))
    }

    async fn count_with_nulls(
        &self,
        requests: &[ReadRequest],
    ) -> Result<Vec<Option<ServerCounts>>> {
        let mut session = self.open_reader(Role::Source).await?;
        let mut counts = Vec::with_capacity(requests.len());
        for request in requests {
            counts.push(Some(
                row_count::count_in_ranges(&mut session, request).await?,
            ));
        }
        session.close().await;
        Ok(counts)
    }

    async fn count_rows(&self, request: ReadRequest) -> Result<Option<u64>> {
        let mut session = self.open_reader(Role::Source).await?;
        let count = row_count::count_in_ranges(&mut session, &request)
            .await?
            .rows;
        session.close().await;
        Ok(Some(count))
    }

    async fn count_coverage(
        &self,
        request: ReadRequest,
    ) -> Result<Option<connector_base::Coverage>> {
        let session = self.open_reader(Role::Source).await?;
        row_count::count_coverage(session, &request).await.map(Some)
    }

    async fn read_view(
        &self,
        mut request: ReadRequest,
        _: std::time::Duration,
    ) -> Result<Box<dyn SourceReader>> {
        // A view has no rowid by which an error could name a row.
        request.table.native_options = "WITHOUT ROWID".to_owned();
        self.read(request).await
    }

    async fn read(&self, request: ReadRequest) -> Result<Box<dyn SourceReader>> {
        let mut session = self.open_reader(Role::Source).await?;
        let wide = session.is_utf16().await?;
        Ok(Box::new(
            reader::SqliteReader::start(session, request, wide).await?,
        ))
    }

    async fn snapshot(&self, request: &SnapshotRequest) -> Result<Box<dyn Snapshot>> {
        Ok(Box::new(
            snapshot::open_snapshot(&self.path, request).await?,
        ))
    }

    async fn refresh(&self, objects: &mut Vec<SchemaObject>, _: &JobSpec) -> Result<()> {
        cdc::refresh_pragmas(&self.path, objects).await
    }

    async fn advance_counters(&self, floors: &[CounterFloor<'_>]) -> Result<()> {
        let mut session = self.open(Role::Target, OpenMode::Write).await?;
        let advanced = schema_tasks::advance_to_floors(&mut session, floors).await;
        session.close().await;
        advanced
    }

    async fn next_value(&self, table: &TableSchema) -> Result<Option<u64>> {
        cdc::read_next_value(&self.path, table).await
    }

    async fn check(&self, request: CheckRequest) -> Vec<Check> {
        preflight::run_checks(self, &request).await
    }

    async fn check_rows(&self, tables: Vec<TableSchema>, to: Engine) -> Vec<Check> {
        index_key_size::check_key_lengths(self, &tables, to).await
    }

    async fn signs(&self) -> Result<DatabaseIdentity> {
        Ok(DatabaseIdentity {
            own: vec![IdentityMarker::of_file(&self.path)],
            upstream: Vec::new(),
            folds_names: true,
            held: None,
        })
    }

    async fn sees(&self, marker: &IdentityMarker) -> Result<bool> {
        Ok(IdentityMarker::of_file(&self.path).is_file_of(marker))
    }

    async fn waits_for(&self, _: WaitCondition) -> Result<Option<String>> {
        Ok(lock_holders::describe_blockers(&self.path).await)
    }

    fn writable(&self) -> Result<&dyn TargetConnector> {
        Ok(self)
    }

    fn followable(&self) -> Result<&dyn CdcSource> {
        Ok(self)
    }

    fn set_block_scope(&mut self, scope: BlockScope) {
        self.block_scope = scope;
    }

    async fn scratch_session(&self) -> Result<Box<dyn ScratchSession>> {
        connection::scratch_database::open_client(&self.path).await
    }

    fn guardable(&self) -> Result<&dyn WriteBlocker> {
        Ok(self)
    }
}

#[async_trait]
impl TargetConnector for SqliteConnector {
    async fn occupied(&self, tables: &[TableRef]) -> Result<Vec<TargetTableState>> {
        if !self.exists().await? {
            return Ok(vec![TargetTableState::Absent; tables.len()]);
        }
        let mut session = self.open(Role::Target, OpenMode::Read).await?;
        let mut found = Vec::with_capacity(tables.len());
        for table in tables {
            found.push(table_occupancy(&mut session, &table.name).await?);
        }
        session.close().await;
        Ok(found)
    }

    async fn keep_target_only(&self, work: DdlRequest, live: &[TablePlan]) -> Result<()> {
        ddl::target_only::ensure_replaceable(&self.definitions().await?, &work.tables, live)
    }

    async fn definitions(&self) -> Result<Vec<TableSchema>> {
        let mut session = self.open(Role::Target, OpenMode::Read).await?;
        let tables = inspection::read_tables(&mut session).await?;
        session.close().await;
        Ok(tables)
    }

    fn ddl(&self, plan: &Plan) -> Vec<String> {
        schema_tasks::plan_statements(plan)
    }

    async fn object_editor(&self, work: DdlRequest) -> Result<Box<dyn ObjectEditor>> {
        let session = self.open(Role::Target, OpenMode::Write).await?;
        Ok(Box::new(ddl::object_editor::SqliteObjectEditor {
            session,
            work,
        }))
    }

    async fn define(&self, work: DdlRequest) -> Result<()> {
        if matches!(work.kind, TaskKind::Create) {
            fault_injection::point(Fault::CreateBeforeBooks).await?;
        }
        // Check the lease first, because opening the database creates the file.
        work.current.still_ours().await?;
        // Opening the database reports any error that matters.
        let _ = self.create_file(&work.spec.source);
        let mut session = self.open(Role::Target, OpenMode::Create).await?;
        let defined = schema_tasks::run_ddl_task(&mut session, &work).await;
        session.close().await;
        defined
    }

    async fn writer(&self, txn: TxnId, table: TablePlan) -> Result<Box<dyn TargetWriter>> {
        let writer = partition_writer::SqlitePartitionWriter::new(self.path.clone(), txn, &table);
        Ok(Box::new(writer))
    }

    async fn discard_partitions(
        &self,
        work: &DdlRequest,
        outdated: &OutdatedPartitions,
        rows: &ReadRequest,
    ) -> Result<()> {
        discard_partitions::delete_partitions(
            self.open(Role::Target, OpenMode::Write).await?,
            &work.job,
            outdated,
            rows,
        )
        .await
    }

    async fn resolve(&self, work: ResolveRequest) -> Result<(u32, u32)> {
        if !self.exists().await? {
            return Ok((0, 0));
        }
        job_cleanup::resolve_job(&self.path, &work).await
    }

    async fn discard(&self, prefix: &str) -> Result<()> {
        if !self.exists().await? {
            return Ok(());
        }
        let mut session = self.open(Role::Target, OpenMode::Write).await?;
        let discarded = change_applier::drop_staging_tables(&mut session, prefix).await;
        session.close().await;
        discarded
    }

    async fn applier(&self, work: ApplierRequest) -> Result<Box<dyn TargetApplier>> {
        change_applier::open_applier(&self.path, work).await
    }

    async fn job_records(&self, job: &JobUid) -> Result<JobRecords> {
        if !self.exists().await? {
            return Ok(JobRecords::default());
        }
        let mut session = self.open(Role::Target, OpenMode::Read).await?;
        let records = metadata_tables::read_job_records(&mut session, job).await;
        session.close().await;
        records
    }

    async fn fenced_jobs(&self) -> Result<Vec<JobUid>> {
        if !self.exists().await? {
            return Ok(Vec::new());
        }
        let mut session = self.open(Role::Target, OpenMode::Read).await?;
        let jobs = metadata_tables::fenced_jobs(&mut session).await;
        session.close().await;
        jobs
    }

    async fn follow_mark(&self, job: &JobUid) -> Result<Option<Checkpoint>> {
        if !self.exists().await? {
            return Ok(None);
        }
        let mut session = self.open(Role::Target, OpenMode::Read).await?;
        let checkpoint = metadata_tables::read_checkpoint(&mut session, job).await;
        session.close().await;
        checkpoint
    }

    async fn lane_of_all_jobs(&self, lane: u32) -> Result<Vec<String>> {
        if !self.exists().await? {
            return Ok(Vec::new());
        }
        let mut session = self.open(Role::Target, OpenMode::Read).await?;
        let texts = metadata_tables::read_lane_of_all_jobs(&mut session, lane).await;
        session.close().await;
        texts
    }

    async fn prepared(&self) -> Result<Vec<TxnId>> {
        // SQLite has no prepared transactions. An open transaction is visible only to its own
        // process.
        Ok(Vec::new())
    }
}

#[async_trait]
impl CdcSource for SqliteConnector {
    async fn log_facts(&self, tables: &[TableSchema], _: &JobSpec) -> Result<CdcAvailability> {
        cdc::check_cdc_support(&self.path, tables).await
    }

    async fn secure(&self, work: CaptureSetupRequest) -> Result<StartPosition> {
        cdc::establish_start_position(&self.path, work).await
    }

    async fn watch(
        &self,
        job: &JobUid,
        tables: &[Option<TablePlan>],
        copied: &[TableNo],
    ) -> Result<()> {
        cdc::update_captured_tables(&self.path, job, tables, copied).await
    }

    async fn release(&self, job: &JobUid) -> Result<()> {
        cdc::remove_capture(&self.path, job).await
    }

    async fn log_end(&self) -> Result<Position> {
        cdc::log_end(&self.path).await
    }

    async fn log_state(&self, job: &JobUid, position: &Position) -> Result<LogState> {
        cdc::log_state(&self.path, job, position).await
    }

    async fn capturing_jobs(&self) -> Result<Vec<JobUid>> {
        if !self.exists().await? {
            return Ok(Vec::new());
        }
        cdc::capturing_jobs(&self.path).await
    }

    async fn lineage(&self, origin: &SourceOrigin) -> Result<Lineage> {
        cdc::lineage(&self.path, origin).await
    }

    async fn log_position(&self, text: &str) -> Result<StartPosition> {
        cdc::log_position(&self.path, text).await
    }

    async fn changes(&self, request: StreamRequest) -> Result<Box<dyn ChangeStream>> {
        cdc::open_change_stream(&self.path, request).await
    }

    fn snapshot_end(&self, snapshot: &str) -> Option<LogOrder> {
        Some(LogOrder(0, snapshot.parse().ok()?))
    }

    fn is_in(&self, origin: &SourceTransaction, snapshot: &str) -> Result<bool> {
        cdc::is_in_snapshot(origin, snapshot)
    }
}

async fn table_occupancy(session: &mut SqliteSession, table: &str) -> Result<TargetTableState> {
    let sql = "SELECT count(*) FROM sqlite_master WHERE type IN ('table', 'view') \
               AND name = ? COLLATE NOCASE";
    if session.query_i64(sql, args([table])).await? != Some(1) {
        return Ok(TargetTableState::Absent);
    }
    let sql = format!("SELECT 1 FROM {} LIMIT 1", quote(table));
    Ok(match session.query_row(&sql, args([])).await? {
        Some(_) => TargetTableState::HoldsRows,
        None => TargetTableState::Empty,
    })
}
