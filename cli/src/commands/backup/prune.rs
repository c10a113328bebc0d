//! `sterna backup prune`: removes expired backups, abandoned unfinished backups and stray files.
//!
//! Backups are removed newest first, so an interruption never leaves an incremental backup without
//! its parent.

use std::collections::BTreeMap;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use common::archive::retention::RetentionPolicy;
use common::archive::{backup_start_time, is_backup_of_job};
use common::base::failure_json::API_VERSION;
use common::base::id::{JobUid, Millis};
use connector_archive::StoreFolder;
use connector_archive::backup::backup_catalog::{
    self, BackupState, IncompleteBackup, ListedBackup,
};
use connector_base::Role;
use control::state::Phase;
use serde_json::{Value, json};

use super::open_archive;
use super::retention::{BackupInventory, RetentionReasons};
use crate::cli::{GlobalArgs, OutputFormat, PruneArgs};
use crate::cluster_client::ClusterClient;
use crate::embedded::state_dir;
use crate::output;
use crate::output::error::Result;

/// Time for which the marker of an abandoned backup is kept, in case its job still tries to resume.
const ABANDONED_MARKER_TTL: Duration = Duration::from_secs(30 * 86_400);

/// The action that pruning takes for one backup.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum PruneAction {
    Retain,
    /// Delete a complete backup, or the expired marker of an abandoned one.
    Delete,
    /// Mark an unfinished backup as abandoned, so that no job can finish it, and delete its files.
    Abandon,
    /// Delete the remaining files of a backup that was abandoned earlier.
    DeleteLeftovers,
}

struct PruneDecision {
    name: String,
    action: PruneAction,
    reason: String,
    bytes: u64,
    /// Files to delete from a retained backup's directory because its manifest does not list them.
    strays: Vec<String>,
}

pub async fn run(args: PruneArgs, global: &GlobalArgs) -> Result<u8> {
    let archive = open_archive(&args.archive)?;
    archive
        .reach(Role::Source)
        .await
        .map_err(|error| error.failure)?;
    let found = backup_catalog::list_backups(&archive)
        .await
        .map_err(|error| error.failure)?;
    let owners = find_resumable_jobs(&found, global).await?;
    let now = SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .unwrap_or_default();
    let now = Millis(u64::try_from(now.as_millis()).unwrap_or(u64::MAX));
    let (keep, mut inventory) = (retention_rules(&args), BackupInventory::new(&found));
    if !keep.is_empty() {
        inventory.inspect(&archive, &keep, args.verify_all).await?;
    }
    for name in inventory.unrestorable() {
        output::print_note(
            false,
            &format!("warning: backup {name} is damaged; see `sterna backup check`"),
        );
    }
    let mut decided = plan_prune(
        &found,
        &keep,
        &inventory.reasons(&keep),
        &owners,
        now,
        args.unfinished_after,
    );
    for (found, decision) in found.iter().zip(&mut decided) {
        if decision.action == PruneAction::Retain && matches!(found.state, BackupState::Whole(_)) {
            find_strays(&archive, decision, now, args.unfinished_after).await?;
        }
    }
    if !args.dry_run {
        // Process the newest backup first. Newly abandoned backups keep their marker.
        for decision in decided.iter_mut().rev() {
            apply_decision(&archive, decision, now).await?;
        }
    }
    print_decisions(&decided, &archive, &args, global)?;
    Ok(0)
}

fn retention_rules(args: &PruneArgs) -> RetentionPolicy {
    let within = args.keep_within.unwrap_or_default().as_millis();
    RetentionPolicy {
        last: args.keep_last,
        hourly: args.keep_hourly,
        daily: args.keep_daily,
        weekly: args.keep_weekly,
        monthly: args.keep_monthly,
        yearly: args.keep_yearly,
        within_ms: u64::try_from(within).unwrap_or(u64::MAX),
    }
}

/// Describes the jobs that can still resume an unfinished backup, keyed by backup name.
async fn find_resumable_jobs(
    found: &[ListedBackup],
    global: &GlobalArgs,
) -> Result<BTreeMap<String, String>> {
    let is_open = |found: &&ListedBackup| matches!(found.state, BackupState::Unfinished(_));
    let open: Vec<&str> = found
        .iter()
        .filter(is_open)
        .map(|found| found.name.as_str())
        .collect();
    let mut owners = BTreeMap::new();
    if open.is_empty() {
        return Ok(owners);
    }
    for name in &open {
        let is_owner = |uid: &str| is_backup_of_job(name, &JobUid(uid.to_owned()));
        if let Some(known) = state_dir::find_unfinished(is_owner) {
            let (source, target) = (known.source, known.target);
            let remedy = format!(
                "resume it with `sterna clone {source} {target}`, or add --cancel to \
                     abandon it"
            );
            owners.insert((*name).to_owned(), remedy);
        }
    }
    if global.specified_cluster().is_none() {
        return Ok(owners);
    }
    let client = ClusterClient::for_cluster(global)?;
    for line in client.jobs().await?.jobs {
        if matches!(line.phase, Phase::Completed | Phase::Cancelled) {
            continue;
        }
        let job = JobUid(client.job_status(&line.job).await?.uid);
        if let Some(name) = open.iter().find(|name| is_backup_of_job(name, &job)) {
            owners.insert(
                (*name).to_owned(),
                format!("cluster job {} is creating it", line.job),
            );
        }
    }
    Ok(owners)
}

