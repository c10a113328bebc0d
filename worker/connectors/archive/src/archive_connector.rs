//! Implements the connector traits for an archive. As a source, an archive presents the engine and
//! schema of the database that was backed up. As a target, it adopts the source's engine and
//! accepts any table.

mod target_api;

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use common::archive::{backup_name, backup_start_time, is_backup_name};
use common::base::error_code::Code;
use common::base::fault_injection::Fault;
use common::base::id::JobUid;
use common::cutover::block_scope::BlockScope;
use common::engine::archive::{self, RecoveryTarget};
use common::plan::naming;
use common::plan::preflight_result::{Check, CheckScope};
use common::schema::access_control::AccessRule;
use common::schema::counters::{CounterFloor, LaggingCounter};
use common::schema::inventory::reconcile::CatalogEntry;
use common::schema::inventory::{Item, Notes};
use common::schema::locale::DatabaseLocale;
use common::schema::restricted_objects::has_large_objects;
use common::schema::table_hierarchy::TableHierarchy;
use common::schema::{
    CellForm, EndpointFacts, Engine, InspectedTable, KeyBound, KeySample, PartitionRole,
    SchemaObject, TableRef, TableSchema, WriteCounters,
};
use common::spec::job::{Endpoint, JobSpec};
use connector_base::api::databases::DatabaseServer;
use connector_base::api::extension_data::{ExtensionData, ExtensionReader, ExtensionWriter};
use connector_base::api::large_objects::{LargeObject, LargeObjectChunk, LargeObjectCursor};
use connector_base::api::row_evaluator::RowEvaluator;
use connector_base::shared::connection::scratch_database::{ScratchServer, ScratchSession};
use connector_base::shared::connection::secrets::Secrets;
use connector_base::shared::fault_injection;
use connector_base::shared::preflight::check_result_builders::check_not_run;
use connector_base::{
    CatalogReader, CdcSource, CheckRequest, Connector, Counters, DatabaseIdentity, DdlRequest,
    Error, IdentityMarker, Inspection, InstancePin, LargeObjectSource, Monitor, Privileges,
    ReadRequest, Result, Role, RowQueries, RowSource, ServerObjects, SourceReader, TargetConnector,
    Unsupported, WriteBlocker,
};
use tokio::sync::OnceCell;

use crate::backup::backup_catalog::latest_selection::{self, SelectedBackup};
use crate::backup::backup_catalog::{self, current_time};
use crate::backup::extension_data::{ArchivedExtensionData, ExtensionDataArchiver};
use crate::backup::large_objects::{self, ArchivedLargeObjects};
use crate::backup::two_phase_commit_records::{
    BackupJobRecords, BackupStartRecord, JOB_RECORDS_PREFIX,
};
use crate::incremental::parent_validation;
use crate::parquet_file::decode::ParquetProjection;
use crate::restore::integrity_check::{IntegrityLevel, require_intact};
use crate::restore::open_backup::OpenBackup;
use crate::restore::read_request::{
    column_indexes, full_table_request, requested_partitions, requested_ranges,
};
use crate::restore::reader::{ArchiveReader, TableFileSet};
use crate::restore::schema_gaps::NEAREST_OPTION;
use crate::restore::{adapt_table_definitions, point_in_time};
use crate::source_format_lookup::engine_formats;
use crate::store::object_operations::StoreFolder;
use crate::store::schema_file::{ArchivedTable, BackupSchema};

/// The connector that reads and writes the backups in an archive.
pub struct ArchiveConnector {
    bucket: StoreFolder,
    engine: Engine,
    version: String,
    /// Name of the backup in the format of `BackupRef`, or empty if the plan has not
    /// selected one yet.
    backup: String,
    /// Target time or position of a point-in-time restore.
    recovery_target: Option<RecoveryTarget>,
    /// The backup selected on first use, cached so that all calls read the same backup.
    selected: OnceCell<SelectedBackup>,
    large_objects: OnceCell<ArchivedLargeObjects>,
}

