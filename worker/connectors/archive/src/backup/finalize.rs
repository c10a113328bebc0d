//! Finalizes a backup when its job ends. First records an outcome for the open epochs of all
//! partitions. Then publishes the manifest if the job succeeded, or deletes the backup if the job
//! was cancelled.

use std::collections::{BTreeMap, BTreeSet};

use common::archive::{
    self, ArchiveTimestamp, BackupKind, BackupSource, DataObject, Manifest, SCHEMA_FILE,
    StoredObject, TableChanges,
};
use common::base::error_code::Code;
use common::base::fault_injection::Fault;
use common::base::id::{Millis, PartitionNo, TableNo};
use common::cdc::Checkpoint;
use common::plan::TablePlan;
use common::schema::inventory::{Item, Notes};
use common::schema::restricted_objects::has_large_objects;
use connector_base::api::extension_data::OBJECT_KIND;
use connector_base::shared::fault_injection;
use connector_base::{Error, ResolveRequest, Result};

use super::backup_catalog::{self, BackupSummary, current_time};
use super::two_phase_commit_records::{
    ACCOUNTS_PATH, BackupJobRecords, BackupStartRecord, JOB_RECORDS_PREFIX, LOCALE_PATH,
    PLAIN_OBJECTS_PATH, PartitionFilesRecord, SCHEMA_OBJECTS_PATH,
};
use super::{change_staging_applier, extension_data, large_objects, schema_cache};
use crate::error::unless_denied;
use crate::incremental::parent_validation;
use crate::store::object_operations::StoreFolder;
use crate::store::schema_file::{ArchivedTable, BackupSchema};
use crate::store::schema_timeline::to_schema_file;

/// Runs the resolve task of a backup job and returns the numbers of committed and aborted
/// partitions. Idempotent.
pub(crate) async fn finalize_backup(
    archive: &StoreFolder,
    folder: StoreFolder,
    work: &ResolveRequest,
    notes: &Notes,
) -> Result<(u32, u32)> {
    let records = BackupJobRecords(folder.clone());
    // Once the manifest exists, the job records are being deleted, so the remaining ones are
    // unreliable.
    let mut finished = if work.completes {
        backup_catalog::find_manifest(&folder).await?
    } else {
        None
    };
    let mut ended = (0, 0);
    if finished.is_none() && records.start_record().await?.is_some() {
        match end_open_epochs(&records, work).await {
            Ok(closed) => ended = closed,
            // Another worker may have completed the backup and deleted the job records
            // concurrently.
            Err(error) if work.completes => {
                finished = Some(backup_catalog::find_manifest(&folder).await?.ok_or(error)?);
            }
            Err(error) => return Err(error),
        }
        fault_injection::point(Fault::ResolveMidway).await?;
    }
    if !work.drop_bookkeeping {
        return Ok(ended);
    }
    if !work.completes {
        fault_injection::point(Fault::ResolveBeforeForget).await?;
        let name = folder.name().unwrap_or_default().to_owned();
        if backup_catalog::abandon_backup(archive, &name, current_time().0).await? {
            unless_denied(backup_catalog::delete_backup(archive, &name).await)?;
        }
        return fault_injection::point(Fault::ResolveAfterForget)
            .await
            .map(|()| ended);
    }
    let manifest = match finished {
        Some(manifest) => manifest,
        None => complete_backup(archive, &records, work, notes).await?,
    };
    fault_injection::point(Fault::ResolveBeforeForget).await?;
    unless_denied(delete_orphan_files(&folder, &manifest).await)?;
    unless_denied(schema_cache::delete_job_records(&folder).await)?;
    fault_injection::point(Fault::ResolveAfterForget).await?;
    Ok(ended)
}

