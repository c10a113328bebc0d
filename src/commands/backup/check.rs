//! `sterna backup check`: reports damaged backups and the tables that can still be restored from
//! them.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{SystemTime, UNIX_EPOCH};

use common::archive::is_backup_name;
use common::code::{Code, Failure};
use common::status::API_VERSION;
use serde_json::{Value, json};
use worker::connector::Role;
use worker::connector::archive::Bucket;
use worker::connector::archive::check::{Checked, Damage, Depth, check};
use worker::connector::archive::shelf;

use super::{checked_name, open};
use crate::cli::{BackupCheckArgs, Global, Output};
use crate::error::{self, Result};
use crate::output;

/// The result of checking one backup.
struct Looked {
    name: String,
    parent: Option<String>,
    tables: Vec<String>,
    found: std::result::Result<Checked, Failure>,
}

pub async fn run(args: BackupCheckArgs, global: &Global) -> Result<u8> {
    let archive = open(&args.archive)?;
    let reached = archive.reach(Role::Source).await;
    reached.map_err(|error| error.failure)?;
    let names = match &args.backup {
        Some(name) => {
            checked_name(name)?;
            needed(&archive, name).await?
        }
        None => whole(&archive).await?,
    };
    let depth = Depth {
        permille: args.read_data.unwrap_or(0),
        seed: SystemTime::now()
            .duration_since(UNIX_EPOCH)
            .map_or(0, |now| now.as_secs()),
    };
    let mut all = Vec::new();
    for name in names {
        output::note(global.quiet, &format!("checking {name} …"));
        all.push(look(&archive, name, depth).await?);
    }
    spread(&mut all);
    match global.output {
        Output::Json => output::json(&json!({
            "api_version": API_VERSION, "archive": archive.url(),
            "backups": all.iter().map(line).collect::<Vec<Value>>(),
        }))?,
        Output::Table => output::line(&text(&all))?,
    }
    let Some(failure) = refusal(&all, &args.archive) else {
        return Ok(0);
    };
    // Print to stderr only, because the report on stdout already describes the damage.
    error::lines(&failure, crate::telemetry::color(global));
    Ok(failure.code.exit())
}

/// Returns the names of all backups that have a manifest, whether or not it is readable.
async fn whole(archive: &Bucket) -> Result<Vec<String>> {
    let found = shelf::backups(archive)
        .await
        .map_err(|error| error.failure)?;
    let has_manifest = |found: &shelf::Shelved| {
        matches!(
            found.state,
            shelf::State::Whole(_) | shelf::State::Unreadable(_)
        )
    };
    let found = found.into_iter().filter(has_manifest);
    Ok(found.map(|found| found.name).collect())
}

/// Returns the names of a backup and its ancestors, oldest first, as far as their manifests are
/// readable.
async fn needed(archive: &Bucket, name: &str) -> Result<Vec<String>> {
    let mut names = vec![name.to_owned()];
    while let Some(last) = names.last()
        && let Ok(manifest) = shelf::manifest(archive, last).await
        && let Some(parent) = manifest.parent.filter(|parent| !names.contains(parent))
    {
        names.push(parent);
    }
    names.reverse();
    Ok(names)
}

async fn look(archive: &Bucket, name: String, depth: Depth) -> Result<Looked> {
    let manifest = match shelf::manifest(archive, &name).await {
        Ok(manifest) => manifest,
        Err(error) if is_of_the_backup(error.failure.code) => {
            return Ok(Looked {
                name,
                parent: None,
                tables: Vec::new(),
                found: Err(error.failure),
            });
        }
        Err(error) => return Err(error.failure),
    };
    let found = check(&archive.within(&name), &manifest, depth).await;
    let found = found.map_err(|error| error.failure)?;
    let misfit = match &manifest.parent {
        // An unreadable parent is reported in its own result.
        Some(parent) => { shelf::manifest(archive, parent).await.ok() }
            .and_then(|before| Some(format!("{name} {}", manifest.misfit(&before)?))),
        None => None,
    };
    Ok(Looked {
        name,
        parent: manifest.parent,
        tables: manifest
            .tables
            .into_iter()
            .map(|table| table.name)
            .collect(),
        found: match misfit {
            Some(what) => Err(Failure::new(Code::ArchiveDamaged, what)),
            None => Ok(found),
        },
    })
}