impl ArchiveConnector {
    pub fn new(endpoint: &Endpoint, secrets: &Secrets) -> Result<ArchiveConnector> {
        let (url, until) = RecoveryTarget::take_from(archive::archive_location(&endpoint.url))
            .map_err(|why| {
                let what = format!("invalid archive URL: {why}");
                Error::permanent(Code::Usage, what)
            })?;
        let location = Endpoint {
            url,
            password: endpoint.password.clone(),
        };
        let planned = archive::parse_planned_url(&endpoint.url);
        Ok(ArchiveConnector {
            bucket: StoreFolder::open(&location, secrets)?,
            // Use a placeholder engine until the plan supplies the real one.
            engine: planned
                .as_ref()
                .map_or(Engine::ALL[0], |planned| planned.engine),
            backup: planned
                .as_ref()
                .map_or(String::new(), |planned| planned.backup.to_owned()),
            version: planned.map_or(String::new(), |planned| planned.version),
            recovery_target: until,
            selected: OnceCell::new(),
            large_objects: OnceCell::new(),
        })
    }

    async fn open_backup(&self) -> Result<OpenBackup> {
        self.open_backup_for(None).await
    }

    /// Opens the backup to read. The first call selects it, based on the tables that `spec`
    /// requests.
    async fn open_backup_for(&self, spec: Option<&JobSpec>) -> Result<OpenBackup> {
        if !self.backup.is_empty() {
            return OpenBackup::open(&self.bucket, &self.backup).await;
        }
        let choosing = self
            .selected
            .get_or_try_init(|| Box::pin(self.select_backup(spec)));
        OpenBackup::open(&self.bucket, &choosing.await?.name).await
    }

    async fn select_backup(&self, spec: Option<&JobSpec>) -> Result<SelectedBackup> {
        let selection = spec
            .map(|spec| spec.backup_scope().selection)
            .unwrap_or_default();
        let name = match (&self.recovery_target, spec) {
            (Some(until), _) => {
                point_in_time::find_backup_as_of(&self.bucket, until, &selection).await?
            }
            // A comparison under rules needs the backup that was made with those rules.
            (None, Some(spec)) if !spec.source.is_archive() && selection.rules.is_some() => {
                latest_selection::latest_in_series(&self.bucket, &spec.backup_scope()).await?
            }
            (None, _) => {
                let chosen = latest_selection::select_for_restore(&self.bucket, &selection).await?;
                // The URL may name a backup that is unfinished.
                backup_catalog::resolve_backup(&backup_catalog::backup_folder(
                    &self.bucket,
                    &chosen.name,
                ))
                .await?;
                return Ok(chosen);
            }
        };
        Ok(SelectedBackup {
            name,
            skipped: None,
        })
    }

    async fn check_files(&self, spec: &JobSpec, level: IntegrityLevel) -> Result<()> {
        let backup = self.open_backup_for(Some(spec)).await?;
        if has_large_objects(&backup.schema.objects) && spec.selects_large_objects() {
            Box::pin(self.check_large_objects(spec, level)).await?;
        }
        backup.check_files(spec, level).await
    }

    async fn open_large_objects(&self) -> Result<&ArchivedLargeObjects> {
        let opening = Box::pin(async {
            let backup = self.open_backup().await?;
            ArchivedLargeObjects::open(&self.bucket, &backup.name).await
        });
        self.large_objects.get_or_try_init(|| opening).await
    }

    async fn check_large_objects(&self, spec: &JobSpec, level: IntegrityLevel) -> Result<()> {
        let archived = self.open_large_objects().await?;
        if archived.is_undetermined && !spec.source.url.contains(NEAREST_OPTION) {
            let what = format!(
                "large objects changed between the backups before and after the recovery point, at times \
                 that the change log does not show: restore one of these backups, or add ?{NEAREST_OPTION} \
                 to the archive URL to restore the objects of both, or leave them out with -x 'large object *'"
            );
            return Err(Error::permanent(Code::NoSuchBackup, what));
        }
        for link in &archived.chain {
            let files = large_objects::files_of(link).cloned().collect();
            require_intact(&link.folder, files, level).await?;
        }
        Ok(())
    }

    /// Returns the folder of the backup that the job writes.
    fn backup_folder(&self) -> Result<StoreFolder> {
        if self.backup.is_empty() {
            let what = "the plan does not specify a backup to write to";
            Err(Error::permanent(Code::Internal, what))
        } else {
            Ok(self.bucket.within(&self.backup))
        }
    }