/// Ends the open epochs of all partitions. Returns the numbers of committed and aborted partitions.
async fn end_open_epochs(records: &BackupJobRecords, work: &ResolveRequest) -> Result<(u32, u32)> {
    let is_cancelled = work.drop_bookkeeping && !work.completes;
    let mut ended = (0, 0);
    for unit in &work.units {
        let closing = records.end_epochs_before(unit.partition, unit.fence, unit.decided);
        match closing.await {
            Ok(Some(_)) => ended.0 += 1,
            Ok(None) => ended.1 += 1,
            // A cancelled backup is deleted anyway, and some job records may already be gone.
            Err(error) if is_cancelled && error.failure.code == Code::ArchiveDamaged => {
                ended.1 += 1;
            }
            Err(error) => return Err(error),
        }
    }
    Ok(ended)
}

/// Builds and publishes the manifest. Returns the stored manifest, which another worker may have
/// published first.
async fn complete_backup(
    archive: &StoreFolder,
    records: &BackupJobRecords,
    work: &ResolveRequest,
    notes: &Notes,
) -> Result<Manifest> {
    match build_manifest(records, work, &notes.items).await {
        Ok((mut manifest, start)) => {
            manifest.notes.extend_from_slice(notes);
            let concurrent =
                Box::pin(backup_catalog::read_other_backups(archive, &start.earlier)).await?;
            let summary = BackupSummary::of(&manifest);
            manifest.rank = Some(backup_catalog::rank_among(
                &concurrent,
                &summary,
                start.follows,
            ));
            backup_catalog::publish_manifest(&records.0, &manifest).await
        }
        // Another worker may have published the manifest and deleted the job records concurrently.
        Err(error) => backup_catalog::find_manifest(&records.0)
            .await?
            .ok_or(error),
    }
}

/// Returns the initial schema, updated with the `altered` tables, and with the final auto-increment
/// values and schema objects, which the change log does not carry.
async fn final_schema(
    records: &BackupJobRecords,
    stored: &StoredObject,
    altered: Option<&BTreeMap<TableNo, TablePlan>>,
) -> Result<BackupSchema> {
    let text = records.0.read(stored).await?;
    let mut schema = BackupSchema::parse(&stored.path, &text)?;
    for (no, plan) in altered.into_iter().flatten() {
        let table = ArchivedTable::from_plan(plan);
        match schema.tables.get_mut(no.0 as usize) {
            Some(planned) => *planned = table,
            None => schema.tables.push(table),
        }
    }
    for table in &mut schema.tables {
        if table.schema.auto_increment.is_some() {
            let next = records.next_value(&table.folder).await?;
            table.schema.auto_increment = table.schema.auto_increment.max(next);
        }
    }
    if let Some(objects) = records.get_encrypted(SCHEMA_OBJECTS_PATH).await? {
        schema.objects = objects;
    } else if let Some(objects) = records.get(PLAIN_OBJECTS_PATH).await? {
        schema.objects = objects;
    }
    schema.accounts = records.get_encrypted(ACCOUNTS_PATH).await?;
    Ok(schema)
}

/// Adds the schema changes of an incremental backup to `schema`, and returns their net effect.
fn record_schema_changes(
    schema: &mut BackupSchema,
    start: &BackupStartRecord,
    checkpoint: Option<&Checkpoint>,
) -> TableChanges {
    let Some(checkpoint) = checkpoint.filter(|_| start.parent.is_some()) else {
        return TableChanges::default();
    };
    let mut changes = TableChanges {
        copy: start.copy.as_deref().cloned(),
        outdated: checkpoint.apart.newcomers.clone(),
        dropped: BTreeSet::new(),
    };
    for (no, table) in (0u32..).map(TableNo).zip(&schema.tables) {
        match checkpoint.apart.aside.get(&no) {
            Some(suspension) if suspension.is_gone() => {
                changes.dropped.insert(table.source().full_name())
            }
            Some(_) => changes.outdated.insert(table.source().full_name()),
            None => continue,
        };
    }
    schema
        .changes
        .extend(start.copy.iter().map(|copy| copy.to_schema_change()));
    schema
        .changes
        .extend(checkpoint.schema_changes.iter().cloned());
    schema.changes.sort_by_key(|change| change.position.order);
    changes
}

