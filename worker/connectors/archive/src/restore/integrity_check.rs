//! Checks the integrity of a backup: the presence and size of every file, and the checksums of all
//! files or of a sample.

use std::collections::BTreeMap;

use common::archive::{COPIES_FOLDER, MANIFEST_FILE, Manifest, StoredObject, sha256};
use common::base::error_code::Code;
use connector_base::shared::preflight::check_result_builders::format_name_list;
use connector_base::{Error, Result};
use futures::{StreamExt, TryStreamExt};

use crate::backup::backup_catalog;
use crate::incremental::parent_validation::copies_folder;
use crate::store::object_operations::StoreFolder;

/// Maximum number of files read concurrently. Each is held in memory in full.
const CONCURRENT_READS: usize = 4;

/// The sample of files whose checksums an integrity check verifies.
#[derive(Clone, Copy, Debug, Default)]
pub struct ChecksumSample {
    /// Fraction of the files to read, in thousandths.
    pub permille: u32,
    /// Seed that determines which files are sampled.
    pub seed: u64,
}

/// A backup file that is missing or corrupt.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DamagedFile {
    /// The affected table. `None` for the transaction list and for the schema file, without which
    /// no table can be restored.
    pub table: Option<String>,
    pub path: String,
    pub what: String,
}

/// The result of checking the integrity of one backup.
#[derive(Clone, Debug, Default)]
pub struct IntegrityReport {
    pub objects: usize,
    pub read: usize,
    pub read_bytes: u64,
    pub damages: Vec<DamagedFile>,
    /// Number of files in the folder that the manifest does not list.
    pub strays: usize,
    pub stray_bytes: u64,
}

/// Checks the files in the folder `backup` against `manifest`, and the table copy that it continues.
pub async fn check_integrity(
    backup: &StoreFolder,
    manifest: &Manifest,
    depth: ChecksumSample,
) -> Result<IntegrityReport> {
    let mut checked = check_files(backup, manifest, depth).await?;
    let (Some(copy), Some(parent)) = (&manifest.table_changes.copy, &manifest.parent) else {
        return Ok(checked);
    };
    let folder = copies_folder(backup, parent).within(&copy.backup);
    let path = |file: &str| format!("{parent}/{COPIES_FOLDER}/{}/{file}", copy.backup);
    match backup_catalog::require_table_copy(&folder).await {
        Ok(copied) => {
            let copied = check_files(&folder, &copied, depth).await?;
            checked.objects += copied.objects;
            checked.read += copied.read;
            checked.read_bytes += copied.read_bytes;
            let damages = copied.damages.into_iter();
            checked.damages.extend(damages.map(|damage| DamagedFile {
                path: path(&damage.path),
                ..damage
            }));
        }
        Err(error) if error.failure.code == Code::ArchiveDamaged => {
            checked
                .damages
                .extend(copy.tables.keys().map(|table| DamagedFile {
                    table: Some(table.clone()),
                    path: path(MANIFEST_FILE),
                    what: error.failure.what.clone(),
                }));
        }
        Err(error) => return Err(error),
    }
    Ok(checked)
}

async fn check_files(
    backup: &StoreFolder,
    manifest: &Manifest,
    depth: ChecksumSample,
) -> Result<IntegrityReport> {
    let listed = backup.list("").await?;
    let sizes: BTreeMap<&str, u64> = { listed.iter() }
        .map(|entry| (entry.path.as_str(), entry.bytes))
        .collect();
    let mut checked = IntegrityReport::default();
    let mut to_read = Vec::new();
    for (table, stored) in manifest_files(manifest) {
        checked.objects += 1;
        match size_mismatch(&sizes, stored) {
            Some(what) => checked.damages.push(damaged_file(table, stored, what)),
            None if is_sampled(&stored.path, depth) => to_read.push((table, stored)),
            None => {}
        }
    }
    let strays = backup_catalog::filter_orphan_files(listed, manifest);
    checked.strays = strays.len();
    checked.stray_bytes = strays.iter().map(|entry| entry.bytes).sum();
    let reads = to_read.into_iter().map(|(table, stored)| async move {
        let wrong = match backup.read(stored).await {
            Ok(_) => None,
            Err(error) if error.failure.code == Code::ArchiveDamaged => {
                // Strip the path from the message, because the report shows it separately.
                let what = error.failure.what;
                let location = format!("{}/{}", backup.url(), stored.path);
                let bare = what
                    .strip_prefix(&location)
                    .map(|rest| rest.trim_start_matches([':', ' ']).to_owned());
                Some(bare.unwrap_or(what))
            }
            Err(error) => return Err(error),
        };
        Ok((
            stored.bytes,
            wrong.map(|what| damaged_file(table, stored, what)),
        ))
    });
    let mut reads = futures::stream::iter(reads).buffer_unordered(CONCURRENT_READS);
    while let Some(read) = reads.next().await {
        let (bytes, wrong) = read?;
        checked.read += 1;
        checked.read_bytes += bytes;
        checked.damages.extend(wrong);
    }
    checked.damages.sort_by(|a, b| a.path.cmp(&b.path));
    Ok(checked)
}

