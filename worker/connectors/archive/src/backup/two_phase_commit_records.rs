//! Job records of a backup in progress. They implement two-phase commit on object storage, in place
//! of a database's fence, ledger and prepared transactions. Records are never overwritten: each is
//! written with a conditional create, and the first writer wins.
//!
//! - `job/open`: marks the backup as in progress, and gives its schema file and start time.
//! - `job/00017-e3.prepared`: the files that epoch 3 wrote for partition 17.
//! - `job/00017-e3.ended`: the final outcome of that epoch, either committed (with the same file
//!   list) or aborted.
//! - `job/00017-e3.discarded`: the epoch committed, but a newer snapshot superseded it, so it
//!   counts as aborted.
//! - `job/merged/…`: the files of a table after CDC changes were merged.
//! - `job/next/…`: the next auto-increment value of a table.
//! - `job/objects`: the source's schema objects at the end of the job.
//!
//! Fencing at epoch 4 means recording an outcome for all earlier epochs, so a stale worker finds
//! its epoch already ended. Outcomes are recorded in epoch order: a worker ends all earlier epochs
//! before it starts or ends a later one.
//!
//! Partitions have no separate folders, because syncing a new folder to disk takes as long as
//! writing two records.

use std::collections::BTreeSet;

use bytes::Bytes;
use common::archive::{ArchiveTimestamp, BackupScope, DataObject, StoredObject, TableCopy};
use common::base::error_code::Code;
use common::base::id::PartitionNo;
use common::plan::LoadSummary;
use common::protocol::lease::Epoch;
use connector_base::api::database_identity::random_lock_id;
use connector_base::{Error, Result};
use futures::{StreamExt, TryStreamExt};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::error::unless_denied;
use crate::store::object_operations::{ObjectCreateOutcome, StoreFolder};

/// Folder within a backup that holds the job records.
pub(crate) const JOB_RECORDS_PREFIX: &str = "job";
const OPEN_RECORD_PATH: &str = "job/open";
/// Path of the encrypted record of the source's schema objects as of the end of the job.
pub(crate) const SCHEMA_OBJECTS_PATH: &str = "job/final-objects";
/// Path of the same record, unencrypted, in a backup that an older version started.
pub(crate) const PLAIN_OBJECTS_PATH: &str = "job/objects";
/// Path of the encrypted record of the source's accounts, owners and privileges.
pub(crate) const ACCOUNTS_PATH: &str = "job/accounts";
/// Path of the encrypted record of the source's locale.
pub(crate) const LOCALE_PATH: &str = "job/locale";
/// Maximum number of job records read concurrently.
const CONCURRENT_READS: usize = 16;

/// The `job/open` record, which marks a backup as in progress.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct BackupStartRecord {
    pub schema: StoredObject,
    pub began: ArchiveTimestamp,
    /// Name of the parent backup, or `None` for a full backup.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub parent: Option<String>,
    /// Name of the source database.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub database: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub scope: Option<BackupScope>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub copy: Option<Box<TableCopy>>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub superseded_by: Option<String>,
    /// The backups that were complete at the start.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub earlier: BTreeSet<String>,
    /// The highest rank among them, or that of `superseded_by`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub follows: Option<ArchiveTimestamp>,
}

/// The data files and row digest that one epoch wrote for a partition.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct PartitionFilesRecord {
    /// The table's folder.
    pub table: String,
    pub loaded: LoadSummary,
    pub objects: Vec<DataObject>,
    /// For a keyless table, the source snapshot in which the rows were read.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub snapshot: Option<String>,
}

/// The final outcome of one epoch of a partition: committed or aborted.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum EpochOutcome {
    Committed(Box<PartitionFilesRecord>),
    GivenUp,
}

/// Access to the job records in a backup's folder.
#[derive(Clone)]
pub(crate) struct BackupJobRecords(pub StoreFolder);