/// Builds the error for a missing job record. Ignoring the record would silently omit rows from the
/// backup.
fn missing_record_error(records: &BackupJobRecords, note: &str) -> Error {
    let what = format!(
        "cannot complete the backup: job record {}/{note} is missing. Check the bucket for a \
         lifecycle rule that expires objects, then cancel this job and create a new backup",
        records.0.url()
    );
    Error::permanent(Code::ArchiveDamaged, what)
}

/// Returns the merged files of a table that changed during the copy. Fails if no merge is recorded.
pub(crate) async fn require_merged_files(
    records: &BackupJobRecords,
    table: &str,
) -> Result<Vec<DataObject>> {
    let files = records.merged_files(table).await?;
    files.ok_or_else(|| {
        missing_record_error(records, &format!("{JOB_RECORDS_PREFIX}/merged/{table}"))
    })
}

/// Returns the commit records of all partitions. Fails if any is missing.
async fn require_all_committed(
    records: &BackupJobRecords,
    partitions: u32,
) -> Result<Vec<(PartitionNo, PartitionFilesRecord)>> {
    let committed = records.committed_partitions().await?;
    // Partitions are numbered consecutively and are all committed by now. If the job gives no
    // count, the data files show the highest number.
    let numbers: BTreeSet<u32> = committed.iter().map(|(no, _)| no.0).collect();
    let written = records.last_written_partition().await?.map(|no| no.0);
    let last = numbers.last().copied().max(written);
    let end = last.map_or(0, |last| last + 1).max(partitions);
    match (0..end).find(|no| !numbers.contains(no)) {
        Some(missing) => Err(missing_record_error(
            records,
            &format!("job/{missing:05}-e*.ended"),
        )),
        None => Ok(committed),
    }
}

/// Returns the data files of each table: the merged files if it changed during the copy, otherwise
/// the copied files.
async fn collect_data_files(
    records: &BackupJobRecords,
    schema: &BackupSchema,
    checkpoint: Option<&Checkpoint>,
    partitions: u32,
) -> Result<Vec<Vec<DataObject>>> {
    let mut copied: BTreeMap<String, Vec<DataObject>> = BTreeMap::new();
    for (_, record) in require_all_committed(records, partitions).await? {
        let objects = copied.entry(record.table).or_default();
        objects.extend(record.objects);
    }
    let mut rows = Vec::with_capacity(schema.tables.len());
    for (no, table) in (0u32..).map(TableNo).zip(&schema.tables) {
        let copied = copied.remove(&table.folder).unwrap_or_default();
        rows.push(
            if checkpoint.is_some_and(|checkpoint| checkpoint.touched.contains(&no)) {
                require_merged_files(records, &table.folder).await?
            } else {
                copied
            },
        );
    }
    Ok(rows)
}

/// The kind of a backup, the files of each table, and the list of its transactions.
type BackupContents = (BackupKind, Vec<Vec<DataObject>>, Vec<DataObject>);

async fn collect_contents(
    records: &BackupJobRecords,
    schema: &BackupSchema,
    (start, checkpoint): (&BackupStartRecord, Option<&Checkpoint>),
    partitions: u32,
) -> Result<BackupContents> {
    if start.parent.is_none() {
        let rows = collect_data_files(records, schema, checkpoint, partitions).await?;
        return Ok((BackupKind::Full, rows, Vec::new()));
    }
    let mut files = change_staging_applier::committed_change_files(records).await?;
    let tables = (0..schema.tables.len() as u32).map(TableNo);
    let objects = tables.map(|no| files.tables.remove(&no).unwrap_or_default());
    let objects = objects.collect();
    Ok((BackupKind::Incremental, objects, files.transactions))
}

