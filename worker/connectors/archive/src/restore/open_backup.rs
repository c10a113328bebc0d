//! Opens a backup for reading and lists its files. A complete backup is described by its manifest,
//! and a backup in progress by its job records.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::{Arc, Mutex, PoisonError};

use common::archive::{DataObject, Manifest, StoredObject};
use common::base::error_code::Code;
use common::base::id::{JobUid, PartitionNo, TableNo};
use common::engine::archive::{self, BackupRef};
use common::protocol::task::PartitionRun;
use common::schema::inventory::Item;
use common::schema::locale::DatabaseLocale;
use common::spec::job::JobSpec;
use connector_base::shared::preflight::check_result_builders::format_name_list;
use connector_base::{Error, Result};

use super::incremental_merge::{self, ChainChangeFile, IncrementalChanges};
use super::integrity_check::{IntegrityLevel, require_intact};
use super::schema_at_point;
use super::schema_gaps::SchemaGaps;
use super::stored_layout::StoredLayout;
use super::transaction_log::find_later_layouts;
use crate::backup::backup_catalog::{self, ChainLink, backup_folder};
use crate::backup::schema_cache::{self, CACHED_BACKUPS_MAX};
use crate::backup::two_phase_commit_records::BackupJobRecords;
use crate::backup::{change_staging_applier, finalize};
use crate::incremental::parent_validation::copies_folder;
use crate::parquet_file::schema_and_writer_settings::ParquetLayout;
use crate::store::object_operations::StoreFolder;
use crate::store::schema_file::{ArchivedTable, BackupSchema};
use crate::store::schema_timeline::{EarlierDefinition, SchemaTimeline, read_schema_file};

static COMPLETE_BACKUP_CACHE: Mutex<BTreeMap<String, OpenBackup>> = Mutex::new(BTreeMap::new());

/// A backup opened for reading, including the chain that it depends on.
#[derive(Clone)]
pub(crate) struct OpenBackup {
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
    /// The created and altered tables of each incremental backup.
    timelines: Arc<Vec<SchemaTimeline>>,
    /// The copies from which tables continue, by the index of the incremental backup that names them.
    copies: Arc<BTreeMap<usize, OpenCopy>>,
    pub gaps: Arc<SchemaGaps>,
    /// The items of the source that the backup lacks.
    pub(super) omitted: Arc<Vec<Item>>,
    pub(crate) locale: Option<DatabaseLocale>,
}

/// A [`common::archive::TableCopy`] with its manifest.
struct OpenCopy {
    parent: String,
    name: String,
    manifest: Manifest,
}

/// The places in a chain that hold the rows of one table.
#[derive(Default)]
struct TableLineage {
    /// The table's name in its full backup or copy; `None` if it was created empty within the chain.
    base_name: Option<String>,
    /// The key of its copy in [`OpenBackup::copies`].
    copy: Option<usize>,
    /// The alterations since its full backup, copy or creation, newest first.
    alterations: Arc<[EarlierDefinition]>,
    /// Its change files, newest first.
    runs: Vec<ChangeFileRun>,
}

/// Consecutive change files of a table that have one layout.
struct ChangeFileRun {
    /// The index of the incremental backup, and the table's name in that manifest.
    link: usize,
    name: String,
    files: Range<usize>,
    alterations: Arc<[EarlierDefinition]>,
}