    async fn inspect_target(&self, spec: &JobSpec) -> Result<Inspection> {
        if self.bucket.name().is_some_and(is_backup_name) {
            let what = format!(
                "{} refers to a single backup, which cannot be overwritten; use the URL of \
                 the archive that contains it",
                self.bucket.url()
            );
            return Err(Error::permanent(Code::TargetRejected, what));
        }
        self.bucket.reach(Role::Target).await?;
        parent_validation::check_archive(&self.bucket, &spec.source.url).await?;
        let facts = EndpointFacts {
            engine: self.engine,
            version: self.version.clone(),
            durable_prepare: true,
            writers_max: crate::WRITERS_MAX,
            has_unknown_encoding: false,
            folds_names: false,
            archive: Some(self.backup.clone()),
            schema: None,
        };
        Ok(Inspection {
            facts,
            tables: Vec::new(),
            mark: None,
            objects: Vec::new(),
            notes: Vec::new(),
        })
    }

    async fn read_source(&self, spec: &JobSpec) -> Result<(Inspection, Vec<Item>)> {
        let backup = self.open_backup_for(Some(spec)).await?;
        let schema = &backup.schema;
        let facts = schema.facts(&backup.name);
        let mut tables: Vec<TableSchema> = schema
            .tables
            .iter()
            .map(|table| table.schema.clone())
            .collect();
        let mut notes = Notes::default();
        notes.extend(backup.describe_chain());
        notes.extend(backup.describe_deferred_tables());
        if let Some(manifest) = &backup.manifest {
            notes.extend(manifest.notes.clone());
        }
        notes.extend(backup.gaps.check(
            schema,
            spec,
            &archive::describe_backup_ref(&backup.name),
        )?);

        if let Some(SelectedBackup {
            name,
            skipped: Some(skipped),
        }) = self.selected.get()
        {
            notes.push(format!(
                "using backup {name}, because the newer backup {skipped} is partial"
            ));
        }
        if backup
            .manifest
            .as_ref()
            .is_some_and(|manifest| manifest.source.is_partial())
        {
            notes.push(
                "this backup is partial: it was created with table filters or transformation \
                 rules"
                    .to_owned(),
            );
        }
        if matches!(self.recovery_target, Some(RecoveryTarget::Time(_))) {
            let caveat = (engine_formats(schema.engine).point_in_time_caveat)(&schema.version);
            notes.extend(caveat.map(str::to_owned));
        }
        let cross_engine = adapt_table_definitions::is_cross_engine(schema.engine, spec);
        if !cross_engine && spec.source.is_archive() {
            naming::check_schema_renames(&spec.reading(&facts), schema.engine)
                .map_err(Error::refused)?;
        }
        // When a job verifies its own backup, the tables already reflect the job's rules.
        if cross_engine || spec.source.is_archive() {
            notes.merge(
                adapt_table_definitions::adapt_tables(self, &mut tables, schema.engine, spec)
                    .await?,
            );
        }
        let objects = schema.objects_for(spec, &mut notes);
        backup.list_items(spec, &objects, &mut notes);
        let inspection = Inspection {
            facts,
            tables,
            mark: Some(WriteCounters(backup.name)),
            objects,
            notes: notes.texts,
        };
        Ok((inspection, notes.items))
    }

    /// Returns the files to read for `request`, grouped by table.
    async fn files_for_request(
        &self,
        backup: &OpenBackup,
        request: &ReadRequest,
    ) -> Result<Vec<TableFileSet>> {
        let schema = &backup.schema;
        let table = schema.table(&request.table)?;
        let partitioned =
            request.form == CellForm::Canonical && table.schema.member == Some(PartitionRole::Root);
        let mut tables: Vec<&ArchivedTable> = vec![table];
        if partitioned {
            let all = || schema.tables.iter().map(|table| &table.schema);
            let root = all().position(|other| other.place() == table.schema.place());
            let hierarchy = TableHierarchy::new(schema.engine, all());
            let leaves = root.into_iter().flat_map(|root| hierarchy.partitions(root));
            tables.extend(leaves.map(|at| &schema.tables[at]));
        }
        let mut files = Vec::new();
        for table in tables {
            let layout = backup.data_layout(table)?;
            files.push(TableFileSet {
                folder: backup.data_folder(&table.schema.full_name()),
                projection: Arc::new(ParquetProjection {
                    form: request.form,
                    columns: column_indexes(&layout.restored, &request.canonical)?,
                }),
                layout: Arc::new(layout),
                objects: backup
                    .data_files(table, requested_partitions(request))
                    .await?,
                changes: backup.changes_since_full(table)?,
            });
        }
        let runs = match request.key.columns.as_slice() {
            [key] if key == archive::OBJECT_INDEX_KEY => requested_ranges(request),
            _ => return Ok(files),
        };
        let mut no = 0;
        let mut is_requested = || {
            no += 1;
            runs.iter().any(|run| run.contains(&(no - 1)))
        };
        for table in &mut files {
            table.objects.retain(|_| is_requested());
            if let Some(later) = &mut table.changes {
                later.slices.retain(|_| is_requested());
            }
        }
        Ok(files)
    }

