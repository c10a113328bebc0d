//! `sterna backup check`: reports damaged backups and the tables that can still be restored from
//! them.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use common::archive::is_backup_name;
use common::base::error_code::{Code, Failure};
use common::base::failure_json::API_VERSION;
use connector_archive::StoreFolder;
use connector_archive::backup::backup_catalog;
use connector_archive::restore::integrity_check::{
    ChecksumSample, DamagedFile, IntegrityReport, check_integrity,
};
use connector_base::Role;
use serde_json::{Value, json};

use super::open_archive;
use crate::cli::{BackupCheckArgs, GlobalArgs, OutputFormat};
use crate::commands::backup_selection::validate_backup_name;
use crate::output;
use crate::output::error::{self, Result};

/// The result of checking one backup.
struct BackupCheckResult {
    name: String,
    parent: Option<String>,
    tables: Vec<String>,
    result: std::result::Result<IntegrityReport, Failure>,
}

pub async fn run(args: BackupCheckArgs, global: &GlobalArgs) -> Result<u8> {
    let archive = open_archive(&args.archive)?;
    let reached = archive.reach(Role::Source).await;
    reached.map_err(|error| error.failure)?;
    let names = match &args.backup {
        Some(name) => {
            validate_backup_name(name)?;
            backup_chain(&archive, name).await?
        }
        None => finished_backups(&archive).await?,
    };
    let depth = ChecksumSample {
        permille: args.read_data.unwrap_or(0),
        seed: SystemTime::now()
            .duration_since(UNIX_EPOCH)
            .map_or(0, |now| now.as_secs()),
    };
    let mut all = Vec::new();
    for name in names {
        output::print_note(global.quiet, &format!("checking {name} …"));
        all.push(check_one_backup(&archive, name, depth).await?);
    }
    propagate_damage(&mut all);
    match global.output {
        OutputFormat::Json => output::print_json(&json!({
            "api_version": API_VERSION, "archive": archive.url(),
            "backups": all.iter().map(result_to_json).collect::<Vec<Value>>(),
        }))?,
        OutputFormat::Table => output::print_line(&render_text(&all))?,
    }
    let mut failure = damage_failure(&all, &args.archive);
    if let (None, Some(max_age)) = (&failure, args.max_age) {
        failure = age_failure(&archive, &all, max_age).await?;
    }
    let Some(failure) = failure else {
        return Ok(0);
    };
    // Print to stderr only, because the report on stdout already describes the damage.
    error::print_to_stderr(&failure, crate::logging::use_color(global));
    Ok(failure.code.exit())
}

/// Returns an error if the latest point to which the `checked` backups restore all their tables is
/// older than `max_age`.
async fn age_failure(
    archive: &StoreFolder,
    checked: &[BackupCheckResult],
    max_age: Duration,
) -> Result<Option<Failure>> {
    let found = backup_catalog::list_backups(archive)
        .await
        .map_err(|error| error.failure)?;
    let complete = backup_catalog::complete_backups(&found);
    let checked = checked
        .iter()
        .filter_map(|backup| complete.get(backup.name.as_str()));
    let latest = checked
        .filter(|backup| !backup.has_outdated_tables)
        .max_by_key(|backup| backup.order());
    let latest = latest.map(|backup| backup.until).unwrap_or_default();
    let age = Duration::from_millis(backup_catalog::current_time().0.since(latest.0));
    let what = format!(
        "the latest restorable point, {latest}, is {} old, which exceeds --max-age",
        output::format_duration(age)
    );
    let fix = "check the output of the scheduled `sterna backup create`, and run it now";
    Ok((age > max_age).then(|| Failure::new(Code::NoSuchBackup, what).fix(fix)))
}

/// Returns the names of all backups that have a manifest, whether or not it is readable.
async fn finished_backups(archive: &StoreFolder) -> Result<Vec<String>> {
    let found = backup_catalog::list_backups(archive)
        .await
        .map_err(|error| error.failure)?;
    let has_manifest = |found: &backup_catalog::ListedBackup| {
        matches!(
            found.state,
            backup_catalog::BackupState::Whole(_) | backup_catalog::BackupState::Unreadable(_)
        )
    };
    let found = found.into_iter().filter(has_manifest);
    Ok(found.map(|found| found.name).collect())
}