/// Returns true if an error affects only one backup, so that the other backups can still be
/// checked.
fn is_of_the_backup(code: Code) -> bool {
    matches!(
        code,
        Code::ArchiveDamaged | Code::ArchiveNewer | Code::NoSuchBackup
    )
}

impl Looked {
    /// Returns the tables that can still be restored from this backup.
    fn usable(&self) -> Vec<&str> {
        let Ok(checked) = &self.found else {
            return Vec::new();
        };
        // The transaction list is needed only for a point-in-time restore between two backups.
        let lost: BTreeSet<Option<&str>> = { checked.damages.iter() }
            .filter(|damage| !is_list(damage))
            .map(|damage| damage.table.as_deref())
            .collect();
        if lost.contains(&None) {
            return Vec::new();
        }
        let names = self.tables.iter().map(String::as_str);
        names.filter(|name| !lost.contains(&Some(*name))).collect()
    }

    /// Summarizes the damage in one line.
    fn what(&self) -> String {
        let checked = match &self.found {
            Ok(checked) => checked,
            Err(failure) => return failure.what.clone(),
        };
        let of: BTreeSet<&str> = checked.damages.iter().map(spoiled).collect();
        let of: Vec<&str> = of.into_iter().collect();
        format!("{}: {}", self.name, of.join(", "))
    }

    fn is_well(&self) -> bool {
        let found = self.found.as_ref();
        found.is_ok_and(|checked| checked.damages.is_empty())
    }
}

/// Adds each backup's damage to the incremental backups that are based on it.
fn spread(all: &mut [Looked]) {
    let mut before: BTreeMap<String, std::result::Result<Vec<Damage>, ()>> = BTreeMap::new();
    for looked in all.iter_mut() {
        let parent = looked.parent.clone().zip(looked.found.as_mut().ok());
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
                    let what = format!("{}: its parent backup {parent} {why}", looked.name);
                    looked.found = Err(Failure::new(Code::ArchiveDamaged, what));
                }
            }
        }
        let own = |damage: &Damage| {
            let is_own = !damage.path.split('/').next().is_some_and(is_backup_name);
            let mut damage = damage.clone();
            if is_own {
                damage.path = format!("{}/{}", looked.name, damage.path);
            }
            damage
        };
        let found = looked.found.as_ref();
        let damages = found.map(|checked| checked.damages.iter().map(own).collect());
        before.insert(looked.name.clone(), damages.map_err(drop));
    }
}

fn is_list(damage: &Damage) -> bool {
    damage.table.is_none() && damage.path.contains("changes/")
}

/// Names the table or other part of the backup to which a damaged file belongs.
fn spoiled(damage: &Damage) -> &str {
    let of_all = if is_list(damage) {
        "the transaction list"
    } else {
        "the schema"
    };
    damage.table.as_deref().unwrap_or(of_all)
}

fn text(all: &[Looked]) -> String {
    let mut lines = Vec::new();
    for looked in all {
        let name = &looked.name;
        let checked = match &looked.found {
            Ok(checked) => checked,
            Err(failure) => {
                lines.push(format!("{name}  UNUSABLE  {}", failure.what));
                continue;
            }
        };
        let word = if looked.is_well() { "ok" } else { "DAMAGED" };
        lines.push(format!(
            "{name}  {word}  {}, {} objects, {} of them read ({})",
            output::plural(looked.tables.len() as u64, "table"),
            checked.objects,
            checked.read,
            output::bytes(checked.read_bytes)
        ));
        for damage in &checked.damages {
            let of = spoiled(damage);
            lines.push(format!("  {of}: {}: {}", damage.path, damage.what));
        }
        if checked.strays > 0 {
            lines.push(format!(
                "  {} files ({}) are not in the manifest and are ignored by a restore: \
                 `sterna backup prune` removes them",
                checked.strays,
                output::bytes(checked.stray_bytes)
            ));
        }
    }
    if all.is_empty() {
        lines.push("there is no complete backup to check".to_owned());
    }
    lines.join("\n")
}

