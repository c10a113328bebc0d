//! Opens a backup for reading and lists its files. A complete backup is described by its manifest,
//! and a backup in progress by its job records.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, PoisonError};

use common::archive::{DataObject, Manifest, StoredObject};
use common::base::error_code::Code;
use common::base::id::{JobUid, PartitionNo, TableNo};
use common::engine::archive::{self, BackupRef};
use common::protocol::task::PartitionRun;
use common::spec::job::JobSpec;
use connector_base::shared::preflight::check_result_builders::format_name_list;
use connector_base::{Error, Result};

use super::incremental_merge::{self, ChainChangeFile, IncrementalChanges};
use super::integrity_check::{IntegrityLevel, require_intact};
use super::schema_at_point::{self, SchemaGaps};
use crate::backup::backup_catalog::{self, ChainLink, backup_folder};
use crate::backup::schema_cache::{self, CACHED_BACKUPS_MAX};
use crate::backup::two_phase_commit_records::BackupJobRecords;
use crate::backup::{change_staging_applier, finalize};
use crate::incremental::parent_validation::copies_folder;
use crate::store::object_operations::StoreFolder;
use crate::store::schema_file::{ArchivedTable, BackupSchema};

static COMPLETE_BACKUP_CACHE: Mutex<BTreeMap<String, OpenBackup>> = Mutex::new(BTreeMap::new());

/// A backup opened for reading, including the chain that it depends on.
#[derive(Clone)]
pub struct OpenBackup {
    /// The backup name as stored in a plan; see [`BackupRef`].
    pub name: String,
    /// The backup's folder. For an incremental backup, the folder of the full backup that starts
    /// its chain.
    pub folder: StoreFolder,
    pub schema: Arc<BackupSchema>,
    /// Manifest of the backup in `folder`, or `None` while the backup is in progress.
    pub manifest: Option<Arc<Manifest>>,
    /// The incremental backups from the full backup up to and including this one, oldest first.
    incrementals: Arc<Vec<ChainLink>>,
    /// For a point-in-time restore, the number of transactions to read from the last incremental
    /// backup.
    transaction_limit: Option<u64>,
    /// The copy from which a table continues, if a schema change outdated its rows in the full backup.
    copies: Arc<BTreeMap<String, Arc<OpenCopy>>>,
    pub gaps: Arc<SchemaGaps>,
}

/// A [`common::archive::TableCopy`] with its manifest.
struct OpenCopy {
    /// Index of the incremental backup whose changes follow the copy.
    first_incremental: usize,
    parent: String,
    name: String,
    manifest: Manifest,
}

/// Reads the manifest of the latest copy of each table in `schema` that has one.
async fn open_copies(
    incrementals: &[ChainLink],
    schema: &BackupSchema,
    gaps: &SchemaGaps,
) -> Result<BTreeMap<String, Arc<OpenCopy>>> {
    let mut pending =
        BTreeSet::from_iter(schema.tables.iter().map(|table| table.schema.full_name()));
    let mut copies = BTreeMap::new();
    for (first_incremental, link) in incrementals.iter().enumerate().rev() {
        let (Some(copy), Some(parent)) = (&link.manifest.table_changes.copy, &link.manifest.parent)
        else {
            continue;
        };
        let is_last = first_incremental + 1 == incrementals.len();
        let usable = copy
            .tables
            .keys()
            .filter(|table| !is_last || !gaps.copied_later.contains(*table));
        let tables = Vec::from_iter(usable.filter_map(|table| pending.take(table)));
        if tables.is_empty() {
            continue;
        }
        let copy = Arc::new(OpenCopy {
            first_incremental,
            parent: parent.clone(),
            name: copy.backup.clone(),
            manifest: backup_catalog::require_table_copy(
                &copies_folder(&link.folder, parent).within(&copy.backup),
            )
            .await?,
        });
        copies.extend(tables.into_iter().map(|table| (table, Arc::clone(&copy))));
    }
    Ok(copies)
}

