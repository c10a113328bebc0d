//! Opens a backup for reading and lists its files. A complete backup is described by its manifest,
//! and a backup in progress by its job records.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, PoisonError};

use common::archive::{DataObject, Manifest, Stored};
use common::code::Code;
use common::engine::archive::{self, Named};
use common::id::{JobUid, PartitionNo, TableNo};
use common::job::JobSpec;
use common::task::Part;

use super::apply;
use super::books::Books;
use super::bucket::Bucket;
use super::check::{Level, require_intact};
use super::kept::{Schema, Table};
use super::later::{self, File, Later};
use super::noted::{self, REMEMBERED_MAX};
use super::resolve;
use super::shelf::{self, Link, folder_of};
use crate::connector::{Error, Result};

static WHOLE: Mutex<BTreeMap<String, Backup>> = Mutex::new(BTreeMap::new());

/// A backup opened for reading, including the chain that it depends on.
#[derive(Clone)]
pub struct Backup {
    /// The backup name as stored in a plan; see [`Named`].
    pub name: String,
    /// The backup's folder. For an incremental backup, the folder of the full backup that starts
    /// its chain.
    pub folder: Bucket,
    pub schema: Arc<Schema>,
    /// Manifest of the backup in `folder`, or `None` while the backup is in progress.
    pub manifest: Option<Arc<Manifest>>,
    /// The incremental backups from the full backup up to and including this one, oldest first.
    later: Arc<Vec<Link>>,
    /// For a point-in-time restore, the number of transactions to read from the last incremental
    /// backup.
    until: Option<u64>,
}

impl Backup {
    /// Opens the backup `name`. An empty name selects the backup in the URL, or the latest complete
    /// backup if the URL refers to a whole archive.
    pub async fn open(archive: &Bucket, name: &str) -> Result<Backup> {
        let key = |name: &str| format!("{}/{name}", archive.url());
        let known = || WHOLE.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(backup) = known().get(&key(name)).filter(|_| !name.is_empty()) {
            // Use this caller's credentials, not those of the caller that filled the cache.
            let full = backup.folder.name().unwrap_or_default();
            return Ok(Backup {
                folder: folder_of(archive, full),
                ..backup.clone()
            });
        }
        let Named { backup, part } = Named::parse(name);
        let folder = folder_of(archive, backup);
        let unfinished = if name.is_empty() {
            None
        } else {
            noted::schema(&folder).await?
        };
        if let Some(schema) = unfinished
            && folder.get(common::archive::MANIFEST).await?.is_none()
        {
            return Ok(Backup {
                name: name.to_owned(),
                schema,
                folder,
                manifest: None,
                later: Arc::default(),
                until: None,
            });
        }
        let mut links = shelf::chain(archive, backup).await?.into_iter();
        let Some(full) = links.next() else {
            return Err(Error::permanent(Code::Internal, "the backup chain is empty"));
        };
        let later: Vec<Link> = links.collect();
        let last = later.last().unwrap_or(&full);
        let text = last.folder.read(&last.manifest.schema).await?;
        let backup = Backup {
            name: match part {
                Some(_) => name.to_owned(),
                None => last.name.clone(),
            },
            schema: Arc::new(Schema::parse(&last.manifest.schema.path, &text)?),
            folder: full.folder,
            manifest: Some(Arc::new(full.manifest)),
            later: Arc::new(later),
            until: part.map(|part| part.transactions),
        };
        let mut known = known();
        if known.len() >= REMEMBERED_MAX {
            known.clear();
        }
        known.insert(key(&backup.name), backup.clone());
        Ok(backup)
    }

    /// Checks the data files of the job's tables, in every backup of the chain.
    pub async fn check_files(&self, spec: &JobSpec, level: Level) -> Result<()> {
        let Some(full) = &self.manifest else {
            let what = format!("backup {} is unfinished", self.name);
            return Err(Error::permanent(Code::NoSuchBackup, what));
        };
        let chosen = spec.choose(
            self.schema.engine,
            self.schema.tables.iter().map(|table| &table.schema),
        );
        require_intact(&self.folder, self.files_of(full, &chosen)?, level).await?;
        for link in self.later.iter() {
            let folder = folder_of(&self.folder, &link.name);
            require_intact(&folder, self.files_of(&link.manifest, &chosen)?, level).await?;
        }
        Ok(())
    }

    fn files_of(&self, manifest: &Manifest, tables: &BTreeSet<String>) -> Result<Vec<Stored>> {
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
    pub fn note(&self) -> Option<String> {
        let full = self.folder.name().filter(|_| !self.later.is_empty())?;
        let others = match self.later.len() {
            1 => "1 incremental backup".to_owned(),
            count => format!("{count} incremental backups"),
        };
        Some(format!(
            "{} consists of the full backup {full} plus the changes in {others}",
            archive::shown(&self.name)
        ))
    }

    /// Returns the changes to `table` since the full backup, or `None` if there are none.
    pub fn later(&self, table: &Table) -> Option<Later> {
        let name = table.schema.full_name();
        let mut files = Vec::new();
        for (no, link) in self.later.iter().enumerate() {
            let tables = { link.manifest.tables.iter() }.filter(|table| table.name == name);
            files.extend(tables.flat_map(|table| &table.objects).map(|object| File {
                folder: folder_of(&self.folder, &link.name),
                object: object.clone(),
                until: self.until.filter(|_| no + 1 == self.later.len()),
            }));
        }
        (!files.is_empty()).then(|| Later {
            name: format!("{}/{}/{name}", self.folder.url(), self.name),
            schema: Arc::clone(&self.schema),
            table: table.clone(),
            slices: (0..later::slices(&files)).collect(),
            files,
        })
    }

    /// Returns the data files of `table`. For a backup in progress, `part` restricts the result to
    /// the files of those partitions.
    pub async fn objects(&self, table: &Table, part: Option<Part>) -> Result<Vec<DataObject>> {
        if let Some(manifest) = &self.manifest {
            let name = table.schema.full_name();
            let found = manifest.tables.iter().find(|found| found.name == name);
            return Ok(found
                .ok_or_else(|| self.missing_table(&name))?
                .objects
                .clone());
        }
        let books = Books(self.folder.clone());
        let is_this = |other: &Table| other.folder == table.folder;
        let no = self.schema.tables.iter().position(is_this);
        let no = TableNo(no.unwrap_or_default() as u32);
        let mark = apply::mark(&books).await?;
        if mark.is_some_and(|mark| mark.touched.contains(&no)) {
            return resolve::merged(&books, &table.folder).await;
        }
        let wanted = |no: PartitionNo| part.is_none_or(|part| (part.first..part.end).contains(&no));
        let mut objects = Vec::new();
        for (no, record) in books.committed_of(&table.folder).await? {
            if wanted(no) {
                objects.extend(record.objects);
            }
        }
        Ok(objects)
    }
}

/// Returns the folder of the backup that `job` writes, or `None` if the job has not created one.
pub async fn of_job(archive: &Bucket, job: &JobUid) -> Result<Option<Bucket>> {
    let names = archive.folders().await?;
    let own = names
        .into_iter()
        .find(|name| common::archive::is_of_job(name, job));
    Ok(own.map(|name| archive.within(&name)))
}