fn plan_prune(
    found: &[ListedBackup],
    keep: &RetentionPolicy,
    reasons: &RetentionReasons,
    owners: &BTreeMap<String, String>,
    now: Millis,
    unfinished_after: Duration,
) -> Vec<PruneDecision> {
    // A backup with an unreadable manifest may be based on any older backup.
    let is_unreadable = |found: &&ListedBackup| matches!(found.state, BackupState::Unreadable(_));
    let unreadable = found
        .iter()
        .filter(is_unreadable)
        .map(|found| &found.name)
        .max();
    let idle_ms_max = u64::try_from(unfinished_after.as_millis()).unwrap_or(u64::MAX);
    let decide = |found: &ListedBackup| {
        let (action, why, bytes) = match &found.state {
            BackupState::Whole(summary) => {
                let based = unreadable.filter(|other| *other > &found.name);
                let (action, why) = match (reasons.get(&found.name), based) {
                    _ if keep.is_empty() => (
                        PruneAction::Retain,
                        "no retention rule was specified".to_owned(),
                    ),
                    (Some(why), _) => (PruneAction::Retain, why.join(", ")),
                    (None, Some(other)) => (
                        PruneAction::Retain,
                        format!("backup {other} is unreadable and may be based on this one"),
                    ),
                    (None, None) => (PruneAction::Delete, "no retention rule keeps it".to_owned()),
                };
                (action, why, summary.bytes)
            }
            BackupState::Unreadable(failure) => {
                (PruneAction::Retain, failure.code.title().to_owned(), 0)
            }
            BackupState::Unfinished(rest) => {
                let (action, why) = match owners.get(&found.name) {
                    Some(owner) => (PruneAction::Retain, format!("unfinished: {owner}")),
                    None => classify_unfinished(&found.name, rest, now, idle_ms_max),
                };
                (action, why, rest.bytes)
            }
            BackupState::GivenUp(at, rest) => classify_abandoned(at.0, rest, now),
        };
        PruneDecision {
            name: found.name.clone(),
            action,
            reason: why,
            bytes,
            strays: Vec::new(),
        }
    };
    found.iter().map(decide).collect()
}

/// Returns the action, its reason and the bytes freed for a backup that was abandoned earlier.
fn classify_abandoned(
    abandoned_at: Millis,
    rest: &IncompleteBackup,
    now: Millis,
) -> (PruneAction, String, u64) {
    let is_old = now.since(abandoned_at) > ABANDONED_MARKER_TTL.as_millis() as u64;
    match (rest.objects, is_old) {
        (0, false) => (
            PruneAction::Retain,
            "marker of an abandoned backup".to_owned(),
            0,
        ),
        (0, true) => (
            PruneAction::Delete,
            "expired marker of an abandoned backup".to_owned(),
            0,
        ),
        _ => (
            PruneAction::DeleteLeftovers,
            "leftover files of an abandoned backup".to_owned(),
            rest.bytes,
        ),
    }
}

/// Chooses the action for an unfinished backup without a known job, from the time of its last
/// write.
fn classify_unfinished(
    name: &str,
    rest: &IncompleteBackup,
    now: Millis,
    idle_ms_max: u64,
) -> (PruneAction, String) {
    let written = rest
        .written
        .or_else(|| backup_start_time(name))
        .unwrap_or(now);
    let idle = Duration::from_millis(now.since(written));
    let ago = output::format_duration(idle);
    if now.since(written) > idle_ms_max {
        (
            PruneAction::Abandon,
            format!("unfinished, last written to {ago} ago"),
        )
    } else {
        (
            PruneAction::Retain,
            format!("unfinished, last written to {ago} ago: a job may still be running"),
        )
    }
}