/// Returns the names of a backup and its ancestors, oldest first, as far as their manifests are
/// readable.
async fn backup_chain(archive: &StoreFolder, name: &str) -> Result<Vec<String>> {
    let mut names = vec![name.to_owned()];
    while let Some(last) = names.last()
        && let Ok(manifest) = backup_catalog::require_manifest(archive, last).await
        && let Some(parent) = manifest.parent.filter(|parent| !names.contains(parent))
    {
        names.push(parent);
    }
    names.reverse();
    Ok(names)
}

async fn check_one_backup(
    archive: &StoreFolder,
    name: String,
    depth: ChecksumSample,
) -> Result<BackupCheckResult> {
    let manifest = match backup_catalog::require_manifest(archive, &name).await {
        Ok(manifest) => manifest,
        Err(error) if is_backup_specific(error.failure.code) => {
            return Ok(BackupCheckResult {
                name,
                parent: None,
                tables: Vec::new(),
                result: Err(error.failure),
            });
        }
        Err(error) => return Err(error.failure),
    };
    let found = check_integrity(&archive.within(&name), &manifest, depth).await;
    let found = found.map_err(|error| error.failure)?;
    let misfit = match &manifest.parent {
        // An unreadable parent is reported in its own result.
        Some(parent) => { backup_catalog::require_manifest(archive, parent).await.ok() }
            .and_then(|before| Some(format!("{name} {}", manifest.misfit(&before)?))),
        None => None,
    };
    Ok(BackupCheckResult {
        name,
        parent: manifest.parent,
        tables: manifest
            .tables
            .into_iter()
            .map(|table| table.name)
            .collect(),
        result: match misfit {
            Some(what) => Err(Failure::new(Code::ArchiveDamaged, what)),
            None => Ok(found),
        },
    })
}

/// Returns true if an error affects only one backup, so that the other backups can still be
/// checked.
fn is_backup_specific(code: Code) -> bool {
    matches!(
        code,
        Code::ArchiveDamaged | Code::ArchiveNewer | Code::NoSuchBackup
    )
}

impl BackupCheckResult {
    /// Returns the tables that can still be restored from this backup.
    fn restorable_tables(&self) -> Vec<&str> {
        let Ok(checked) = &self.result else {
            return Vec::new();
        };
        // The transaction list is needed only for a point-in-time restore between two backups.
        let lost: BTreeSet<Option<&str>> = { checked.damages.iter() }
            .filter(|damage| !is_transaction_list(damage))
            .map(|damage| damage.table.as_deref())
            .collect();
        if lost.contains(&None) {
            return Vec::new();
        }
        let names = self.tables.iter().map(String::as_str);
        names.filter(|name| !lost.contains(&Some(*name))).collect()
    }

    /// Summarizes the damage in one line.
    fn damage_summary(&self) -> String {
        let checked = match &self.result {
            Ok(checked) => checked,
            Err(failure) => return failure.what.clone(),
        };
        let parts: BTreeSet<&str> = checked.damages.iter().map(damaged_part).collect();
        let parts: Vec<&str> = parts.into_iter().collect();
        format!("{}: {}", self.name, parts.join(", "))
    }

    fn is_intact(&self) -> bool {
        let found = self.result.as_ref();
        found.is_ok_and(|checked| checked.damages.is_empty())
    }
}

