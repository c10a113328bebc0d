//! Resolves the target time or change log position of a point-in-time restore to a backup and the
//! number of its transactions to apply.

use std::collections::BTreeMap;

use common::archive::{
    ArchiveTimestamp, BackupKind, BackupSelection, SchemaChange, is_backup_name,
};
use common::base::error_code::Code;
use common::cdc::{LogOrder, Position};
use common::engine::archive::{BackupPrefix, BackupRef, RecoveryTarget};
use common::schema::Engine;
use connector_base::{Error, Result};

use super::transaction_log::{ArchivedCommit, read_transactions};
use crate::backup::backup_catalog::{self, BackupSummary, ChainLink, latest_selection};
use crate::source_format_lookup::engine_formats;
use crate::store::object_operations::StoreFolder;
use crate::store::schema_file::BackupSchema;

/// Maximum number of backup chains listed in an error message.
const LISTED_CHAINS_MAX: usize = 3;

/// A recovery target in a form that can be compared with backups and transactions.
#[derive(Clone, Copy)]
enum RestorePoint {
    Time(ArchiveTimestamp),
    Position(LogOrder),
}

impl RestorePoint {
    fn from_target(until: &RecoveryTarget, engine: Engine) -> Result<RestorePoint> {
        match until {
            RecoveryTarget::Time(time) => Ok(RestorePoint::Time(*time)),
            RecoveryTarget::Position(text) => {
                let order = (engine_formats(engine).parse_position)(text);
                order.map(RestorePoint::Position).ok_or_else(|| {
                    let what = format!(
                        "{text:?} is not a valid {} change log position; run `sterna backup \
                         show` to see the positions of a backup",
                        engine.title()
                    );
                    Error::permanent(Code::Usage, what)
                })
            }
        }
    }

    /// Returns whether this point is at or after the end of a backup.
    fn is_after(self, until: ArchiveTimestamp, to: Option<&Position>) -> bool {
        match self {
            RestorePoint::Time(time) => until <= time,
            RestorePoint::Position(order) => to.is_some_and(|to| to.order <= order),
        }
    }

    /// Returns whether this point is at or before the end of a backup, so that its chain has all
    /// earlier transactions.
    fn is_covered_by(self, until: ArchiveTimestamp, to: Option<&Position>) -> bool {
        match self {
            RestorePoint::Time(time) => time <= until,
            RestorePoint::Position(order) => to.is_some_and(|to| order <= to.order),
        }
    }

    fn is_before(self, one: &ArchivedCommit) -> bool {
        match self {
            RestorePoint::Time(time) => time < one.committed_at,
            RestorePoint::Position(order) => order < one.order,
        }
    }

    /// Returns how many `changes` precede this point, which lies between the two transactions.
    fn count_passed(
        self,
        changes: &[SchemaChange],
        last: Option<&ArchivedCommit>,
        next: Option<&ArchivedCommit>,
    ) -> usize {
        let is_passed = |change: &SchemaChange| {
            let precedes = |commit: &ArchivedCommit| change.position.order < commit.order;
            last.is_some_and(precedes)
                || (next.is_none_or(precedes) && !self.is_before_change(change))
        };
        changes
            .iter()
            .rposition(is_passed)
            .map_or(0, |last| last + 1)
    }

    fn is_before_change(self, change: &SchemaChange) -> bool {
        match self {
            RestorePoint::Time(time) => time < change.at,
            // A change that only a transaction revealed has the position before that transaction.
            RestorePoint::Position(order) if !change.is_exact => order <= change.position.order,
            RestorePoint::Position(order) => order < change.position.order,
        }
    }
}

