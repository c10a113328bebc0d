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

use super::parent_validation;
use crate::backup::backup_catalog::latest_selection::STALE_MS;
use crate::backup::backup_catalog::{self, BackupState, BackupSummary};
use crate::error::unless_denied;
use crate::restore::point_in_time::find_base_backup;
use crate::store::object_operations::{ListedObject, StoreFolder};

const MARKERS_PREFIX: &str = "logs";

/// The change log retention markers of an archive.
pub struct LogRetentionMarkers(StoreFolder);

/// The last backups of the chains of one series that need another incremental backup.
pub struct ChainEnds {
    pub current: String,
    /// The end of the previous chain, if a gap lies between it and the full backup `current`.
    pub unclosed: Option<String>,
}

/// Returns the second latest backup of a series if the latest starts a new chain and no backup has
/// closed the gap between them yet.
fn unclosed_chain_end<'a>(
    series: impl Iterator<Item = (&'a str, &'a BackupSummary)> + Clone,
) -> Option<&'a str> {
    let by_name = BTreeMap::from_iter(series.clone());
    let latest = backup_catalog::latest_backup(series.clone())?;
    let previous = backup_catalog::latest_backup(series.filter(|(name, _)| *name != latest))?;
    (by_name[latest].parent.is_none() && by_name[previous].superseded_by.is_none())
        .then_some(previous)
}

fn marker_path(job: &JobUid) -> String {
    format!("{MARKERS_PREFIX}/{job}")
}