/// Adds each backup's damage to the incremental backups that are based on it.
fn propagate_damage(all: &mut [BackupCheckResult]) {
    let mut before: BTreeMap<String, std::result::Result<Vec<DamagedFile>, ()>> = BTreeMap::new();
    for backup in all.iter_mut() {
        let parent = backup.parent.clone().zip(backup.result.as_mut().ok());
        if let Some((parent, checked)) = parent {
            match before.get(&parent) {
                Some(Ok(damages)) => {
                    // Schema damage is not inherited, because each backup stores its own schema.
                    let rows = damages.iter().filter(|damage| damage.table.is_some());
                    checked.damages.extend(rows.cloned());
                }
                lost => {
                    let why = if lost.is_some() {
                        "is damaged"
                    } else {
                        "is missing"
                    };
                    let what = format!("{}: its parent backup {parent} {why}", backup.name);
                    backup.result = Err(Failure::new(Code::ArchiveDamaged, what));
                }
            }
        }
        let own = |damage: &DamagedFile| {
            let is_own = !damage.path.split('/').next().is_some_and(is_backup_name);
            let mut damage = damage.clone();
            if is_own {
                damage.path = format!("{}/{}", backup.name, damage.path);
            }
            damage
        };
        let found = backup.result.as_ref();
        let damages = found.map(|checked| checked.damages.iter().map(own).collect());
        before.insert(backup.name.clone(), damages.map_err(drop));
    }
}

fn is_transaction_list(damage: &DamagedFile) -> bool {
    damage.table.is_none() && damage.path.contains("changes/")
}

/// Names the table or other part of the backup to which a damaged file belongs.
fn damaged_part(damage: &DamagedFile) -> &str {
    let of_all = if is_transaction_list(damage) {
        "the transaction list"
    } else {
        "the schema"
    };
    damage.table.as_deref().unwrap_or(of_all)
}

fn render_text(all: &[BackupCheckResult]) -> String {
    let mut lines = Vec::new();
    for backup in all {
        let name = &backup.name;
        let checked = match &backup.result {
            Ok(checked) => checked,
            Err(failure) => {
                lines.push(format!("{name}  UNUSABLE  {}", failure.what));
                continue;
            }
        };
        let word = if backup.is_intact() { "ok" } else { "DAMAGED" };
        lines.push(format!(
            "{name}  {word}  {}, {}, {} of them read ({})",
            output::plural(backup.tables.len() as u64, "table"),
            output::plural(checked.objects as u64, "object"),
            checked.read,
            output::format_bytes(checked.read_bytes)
        ));
        for damage in &checked.damages {
            let part = damaged_part(damage);
            lines.push(format!("  {part}: {}: {}", damage.path, damage.what));
        }
        if checked.strays > 0 {
            lines.push(format!(
                "  {} ({}) not in the manifest: ignored by a restore and removed by \
                 `sterna backup prune`",
                output::plural(checked.strays as u64, "file"),
                output::format_bytes(checked.stray_bytes)
            ));
        }
    }
    if all.is_empty() {
        lines.push("there is no complete backup to check".to_owned());
    }
    lines.join("\n")
}

fn result_to_json(backup: &BackupCheckResult) -> Value {
    let mut line = match &backup.result {
        Ok(checked) => json!({
            "objects": checked.objects, "objects_read": checked.read,
            "bytes_read": checked.read_bytes,
            "strays": checked.strays, "stray_bytes": checked.stray_bytes,
            "damages": checked.damages.iter().map(|damage| json!({
                "table": damage.table, "path": damage.path, "what": damage.what,
            })).collect::<Vec<Value>>(),
        }),
        Err(failure) => json!({"error": failure}),
    };
    line["backup"] = json!(backup.name);
    line["ok"] = json!(backup.is_intact());
    line["restorable"] = json!(backup.restorable_tables());
    line
}