/// Finds the backup that covers `until` and returns its name in the format of [`BackupRef`].
pub(crate) async fn find_backup_as_of(
    archive: &StoreFolder,
    until: &RecoveryTarget,
    selection: &BackupSelection,
) -> Result<String> {
    if archive.name().is_some_and(is_backup_name) {
        let links = backup_catalog::load_chain(archive, "").await?;
        let point = RestorePoint::from_target(until, engine_of(&links))?;
        let found = find_stop_point(&links, point).await?;
        let spans = Some(format_recovery_window(&links)).filter(|_| links.len() > 1);
        return found.ok_or_else(|| not_covered_error(archive, until, spans.as_slice()));
    }
    let found = backup_catalog::list_backups(archive).await?;
    let complete = backup_catalog::complete_backups(&found);
    let covering = latest_selection::covering_backups(archive, &complete, selection).await?;
    let skipped = complete.iter().rev().find(|(name, backup)| {
        backup.kind == BackupKind::Incremental && !covering.contains_key(*name)
    });
    let skipped = skipped.map(|(name, _)| *name);
    let complete = covering;
    let Some(newest) = complete.values().max_by_key(|backup| backup.order()) else {
        // Fails with the reason why no backup qualifies.
        latest_selection::select_for_restore(archive, selection).await?;
        return Err(not_covered_error(archive, until, &[]));
    };
    let point = RestorePoint::from_target(until, newest.source.engine)?;
    let mut candidate = None;
    for (name, summary) in &complete {
        let fits = summary.kind == BackupKind::Incremental
            && (summary.source.identity == newest.source.identity
                || matches!(point, RestorePoint::Time(_)))
            && find_base_backup(&complete, name)
                .is_some_and(|full| point.is_after(full.until, full.to.as_ref()));
        if fits {
            candidate = Some(*name);
            if point.is_covered_by(summary.until, summary.to.as_ref()) {
                break;
            }
        }
    }
    if let Some(name) = candidate
        && let Some(found) =
            find_stop_point(&backup_catalog::load_chain(archive, name).await?, point).await?
    {
        return Ok(found);
    }
    if let Some(name) = skipped {
        let what = format!(
            "cannot restore to {until}: no backup chain covers that point and has all \
             requested data; the chain of {name} is a partial backup"
        );
        return Err(Error::permanent(Code::AmbiguousBackup, what));
    }
    let spans = list_recovery_windows(archive, &complete).await?;
    Err(not_covered_error(archive, until, &spans))
}

/// Describes the recovery windows of the most recent backup chains, newest first.
async fn list_recovery_windows(
    archive: &StoreFolder,
    complete: &BTreeMap<&str, &BackupSummary>,
) -> Result<Vec<String>> {
    let mut spans = Vec::new();
    for (name, summary) in complete.iter().rev() {
        let is_last = !complete
            .values()
            .any(|other| other.parent.as_deref() == Some(*name));
        if summary.kind == BackupKind::Incremental && is_last && spans.len() < LISTED_CHAINS_MAX {
            spans.push(format_recovery_window(
                &backup_catalog::load_chain(archive, name).await?,
            ));
        }
    }
    Ok(spans)
}

/// Returns the full backup that starts the chain of `name`, or `None` if the chain is broken.
pub(crate) fn find_base_backup<'a>(
    complete: &BTreeMap<&str, &'a BackupSummary>,
    name: &str,
) -> Option<&'a BackupSummary> {
    let mut found = *complete.get(name)?;
    // Bound the loop in case the parent links form a cycle.
    for _ in 0..complete.len() {
        match &found.parent {
            Some(parent) => found = *complete.get(parent.as_str())?,
            None => return Some(found),
        }
    }
    None
}

fn engine_of(links: &[ChainLink]) -> Engine {
    let last = links.last();
    last.map_or(Engine::ALL[0], |last| last.manifest.source.engine)
}

/// Formats the range of times and positions to which a chain can be restored.
fn format_recovery_window(links: &[ChainLink]) -> String {
    let describe = |link: &ChainLink| match &link.manifest.to {
        Some(to) => format!("{} ({})", link.manifest.until(), to.shown()),
        None => link.manifest.until().to_string(),
    };
    let bounds = [links.first(), links.last()].into_iter().flatten();
    bounds.map(describe).collect::<Vec<_>>().join(" to ")
}

fn not_covered_error(archive: &StoreFolder, until: &RecoveryTarget, spans: &[String]) -> Error {
    let what = match spans {
        [] => format!(
            "archive {} has no incremental backups, which a point-in-time restore to {until} \
             requires; run `sterna backup list` to see the available backups",
            archive.url()
        ),
        _ => format!(
            "archive {} can be restored to any point from {}, which does not include {until}",
            archive.url(),
            spans.join(", or from ")
        ),
    };
    Error::permanent(Code::NoSuchBackup, what)
}

