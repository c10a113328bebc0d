//! What a job has noted in the folder of a backup that isn't whole yet, for its readers and writers alike.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};

use super::books::{BOOKS, Books, Opened};
use super::bucket::Bucket;
use super::kept::Schema;
use crate::connector::Result;

/// Backups that are remembered by this process: each partition opens its own.
pub const REMEMBERED_MAX: usize = 8;
/// Schemas of those that are being made, by their digests.
static SCHEMAS: Mutex<BTreeMap<String, Arc<Schema>>> = Mutex::new(BTreeMap::new());

/// The schema of a backup that a job is making in this folder; None = none is at work there.
pub async fn schema(folder: &Bucket) -> Result<Option<Arc<Schema>>> {
    match Books(folder.clone()).opened().await? {
        Some(opened) => schema_of(folder, opened).await.map(Some),
        None => Ok(None),
    }
}

/// The schema that a job has noted in this folder.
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

/// Removes a job's notes.
pub async fn forget(folder: &Bucket) -> Result<()> {
    folder.within(BOOKS).clear().await
}