impl OpenBackup {
    /// Opens the backup `name`. An empty name selects the backup in the URL, or the latest complete
    /// backup if the URL refers to a whole archive.
    pub async fn open(archive: &StoreFolder, name: &str) -> Result<OpenBackup> {
        let key = |name: &str| format!("{}/{name}", archive.url());
        let known = || {
            COMPLETE_BACKUP_CACHE
                .lock()
                .unwrap_or_else(PoisonError::into_inner)
        };
        if let Some(backup) = known().get(&key(name)).filter(|_| !name.is_empty()) {
            // Use this caller's credentials, not those of the caller that filled the cache.
            let full = backup.folder.name().unwrap_or_default();
            return Ok(OpenBackup {
                folder: backup_folder(archive, full),
                ..backup.clone()
            });
        }
        let BackupRef { backup, part } = BackupRef::parse(name);
        let folder = backup_folder(archive, backup);
        let unfinished = if name.is_empty() {
            None
        } else {
            schema_cache::in_progress_schema(&folder).await?
        };
        if let Some(schema) = unfinished
            && folder.get(common::archive::MANIFEST_FILE).await?.is_none()
        {
            return Ok(OpenBackup {
                name: name.to_owned(),
                schema,
                folder,
                manifest: None,
                incrementals: Arc::default(),
                transaction_limit: None,
                copies: Arc::default(),
                gaps: Arc::default(),
            });
        }
        let backup = OpenBackup::open_chain(archive, BackupRef { backup, part }).await?;
        let mut known = known();
        if known.len() >= CACHED_BACKUPS_MAX {
            known.clear();
        }
        known.insert(key(&backup.name), backup.clone());
        Ok(backup)
    }

    async fn open_chain(archive: &StoreFolder, named: BackupRef<'_>) -> Result<OpenBackup> {
        let mut links = backup_catalog::load_chain(archive, named.backup).await?;
        let Some(last) = links.last() else {
            return Err(Error::permanent(
                Code::Internal,
                "the backup chain is empty",
            ));
        };
        let schema = BackupSchema::read(&last.folder, &last.manifest).await?;
        let (schema, gaps) = match (named.part, links.as_slice()) {
            (Some(part), [.., parent, _]) => {
                let before = BackupSchema::read(&parent.folder, &parent.manifest).await?;
                schema_at_point::within((before, &parent.manifest), schema, part.schema_changes)
            }
            _ => schema_at_point::at_end(schema, &last.manifest),
        };
        let name = BackupRef {
            backup: &last.name,
            part: named.part,
        }
        .to_string();
        let full = links.remove(0);
        Ok(OpenBackup {
            name,
            copies: Arc::new(open_copies(&links, &schema, &gaps).await?),
            schema: Arc::new(schema),
            gaps: Arc::new(gaps),
            folder: full.folder,
            manifest: Some(Arc::new(full.manifest)),
            incrementals: Arc::new(links),
            transaction_limit: named.part.map(|part| part.transactions),
        })
    }

    /// Returns the folder that holds the data files of the table `name`.
    pub fn data_folder(&self, name: &str) -> StoreFolder {
        match self.copies.get(name) {
            Some(copy) => copies_folder(&self.folder, &copy.parent).within(&copy.name),
            None => self.folder.clone(),
        }
    }

    /// Returns the index of the first incremental backup whose changes apply to the table `name`.
    fn first_incremental(&self, name: &str) -> usize {
        self.copies
            .get(name)
            .map_or(0, |copy| copy.first_incremental)
    }

    /// Checks the data files of the job's tables, in every backup of the chain.
    pub async fn check_files(&self, spec: &JobSpec, level: IntegrityLevel) -> Result<()> {
        let Some(full) = &self.manifest else {
            let what = format!("backup {} is unfinished", self.name);
            return Err(Error::permanent(Code::NoSuchBackup, what));
        };
        let chosen = spec.choose(
            self.schema.engine,
            self.schema.tables.iter().map(|table| &table.schema),
        );
        let mut by_copy: BTreeMap<Option<usize>, BTreeSet<String>> = BTreeMap::new();
        for name in &chosen {
            let copy = self.copies.get(name).map(|copy| copy.first_incremental);
            by_copy.entry(copy).or_default().insert(name.clone());
        }
        for tables in by_copy.values() {
            let any = tables.first().map_or("", String::as_str);
            let manifest = self.copies.get(any).map_or(&**full, |copy| &copy.manifest);
            require_intact(
                &self.data_folder(any),
                self.files_of(manifest, tables)?,
                level,
            )
            .await?;
        }
        for (no, link) in self.incrementals.iter().enumerate() {
            let mut tables = chosen.clone();
            tables.retain(|name| self.first_incremental(name) <= no);
            let folder = backup_folder(&self.folder, &link.name);
            require_intact(&folder, self.files_of(&link.manifest, &tables)?, level).await?;
        }
        Ok(())
    }

    fn files_of(
        &self,
        manifest: &Manifest,
        tables: &BTreeSet<String>,
    ) -> Result<Vec<StoredObject>> {
        let listed: BTreeMap<_, _> = manifest
            .tables
            .iter()
            .map(|table| (&table.name, &table.objects))
            .collect();
        let mut files = Vec::new();
        for name in tables {
            let objects = listed.get(name).ok_or_else(|| self.missing_table(name))?;
            files.extend(objects.iter().map(|object| object.stored.clone()));
        }
        Ok(files)
    }