impl LogRetentionMarkers {
    pub fn of(endpoint: &Endpoint, secrets: &Secrets) -> Result<LogRetentionMarkers> {
        Ok(LogRetentionMarkers(parent_validation::open_archive(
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
        unless_denied(self.0.remove(vec![marker_path(job)]).await)
    }

    /// Returns whether a source retains its change log for any backup in the archive.
    pub async fn retains_any(&self) -> Result<bool> {
        Ok(!self.marked_jobs().await?.is_empty())
    }

    /// Returns the jobs for which a source may be retaining its change log.
    pub async fn marked_jobs(&self) -> Result<BTreeSet<JobUid>> {
        let entries = self.0.list(MARKERS_PREFIX).await?;
        let job = |entry: &ListedObject| JobUid::parse(entry.path.rsplit_once('/')?.1);
        Ok(entries.iter().filter_map(job).collect())
    }

    /// Returns the backups that incremental backups must continue in the series of the backup `latest`.
    /// A full backup for which the source does not retain its log is passed over.
    pub async fn chain_ends(&self, latest: &str) -> Result<ChainEnds> {
        let marked = self.marked_jobs().await?;
        let found = backup_catalog::list_backups(&self.0).await?;
        let complete = backup_catalog::complete_backups(&found);
        let scope = complete.get(latest).map(|latest| &latest.source.scope);
        let is_marked = |name: &str| {
            find_base_backup(&complete, name).is_some_and(|base| marked.contains(&base.job))
        };
        let mut series = complete.clone();
        series.retain(|_, backup| Some(&backup.source.scope) == scope && backup.to.is_some());
        let has_markers = series.keys().any(|name| is_marked(name));
        // A broken chain stays, so that the caller reports the damage.
        series.retain(|name, _| {
            !has_markers || is_marked(name) || find_base_backup(&complete, name).is_none()
        });
        let series = series.iter().map(|(name, backup)| (*name, *backup));
        let unclosed = unclosed_chain_end(series.clone());
        let unclosed = unclosed.filter(|name| has_markers || complete[name].parent.is_some());
        Ok(ChainEnds {
            current: backup_catalog::latest_backup(series)
                .unwrap_or(latest)
                .to_owned(),
            unclosed: unclosed.map(str::to_owned),
        })
    }

    /// Returns the jobs in `retained` whose change log can be released. All jobs in `retained` must belong
    /// to one source.
    ///
    /// A log is still needed by a backup in progress, and by the next incremental backup, which
    /// continues from the latest backup. The latest may be an incremental backup taken while a full
    /// backup was finishing. The previous chain also needs its log until it is closed.
    pub async fn past(&self, retained: &BTreeSet<JobUid>, now: Millis) -> Result<BTreeSet<JobUid>> {
        let mut jobs = self.marked_jobs().await?;
        // List the backups after the markers, because a job adds its marker before it completes its
        // backup.
        let found = backup_catalog::list_backups(&self.0).await?;
        let complete = backup_catalog::complete_backups(&found);
        // Markers may have been deleted externally.
        let full = complete
            .values()
            .filter(|backup| backup.kind == BackupKind::Full);
        jobs.extend(full.map(|backup| backup.job.clone()));
        jobs.retain(|job| retained.contains(job));
        for backup in &found {
            let BackupState::Unfinished(rest) = &backup.state else {
                continue;
            };
            jobs.retain(|job| !is_backup_of_job(&backup.name, job));
            // An abandoned backup must not make the source retain its log forever.
            let is_alive = rest.written.is_some_and(|at| now.since(at) < ABANDONED_MS);
            let parent = rest.parent.as_deref().filter(|_| is_alive);
            if let Some(base) = parent.and_then(|parent| find_base_backup(&complete, parent)) {
                jobs.remove(&base.job);
            }
        }
        let base = |name: &str| {
            find_base_backup(&complete, name).filter(|base| retained.contains(&base.job))
        };
        let chains = complete.iter().map(|(name, backup)| (*name, *backup));
        let chains = chains.filter(|backup| base(backup.0).is_some());
        let newest = chains
            .clone()
            .map(|(_, backup)| backup.until)
            .max()
            .unwrap_or_default();
        // Each table selection has its own chain. A discontinued one must not retain WAL forever.
        let selections: BTreeSet<_> = chains
            .clone()
            .map(|(_, backup)| backup.source.selection())
            .collect();
        for selection in selections {
            // A chain that records no selection is superseded by any backup that has all tables.
            let series = chains.clone().filter(|(_, backup)| {
                backup.source.selection() == selection
                    || (selection.is_none() && !backup.source.is_partial())
            });
            let unclosed = unclosed_chain_end(series.clone());
            let latest = backup_catalog::latest_backup(series)
                .filter(|name| newest.0.since(complete[name].until.0) <= STALE_MS);
            let unclosed = unclosed.filter(|_| latest.is_some());
            for base in latest.into_iter().chain(unclosed).filter_map(base) {
                jobs.remove(&base.job);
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
    use crate::backup::two_phase_commit_records::{BackupJobRecords, BackupStartRecord};
    use crate::restore::point_in_time::tests::create_backup;

    fn jobs(names: &[&String]) -> BTreeSet<JobUid> {
        names.iter().map(|name| JobUid((*name).clone())).collect()
    }

    async fn releasable_jobs(
        archive: &StoreFolder,
        retained: &BTreeSet<JobUid>,
        later_ms: u64,
    ) -> BTreeSet<JobUid> {
        let now = Millis(now_ms() + later_ms);
        let past = LogRetentionMarkers(archive.clone())
            .past(retained, now)
            .await;
        past.expect("read")
    }

    #[tokio::test]
    async fn log_needed_by_latest_backup_is_retained() {
        let dir = tempfile::tempdir().expect("a folder");
        let archive = StoreFolder::in_folder(dir.path());
        let names = [1, 2, 3, 4].map(|no| format!("2026-12-18T1{no}0000Z-0000000{no}"));
        let [old, other, next, away] = &names;
        create_backup(&archive, old, None, "2026-12-18 11:00").await;
        // The chain before the latest one is retained until it is closed.
        let unclosed = &"2026-12-18T113000Z-00000005".to_owned();
        create_backup(&archive, unclosed, None, "2026-12-18 11:30").await;
        create_backup(&archive, other, None, "2026-12-18 12:00").await;
        // A backup of a different source.
        create_backup(&archive, away, None, "2026-12-18 14:00").await;
        let retained = jobs(&[old, unclosed, other]);
        assert_eq!(releasable_jobs(&archive, &retained, 0).await, jobs(&[old]));
        // An incremental backup in progress retains the log of its parent until it is abandoned.
        let start = BackupStartRecord {
            earlier: Default::default(),
            follows: None,
            copy: None,
            superseded_by: None,
            schema: StoredObject::of("schema.json", b""),
            began: ArchiveTimestamp::default(),
            parent: Some(old.clone()),
            database: None,
            scope: None,
        };
        let records = BackupJobRecords(archive.within(next));
        records.record_start(&start).await.expect("noted");
        assert_eq!(releasable_jobs(&archive, &retained, 0).await, jobs(&[]));
        let abandoned = releasable_jobs(&archive, &retained, 2 * ABANDONED_MS).await;
        assert_eq!(abandoned, jobs(&[old]));
        // The incremental backup was taken while the other full backup was finishing.
        create_backup(&archive, next, Some(old), "2026-12-18 13:00").await;
        assert_eq!(
            releasable_jobs(&archive, &retained, 0).await,
            jobs(&[unclosed, other])
        );
    }

    #[tokio::test]
    async fn retention_marker_outlives_its_backup() {
        let dir = tempfile::tempdir().expect("a folder");
        let archive = StoreFolder::in_folder(dir.path());
        let job = JobUid("01a2917590de73e886390d357f3a9c01".to_owned());
        let retained = BTreeSet::from([job.clone()]);
        assert!(
            releasable_jobs(&archive, &retained, 0).await.is_empty(),
            "no marker exists yet"
        );
        let name = backup_name(Millis(1_797_613_200_999), &job);
        let rows = archive.within(&name);
        let rows = rows.write("data/t/0.parquet", Bytes::from_static(b"rows"));
        rows.await.expect("written");
        let markers = LogRetentionMarkers(archive.clone());
        for _ in 0..2 {
            markers.add(&job).await.expect("repeatable");
        }
        let open = releasable_jobs(&archive, &retained, 0).await;
        assert!(open.is_empty(), "the backup is in progress");
        backup_catalog::delete_backup(&archive, &name)
            .await
            .expect("removed");
        assert_eq!(releasable_jobs(&archive, &retained, 0).await, retained);
        markers.forget(&job).await.expect("removed");
        assert!(releasable_jobs(&archive, &retained, 0).await.is_empty());
    }
}