fn prepared_path(partition: PartitionNo, epoch: Epoch) -> String {
    format!(
        "{JOB_RECORDS_PREFIX}/{:05}-e{}.prepared",
        partition.0, epoch.0
    )
}

fn outcome_path(partition: PartitionNo, epoch: Epoch) -> String {
    format!("{JOB_RECORDS_PREFIX}/{:05}-e{}.ended", partition.0, epoch.0)
}

fn discarded_path(partition: PartitionNo, epoch: Epoch) -> String {
    format!(
        "{JOB_RECORDS_PREFIX}/{:05}-e{}.discarded",
        partition.0, epoch.0
    )
}

fn merged_path(table: &str) -> String {
    format!("{JOB_RECORDS_PREFIX}/merged/{table}")
}

fn next_value_path(table: &str) -> String {
    format!("{JOB_RECORDS_PREFIX}/next/{table}")
}

fn serialize_record<T: Serialize>(note: &T) -> Result<Bytes> {
    let text = serde_json::to_vec(note);
    let text = text.map_err(|error| Error::permanent(Code::Internal, error.to_string()))?;
    Ok(Bytes::from(text))
}

impl BackupJobRecords {
    fn parse_record<T: DeserializeOwned>(&self, path: &str, text: &[u8]) -> Result<T> {
        serde_json::from_slice(text).map_err(|error| {
            let what = format!("cannot parse job record {}/{path}: {error}", self.0.url());
            Error::permanent(Code::ArchiveDamaged, what)
        })
    }

    /// Reads the record at `path`, or returns `None` if it does not exist.
    pub(crate) async fn get<T: DeserializeOwned>(&self, path: &str) -> Result<Option<T>> {
        let text = self.0.get(path).await?;
        text.map(|text| self.parse_record(path, &text)).transpose()
    }

    /// Creates a record at `path` unless one already exists.
    pub(crate) async fn put_if_absent<T: Serialize>(
        &self,
        path: &str,
        note: &T,
    ) -> Result<ObjectCreateOutcome> {
        self.0.create(path, serialize_record(note)?).await
    }

    /// Like [`Self::put_if_absent`], for a record that must be encrypted if the archive is. Ciphertext
    /// differs between attempts, so the record at `path` only names the file that holds it.
    pub(crate) async fn put_encrypted<T: Serialize>(&self, path: &str, note: &T) -> Result<()> {
        let file = format!("{path}-{}.json", random_lock_id());
        let stored = self.0.write(&file, serialize_record(note)?).await?;
        self.put_if_absent(path, &stored).await.map(drop)
    }

    /// Reads a record written by [`Self::put_encrypted`].
    pub(crate) async fn get_encrypted<T: DeserializeOwned>(&self, path: &str) -> Result<Option<T>> {
        let Some(stored) = self.get::<StoredObject>(path).await? else {
            return Ok(None);
        };
        self.parse_record(path, &self.0.read(&stored).await?)
            .map(Some)
    }

    /// Returns the files of `table` after CDC changes were merged, or `None` if no merge is
    /// recorded.
    pub(crate) async fn merged_files(&self, table: &str) -> Result<Option<Vec<DataObject>>> {
        self.get(&merged_path(table)).await
    }

    pub(crate) async fn record_merged_files(
        &self,
        table: &str,
        objects: &[DataObject],
    ) -> Result<()> {
        self.put_if_absent(&merged_path(table), &objects)
            .await
            .map(drop)
    }

    /// Returns the next auto-increment value of `table`, if one was recorded after the copy.
    pub(crate) async fn next_value(&self, table: &str) -> Result<Option<u64>> {
        self.get(&next_value_path(table)).await
    }

    pub(crate) async fn record_next_value(&self, table: &str, value: u64) -> Result<()> {
        self.put_if_absent(&next_value_path(table), &value)
            .await
            .map(drop)
    }

    /// Returns the record written by the job's create task, or `None` if the backup is not in
    /// progress.
    pub(crate) async fn start_record(&self) -> Result<Option<BackupStartRecord>> {
        self.get(OPEN_RECORD_PATH).await
    }