    async fn start_backup(&self, work: &DdlRequest) -> Result<()> {
        let records = BackupJobRecords(self.backup_folder()?);
        if records.start_record().await?.is_some() {
            return Ok(());
        }
        fault_injection::point(Fault::CreateBeforeBooks).await?;
        let schema = BackupSchema::from_work(self.engine, self.version.clone(), work);
        let base = work.spec.since();
        if let Some(base) = base {
            parent_validation::check_tables(&self.bucket, (&work.spec, base), &schema).await?;
        }
        let text = schema.to_json()?;
        // Include the epoch: an interrupted attempt may have left a schema file with different
        // ciphertext.
        let path = format!("{JOB_RECORDS_PREFIX}/schema-{}.json", work.epoch.0);
        work.current.still_ours().await?;
        let schema = records.0.write(&path, text.into()).await?;
        fault_injection::point(Fault::CreateMidway).await?;
        work.current.still_ours().await?;
        let earlier = Box::pin(backup_catalog::read_other_backups(
            &self.bucket,
            &Default::default(),
        ))
        .await?;
        let superseded_by = base.and_then(|base| base.superseded_by.clone());
        let full = superseded_by.as_ref().and_then(|name| earlier.get(name));
        let latest = full.or_else(|| earlier.values().max_by_key(|backup| backup.rank));
        let record = BackupStartRecord {
            schema,
            began: current_time(),
            parent: base.map(|base| base.backup.clone()),
            copy: base.and_then(|base| base.copy.clone()),
            superseded_by,
            follows: latest.map(|backup| backup.rank),
            earlier: earlier.into_keys().collect(),
            database: archive::url_database_name(&work.spec.source.url),
            scope: Some(work.spec.backup_scope()),
        };
        records.record_start(&record).await?;
        fault_injection::point(Fault::CreateAfterBooks).await
    }
}

/// Returns the name for a backup that starts now. Names have one-second resolution, so an
/// incremental backup waits up to one second to sort after its parent.
pub async fn new_backup_name(job: &JobUid, spec: &JobSpec) -> String {
    let before = spec
        .since()
        .and_then(|since| backup_start_time(&since.backup));
    let left = before.map_or(0, |at| (at.0 + 1_000).saturating_sub(current_time().0.0));
    // A longer wait could only result from clock skew between machines.
    tokio::time::sleep(Duration::from_millis(left.min(1_000))).await;
    backup_name(current_time().0, job)
}

#[async_trait]
impl Connector for ArchiveConnector {
    fn queries(&self) -> &dyn RowQueries {
        &Unsupported
    }

    fn monitor(&self) -> &dyn Monitor {
        &Unsupported
    }

    fn privileges(&self) -> &dyn Privileges {
        &Unsupported
    }

    fn server_objects(&self) -> &dyn ServerObjects {
        &Unsupported
    }

    fn large_object_source(&self) -> &dyn LargeObjectSource {
        self
    }

    async fn row_evaluator(&self) -> Result<Box<dyn RowEvaluator>> {
        Err(Error::permanent(
            Code::NotBuilt,
            "this target has no constraints",
        ))
    }

    fn pin_instance(&mut self, _: InstancePin) {}

    async fn verify_checksums(&self, spec: &JobSpec) -> Result<()> {
        self.check_files(spec, IntegrityLevel::Checksums).await
    }

    fn writable(&self) -> Result<&dyn TargetConnector> {
        Ok(self)
    }

