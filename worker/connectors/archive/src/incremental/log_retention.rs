//! Tracks the jobs for which a source retains its change log so that incremental backups can
//! follow.
//!
//! The marker `logs/JOB` in the archive means that the source may be retaining its log under that
//! job's ID. The marker outlives the backup, which can be deleted before the log is released.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use common::archive::{ABANDONED_MS, BackupKind, is_backup_of_job};
use common::base::id::{JobUid, Millis};
use common::spec::job::Endpoint;
use connector_base::Result;
use connector_base::shared::connection::secrets::Secrets;

use super::parent_backup;
use crate::backup::backup_catalog::latest_selection::STALE_MS;
use crate::backup::backup_catalog::{self, BackupState, BackupSummary};
use crate::restore::point_in_time::find_base_backup;
use crate::store::object_operations::StoreFolder;

const MARKERS_PREFIX: &str = "logs";

/// The change log retention markers of an archive.
pub struct LogRetentionMarkers(StoreFolder);

fn marker_path(job: &JobUid) -> String {
    format!("{MARKERS_PREFIX}/{job}")
}

impl LogRetentionMarkers {
    pub fn of(endpoint: &Endpoint, secrets: &Secrets) -> Result<LogRetentionMarkers> {
        Ok(LogRetentionMarkers(parent_backup::open_archive(
            endpoint, secrets,
        )?))
    }

    /// Records that the source retains its change log for `job`. Idempotent.
    pub async fn add(&self, job: &JobUid) -> Result<()> {
        let text = Bytes::from(job.to_string());
        self.0.create(&marker_path(job), text).await.map(drop)
    }

    /// Deletes the marker of `job` after the source has released its change log.
    pub async fn forget(&self, job: &JobUid) -> Result<()> {
        self.0.remove(vec![marker_path(job)]).await
    }

    /// Returns the jobs in `kept` whose change log can be released. All jobs in `kept` must belong
    /// to one source.
    ///
    /// A log is still needed by a backup in progress, and by the next incremental backup, which
    /// continues from the latest backup. The latest may be an incremental backup taken while a full
    /// backup was finishing.
    pub async fn past(&self, kept: &BTreeSet<JobUid>, now: Millis) -> Result<BTreeSet<JobUid>> {
        let noted = self
            .0
            .list(MARKERS_PREFIX)
            .await?
            .into_iter()
            .filter_map(|entry| {
                let (_, job) = entry.path.rsplit_once('/')?;
                JobUid::parse(job)
            });
        let mut jobs: BTreeSet<JobUid> = noted.collect();
        // List the backups after the markers, because a job adds its marker before it completes its
        // backup.
        let found = backup_catalog::list_backups(&self.0).await?;
        let whole: BTreeMap<&str, &BackupSummary> = { found.iter() }
            .filter_map(|found| match &found.state {
                BackupState::Whole(summary) => Some((found.name.as_str(), &**summary)),
                _ => None,
            })
            .collect();
        // Markers may have been deleted externally.
        let full = whole.values().filter(|one| one.kind == BackupKind::Full);
        jobs.extend(full.map(|one| one.job.clone()));
        jobs.retain(|job| kept.contains(job));
        for one in &found {
            let BackupState::Unfinished(rest) = &one.state else {
                continue;
            };
            jobs.retain(|job| !is_backup_of_job(&one.name, job));
            // An abandoned backup must not make the source retain its log forever.
            let is_alive = rest.written.is_some_and(|at| now.since(at) < ABANDONED_MS);
            let parent = rest.parent.as_deref().filter(|_| is_alive);
            if let Some(begin) = parent.and_then(|parent| find_base_backup(&whole, parent)) {
                jobs.remove(&begin.job);
            }
        }
        let begin =
            |name: &str| find_base_backup(&whole, name).filter(|begin| kept.contains(&begin.job));
        let theirs = whole.iter().map(|(name, one)| (*name, *one));
        let theirs = theirs.filter(|one| begin(one.0).is_some());
        let newest = theirs
            .clone()
            .map(|(_, one)| one.until)
            .max()
            .unwrap_or_default();
        // Each table selection has its own chain. A discontinued one must not retain WAL forever.
        let selections: BTreeSet<_> = theirs
            .clone()
            .map(|(_, one)| one.source.selection())
            .collect();
        for selection in selections {
            // A chain that records no selection is superseded by any backup that has all tables.
            let series = theirs.clone().filter(|(_, one)| {
                one.source.selection() == selection
                    || (selection.is_none() && !one.source.is_partial())
            });
            let latest = backup_catalog::latest_backup(series)
                .filter(|name| newest.0.since(whole[name].until.0) <= STALE_MS);
            if let Some(begin) = latest.and_then(begin) {
                jobs.remove(&begin.job);
            }
        }
        Ok(jobs)
    }
}

