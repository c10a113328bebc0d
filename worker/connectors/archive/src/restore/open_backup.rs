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
use connector_base::{Error, Result};

use super::incremental_merge::{self, ChainChangeFile, IncrementalChanges};
use super::integrity_check::{IntegrityLevel, require_intact};
use crate::backup::backup_catalog::{self, ChainLink, backup_folder};
use crate::backup::schema_cache::{self, CACHED_BACKUPS_MAX};
use crate::backup::two_phase_commit_records::BackupJobRecords;
use crate::backup::{change_staging_applier, finalize};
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
            });
        }
        let mut links = backup_catalog::load_chain(archive, backup)
            .await?
            .into_iter();
        let Some(full) = links.next() else {
            return Err(Error::permanent(
                Code::Internal,
                "the backup chain is empty",
            ));
        };
        let later: Vec<ChainLink> = links.collect();
        let last = later.last().unwrap_or(&full);
        let text = last.folder.read(&last.manifest.schema).await?;
        let backup = OpenBackup {
            name: match part {
                Some(_) => name.to_owned(),
                None => last.name.clone(),
            },
            schema: Arc::new(BackupSchema::parse(&last.manifest.schema.path, &text)?),
            folder: full.folder,
            manifest: Some(Arc::new(full.manifest)),
            incrementals: Arc::new(later),
            transaction_limit: part.map(|part| part.transactions),
        };
        let mut known = known();
        if known.len() >= CACHED_BACKUPS_MAX {
            known.clear();
        }
        known.insert(key(&backup.name), backup.clone());
        Ok(backup)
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
        require_intact(&self.folder, self.files_of(full, &chosen)?, level).await?;
        for link in self.incrementals.iter() {
            let folder = backup_folder(&self.folder, &link.name);
            require_intact(&folder, self.files_of(&link.manifest, &chosen)?, level).await?;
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

    /// Returns the changes to `table` since the full backup, or `None` if there are none.
    pub fn changes_since_full(&self, table: &ArchivedTable) -> Option<IncrementalChanges> {
        let name = table.schema.full_name();
        let mut files = Vec::new();
        for (no, link) in self.incrementals.iter().enumerate() {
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