    fn database_server(&self) -> Result<&dyn DatabaseServer> {
        Err(Error::permanent(
            Code::NotBuilt,
            "this engine has no server",
        ))
    }

    fn extension_data(&self) -> Result<&dyn ExtensionData> {
        Ok(self)
    }

    fn change_log(&self) -> Result<&dyn CdcSource> {
        let what = "this engine has no change log, so it does not support CDC";
        Err(Error::permanent(Code::NotBuilt, what))
    }

    fn set_block_scope(&mut self, _: BlockScope) {}

    async fn scratch_server(&self) -> Result<Box<dyn ScratchServer>> {
        let what = "this engine cannot create scratch databases";
        Err(Error::permanent(Code::NotBuilt, what))
    }

    async fn scratch_session(&self) -> Result<Box<dyn ScratchSession>> {
        let what = "this engine does not support live drills";
        Err(Error::permanent(Code::NotBuilt, what))
    }

    fn write_blocker(&self) -> Result<&dyn WriteBlocker> {
        let what = "this engine does not support blocking writes for a cutover";
        Err(Error::permanent(Code::NotBuilt, what))
    }
}

#[async_trait]
impl CatalogReader for ArchiveConnector {
    async fn inspect(&self, role: Role, spec: &JobSpec) -> Result<Inspection> {
        match role {
            Role::Source => Ok(self.read_source(spec).await?.0),
            Role::Target => self.inspect_target(spec).await,
        }
    }

    async fn inspect_source(&self, spec: &JobSpec) -> Result<(Inspection, Vec<Item>)> {
        self.read_source(spec).await
    }

    async fn source_tables(&self, spec: &JobSpec) -> Result<Vec<TableSchema>> {
        Ok(self.inspect(Role::Source, spec).await?.tables)
    }

    async fn enumerate(&self, _: &JobSpec) -> Result<Vec<CatalogEntry>> {
        Ok(Vec::new())
    }

    async fn locale(&self, spec: &JobSpec) -> Result<Option<DatabaseLocale>> {
        Ok(self.open_backup_for(Some(spec)).await?.locale)
    }

    async fn refresh_objects(&self, _: &mut Vec<SchemaObject>, _: &JobSpec) -> Result<()> {
        Ok(())
    }

    async fn access_rules(&self, spec: &JobSpec) -> Result<Vec<AccessRule>> {
        let backup = self.open_backup_for(Some(spec)).await?;
        backup.schema.accounts.clone().ok_or_else(|| {
            let what = format!(
                "{} has no owners and privileges, because an older Sterna version created it or its \
                 account could not read them: omit --grants",
                archive::describe_backup_ref(&backup.name)
            );
            Error::permanent(Code::Usage, what)
        })
    }

    async fn check(&self, request: CheckRequest) -> Vec<Check> {
        let (end, tried) = match request.role {
            Role::Source => (
                CheckScope::Source,
                self.check_files(&request.spec, IntegrityLevel::Sizes).await,
            ),
            Role::Target => {
                let probe = format!(
                    ".sterna-check-{}",
                    connector_base::api::database_identity::random_lock_id()
                );
                (CheckScope::Target, self.bucket.prove_create(&probe).await)
            }
        };
        let name = "archive";
        vec![match tried {
            Ok(()) => Check::passed(name, end, self.bucket.url()),
            // A named backup can be restored without the permission to list its files.
            Err(error) if end == CheckScope::Source && error.failure.code == Code::Privileges => {
                Check::warning(name, end, Code::Privileges, error.failure.what)
                    .means("missing backup files cannot be detected before the restore starts")
            }
            Err(error) if error.failure.code == Code::ArchiveDamaged => {
                check_not_run(name, end, error).means("the backup cannot be restored in full")
            }
            Err(error) => check_not_run(name, end, error),
        }]
    }

    async fn identity(&self) -> Result<DatabaseIdentity> {
        Ok(DatabaseIdentity {
            own: Vec::new(),
            upstream: Vec::new(),
            folds_names: false,
            held: None,
        })
    }

    async fn matches_marker(&self, _: &IdentityMarker) -> Result<bool> {
        Ok(false)
    }

    async fn write_counters(&self) -> Result<Option<WriteCounters>> {
        Ok(Some(WriteCounters(self.open_backup().await?.name)))
    }
}