    /// Returns the start record, or an error if the backup is no longer in progress and must not be
    /// written to.
    pub(crate) async fn require_in_progress(&self) -> Result<BackupStartRecord> {
        self.start_record().await?.ok_or_else(|| {
            let what = format!(
                "backup {} is no longer in progress: it was pruned or deleted, or its job has \
                 ended",
                self.0.url()
            );
            Error::permanent(Code::NoSuchBackup, what)
        })
    }

    /// Writes the start record unless it already exists.
    pub(crate) async fn record_start(&self, opened: &BackupStartRecord) -> Result<()> {
        self.0
            .create(OPEN_RECORD_PATH, serialize_record(opened)?)
            .await
            .map(drop)
    }

    async fn record_outcome(
        &self,
        partition: PartitionNo,
        epoch: Epoch,
        end: EpochOutcome,
    ) -> Result<EpochOutcome> {
        let path = outcome_path(partition, epoch);
        match self.0.create(&path, serialize_record(&end)?).await? {
            ObjectCreateOutcome::New => Ok(end),
            ObjectCreateOutcome::There(text) => self.parse_record(&path, &text),
        }
    }

    /// Returns the outcome for an epoch that the coordinator decided to commit. A missing record is
    /// an error; it does not mean that the partition is empty.
    async fn decided_outcome(&self, partition: PartitionNo, epoch: Epoch) -> Result<EpochOutcome> {
        let path = prepared_path(partition, epoch);
        if let Some(record) = self.get::<PartitionFilesRecord>(&path).await? {
            return Ok(EpochOutcome::Committed(Box::new(record)));
        }
        let ended: Option<EpochOutcome> = self.get(&outcome_path(partition, epoch)).await?;
        ended.ok_or_else(|| {
            let what = format!(
                "cannot complete the backup: job record {}/{path}, which lists the committed \
                 files of {partition}, is missing. Check the bucket for a lifecycle rule that \
                 expires objects, then cancel this job and create a new backup",
                self.0.url()
            );
            Error::permanent(Code::ArchiveDamaged, what)
        })
    }

    /// Ends every epoch before `epoch` by committing `decided` and aborting the others. Returns the
    /// committed epoch, if any.
    pub(crate) async fn end_epochs_before(
        &self,
        partition: PartitionNo,
        epoch: Epoch,
        decided: Option<Epoch>,
    ) -> Result<Option<Epoch>> {
        let Some(last) = epoch.0.checked_sub(1).filter(|last| *last > 0) else {
            return Ok(None);
        };
        match self.get(&outcome_path(partition, Epoch(last))).await? {
            Some(EpochOutcome::Committed(_))
                if !self.is_discarded(partition, Epoch(last)).await? =>
            {
                return Ok(Some(Epoch(last)));
            }
            // The previous epoch was aborted or discarded, so all earlier ones were too.
            Some(_) => return Ok(None),
            None => {}
        }
        for older in (1..=last).map(Epoch) {
            let end = if decided == Some(older) {
                self.decided_outcome(partition, older).await?
            } else {
                EpochOutcome::GivenUp
            };
            if let EpochOutcome::Committed(_) = self.record_outcome(partition, older, end).await?
                && !self.is_discarded(partition, older).await?
            {
                return Ok(Some(older));
            }
        }
        Ok(None)
    }

    /// Records the files that `epoch` wrote. Returns a fencing error if the epoch has already
    /// ended.
    pub(crate) async fn prepare(
        &self,
        partition: PartitionNo,
        epoch: Epoch,
        record: &PartitionFilesRecord,
    ) -> Result<()> {
        self.0
            .create(&prepared_path(partition, epoch), serialize_record(record)?)
            .await?;
        match self
            .get::<EpochOutcome>(&outcome_path(partition, epoch))
            .await?
        {
            None => Ok(()),
            Some(_) => Err(Error::fenced(epoch.next(), epoch)),
        }
    }