fn size_mismatch(sizes: &BTreeMap<&str, u64>, stored: &StoredObject) -> Option<String> {
    match sizes.get(stored.path.as_str()) {
        None => Some("is missing".to_owned()),
        Some(bytes) if *bytes != stored.bytes => {
            Some(format!("has {bytes} bytes, expected {}", stored.bytes))
        }
        Some(_) => None,
    }
}

/// The thoroughness of [`require_intact`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum IntegrityLevel {
    /// One listing: every file exists and has its recorded size.
    Sizes,
    /// Reads every file. Needs no decryption key.
    Checksums,
}

/// Fails with [`Code::ArchiveDamaged`] unless all `files` in the folder `backup` are intact.
pub async fn require_intact(
    backup: &StoreFolder,
    files: Vec<StoredObject>,
    level: IntegrityLevel,
) -> Result<()> {
    if level == IntegrityLevel::Checksums {
        let reads = files
            .into_iter()
            .map(|file| async move { backup.read_raw(&file).await.map(drop) });
        let reads = futures::stream::iter(reads).buffer_unordered(CONCURRENT_READS);
        return reads.try_collect().await;
    }
    let entries = backup.list("").await?;
    let sizes = entries
        .iter()
        .map(|entry| (entry.path.as_str(), entry.bytes))
        .collect();
    let describe =
        |file: &StoredObject| Some(format!("{} {}", file.path, size_mismatch(&sizes, file)?));
    let damaged: Vec<String> = files.iter().filter_map(describe).collect();
    if damaged.is_empty() {
        return Ok(());
    }
    let what = format!("{}: {}", backup.url(), format_name_list(&damaged));
    Err(Error::permanent(Code::ArchiveDamaged, what))
}

fn manifest_files(manifest: &Manifest) -> impl Iterator<Item = (Option<&str>, &StoredObject)> {
    let tables = manifest.tables.iter().flat_map(|table| {
        let name = Some(table.name.as_str());
        table
            .objects
            .iter()
            .map(move |object| (name, &object.stored))
    });
    let list = manifest.transactions.iter();
    std::iter::once((None, &manifest.schema))
        .chain(tables)
        .chain(list.map(|object| (None, &object.stored)))
}

fn damaged_file(table: Option<&str>, stored: &StoredObject, what: String) -> DamagedFile {
    DamagedFile {
        table: table.map(str::to_owned),
        path: stored.path.clone(),
        what,
    }
}

/// Returns whether `path` is in the sample. The result is deterministic for a given seed.
fn is_sampled(path: &str, depth: ChecksumSample) -> bool {
    let digest = sha256(format!("{} {path}", depth.seed).as_bytes());
    let number = u64::from_str_radix(&digest[..12], 16).unwrap_or(0);
    number % 1_000 < u64::from(depth.permille)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sample_has_requested_size_and_depends_on_seed() {
        let paths: Vec<String> = (0..2_000).map(|no| format!("data/{no}.parquet")).collect();
        let chosen = |permille, seed| {
            let depth = ChecksumSample { permille, seed };
            let chosen = paths.iter().filter(|path| is_sampled(path, depth));
            chosen.cloned().collect::<Vec<_>>()
        };
        assert!((150..250).contains(&chosen(100, 1).len()));
        assert_eq!(chosen(100, 1), chosen(100, 1));
        assert_ne!(chosen(100, 1), chosen(100, 2));
        assert_eq!((chosen(0, 1).len(), chosen(1_000, 1).len()), (0, 2_000));
    }
}
