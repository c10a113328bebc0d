//! Loads and caches the schema of a backup in progress for its readers and writers, and deletes the
//! job records when the backup is complete.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};

use connector_base::Result;

use super::two_phase_commit_records::{BackupJobRecords, BackupStartRecord, JOB_RECORDS_PREFIX};
use crate::store::object_operations::StoreFolder;
use crate::store::schema_file::BackupSchema;

/// Maximum number of backups cached per process. Without the cache, every partition would reload
/// the metadata.
pub(crate) const CACHED_BACKUPS_MAX: usize = 8;
/// Schemas of backups in progress, keyed by SHA-256 checksum.
static SCHEMA_CACHE: Mutex<BTreeMap<String, Arc<BackupSchema>>> = Mutex::new(BTreeMap::new());

/// Returns the schema of the backup in `folder`, or `None` if that backup is not in progress.
pub(crate) async fn in_progress_schema(folder: &StoreFolder) -> Result<Option<Arc<BackupSchema>>> {
    match BackupJobRecords(folder.clone()).start_record().await? {
        Some(opened) => load_schema(folder, opened).await.map(Some),
        None => Ok(None),
    }
}

/// Loads the schema file that the start record `opened` refers to, using the cache.
pub(crate) async fn load_schema(
    folder: &StoreFolder,
    opened: BackupStartRecord,
) -> Result<Arc<BackupSchema>> {
    let known = || SCHEMA_CACHE.lock().unwrap_or_else(PoisonError::into_inner);
    let found = known().get(&opened.schema.sha256).cloned();
    if let Some(found) = found {
        return Ok(found);
    }
    let text = folder.read(&opened.schema).await?;
    let schema = Arc::new(BackupSchema::parse(&opened.schema.path, &text)?);
    let mut known = known();
    if known.len() >= CACHED_BACKUPS_MAX {
        known.clear();
    }
    known.insert(opened.schema.sha256, Arc::clone(&schema));
    Ok(schema)
}

/// Deletes all job records in `folder`.
pub(crate) async fn delete_job_records(folder: &StoreFolder) -> Result<()> {
    folder.within(JOB_RECORDS_PREFIX).clear().await
}