#[cfg(test)]
mod tests {
    use common::archive::{ArchiveTimestamp, StoredObject, backup_name};
    use connector_base::shared::clock::now_ms;

    use super::*;
    use crate::backup::job_records::{BackupJobRecords, BackupStartRecord};
    use crate::restore::point_in_time::tests::create_backup;

    fn jobs(names: &[&String]) -> BTreeSet<JobUid> {
        names.iter().map(|name| JobUid((*name).clone())).collect()
    }

    async fn releasable_jobs(
        archive: &StoreFolder,
        kept: &BTreeSet<JobUid>,
        later_ms: u64,
    ) -> BTreeSet<JobUid> {
        let now = Millis(now_ms() + later_ms);
        let past = LogRetentionMarkers(archive.clone()).past(kept, now).await;
        past.expect("read")
    }

    #[tokio::test]
    async fn log_needed_by_latest_backup_is_retained() {
        let place = tempfile::tempdir().expect("a folder");
        let archive = StoreFolder::in_folder(place.path());
        let names = [1, 2, 3, 4].map(|no| format!("2026-12-18T1{no}0000Z-0000000{no}"));
        let [old, other, next, away] = &names;
        create_backup(&archive, old, None, "2026-12-18 11:00").await;
        create_backup(&archive, other, None, "2026-12-18 12:00").await;
        // A backup of a different source.
        create_backup(&archive, away, None, "2026-12-18 14:00").await;
        let kept = jobs(&[old, other]);
        assert_eq!(releasable_jobs(&archive, &kept, 0).await, jobs(&[old]));
        // An incremental backup in progress retains the log of its parent until it is abandoned.
        let opened = BackupStartRecord {
            schema: StoredObject::of("schema.json", b""),
            began: ArchiveTimestamp::default(),
            parent: Some(old.clone()),
            database: None,
            scope: None,
        };
        let books = BackupJobRecords(archive.within(next));
        books.record_start(&opened).await.expect("noted");
        assert_eq!(releasable_jobs(&archive, &kept, 0).await, jobs(&[]));
        let abandoned = releasable_jobs(&archive, &kept, 2 * ABANDONED_MS).await;
        assert_eq!(abandoned, jobs(&[old]));
        // The incremental backup was taken while the other full backup was finishing.
        create_backup(&archive, next, Some(old), "2026-12-18 13:00").await;
        assert_eq!(releasable_jobs(&archive, &kept, 0).await, jobs(&[other]));
    }

    #[tokio::test]
    async fn retention_marker_outlives_its_backup() {
        let place = tempfile::tempdir().expect("a folder");
        let archive = StoreFolder::in_folder(place.path());
        let job = JobUid("01a2917590de73e886390d357f3a9c01".to_owned());
        let kept = BTreeSet::from([job.clone()]);
        assert!(
            releasable_jobs(&archive, &kept, 0).await.is_empty(),
            "no marker exists yet"
        );
        let name = backup_name(Millis(1_797_613_200_999), &job);
        let rows = archive.within(&name);
        let rows = rows.write("data/t/0.parquet", Bytes::from_static(b"rows"));
        rows.await.expect("written");
        let keepers = LogRetentionMarkers(archive.clone());
        for _ in 0..2 {
            keepers.add(&job).await.expect("repeatable");
        }
        let open = releasable_jobs(&archive, &kept, 0).await;
        assert!(open.is_empty(), "the backup is in progress");
        backup_catalog::delete_backup(&archive, &name)
            .await
            .expect("removed");
        assert_eq!(releasable_jobs(&archive, &kept, 0).await, kept);
        keepers.forget(&job).await.expect("removed");
        assert!(releasable_jobs(&archive, &kept, 0).await.is_empty());
    }
}