/// Finds files in a complete backup's directory that its manifest does not list. Skips recent
/// files, which another process may still be writing or cleaning up.
async fn find_strays(
    archive: &StoreFolder,
    decision: &mut PruneDecision,
    now: Millis,
    unfinished_after: Duration,
) -> Result<()> {
    let folder = archive.within(&decision.name);
    let found = async {
        match backup_catalog::find_manifest(&folder).await? {
            Some(manifest) => backup_catalog::list_orphan_files(&folder, &manifest).await,
            None => Ok(Vec::new()),
        }
    };
    let mut strays = found.await.map_err(|error| error.failure)?;
    strays.retain(|entry| Duration::from_millis(now.since(entry.modified)) > unfinished_after);
    if strays.is_empty() {
        return Ok(());
    }
    let bytes: u64 = strays.iter().map(|entry| entry.bytes).sum();
    let (count, size) = (strays.len(), output::format_bytes(bytes));
    decision.reason = format!(
        "{}; pruning {} ({size}) not in its manifest",
        decision.reason,
        output::plural(count as u64, "stray file")
    );
    decision.strays = strays.into_iter().map(|entry| entry.path).collect();
    Ok(())
}

async fn apply_decision(
    archive: &StoreFolder,
    decision: &mut PruneDecision,
    now: Millis,
) -> Result<()> {
    let name = &decision.name;
    let done = async {
        match decision.action {
            PruneAction::Retain if decision.strays.is_empty() => Ok(()),
            PruneAction::Retain => archive.within(name).remove(decision.strays.clone()).await,
            PruneAction::Delete => backup_catalog::delete_backup(archive, name).await,
            PruneAction::DeleteLeftovers => {
                backup_catalog::delete_abandoned_files(archive, name).await
            }
            // If a job finishes the backup concurrently, the backup is kept.
            PruneAction::Abandon => {
                if backup_catalog::abandon_backup(archive, name, now).await? {
                    backup_catalog::delete_abandoned_files(archive, name).await
                } else {
                    decision.action = PruneAction::Retain;
                    decision.reason =
                        "the backup completed while pruning was in progress".to_owned();
                    Ok(())
                }
            }
        }
    };
    done.await.map_err(|error| error.failure)
}

fn print_decisions(
    decided: &[PruneDecision],
    archive: &StoreFolder,
    args: &PruneArgs,
    global: &GlobalArgs,
) -> Result<()> {
    let is_removed = |decision: &&PruneDecision| decision.action != PruneAction::Retain;
    let removed: Vec<&PruneDecision> = decided.iter().filter(is_removed).collect();
    let bytes = removed.iter().map(|decision| decision.bytes).sum();
    if global.output == OutputFormat::Json {
        let line = |decision: &PruneDecision| {
            json!({
                "backup": decision.name, "removed": decision.action != PruneAction::Retain, "why": decision.reason,
                "bytes": decision.bytes,
            })
        };
        return output::print_json(&json!({
            "api_version": API_VERSION, "archive": archive.url(), "dry_run": args.dry_run,
            "backups": decided.iter().map(line).collect::<Vec<Value>>(), "bytes_removed": bytes,
        }));
    }
    let word = |decision: &PruneDecision| match (decision.action, args.dry_run) {
        (PruneAction::Retain, _) => "kept",
        (_, true) => "would be removed",
        (_, false) => "removed",
    };
    let rows = decided.iter().map(|decision| {
        vec![
            decision.name.clone(),
            word(decision).to_owned(),
            output::format_bytes(decision.bytes),
            decision.reason.clone(),
        ]
    });
    let table = output::render_table(&["BACKUP", "", "#SIZE", "REASON"], rows.collect());
    let (count, size) = (removed.len(), output::format_bytes(bytes));
    let sum = if args.dry_run {
        format!("dry run: {count} would be removed, {size}; nothing was removed")
    } else {
        format!("{count} removed, {size}")
    };
    output::print_line(&format!("{table}\n\n{sum}"))
}

#[cfg(test)]
mod tests {
    use common::archive::{ArchiveTimestamp, BackupKind, BackupSource};
    use common::base::error_code::{Code, Failure};
    use common::schema::Engine;
    use connector_archive::backup::backup_catalog::BackupSummary;

    use super::*;

    fn name_for_day(day: u32) -> String {
        format!("2026-12-{day:02}T020000Z-00000001")
    }

    fn full_backup(day: u32) -> ListedBackup {
        let summary = BackupSummary {
            has_outdated_tables: false,
            superseded_by: None,
            kind: BackupKind::Full,
            parent: None,
            job: JobUid("1".to_owned()),
            began: ArchiveTimestamp::default(),
            ended: ArchiveTimestamp::default(),
            until: ArchiveTimestamp::default(),
            rank: ArchiveTimestamp::default(),
            source: BackupSource {
                engine: Engine::Sqlite,
                version: "3".to_owned(),
                identity: None,
                database: None,
                scope: None,
            },
            to: None,
            tables: 1,
            rows: 1,
            bytes: 10,
        };
        ListedBackup {
            name: name_for_day(day),
            state: BackupState::Whole(Box::new(summary)),
        }
    }

