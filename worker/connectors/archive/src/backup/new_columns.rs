//! Keeps a backup from copying a column that a table with hidden values has gained since the previous
//! backup with rules. Such a column may hold copies of those values.

use std::collections::BTreeMap;

use common::archive::{COPIES_FOLDER, is_backup_name};
use common::base::error_code::{Code, ErrorClass, Failure};
use common::schema::TableSchema;
use common::spec::job::JobSpec;
use common::spec::transform_rules::{ColumnRule, InheritedRule};
use connector_base::shared::connection::secrets::Secrets;
use connector_base::{Error, Result};

use super::backup_catalog::{backup_folder, complete_backups, list_backups, require_manifest};
use crate::incremental::parent_validation::open_archive;
use crate::store::object_operations::StoreFolder;
use crate::store::schema_file::BackupSchema;

/// Fails if the job backs up `tables`, and their own and `inherited` rules do not name all such columns.
pub async fn ensure_named(
    spec: &JobSpec,
    inherited: &[InheritedRule],
    tables: &[TableSchema],
    secrets: &Secrets,
) -> Result<()> {
    // An incremental backup leaves an altered table to the job that copies it again.
    if !spec.target.is_archive() || !spec.purpose.is_migration() || spec.since().is_some() {
        return Ok(());
    }
    let effective = spec.inherit(inherited);
    let rules = effective.rules_by_table();
    let mut pending = BTreeMap::from_iter(tables.iter().filter_map(|table| {
        let name = table.full_name();
        let rule = *rules.get(name.as_str())?;
        let hides_values = rule.columns.iter().any(ColumnRule::hides_values);
        hides_values.then_some((name, (table, rule)))
    }));
    if pending.is_empty() {
        return Ok(());
    }
    let (archive, mut unnamed) = (archive_root(spec, secrets)?, Vec::new());
    for backup in backups_with_rules(&archive, spec).await? {
        let schema = match read_schema(&archive, &backup).await {
            // A new full backup is the remedy for a damaged one, and the way to rotate the key.
            Err(error) if error.class == ErrorClass::Permanent => continue,
            schema => schema?,
        };
        for before in schema.tables.iter().map(|table| table.source()) {
            let name = before.full_name();
            let Some((now, rule)) = pending.remove(&name) else {
                continue;
            };
            let added = now.columns.iter().filter(|column| {
                before.column(&column.name).is_none()
                    && rule.of(&column.name).is_none()
                    && !column.is_implicit
            });
            unnamed.extend(added.map(|column| format!("{name}.{}", column.name)));
        }
        if pending.is_empty() {
            break;
        }
    }
    if unnamed.is_empty() {
        return Ok(());
    }
    let what = format!(
        "tables whose rules hide values have new columns that no rule names: {}",
        unnamed.join(", ")
    );
    let fix = "add each to the `column` list of its table in the job file, with a mask or `drop = true` \
               unless the values may be copied; then take a full backup";
    Err(Error::refused(
        Failure::new(Code::SchemaDrift, what).fix(fix),
    ))
}

/// Opens the archive itself, also for a job that copies tables into the folder of a backup.
fn archive_root(spec: &JobSpec, secrets: &Secrets) -> Result<StoreFolder> {
    let mut folder = open_archive(&spec.target, secrets)?;
    if spec.continues_tables() && folder.name() == Some(COPIES_FOLDER) {
        folder = folder.parent();
    }
    Ok(match folder.name().is_some_and(is_backup_name) {
        true => folder.parent(),
        false => folder,
    })
}

/// Returns the complete backups that were made with rules, newest first. Those with the job's own
/// rules precede the others, among which is the series that an edit of the rules has ended.
async fn backups_with_rules(archive: &StoreFolder, spec: &JobSpec) -> Result<Vec<String>> {
    let (found, own) = (list_backups(archive).await?, spec.backup_scope().selection);
    let ranked = complete_backups(&found)
        .into_iter()
        .filter_map(|(name, backup)| {
            let rules = backup.source.selection()?.rules.as_ref()?;
            Some((own.rules.as_ref() == Some(rules), backup.order(), name))
        });
    let mut ranked = Vec::from_iter(ranked);
    ranked.sort_unstable();
    Ok(ranked
        .into_iter()
        .rev()
        .map(|(_, _, name)| name.to_owned())
        .collect())
}

async fn read_schema(archive: &StoreFolder, backup: &str) -> Result<BackupSchema> {
    let manifest = require_manifest(archive, backup).await?;
    BackupSchema::read(&backup_folder(archive, backup), &manifest).await
}