/// Returns one error that lists all damage and the restore commands that still work, or `None` if
/// there are backups and all are intact.
fn damage_failure(all: &[BackupCheckResult], url: &str) -> Option<Failure> {
    if all.is_empty() {
        let what = format!(
            "{} holds no restorable backup",
            crate::config::endpoint_url::redact(url)
        );
        let fix = "check the URL and the mount; `sterna backup list` also shows backups without a manifest";
        return Some(Failure::new(Code::NoSuchBackup, what).fix(fix));
    }
    let damaged: Vec<&BackupCheckResult> =
        all.iter().filter(|backup| !backup.is_intact()).collect();
    let first = damaged.first()?;
    let code_of = |backup: &&BackupCheckResult| match &backup.result {
        Ok(_) => Code::ArchiveDamaged,
        Err(failure) => failure.code,
    };
    // Damage takes precedence over a backup that only needs a newer version of Sterna.
    let is_damage = |backup: &&&BackupCheckResult| code_of(backup) == Code::ArchiveDamaged;
    let code = code_of(damaged.iter().find(is_damage).unwrap_or(first));
    let what: Vec<String> = damaged
        .iter()
        .map(|backup| backup.damage_summary())
        .collect();
    let mut failure = Failure::new(code, what.join("\n"));
    let url = crate::config::endpoint_url::quote(&crate::config::endpoint_url::redact(url));
    if let Some(intact) = all.iter().rev().find(|backup| backup.is_intact()) {
        let remedy = format!(
            "to restore the newest intact backup: sterna restore {url} TARGET --backup {}",
            intact.name
        );
        failure = failure.fix(remedy);
    }
    let usable = first.restorable_tables();
    if !usable.is_empty() {
        let lost = { first.tables.iter() }.filter(|name| !usable.contains(&name.as_str()));
        let lost: Vec<String> = lost
            .map(|name| {
                format!(
                    " -x {}",
                    crate::config::endpoint_url::quote(&common::spec::job::exact_pattern(name))
                )
            })
            .collect();
        let (name, lost) = (&first.name, lost.concat());
        let remedy = format!(
            "to restore the intact tables of {name}: sterna restore {url} TARGET --backup \
                 {name}{lost}"
        );
        failure = failure.fix(remedy);
    }
    Some(failure)
}

#[cfg(test)]
mod tests {
    use connector_archive::restore::integrity_check::DamagedFile;

    use super::*;

    fn check_result(
        name: &str,
        parent: Option<&str>,
        damaged: &[Option<&str>],
    ) -> BackupCheckResult {
        let damages = damaged.iter().map(|table| DamagedFile {
            table: table.map(str::to_owned),
            path: "data/x".to_owned(),
            what: "is missing".to_owned(),
        });
        BackupCheckResult {
            name: name.to_owned(),
            parent: parent.map(str::to_owned),
            tables: vec!["orders".to_owned(), "items".to_owned()],
            result: Ok(IntegrityReport {
                damages: damages.collect(),
                ..IntegrityReport::default()
            }),
        }
    }

    #[test]
    fn error_lists_damage_and_restorable_data() {
        let all = [
            check_result("a", None, &[]),
            check_result("b", None, &[Some("orders")]),
        ];
        assert_eq!(all[1].restorable_tables(), ["items"]);
        let failure = damage_failure(&all, "file:///srv/shop").expect("one backup is damaged");
        assert_eq!(
            (failure.code, failure.what.as_str()),
            (Code::ArchiveDamaged, "b: orders")
        );
        assert!(failure.fixes[0].ends_with("--backup a"), "{failure:?}");
        assert!(
            failure.fixes[1].ends_with("--backup b -x orders"),
            "{failure:?}"
        );
        assert!(damage_failure(&all[..1], "file:///srv/shop").is_none());
    }

    #[test]
    fn damaged_schema_makes_all_tables_unrestorable() {
        let mut all = [
            check_result("a", None, &[None]),
            check_result("b", Some("a"), &[None]),
        ];
        assert!(all[0].restorable_tables().is_empty());
        // A damaged transaction list prevents only point-in-time restores.
        let Ok(found) = &mut all[1].result else {
            panic!("the backup has a check result");
        };
        found.damages[0].path = "changes/transactions/1-000000.parquet".to_owned();
        propagate_damage(&mut all);
        assert!(!all[1].is_intact() && all[1].restorable_tables() == ["orders", "items"]);
    }

    #[test]
    fn damage_propagates_to_incremental_backups() {
        let mut all = [
            check_result("a", None, &[Some("orders")]),
            check_result("b", Some("a"), &[]),
            check_result("c", Some("b"), &[]),
            check_result("d", None, &[]),
        ];
        propagate_damage(&mut all);
        let well: Vec<bool> = all.iter().map(BackupCheckResult::is_intact).collect();
        assert_eq!(well, [false, false, false, true]);
    }
}