    fn planned_actions(
        found: &[ListedBackup],
        keep: &RetentionPolicy,
        owners: &[String],
    ) -> Vec<PruneAction> {
        let now: ArchiveTimestamp = "2026-12-20".parse().expect("a day");
        let owners = owners
            .iter()
            .map(|name| (name.clone(), "a job".to_owned()))
            .collect();
        let day = Duration::from_secs(86_400);
        let decided = plan_prune(
            found,
            keep,
            &BackupInventory::new(found).reasons(keep),
            &owners,
            now.0,
            day,
        );
        decided.iter().map(|one| one.action).collect()
    }

    #[test]
    fn complete_backups_are_kept_without_a_rule() {
        let found = [full_backup(1), full_backup(2)];
        let none = RetentionPolicy::default();
        assert_eq!(
            planned_actions(&found, &none, &[]),
            [PruneAction::Retain, PruneAction::Retain]
        );
        let last = RetentionPolicy {
            last: 1,
            ..RetentionPolicy::default()
        };
        assert_eq!(
            planned_actions(&found, &last, &[]),
            [PruneAction::Delete, PruneAction::Retain]
        );
    }

    #[test]
    fn backup_with_latest_changes_is_kept_regardless_of_start_time() {
        let mut found = [full_backup(1), full_backup(2), full_backup(3)];
        if let BackupState::Whole(summary) = &mut found[1].state {
            summary.rank = ArchiveTimestamp(Millis(7));
        }
        let last = RetentionPolicy {
            last: 1,
            ..RetentionPolicy::default()
        };
        let actions = planned_actions(&found, &last, &[]);
        assert_eq!(
            actions,
            [
                PruneAction::Delete,
                PruneAction::Retain,
                PruneAction::Delete
            ]
        );
    }

    #[test]
    fn parent_of_unfinished_backup_is_kept() {
        let rest = IncompleteBackup {
            parent: Some(name_for_day(1)),
            ..IncompleteBackup::default()
        };
        let unfinished = ListedBackup {
            name: name_for_day(4),
            state: BackupState::Unfinished(rest),
        };
        let found = [full_backup(1), full_backup(2), full_backup(3), unfinished];
        let last = RetentionPolicy {
            last: 1,
            ..RetentionPolicy::default()
        };
        let actions = planned_actions(&found, &last, &[name_for_day(4)]);
        assert_eq!(
            actions,
            [
                PruneAction::Retain,
                PruneAction::Delete,
                PruneAction::Retain,
                PruneAction::Retain
            ]
        );
    }

    #[test]
    fn possible_parents_of_unreadable_backup_are_kept() {
        let newer = ListedBackup {
            name: name_for_day(3),
            state: BackupState::Unreadable(Failure::new(Code::ArchiveNewer, "format 2")),
        };
        let found = [
            full_backup(1),
            full_backup(2),
            newer,
            full_backup(4),
            full_backup(5),
        ];
        let last = RetentionPolicy {
            last: 1,
            ..RetentionPolicy::default()
        };
        use PruneAction::{Delete, Retain};
        assert_eq!(
            planned_actions(&found, &last, &[]),
            [Retain, Retain, Retain, Delete, Retain]
        );
    }

    #[test]
    fn unfinished_backup_is_removed_only_if_inactive() {
        let unfinished = |day: u32, written: &str| {
            let at: ArchiveTimestamp = written.parse().expect("a time");
            let rest = IncompleteBackup {
                objects: 3,
                bytes: 30,
                written: Some(at.0),
                parent: None,
            };
            ListedBackup {
                name: name_for_day(day),
                state: BackupState::Unfinished(rest),
            }
        };
        let found = [
            unfinished(1, "2026-12-02"),
            unfinished(2, "2026-12-19 23:00"),
            unfinished(3, "2026-12-04"),
        ];
        let actions = planned_actions(&found, &RetentionPolicy::default(), &[name_for_day(3)]);
        assert_eq!(
            actions,
            [
                PruneAction::Abandon,
                PruneAction::Retain,
                PruneAction::Retain
            ]
        );
    }

    #[tokio::test]
    async fn backup_finished_during_pruning_is_reported_as_kept() {
        let dir = tempfile::tempdir().expect("a directory");
        let name = name_for_day(1);
        let backup = dir.path().join(&name);
        std::fs::create_dir(&backup).expect("a directory");
        std::fs::write(backup.join(common::archive::MANIFEST_FILE), "{}").expect("a manifest");
        let archive =
            open_archive(&format!("file://{}", dir.path().display())).expect("an archive");
        let mut decision = PruneDecision {
            name,
            action: PruneAction::Abandon,
            reason: String::new(),
            bytes: 0,
            strays: Vec::new(),
        };
        apply_decision(&archive, &mut decision, Millis(1))
            .await
            .expect("pruning succeeds");
        assert_eq!(decision.action, PruneAction::Retain);
    }
}