/// Returns the time, by the source's clock, up to which the backup contains all transactions.
fn covered_until(kind: BackupKind, checkpoint: &Checkpoint) -> Option<ArchiveTimestamp> {
    let clock = checkpoint.clock?;
    Some(ArchiveTimestamp(match kind {
        // No change in the backup is later than this.
        BackupKind::Full => clock.max(checkpoint.committed_at),
        // Some change logs have one-second timestamps, and more transactions may commit within the
        // last second.
        BackupKind::Incremental => Millis((clock.0 / 1_000 * 1_000).saturating_sub(1)),
    }))
}

/// Writes the schema file. Also returns the manifest format that its timeline requires, if any, and the
/// notes for the manifest.
async fn write_schema(
    records: &BackupJobRecords,
    work: &ResolveRequest,
    schema: &mut BackupSchema,
    omitted: &[Item],
) -> Result<(StoredObject, Option<u32>, Vec<String>)> {
    // Include the epoch: an interrupted attempt may have left a schema file with different
    // ciphertext.
    let path = match work.epoch.0 {
        0 | 1 => SCHEMA_FILE.to_owned(),
        epoch => format!("schema-{epoch}.json"),
    };
    let mut notes = Vec::new();
    let locale = records.get_encrypted(LOCALE_PATH).await?;
    let (text, format) = match change_staging_applier::read_timeline(records).await? {
        Some(mut timeline) => {
            let names =
                Vec::from_iter(schema.tables.iter().map(|table| table.source().full_name()));
            change_staging_applier::count_earlier_files(records, &names, &mut timeline).await?;
            timeline.add_dependencies(schema);
            // The manifest is not encrypted, so it omits the server's message.
            let why = timeline
                .ddl
                .incomplete
                .iter()
                .filter_map(|reason| reason.split(": ").next());
            notes.extend(
                why.map(|why| format!("times near schema changes may not be restorable: {why}")),
            );
            (
                to_schema_file(schema, Some(&timeline), omitted, locale)?,
                timeline.affects_rows().then_some(archive::IN_PLACE_FORMAT),
            )
        }
        None => (to_schema_file(schema, None, omitted, locale)?, None),
    };
    Ok((records.0.write(&path, text.into()).await?, format, notes))
}

/// Returns the manifest without a rank, and the record of the backup's start.
async fn build_manifest(
    records: &BackupJobRecords,
    work: &ResolveRequest,
    omitted: &[Item],
) -> Result<(Manifest, BackupStartRecord)> {
    let Some(start) = records.start_record().await? else {
        return Err(missing_record_error(records, "job/open"));
    };
    let checkpoint = change_staging_applier::read_checkpoint(records).await?;
    let altered = start
        .parent
        .as_ref()
        .and(checkpoint.as_ref())
        .map(|checkpoint| &checkpoint.altered);
    let mut schema = final_schema(records, &start.schema, altered).await?;
    let table_changes = record_schema_changes(&mut schema, &start, checkpoint.as_ref());
    let known = (&start, checkpoint.as_ref());
    let (kind, objects, transactions) =
        collect_contents(records, &schema, known, work.partitions).await?;
    let writing = write_schema(records, work, &mut schema, omitted);
    let (stored, format, notes) = Box::pin(writing).await?;
    let tables = schema.tables.iter().zip(objects);
    let tables = tables.map(|(table, objects)| archive::ManifestTable {
        name: table.schema.full_name(),
        rows: objects.iter().map(|object| object.rows).sum(),
        objects,
    });
    let until = checkpoint
        .as_ref()
        .and_then(|checkpoint| covered_until(kind, checkpoint));
    let (identity, to) = checkpoint.map(|end| (end.identity, end.position)).unzip();
    let mut manifest = Manifest {
        format: format.unwrap_or(kind.format()),
        sterna: env!("CARGO_PKG_VERSION").to_owned(),
        kind,
        parent: start.parent.clone(),
        job: work.job.to_string(),
        began: start.began,
        ended: current_time(),
        source: BackupSource {
            engine: schema.engine,
            version: schema.version.clone(),
            identity: identity.flatten(),
            database: start.database.clone(),
            scope: start.scope.clone(),
        },
        from: None,
        to,
        until,
        rank: None,
        schema: stored,
        tables: tables.collect(),
        transactions,
        table_changes,
        superseded_by: start.superseded_by.clone(),
        notes,
    };
    let other_files = Box::pin(files_outside_tables(records, &schema)).await?;
    if !other_files.is_empty() {
        manifest.transactions.extend(other_files);
        manifest.format = archive::IN_PLACE_FORMAT;
    }
    manifest.format = manifest.required_format();
    let manifest = parent_validation::link_to_parent(&records.0, manifest).await?;
    Ok((manifest, start))
}