/// Returns the backup and transaction at which a restore to `point` must stop, or `None` if the
/// chain does not cover that point.
async fn find_stop_point(links: &[ChainLink], point: RestorePoint) -> Result<Option<String>> {
    let [full, _, ..] = links else {
        // A full backup alone covers no time range: transactions may have committed between its
        // last change and its completion.
        return Ok(None);
    };
    if !point.is_after(full.manifest.until(), full.manifest.to.as_ref()) {
        return Ok(None);
    }
    let mut at = full.manifest.until();
    for (no, link) in links.iter().enumerate().skip(1) {
        let (until, to) = (link.manifest.until(), link.manifest.to.as_ref());
        if matches!(point, RestorePoint::Position(order) if to.is_some_and(|to| to.order == order))
        {
            return Ok(Some(link.name.clone()));
        }
        let commits = read_transactions(link).await?;
        let count = commits
            .iter()
            .take_while(|commit| !point.is_before(commit))
            .count();
        let (included, excluded) = commits.split_at(count);
        at = included
            .iter()
            .fold(at, |at, commit| at.max(commit.committed_at));
        let stops = !excluded.is_empty() || point.is_covered_by(until, to);
        // A schema change can follow the time that its backup covers.
        let next = links.get(no + 1).map(|next| &next.manifest);
        if !stops
            && link.manifest.table_changes.is_empty()
            && next.is_some_and(|next| point.is_after(next.until(), next.to.as_ref()))
        {
            continue;
        }
        let changes = BackupSchema::read(&link.folder, &link.manifest)
            .await?
            .changes;
        let schema_changes = point.count_passed(&changes, included.last(), excluded.first());
        if stops || schema_changes < changes.len() {
            let at = match point {
                RestorePoint::Time(time) => time.to_string(),
                RestorePoint::Position(_) => at.to_string(),
            };
            let part = Some(BackupPrefix {
                transactions: count as u64,
                schema_changes,
                at: &at,
            });
            return Ok(Some(
                BackupRef {
                    backup: &link.name,
                    part,
                }
                .to_string(),
            ));
        }
    }
    Ok(None)
}

#[cfg(test)]
pub(crate) mod tests {
    use bytes::Bytes;
    use common::archive::{BackupSource, Manifest, SCHEMA_FILE};

    use super::*;

    const FULL: &str = "2026-12-18T160000Z-00000001";
    const INCREMENTAL: &str = "2026-12-18T170000Z-00000002";

    fn time(text: &str) -> ArchiveTimestamp {
        text.parse().expect("a time")
    }

    /// Creates an empty backup of a source whose clock is behind the worker's clock.
    pub(crate) async fn create_backup(
        archive: &StoreFolder,
        name: &str,
        parent: Option<&str>,
        until: &str,
    ) {
        let folder = archive.within(name);
        let schema = br#"{"engine": "sqlite", "version": "", "tables": [], "objects": []}"#;
        let schema = folder.write(SCHEMA_FILE, Bytes::from_static(schema)).await;
        let kind = match parent {
            None => BackupKind::Full,
            Some(_) => BackupKind::Incremental,
        };
        let manifest = Manifest {
            superseded_by: None,
            table_changes: Default::default(),
            format: kind.format(),
            sterna: "0".to_owned(),
            kind,
            parent: parent.map(str::to_owned),
            job: name.to_owned(),
            began: time("2026-12-18 17:00"),
            ended: time("2026-12-18 17:00"),
            source: BackupSource {
                engine: Engine::ALL[0],
                version: String::new(),
                identity: None,
                database: None,
                scope: None,
            },
            from: parent.map(|_| Position::default()),
            to: Some(Position::default()),
            until: Some(time(until)),
            rank: None,
            schema: schema.expect("written"),
            tables: Vec::new(),
            transactions: Vec::new(),
            notes: Vec::new(),
        };
        backup_catalog::publish_manifest(&folder, &manifest)
            .await
            .expect("the manifest is published");
    }

    #[tokio::test]
    async fn restore_times_use_the_source_clock() {
        let dir = tempfile::tempdir().expect("a folder");
        let archive = StoreFolder::in_folder(dir.path());
        create_backup(&archive, FULL, None, "2026-12-18 15:00").await;
        create_backup(&archive, INCREMENTAL, Some(FULL), "2026-12-18 16:00").await;
        for (clock, is_known) in [("14:59", false), ("15:30", true), ("16:01", false)] {
            let until = RecoveryTarget::Time(time(&format!("2026-12-18 {clock}")));
            let found = find_backup_as_of(&archive, &until, &BackupSelection::default()).await;
            let found = found.map_err(|error| error.failure.code);
            let expected = if is_known {
                Ok(format!("{INCREMENTAL}@0@2026-12-18T{clock}:00.000Z"))
            } else {
                Err(Code::NoSuchBackup)
            };
            assert_eq!(found, expected, "{clock}");
        }
    }
}