impl OpenBackup {
    /// Opens the backup `name`. An empty name selects the backup in the URL, or the latest complete
    /// backup if the URL refers to a whole archive.
    pub(crate) async fn open(archive: &StoreFolder, name: &str) -> Result<OpenBackup> {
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
                timelines: Arc::default(),
                copies: Arc::default(),
                gaps: Arc::default(),
                omitted: Arc::default(),
                locale: None,
            });
        }
        let backup = Box::pin(OpenBackup::open_chain(archive, BackupRef { backup, part })).await?;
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
        let (schema, extension) = read_schema_file(&last.folder, &last.manifest).await?;
        let timeline = extension.timeline;
        let (schema, gaps) = match (named.part, links.as_slice()) {
            (Some(part), [.., parent, _]) => {
                let (before, earlier) =
                    SchemaTimeline::read(&parent.folder, &parent.manifest).await?;
                let is_dated = earlier.is_some() && timeline.is_some();
                let timeline = timeline.unwrap_or_default();
                let later_layouts =
                    find_later_layouts(last, (&schema, &timeline), part.transactions).await?;
                schema_at_point::within(
                    (before, &parent.manifest),
                    (schema, &last.manifest, &timeline),
                    (part.schema_changes, later_layouts),
                    is_dated,
                )
            }
            _ => schema_at_point::at_end(schema, &last.manifest),
        };
        let name = BackupRef {
            backup: &last.name,
            part: named.part,
        }
        .to_string();
        links
            .iter_mut()
            .for_each(|link| sort_tables(&mut link.manifest));
        let full = links.remove(0);
        let mut timelines = Vec::new();
        for link in &links {
            timelines.push(SchemaTimeline::read_lineage(&link.folder, &link.manifest).await?);
        }
        let mut backup = OpenBackup {
            name,
            timelines: Arc::new(timelines),
            copies: Arc::default(),
            schema: Arc::new(schema),
            gaps: Arc::new(gaps),
            omitted: Arc::new(extension.omitted),
            locale: extension.locale,
            folder: full.folder,
            manifest: Some(Arc::new(full.manifest)),
            incrementals: Arc::new(links),
            transaction_limit: named.part.map(|part| part.transactions),
        };
        backup.copies = Arc::new(backup.open_copies().await?);
        Ok(backup)
    }

    /// Reads the manifest of the latest copy of each table that has one.
    async fn open_copies(&self) -> Result<BTreeMap<usize, OpenCopy>> {
        let used = BTreeSet::from_iter(
            self.schema
                .tables
                .iter()
                .filter_map(|table| self.lineage(&table.schema.full_name()).copy),
        );
        let mut copies = BTreeMap::new();
        for no in used {
            let link = &self.incrementals[no];
            if let (Some(copy), Some(parent)) =
                (&link.manifest.table_changes.copy, &link.manifest.parent)
            {
                let folder = copies_folder(&link.folder, parent).within(&copy.backup);
                let mut manifest = backup_catalog::require_table_copy(&folder).await?;
                sort_tables(&mut manifest);
                copies.insert(
                    no,
                    OpenCopy {
                        parent: parent.clone(),
                        name: copy.backup.clone(),
                        manifest,
                    },
                );
            }
        }
        Ok(copies)
    }

    /// Follows the table `name` back through the chain, across renames.
    fn lineage(&self, name: &str) -> TableLineage {
        let mut lineage = TableLineage::default();
        let partial = self.gaps.altered_later.get(name);
        let mut name = partial
            .map_or(name, |partial| partial.final_name.as_str())
            .to_owned();
        for (link, timeline) in self.timelines.iter().enumerate().rev() {
            let is_last = link + 1 == self.timelines.len();
            let partial = partial.filter(|_| is_last);
            let earlier = partial
                .map(|partial| &partial.earlier)
                .or(timeline.altered.get(&name));
            let split = earlier.map_or(0, |earlier| earlier.files);
            let run = |files: Range<usize>, alterations: &Arc<[EarlierDefinition]>| ChangeFileRun {
                link,
                name: name.clone(),
                files,
                alterations: Arc::clone(alterations),
            };
            let later: Option<Arc<[EarlierDefinition]>> = match partial {
                Some(partial) => partial
                    .later
                    .clone()
                    .map(|definition| Arc::from(vec![definition])),
                None => Some(Arc::clone(&lineage.alterations)),
            };
            lineage
                .runs
                .extend(later.map(|alterations| run(split..usize::MAX, &alterations)));
            if let Some(earlier) = earlier {
                lineage.alterations = lineage
                    .alterations
                    .iter()
                    .chain([earlier])
                    .cloned()
                    .collect();
                lineage.runs.push(run(0..split, &lineage.alterations));
                name = earlier.table.full_name();
            }
            if timeline.created.contains(&name) {
                return lineage;
            }
            let copy = &self.incrementals[link].manifest.table_changes.copy;
            if copy
                .as_ref()
                .is_some_and(|copy| copy.tables.contains_key(&name))
                && !(is_last && self.gaps.copied_later.contains(&name))
            {
                lineage.copy = Some(link);
                break;
            }
        }
        lineage.base_name = Some(name);
        lineage
    }

    /// Returns whether the last copy of the table `name` was made for an earlier backup of the chain.
    pub(super) fn has_earlier_copy(&self, name: &str) -> bool {
        self.lineage(name).copy != self.incrementals.len().checked_sub(1)
    }

    fn copy_of(&self, lineage: &TableLineage) -> Option<&OpenCopy> {
        self.copies.get(&lineage.copy?)
    }

    /// Returns the folder that holds the data files of the table `name`.
    pub(crate) fn data_folder(&self, name: &str) -> StoreFolder {
        match self.copy_of(&self.lineage(name)) {
            Some(copy) => copies_folder(&self.folder, &copy.parent).within(&copy.name),
            None => self.folder.clone(),
        }
    }

    /// Returns the layout of the data files of `table`.
    pub(crate) fn data_layout(&self, table: &ArchivedTable) -> Result<StoredLayout> {
        let alterations = self.lineage(&table.schema.full_name()).alterations;
        StoredLayout::new(&self.schema, table, &alterations, ParquetLayout::new)
    }

    /// Checks the data files of the job's tables, in every backup of the chain.
    pub(crate) async fn check_files(&self, spec: &JobSpec, level: IntegrityLevel) -> Result<()> {
        let Some(full) = &self.manifest else {
            let what = format!("backup {} is unfinished", self.name);
            return Err(Error::permanent(Code::NoSuchBackup, what));
        };
        let chosen = spec.choose(
            self.schema.engine,
            self.schema.tables.iter().map(|table| &table.schema),
        );
        let mut data: BTreeMap<Option<usize>, (StoreFolder, Vec<StoredObject>)> = BTreeMap::new();
        let mut changes: Vec<Vec<StoredObject>> = vec![Vec::new(); self.incrementals.len()];
        for name in &chosen {
            let lineage = self.lineage(name);
            let (_, files) = data
                .entry(lineage.copy)
                .or_insert_with(|| (self.data_folder(name), Vec::new()));
            files.extend(
                self.base_files(full, &lineage)?
                    .iter()
                    .map(|file| file.stored.clone()),
            );
            for run in &lineage.runs {
                changes[run.link]
                    .extend(self.run_files(run)?.iter().map(|file| file.stored.clone()));
            }
        }
        for (folder, files) in data.into_values() {
            require_intact(&folder, files, level).await?;
        }
        for (link, files) in self.incrementals.iter().zip(changes) {
            require_intact(&backup_folder(&self.folder, &link.name), files, level).await?;
        }
        Ok(())
    }

    fn base_files<'a>(
        &'a self,
        full: &'a Manifest,
        lineage: &TableLineage,
    ) -> Result<&'a [DataObject]> {
        match &lineage.base_name {
            Some(name) => self.files_of(
                self.copy_of(lineage).map_or(full, |copy| &copy.manifest),
                name,
            ),
            None => Ok(&[]),
        }
    }

    fn run_files(&self, run: &ChangeFileRun) -> Result<&[DataObject]> {
        let files = self.files_of(&self.incrementals[run.link].manifest, &run.name)?;
        let files = files.get(run.files.start..run.files.end.min(files.len()));
        files.ok_or_else(|| self.missing_table(&run.name))
    }

    fn files_of<'a>(&self, manifest: &'a Manifest, name: &str) -> Result<&'a [DataObject]> {
        let found = manifest
            .tables
            .binary_search_by(|table| table.name.as_str().cmp(name));
        Ok(&manifest.tables[found.map_err(|_| self.missing_table(name))?].objects)
    }

    fn missing_table(&self, name: &str) -> Error {
        let what = format!("the manifest of backup {} has no table {name}", self.name);
        Error::permanent(Code::ArchiveDamaged, what)
    }

    /// Returns a note for the user that describes the chain of an incremental backup, or `None` for
    /// a full backup.
    pub(crate) fn describe_chain(&self) -> Option<String> {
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
        let Some(full) = self
            .manifest
            .as_deref()
            .filter(|manifest| manifest.to.is_some())
        else {
            return Vec::new();
        };
        let mut by_time: BTreeMap<String, Vec<String>> = BTreeMap::new();
        for table in self.schema.deferred_tables() {
            let name = table.schema.full_name();
            let copy = self
                .copy_of(&self.lineage(&name))
                .map_or(full, |copy| &copy.manifest);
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
    pub(crate) fn changes_since_full(
        &self,
        table: &ArchivedTable,
    ) -> Result<Option<IncrementalChanges>> {
        let name = table.schema.full_name();
        let mut files = Vec::new();
        for run in self.lineage(&name).runs.iter().rev() {
            for object in self.run_files(run)? {
                let file = ChainChangeFile {
                    folder: backup_folder(&self.folder, &self.incrementals[run.link].name),
                    object: object.clone(),
                    transaction_limit: self
                        .transaction_limit
                        .filter(|_| run.link + 1 == self.incrementals.len()),
                };
                files.push((file, Arc::clone(&run.alterations)));
            }
        }
        Ok((!files.is_empty()).then(|| IncrementalChanges {
            cache_key: format!("{}/{}/{name}", self.folder.url(), self.name),
            schema: Arc::clone(&self.schema),
            table: table.clone(),
            slices: (0..incremental_merge::slice_count(&files)).collect(),
            files,
        }))
    }

    /// Returns the data files of `table`. For a backup in progress, `part` restricts the result to
    /// the files of those partitions.
    pub(crate) async fn data_files(
        &self,
        table: &ArchivedTable,
        part: Option<PartitionRun>,
    ) -> Result<Vec<DataObject>> {
        if let Some(manifest) = &self.manifest {
            let lineage = self.lineage(&table.schema.full_name());
            return Ok(self.base_files(manifest, &lineage)?.to_vec());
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

/// Prepares a manifest for the binary search of [`OpenBackup::files_of`].
fn sort_tables(manifest: &mut Manifest) {
    manifest
        .tables
        .sort_by(|left, right| left.name.cmp(&right.name));
}

/// Returns the folder of the backup that `job` writes, or `None` if the job has not created one.
pub(crate) async fn find_job_backup(
    archive: &StoreFolder,
    job: &JobUid,
) -> Result<Option<StoreFolder>> {
    let names = archive.folders().await?;
    let own = names
        .into_iter()
        .find(|name| common::archive::is_backup_of_job(name, job));
    Ok(own.map(|name| archive.within(&name)))
}
