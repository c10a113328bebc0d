//! Checks the integrity of a backup: the presence and size of every file, and the checksums of all
//! files or of a sample.

use std::collections::BTreeMap;

use common::archive::{Manifest, Stored, sha256};
use common::code::Code;
use futures::{StreamExt, TryStreamExt};

use super::bucket::Bucket;
use super::shelf;
use crate::connector::{Error, Result, listed};

/// Maximum number of files read concurrently. Each is held in memory in full.
const READS: usize = 4;

/// The sample of files whose checksums an integrity check verifies.
#[derive(Clone, Copy, Debug, Default)]
pub struct Depth {
    /// Fraction of the files to read, in thousandths.
    pub permille: u32,
    /// Seed that determines which files are sampled.
    pub seed: u64,
}

/// A backup file that is missing or corrupt.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Damage {
    /// The affected table. `None` for the transaction list and for the schema file, without which
    /// no table can be restored.
    pub table: Option<String>,
    pub path: String,
    pub what: String,
}

/// The result of checking the integrity of one backup.
#[derive(Clone, Debug, Default)]
pub struct Checked {
    pub objects: usize,
    pub read: usize,
    pub read_bytes: u64,
    pub damages: Vec<Damage>,
    /// Number of files in the folder that the manifest does not list.
    pub strays: usize,
    pub stray_bytes: u64,
}

/// Checks the files in the folder `backup` against `manifest`.
pub async fn check(backup: &Bucket, manifest: &Manifest, depth: Depth) -> Result<Checked> {
    let listed = backup.list("").await?;
    let sizes: BTreeMap<&str, u64> = { listed.iter() }
        .map(|entry| (entry.path.as_str(), entry.bytes))
        .collect();
    let mut checked = Checked::default();
    let mut to_read = Vec::new();
    for (table, stored) in objects(manifest) {
        checked.objects += 1;
        match size_mismatch(&sizes, stored) {
            Some(what) => checked.damages.push(damage(table, stored, what)),
            None if is_chosen(&stored.path, depth) => to_read.push((table, stored)),
            None => {}
        }
    }
    let strays = shelf::strays_of(listed, manifest);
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
        Ok((stored.bytes, wrong.map(|what| damage(table, stored, what))))
    });
    let mut reads = futures::stream::iter(reads).buffer_unordered(READS);
    while let Some(read) = reads.next().await {
        let (bytes, wrong) = read?;
        checked.read += 1;
        checked.read_bytes += bytes;
        checked.damages.extend(wrong);
    }
    checked.damages.sort_by(|a, b| a.path.cmp(&b.path));
    Ok(checked)
}

fn size_mismatch(sizes: &BTreeMap<&str, u64>, stored: &Stored) -> Option<String> {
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
pub enum Level {
    /// One listing: every file exists and has its recorded size.
    Sizes,
    /// Reads every file. Needs no decryption key.
    Checksums,
}

/// Fails with [`Code::ArchiveDamaged`] unless all `files` in the folder `backup` are intact.
pub async fn require_intact(backup: &Bucket, files: Vec<Stored>, level: Level) -> Result<()> {
    if level == Level::Checksums {
        let reads = files
            .into_iter()
            .map(|file| async move { backup.read_raw(&file).await.map(drop) });
        let reads = futures::stream::iter(reads).buffer_unordered(READS);
        return reads.try_collect().await;
    }
    let entries = backup.list("").await?;
    let sizes = entries
        .iter()
        .map(|entry| (entry.path.as_str(), entry.bytes))
        .collect();
    let describe = |file: &Stored| Some(format!("{} {}", file.path, size_mismatch(&sizes, file)?));
    let damaged: Vec<String> = files.iter().filter_map(describe).collect();
    if damaged.is_empty() {
        return Ok(());
    }
    let what = format!("{}: {}", backup.url(), listed(&damaged));
    Err(Error::permanent(Code::ArchiveDamaged, what))
}

fn objects(manifest: &Manifest) -> impl Iterator<Item = (Option<&str>, &Stored)> {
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

fn damage(table: Option<&str>, stored: &Stored, what: String) -> Damage {
    Damage {
        table: table.map(str::to_owned),
        path: stored.path.clone(),
        what,
    }
}

/// Returns whether `path` is in the sample. The result is deterministic for a given seed.
fn is_chosen(path: &str, depth: Depth) -> bool {
    let digest = sha256(format!("{} {path}", depth.seed).as_bytes());
    let number = u64::from_str_radix(&digest[..12], 16).unwrap_or(0);
    number % 1_000 < u64::from(depth.permille)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_tenth_is_about_a_tenth_and_another_one_next_time() {
        let paths: Vec<String> = (0..2_000).map(|no| format!("data/{no}.parquet")).collect();
        let chosen = |permille, seed| {
            let depth = Depth { permille, seed };
            let chosen = paths.iter().filter(|path| is_chosen(path, depth));
            chosen.cloned().collect::<Vec<_>>()
        };
        assert!((150..250).contains(&chosen(100, 1).len()));
        assert_eq!(chosen(100, 1), chosen(100, 1));
        assert_ne!(chosen(100, 1), chosen(100, 2));
        assert_eq!((chosen(0, 1).len(), chosen(1_000, 1).len()), (0, 2_000));
    }
}