    fn missing_table(&self, name: &str) -> Error {
        let what = format!("the manifest of backup {} has no table {name}", self.name);
        Error::permanent(Code::ArchiveDamaged, what)
    }

    /// Returns a note for the user that describes the chain of an incremental backup, or `None` for
    /// a full backup.
    pub fn describe_chain(&self) -> Option<String> {
        let full = self
            .folder
            .name()
            .filter(|_| !self.incrementals.is_empty())?;
        let others = match self.incrementals.len() {
            1 => "1 incremental backup".to_owned(),
            count => format!("{count} incremental backups"),
        };
        Some(format!(
            "{} consists of the full backup {full} plus the changes in {others}",
            archive::describe_backup_ref(&self.name)
        ))
    }

    /// Returns notes that give the time of the rows of the tables that the change log does not cover.
    pub(crate) fn describe_deferred_tables(&self) -> Vec<String> {
        let Some(full) = self.manifest.as_deref().filter(|it| it.to.is_some()) else {
            return Vec::new();
        };
        let mut by_time: BTreeMap<String, Vec<String>> = BTreeMap::new();
        for table in self.schema.deferred_tables() {
            let name = table.schema.full_name();
            let copy = self.copies.get(&name).map_or(full, |copy| &copy.manifest);
            by_time
                .entry(copy.began.to_string())
                .or_default()
                .push(name);
        }
        let notes = by_time.iter().map(|(time, names)| {
            format!(
                "the change log does not cover these tables, so their rows are from a copy that \
                 began at {time} and may not match the other tables: {}",
                format_name_list(names)
            )
        });
        notes.collect()
    }

    /// Returns the changes to `table` since its full backup or copy, or `None` if there are none.
    pub fn changes_since_full(&self, table: &ArchivedTable) -> Option<IncrementalChanges> {
        let name = table.schema.full_name();
        let mut files = Vec::new();
        let links = self.incrementals.iter().enumerate();
        for (no, link) in links.skip(self.first_incremental(&name)) {
            let tables = { link.manifest.tables.iter() }.filter(|table| table.name == name);
            files.extend(tables.flat_map(|table| &table.objects).map(|object| {
                ChainChangeFile {
                    folder: backup_folder(&self.folder, &link.name),
                    object: object.clone(),
                    transaction_limit: self
                        .transaction_limit
                        .filter(|_| no + 1 == self.incrementals.len()),
                }
            }));
        }
        (!files.is_empty()).then(|| IncrementalChanges {
            cache_key: format!("{}/{}/{name}", self.folder.url(), self.name),
            schema: Arc::clone(&self.schema),
            table: table.clone(),
            slices: (0..incremental_merge::slice_count(&files)).collect(),
            files,
        })
    }

    /// Returns the data files of `table`. For a backup in progress, `part` restricts the result to
    /// the files of those partitions.
    pub async fn data_files(
        &self,
        table: &ArchivedTable,
        part: Option<PartitionRun>,
    ) -> Result<Vec<DataObject>> {
        if let Some(manifest) = &self.manifest {
            let name = table.schema.full_name();
            let manifest = self
                .copies
                .get(&name)
                .map_or(&**manifest, |copy| &copy.manifest);
            let found = manifest.tables.iter().find(|found| found.name == name);
            return Ok(found
                .ok_or_else(|| self.missing_table(&name))?
                .objects
                .clone());
        }
        let records = BackupJobRecords(self.folder.clone());
        let is_this = |other: &ArchivedTable| other.folder == table.folder;
        let no = self.schema.tables.iter().position(is_this);
        let no = TableNo(no.unwrap_or_default() as u32);
        let checkpoint = change_staging_applier::read_checkpoint(&records).await?;
        if checkpoint.is_some_and(|checkpoint| checkpoint.touched.contains(&no)) {
            return finalize::require_merged_files(&records, &table.folder).await;
        }
        let is_requested =
            |no: PartitionNo| part.is_none_or(|part| (part.first..part.end).contains(&no));
        let mut objects = Vec::new();
        for (no, record) in records.committed_for_table(&table.folder).await? {
            if is_requested(no) {
                objects.extend(record.objects);
            }
        }
        Ok(objects)
    }
}

/// Returns the folder of the backup that `job` writes, or `None` if the job has not created one.
pub async fn find_job_backup(archive: &StoreFolder, job: &JobUid) -> Result<Option<StoreFolder>> {
    let names = archive.folders().await?;
    let own = names
        .into_iter()
        .find(|name| common::archive::is_backup_of_job(name, job));
    Ok(own.map(|name| archive.within(&name)))
}