    /// Commits a prepared epoch, which makes its files part of the backup. Idempotent.
    pub(crate) async fn commit(&self, partition: PartitionNo, epoch: Epoch) -> Result<()> {
        let record: Option<PartitionFilesRecord> =
            self.get(&prepared_path(partition, epoch)).await?;
        let ended = match record {
            Some(record) => {
                let end = EpochOutcome::Committed(Box::new(record));
                Some(self.record_outcome(partition, epoch, end).await?)
            }
            None => self.get(&outcome_path(partition, epoch)).await?,
        };
        match ended {
            Some(EpochOutcome::Committed(_)) => Ok(()),
            Some(EpochOutcome::GivenUp) => Err(Error::fenced(epoch.next(), epoch)),
            None => {
                let what = format!(
                    "cannot commit {partition} at {epoch}: backup {} has no prepare record \
                     for it",
                    self.0.url()
                );
                Err(Error::permanent(Code::InDoubt, what))
            }
        }
    }

    /// Aborts an epoch, or returns `false` if it is already committed. All earlier epochs must have
    /// ended.
    pub(crate) async fn abort(&self, partition: PartitionNo, epoch: Epoch) -> Result<bool> {
        Ok(self
            .record_outcome(partition, epoch, EpochOutcome::GivenUp)
            .await?
            == EpochOutcome::GivenUp)
    }

    /// Deletes the data files of an aborted epoch.
    pub(crate) async fn delete_aborted_files(
        &self,
        table: &str,
        partition: PartitionNo,
        epoch: Epoch,
    ) -> Result<()> {
        self.remove_files(table, &[(partition, epoch)]).await
    }

    /// Takes committed epochs out of the backup, so that their partitions can be written again.
    pub(crate) async fn discard(&self, table: &str, units: &[(PartitionNo, Epoch)]) -> Result<()> {
        self.require_in_progress().await?;
        for (partition, epoch) in units {
            self.put_if_absent(&discarded_path(*partition, *epoch), &true)
                .await?;
        }
        self.remove_files(table, units).await
    }

    async fn is_discarded(&self, partition: PartitionNo, epoch: Epoch) -> Result<bool> {
        Ok(self
            .get::<bool>(&discarded_path(partition, epoch))
            .await?
            .is_some())
    }

    async fn remove_files(&self, table: &str, units: &[(PartitionNo, Epoch)]) -> Result<()> {
        let entries = self.0.list(&format!("data/{table}")).await?;
        let own =
            |path: &String| parse_partition_epoch(path).is_some_and(|unit| units.contains(&unit));
        let paths = entries.into_iter().map(|entry| entry.path).filter(own);
        unless_denied(self.0.remove(paths.collect()).await)
    }

    /// Returns the record of every committed partition.
    pub(crate) async fn committed_partitions(
        &self,
    ) -> Result<Vec<(PartitionNo, PartitionFilesRecord)>> {
        let entries = self.0.list(JOB_RECORDS_PREFIX).await?;
        let discarded: BTreeSet<_> = entries
            .iter()
            .filter_map(|entry| parse_partition_epoch(entry.path.strip_suffix(".discarded")?))
            .collect();
        let notes = entries.into_iter().filter_map(|entry| {
            let unit = parse_partition_epoch(entry.path.strip_suffix(".ended")?)?;
            (!discarded.contains(&unit)).then_some((unit.0, entry.path))
        });
        self.read_committed(notes.collect()).await
    }

    /// Returns the records of the committed partitions that have files in the folder of `table`.
    pub(crate) async fn committed_for_table(
        &self,
        table: &str,
    ) -> Result<Vec<(PartitionNo, PartitionFilesRecord)>> {
        let entries = self.0.list(&format!("data/{table}")).await?;
        let mut units: Vec<(PartitionNo, Epoch)> = { entries.iter() }
            .filter_map(|entry| parse_partition_epoch(&entry.path))
            .collect();
        units.dedup();
        let notes = units
            .into_iter()
            .map(|(no, epoch)| (no, outcome_path(no, epoch)));
        self.read_committed(notes.collect()).await
    }