/// Returns the files of large objects and extension tables.
async fn files_outside_tables(
    records: &BackupJobRecords,
    schema: &BackupSchema,
) -> Result<Vec<DataObject>> {
    let mut files = Vec::new();
    if has_large_objects(&schema.objects) {
        files.extend(large_objects::finished_files(records).await?);
    }
    if schema
        .objects
        .iter()
        .any(|object| object.kind == OBJECT_KIND)
    {
        let path = extension_data::RECORD_PATH;
        let listed: Option<Vec<DataObject>> = records.get(path).await?;
        files.extend(listed.ok_or_else(|| missing_record_error(records, path))?);
    }
    Ok(files)
}

/// Deletes files that the manifest does not list, such as those of aborted epochs.
async fn delete_orphan_files(folder: &StoreFolder, manifest: &Manifest) -> Result<()> {
    let strays = backup_catalog::list_orphan_files(folder, manifest)
        .await?
        .into_iter();
    folder
        .remove(strays.map(|entry| entry.path).collect())
        .await
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use common::base::id::{JobUid, TaskNo};
    use common::plan::LoadSummary;
    use common::protocol::lease::Epoch;
    use common::row::digest::Digest;
    use common::schema::{CellForm, Engine};
    use connector_base::{ApplierRequest, LeaseCheck, TargetApplier};

    use super::*;

    fn work() -> ResolveRequest {
        ResolveRequest {
            job: JobUid("1".to_owned()),
            task: TaskNo(0),
            epoch: Epoch(2),
            units: Vec::new(),
            drop_bookkeeping: true,
            completes: true,
            partitions: 0,
        }
    }

    fn single_file_manifest(schema: StoredObject, object: DataObject) -> Manifest {
        Manifest {
            superseded_by: None,
            table_changes: Default::default(),
            format: BackupKind::Full.format(),
            sterna: "0".to_owned(),
            kind: BackupKind::Full,
            parent: None,
            job: work().job.to_string(),
            began: ArchiveTimestamp::default(),
            ended: ArchiveTimestamp::default(),
            source: BackupSource {
                engine: Engine::Sqlite,
                version: "3".to_owned(),
                identity: None,
                database: None,
                scope: None,
            },
            from: None,
            to: None,
            until: None,
            rank: None,
            schema,
            tables: vec![archive::ManifestTable {
                name: "t".to_owned(),
                rows: 1,
                objects: vec![object],
            }],
            transactions: Vec::new(),
            notes: Vec::new(),
        }
    }

    #[test]
    fn covered_time_depends_on_backup_kind() {
        let checkpoint = Checkpoint {
            clock: Some(Millis(7_100)),
            committed_at: Millis(7_200),
            ..Checkpoint::default()
        };
        let full = covered_until(BackupKind::Full, &checkpoint);
        assert_eq!(full, Some(ArchiveTimestamp(Millis(7_200))));
        let incremental = covered_until(BackupKind::Incremental, &checkpoint);
        assert_eq!(incremental, Some(ArchiveTimestamp(Millis(6_999))));
    }

    #[tokio::test]
    async fn completion_requires_a_record_for_every_partition() {
        let dir = tempfile::tempdir().expect("a folder");
        let archive = StoreFolder::in_folder(dir.path());
        let folder = archive.within("2026-12-18T170000Z-00000001");
        let lost = finalize_backup(&archive, folder.clone(), &work(), &Notes::default()).await;
        let lost = lost.expect_err("no job records exist");
        assert_eq!(lost.failure.code, Code::ArchiveDamaged);

        let backup_schema = BackupSchema {
            accounts: None,
            changes: Vec::new(),
            engine: Engine::Sqlite,
            version: "3".to_owned(),
            default_schema: None,
            tables: Vec::new(),
            objects: Vec::new(),
        };
        let text = Bytes::from(backup_schema.to_json().expect("a text"));
        let schema = folder.write("job/schema-1.json", text).await;
        let start = BackupStartRecord {
            earlier: Default::default(),
            follows: None,
            copy: None,
            superseded_by: None,
            schema: schema.expect("written"),
            began: ArchiveTimestamp::default(),
            parent: None,
            database: None,
            scope: None,
        };
        let records = BackupJobRecords(folder.clone());
        records.record_start(&start).await.expect("noted");
        let record = PartitionFilesRecord {
            table: "t".to_owned(),
            loaded: LoadSummary::default(),
            objects: Vec::new(),
            snapshot: None,
        };
        let rows = folder.write("data/t/00002-e1-0.parquet", Bytes::from_static(b"rows"));
        rows.await.expect("written");
        for partition in [1, 0, 2].map(PartitionNo) {
            let prepared = records.prepare(partition, Epoch(1), &record).await;
            prepared.expect("prepared");
            let committed = records.commit(partition, Epoch(1)).await;
            committed.expect("committed");
            let ended = finalize_backup(&archive, folder.clone(), &work(), &Notes::default()).await;
            assert_eq!(ended.is_ok(), partition == PartitionNo(2), "{ended:?}");
        }
    }

    /// Creates a backup that is ready to finalize, with one table and one empty committed
    /// partition.
    async fn committed_backup(folder: &StoreFolder) -> BackupJobRecords {
        let table = ArchivedTable {
            source: None,
            folder: "t".to_owned(),
            form: CellForm::Native,
            schema: serde_json::from_value(serde_json::json!({
                "name": "t", "columns": [], "primary_key": [], "indexes": [], "foreign_keys": [],
                "auto_increment": null, "rows_estimate": 0, "bytes_estimate": 0
            }))
            .expect("a table"),
        };
        let backup_schema = BackupSchema {
            accounts: None,
            changes: Vec::new(),
            engine: Engine::Sqlite,
            version: "3".to_owned(),
            default_schema: None,
            tables: vec![table],
            objects: Vec::new(),
        };
        let text = Bytes::from(backup_schema.to_json().expect("a text"));
        let schema = folder.write("job/schema-1.json", text).await;
        let start = BackupStartRecord {
            earlier: Default::default(),
            follows: None,
            copy: None,
            superseded_by: None,
            schema: schema.expect("written"),
            began: ArchiveTimestamp::default(),
            parent: None,
            database: None,
            scope: None,
        };
        let records = BackupJobRecords(folder.clone());
        records.record_start(&start).await.expect("noted");
        let record = PartitionFilesRecord {
            table: "t".to_owned(),
            loaded: LoadSummary::default(),
            objects: Vec::new(),
            snapshot: None,
        };
        let (partition, epoch) = (PartitionNo(0), Epoch(1));
        let prepared = records.prepare(partition, epoch, &record).await;
        prepared.expect("prepared");
        records.commit(partition, epoch).await.expect("committed");
        records
    }

    #[tokio::test]
    async fn missing_partition_without_files_is_detected() {
        let dir = tempfile::tempdir().expect("a folder");
        let archive = StoreFolder::in_folder(dir.path());
        let folder = archive.within("2026-12-18T170000Z-00000001");
        committed_backup(&folder).await;
        for (partitions, is_complete) in [(2, false), (1, true)] {
            let work = ResolveRequest {
                partitions,
                ..work()
            };
            let ended = finalize_backup(&archive, folder.clone(), &work, &Notes::default()).await;
            assert_eq!(ended.is_ok(), is_complete, "{ended:?}");
        }
    }

    #[tokio::test]
    async fn changed_table_requires_a_merge_record() {
        let dir = tempfile::tempdir().expect("a folder");
        let archive = StoreFolder::in_folder(dir.path());
        let folder = archive.within("2026-12-18T170000Z-00000001");
        let records = committed_backup(&folder).await;
        let replay = ApplierRequest {
            job: work().job,
            task: TaskNo(1),
            epoch: Epoch(1),
            lane: 0,
            tables: Vec::new(),
            current: LeaseCheck::always(),
        };
        let mut replay =
            change_staging_applier::ArchiveApplier::new(records.clone(), replay, Engine::Sqlite);
        replay.begin().await.expect("the first applier starts");
        let checkpoint = Checkpoint {
            touched: BTreeSet::from([TableNo(0)]),
            ..Checkpoint::default()
        };
        let checkpoint = serde_json::to_string(&checkpoint).expect("a text");
        replay.commit(&[(0, checkpoint)]).await.expect("committed");
        let lost = finalize_backup(&archive, folder.clone(), &work(), &Notes::default()).await;
        let lost = lost.expect_err("no merge is recorded").failure;
        assert!(lost.what.contains("job/merged/t"), "{lost}");
        records.record_merged_files("t", &[]).await.expect("noted");
        finalize_backup(&archive, folder, &work(), &Notes::default())
            .await
            .expect("the backup completes");
    }

    /// Simulates a worker that died while deleting the job records. The remaining records describe
    /// an empty backup.
    #[tokio::test]
    async fn complete_backup_ignores_leftover_job_records() {
        let dir = tempfile::tempdir().expect("a folder");
        let archive = StoreFolder::in_folder(dir.path());
        let folder = archive.within("2026-12-18T170000Z-00000001");
        let backup_schema = BackupSchema {
            accounts: None,
            changes: Vec::new(),
            engine: Engine::Sqlite,
            version: "3".to_owned(),
            default_schema: None,
            tables: Vec::new(),
            objects: Vec::new(),
        };
        let text = Bytes::from(backup_schema.to_json().expect("a text"));
        let schema = folder
            .write(SCHEMA_FILE, text.clone())
            .await
            .expect("written");
        let rows = folder.write("data/t/00000-e1-0.parquet", Bytes::from_static(b"rows"));
        let object = DataObject {
            stored: rows.await.expect("written"),
            rows: 1,
            digest: Digest::default(),
            exact: 0,
        };
        let manifest = single_file_manifest(schema, object.clone());
        let published = backup_catalog::publish_manifest(&folder, &manifest)
            .await
            .expect("whole");
        let records = BackupJobRecords(folder.clone());
        let start = BackupStartRecord {
            earlier: Default::default(),
            follows: None,
            copy: None,
            superseded_by: None,
            schema: folder
                .write("job/schema-1.json", text)
                .await
                .expect("written"),
            began: ArchiveTimestamp::default(),
            parent: None,
            database: None,
            scope: None,
        };
        records.record_start(&start).await.expect("noted");

        // A stale worker that reads the leftover records receives the published manifest.
        let late = complete_backup(&archive, &records, &work(), &Notes::default())
            .await
            .expect("the backup is complete");
        assert_eq!(late, published);
        let ended = finalize_backup(&archive, folder.clone(), &work(), &Notes::default()).await;
        assert_eq!(ended.expect("repeatable"), (0, 0));
        assert_eq!(folder.read(&object.stored).await.expect("there"), "rows");
        assert_eq!(records.start_record().await.expect("asked"), None);
    }
}