fn line(looked: &Looked) -> Value {
    let mut line = match &looked.found {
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
    line["backup"] = json!(looked.name);
    line["ok"] = json!(looked.is_well());
    line["restorable"] = json!(looked.usable());
    line
}

/// Returns one error that lists all damage and the restore commands that still work, or `None` if
/// there are backups and all are intact.
fn refusal(all: &[Looked], url: &str) -> Option<Failure> {
    if all.is_empty() {
        let what = format!(
            "{} holds no restorable backup",
            crate::endpoint::redact(url)
        );
        let fix = "check the URL and the mount; `sterna backup list` also shows backups without a manifest";
        return Some(Failure::new(Code::NoSuchBackup, what).fix(fix));
    }
    let damaged: Vec<&Looked> = all.iter().filter(|looked| !looked.is_well()).collect();
    let first = damaged.first()?;
    let code_of = |looked: &&Looked| match &looked.found {
        Ok(_) => Code::ArchiveDamaged,
        Err(failure) => failure.code,
    };
    // Damage takes precedence over a backup that only needs a newer version of Sterna.
    let is_damage = |looked: &&&Looked| code_of(looked) == Code::ArchiveDamaged;
    let code = code_of(damaged.iter().find(is_damage).unwrap_or(first));
    let what: Vec<String> = damaged.iter().map(|looked| looked.what()).collect();
    let mut failure = Failure::new(code, what.join("\n"));
    let url = crate::endpoint::quote(&crate::endpoint::redact(url));
    if let Some(well) = all.iter().rev().find(|looked| looked.is_well()) {
        let way = format!(
            "to restore the newest intact backup: sterna restore {url} TARGET --backup {}",
            well.name
        );
        failure = failure.fix(way);
    }
    let usable = first.usable();
    if !usable.is_empty() {
        let lost = { first.tables.iter() }.filter(|name| !usable.contains(&name.as_str()));
        let lost: Vec<String> = lost
            .map(|name| format!(" -x {}", crate::endpoint::quote(&common::job::only(name))))
            .collect();
        let (name, lost) = (&first.name, lost.concat());
        let way =
            format!("to restore the intact tables of {name}: sterna restore {url} TARGET --backup \
                 {name}{lost}");
        failure = failure.fix(way);
    }
    Some(failure)
}

#[cfg(test)]
mod tests {
    use worker::connector::archive::check::Damage;

    use super::*;

    fn looked(name: &str, parent: Option<&str>, damaged: &[Option<&str>]) -> Looked {
        let damages = damaged.iter().map(|table| Damage {
            table: table.map(str::to_owned),
            path: "data/x".to_owned(),
            what: "is missing".to_owned(),
        });
        Looked {
            name: name.to_owned(),
            parent: parent.map(str::to_owned),
            tables: vec!["orders".to_owned(), "items".to_owned()],
            found: Ok(Checked {
                damages: damages.collect(),
                ..Checked::default()
            }),
        }
    }

    #[test]
    fn what_is_whole_is_named_beside_what_is_damaged() {
        let all = [looked("a", None, &[]), looked("b", None, &[Some("orders")])];
        assert_eq!(all[1].usable(), ["items"]);
        let failure = refusal(&all, "file:///srv/shop").expect("one backup is damaged");
        assert_eq!(
            (failure.code, failure.what.as_str()),
            (Code::ArchiveDamaged, "b: orders")
        );
        assert!(failure.fixes[0].ends_with("--backup a"), "{failure:?}");
        assert!(
            failure.fixes[1].ends_with("--backup b -x orders"),
            "{failure:?}"
        );
        assert!(refusal(&all[..1], "file:///srv/shop").is_none());
    }

    #[test]
    fn without_its_schema_nothing_of_a_backup_is_left() {
        let mut all = [looked("a", None, &[None]), looked("b", Some("a"), &[None])];
        assert!(all[0].usable().is_empty());
        // A damaged transaction list prevents only point-in-time restores.
        let Ok(found) = &mut all[1].found else {
            panic!("the backup has a check result");
        };
        found.damages[0].path = "changes/transactions/1-000000.parquet".to_owned();
        spread(&mut all);
        assert!(!all[1].is_well() && all[1].usable() == ["orders", "items"]);
    }

    #[test]
    fn a_damaged_base_spoils_what_is_based_on_it() {
        let mut all = [
            looked("a", None, &[Some("orders")]),
            looked("b", Some("a"), &[]),
            looked("c", Some("b"), &[]),
            looked("d", None, &[]),
        ];
        spread(&mut all);
        let well: Vec<bool> = all.iter().map(Looked::is_well).collect();
        assert_eq!(well, [false, false, false, true]);
    }
}