#[async_trait]
impl RowSource for ArchiveConnector {
    async fn sample(&self, table: TableSchema, buckets: u32) -> Result<InspectedTable> {
        let request = full_table_request(&table, CellForm::Canonical);
        let files = self
            .files_for_request(&self.open_backup().await?, &request)
            .await?;
        let parts: usize = files.iter().map(TableFileSet::part_count).sum();
        let buckets = if files.iter().all(TableFileSet::is_splittable) {
            parts.min(buckets as usize).max(1)
        } else {
            1
        };
        let bound = |no: usize| KeyBound(vec![(no * parts / buckets).to_string()]);
        Ok(InspectedTable {
            schema: table,
            key: KeySample::new(
                vec![archive::OBJECT_INDEX_KEY.to_owned()],
                (1..buckets).map(bound).collect(),
            ),
        })
    }

    async fn sample_busy(&self, table: TableSchema, buckets: u32) -> Result<InspectedTable> {
        self.sample(table, buckets).await
    }

    async fn read(&self, mut request: ReadRequest) -> Result<Box<dyn SourceReader>> {
        let backup = self.open_backup().await?;
        let stored_form = backup.schema.table(&request.table)?.form;
        let dynamic = engine_formats(backup.schema.engine).dynamic_typing.as_ref();
        let dynamic = dynamic
            .filter(|_| (stored_form, request.form) == (CellForm::Native, CellForm::Canonical));
        let reshape = dynamic
            .map(|dynamic| (dynamic.batch_converter)(&request))
            .transpose()?;
        if reshape.is_some() {
            request.form = CellForm::Native;
        }
        let files = self.files_for_request(&backup, &request).await?;
        Ok(Box::new(ArchiveReader::start(files, reshape, request.room)))
    }

    async fn read_back(&self, request: ReadRequest) -> Result<Box<dyn SourceReader>> {
        self.read(request).await
    }

    async fn read_view(&self, request: ReadRequest, _: Duration) -> Result<Box<dyn SourceReader>> {
        self.read(request).await
    }

    async fn count(&self, table: &TableRef, limit: u64) -> Result<u64> {
        let backup = self.open_backup().await?;
        let same = |archived: &&ArchivedTable| {
            archived.schema.name == table.name && archived.schema.schema == table.schema
        };
        let Some(table) = backup.schema.tables.iter().find(same) else {
            return Ok(0);
        };
        let objects = backup.data_files(table, None).await?;
        let rows: u64 = objects.iter().map(|object| object.rows).sum();
        Ok(rows.min(limit))
    }
}

#[async_trait]
impl Counters for ArchiveConnector {
    async fn next_values(&self, tables: &[&TableSchema]) -> Result<Vec<Option<u64>>> {
        Ok(tables.iter().map(|table| table.auto_increment).collect())
    }

    async fn lagging_counters(&self, floors: &[CounterFloor<'_>]) -> Result<Vec<LaggingCounter>> {
        self.counters_below(floors).await
    }

    async fn advance_counters(&self, _: &[CounterFloor<'_>]) -> Result<()> {
        Ok(())
    }
}

#[async_trait]
impl LargeObjectSource for ArchiveConnector {
    async fn list_objects(&self, range: std::ops::RangeInclusive<u32>) -> Result<Vec<LargeObject>> {
        Ok(self.open_large_objects().await?.list(range))
    }

    async fn copied_large_objects(
        &self,
        _: &common::base::id::JobUid,
        _: &[u32],
    ) -> Result<std::collections::BTreeMap<u32, String>> {
        Ok(Default::default())
    }

    async fn read_chunks(&self, read: LargeObjectCursor) -> Result<Vec<LargeObjectChunk>> {
        self.open_large_objects().await?.read(read).await
    }
}

#[async_trait]
impl ExtensionData for ArchiveConnector {
    async fn reader(&self, _: Role) -> Result<Box<dyn ExtensionReader>> {
        let name = self.open_backup().await?.name;
        Ok(Box::new(
            ArchivedExtensionData::load(&self.bucket, &name).await?,
        ))
    }

    async fn writer(&self, _: Option<&[SchemaObject]>) -> Result<Box<dyn ExtensionWriter>> {
        let records = BackupJobRecords(self.backup_folder()?);
        Ok(Box::new(ExtensionDataArchiver::new(records)))
    }
}