    /// Returns the highest partition number that has data files, if any.
    pub(crate) async fn last_written_partition(&self) -> Result<Option<PartitionNo>> {
        let entries = self.0.list("data").await?;
        let units = entries
            .iter()
            .filter_map(|entry| parse_partition_epoch(&entry.path));
        Ok(units.map(|(partition, _)| partition).max())
    }

    /// Reads the given outcome records and returns those that are commits.
    async fn read_committed(
        &self,
        notes: Vec<(PartitionNo, String)>,
    ) -> Result<Vec<(PartitionNo, PartitionFilesRecord)>> {
        let reads = notes.into_iter().map(|(partition, path)| async move {
            let end: Option<EpochOutcome> = self.get(&path).await?;
            Ok::<_, Error>(match end {
                Some(EpochOutcome::Committed(record)) => Some((partition, *record)),
                _ => None,
            })
        });
        let found: Vec<Option<(PartitionNo, PartitionFilesRecord)>> = futures::stream::iter(reads)
            .buffered(CONCURRENT_READS)
            .try_collect()
            .await?;
        Ok(found.into_iter().flatten().collect())
    }
}

/// Returns the path prefix of the data files that `epoch` writes for a partition. The caller
/// appends the file number.
pub(crate) fn data_path_prefix(table: &str, partition: PartitionNo, epoch: Epoch) -> String {
    format!("data/{table}/{:05}-e{}", partition.0, epoch.0)
}

/// Parses the partition and epoch from the path of a data file, or from the path of a job record
/// without its extension.
fn parse_partition_epoch(path: &str) -> Option<(PartitionNo, Epoch)> {
    let (_, name) = path.rsplit_once('/')?;
    let mut parts = name.split('-');
    let partition = parts.next()?.parse().ok()?;
    let epoch = parts.next()?.strip_prefix('e')?.parse().ok()?;
    Some((PartitionNo(partition), Epoch(epoch)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn decided_partition_with_missing_record_is_not_aborted() {
        let dir = tempfile::tempdir().expect("a folder");
        let records = BackupJobRecords(StoreFolder::in_folder(dir.path()));
        let (no, first, next) = (PartitionNo(0), Epoch(1), Epoch(2));
        let record = PartitionFilesRecord {
            table: "t".to_owned(),
            loaded: LoadSummary::default(),
            objects: Vec::new(),
            snapshot: None,
        };
        records.prepare(no, first, &record).await.expect("prepared");
        let paths = vec![prepared_path(no, first)];
        records.0.remove(paths).await.expect("removed");
        let lost = records.end_epochs_before(no, next, Some(first)).await;
        let lost = lost.expect_err("the partition's rows would be lost");
        assert_eq!(lost.failure.code, Code::ArchiveDamaged);
        let again = records.prepare(no, first, &record).await;
        again.expect("no outcome was recorded");
        let closed = records.end_epochs_before(no, next, Some(first)).await;
        assert_eq!(
            closed.expect("the prepare record exists again"),
            Some(first)
        );
    }

    #[test]
    fn data_file_path_identifies_partition_and_epoch() {
        let path = data_path_prefix("orders-1f3a9c02", PartitionNo(17), Epoch(3));
        assert_eq!(path, "data/orders-1f3a9c02/00017-e3");
        let file = format!("{path}-1.parquet");
        assert_eq!(
            parse_partition_epoch(&file),
            Some((PartitionNo(17), Epoch(3)))
        );
        assert_eq!(
            parse_partition_epoch("data/orders-1f3a9c02/m1-e1-0.parquet"),
            None
        );
    }

    #[test]
    fn serialized_format_matches_golden_files() {
        test_support::golden::GoldenFiles::default()
            .json::<BackupStartRecord>("archive/backup_start")
            .json::<EpochOutcome>("archive/transaction_outcome")
            .verify();
    }
}
