//! Loads and caches the schema of a backup in progress for its readers and writers, and deletes the
//! job records when the backup is complete.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};

use super::books::{BOOKS, Books, Opened};
use super::bucket::Bucket;
use super::kept::Schema;
use crate::connector::Result;

/// Maximum number of backups cached per process. Without the cache, every partition would reload
/// the metadata.
pub const REMEMBERED_MAX: usize = 8;
/// Schemas of backups in progress, keyed by SHA-256 checksum.
static SCHEMAS: Mutex<BTreeMap<String, Arc<Schema>>> = Mutex::new(BTreeMap::new());

/// Returns the schema of the backup in `folder`, or `None` if that backup is not in progress.
pub async fn schema(folder: &Bucket) -> Result<Option<Arc<Schema>>> {
    match Books(folder.clone()).opened().await? {
        Some(opened) => schema_of(folder, opened).await.map(Some),
        None => Ok(None),
    }
}

/// Loads the schema file that the start record `opened` refers to, using the cache.
pub async fn schema_of(folder: &Bucket, opened: Opened) -> Result<Arc<Schema>> {
    let known = || SCHEMAS.lock().unwrap_or_else(PoisonError::into_inner);
    let found = known().get(&opened.schema.sha256).cloned();
    if let Some(found) = found {
        return Ok(found);
    }
    let text = folder.read(&opened.schema).await?;
    let schema = Arc::new(Schema::parse(&opened.schema.path, &text)?);
    let mut known = known();
    if known.len() >= REMEMBERED_MAX {
        known.clear();
    }
    known.insert(opened.schema.sha256, Arc::clone(&schema));
    Ok(schema)
}

/// Deletes all job records in `folder`.
pub async fn forget(folder: &Bucket) -> Result<()> {
    folder.within(BOOKS).clear().await
}
