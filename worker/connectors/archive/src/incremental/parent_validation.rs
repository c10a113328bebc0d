//! Validates the parent of an incremental backup and finds the change log position at which it
//! ends.

use std::collections::{BTreeMap, BTreeSet};

use common::archive::{ArchiveTimestamp, COPIES_FOLDER, Manifest, TableCopy};
use common::base::error_code::{Code, ErrorClass, Failure};
use common::base::id::Millis;
use common::cdc::StartPosition;
use common::engine::archive;
use common::plan::naming;
use common::schema::difference::{TableChange, TableDifference};
use common::schema::{CellForm, Engine, TableSchema};
use common::spec::job::{Endpoint, IncrementalBase, JobSpec};
use connector_base::shared::connection::secrets::Secrets;
use connector_base::{Error, Result};

use super::net_changes::ArchivedRowIdentity;
use crate::backup::two_phase_commit_records::BackupJobRecords;
use crate::backup::{backup_catalog, change_staging_applier};
use crate::store::encryption::ENCRYPTED_SUFFIX;
use crate::store::object_operations::StoreFolder;
use crate::store::schema_file::{ArchivedTable, BackupSchema};
use crate::store::schema_timeline::SchemaTimeline;

/// Opens a job's archive, ignoring the parts that the plan added to its URL.
pub(crate) fn open_archive(endpoint: &Endpoint, secrets: &Secrets) -> Result<StoreFolder> {
    let location = Endpoint {
        url: archive::archive_location(&endpoint.url).to_owned(),
        password: endpoint.password.clone(),
    };
    StoreFolder::open(&location, secrets)
}

/// Fails if a backup of `source` would add plaintext to an encrypted archive, or mix two databases.
pub(crate) async fn check_archive(archive: &StoreFolder, source: &str) -> Result<()> {
    let Some(last) = backup_catalog::last_manifest(archive).await? else {
        return Ok(());
    };
    if last.schema.path.ends_with(ENCRYPTED_SUFFIX) && !archive.has_key() {
        let what = format!(
            "archive {} is encrypted, but its URL has no key, so this backup would be stored as plaintext",
            archive.url()
        );
        return Err(Error::permanent(Code::ArchiveKey, what));
    }
    let (Some(database), Some(other)) = (archive::url_database_name(source), last.source.database)
    else {
        return Ok(());
    };
    if database == other {
        return Ok(());
    }
    let url = archive.url();
    let what = format!(
        "archive {url} holds backups of database {other} and cannot also hold database {database}"
    );
    let fix = format!("use a separate archive for each database, for example {url}/{database}");
    Err(Error {
        class: ErrorClass::Permanent,
        failure: Failure::new(Code::TargetRejected, what).fix(fix),
    })
}

/// Returns the change log position at which `backup` ends, with the identity of its source server.
pub async fn read_end_position(
    endpoint: &Endpoint,
    secrets: &Secrets,
    backup: &str,
) -> Result<StartPosition> {
    let manifest =
        backup_catalog::require_manifest(&open_archive(endpoint, secrets)?, backup).await?;
    manifest_end_position(&manifest).ok_or_else(|| {
        let what = format!(
            "backup {backup} cannot be the parent of an incremental backup because it records \
             no change log position: the log was unreadable at the time, or an older Sterna \
             version created the backup"
        );
        Error::permanent(Code::LogUnusable, what)
    })
}

/// Returns the start position for an incremental backup based on `manifest`, or `None` if the
/// manifest records none.
pub fn manifest_end_position(manifest: &Manifest) -> Option<StartPosition> {
    Some(StartPosition {
        position: manifest.to.clone()?,
        identity: manifest.source.identity.clone()?,
    })
}

/// Sets an incremental backup's start position to its parent's end position and checks that the two
/// backups match. Returns the manifest of a full backup unchanged.
pub(crate) async fn link_to_parent(
    folder: &StoreFolder,
    mut manifest: Manifest,
) -> Result<Manifest> {
    let Some(name) = &manifest.parent else {
        return Ok(manifest);
    };
    let parent = backup_catalog::find_manifest(&folder.beside(name)).await?;
    let parent = parent.ok_or_else(|| {
        let what =
            format!("parent backup {name} was deleted while this incremental backup was running");
        Error::permanent(Code::NoSuchBackup, what)
    })?;
    manifest.from.clone_from(&parent.to);
    if let Some(name) = &manifest.superseded_by
        && let Some(full) = backup_catalog::find_manifest(&folder.beside(name)).await?
    {
        // Versions that ignore ranks must also take the full backup for the latest one.
        let before_full = ArchiveTimestamp(Millis(full.until().0.0.saturating_sub(1)));
        manifest.until = Some(manifest.until().min(before_full));
    }
    match manifest.misfit(&parent) {
        None => Ok(manifest),
        Some(why) => {
            let what = format!("the new backup based on {name} {why}");
            Err(Error::permanent(Code::Internal, what))
        }
    }
}

/// Returns the folder that holds the copies of the tables that are outdated in the backup `parent`.
pub(crate) fn copies_folder(archive: &StoreFolder, parent: &str) -> StoreFolder {
    backup_catalog::backup_folder(archive, parent).within(COPIES_FOLDER)
}

/// Returns the newest complete copy of the tables that are outdated in the backup `parent`.
pub async fn find_table_copy(archive: &StoreFolder, parent: &str) -> Result<Option<TableCopy>> {
    let copies = copies_folder(archive, parent);
    let found = backup_catalog::list_backups(&copies).await?;
    let complete = backup_catalog::complete_backups(&found);
    let Some(backup) =
        backup_catalog::latest_backup(complete.iter().map(|(name, copy)| (*name, *copy)))
    else {
        return Ok(None);
    };
    let manifest = backup_catalog::require_manifest(&copies, backup).await?;
    let schema = BackupSchema::read(&copies.within(backup), &manifest).await?;
    let names = |table: &ArchivedTable| (table.schema.full_name(), table.source().full_name());
    Ok(manifest.to.clone().map(|to| TableCopy {
        backup: backup.to_owned(),
        tables: schema.tables.iter().map(names).collect(),
        to,
        until: manifest.until(),
    }))
}

/// Returns the parent's manifest, and its schema with the tables whose changes the new backup stores:
/// those that are still valid in the parent, and those of the new copy. The timeline has their histories.
async fn read_base(
    archive: &StoreFolder,
    base: &IncrementalBase,
) -> Result<(Manifest, BackupSchema, SchemaTimeline)> {
    let manifest = backup_catalog::require_manifest(archive, &base.backup).await?;
    let (mut schema, timeline) =
        SchemaTimeline::read(&archive.within(&base.backup), &manifest).await?;
    let mut histories = timeline.unwrap_or_default().histories;
    schema.tables.retain(|table| {
        manifest
            .table_changes
            .continues(&table.source().full_name())
    });
    if let Some(copy) = &base.copy {
        let copies = copies_folder(archive, &base.backup);
        let copied = backup_catalog::require_manifest(&copies, &copy.backup).await?;
        let (copied, timeline) =
            SchemaTimeline::read(&copies.within(&copy.backup), &copied).await?;
        for name in copy.tables.values() {
            histories.remove(name);
        }
        histories.extend(timeline.unwrap_or_default().histories);
        schema
            .tables
            .retain(|table| !copy.tables.contains_key(&table.schema.full_name()));
        schema.tables.extend(copied.tables);
    }
    Ok((
        manifest,
        schema,
        SchemaTimeline {
            histories,
            ..SchemaTimeline::default()
        },
    ))
}

/// Returns the schema and timeline from which the unfinished incremental backup `name` starts, and the
/// timeline at its checkpoint.
pub async fn read_schema_progress(
    endpoint: &Endpoint,
    secrets: &Secrets,
    base: &IncrementalBase,
    name: &str,
) -> Result<(BackupSchema, SchemaTimeline, SchemaTimeline)> {
    let archive = open_archive(endpoint, secrets)?;
    let (_, schema, inherited) = read_base(&archive, base).await?;
    let committed =
        change_staging_applier::read_timeline(&BackupJobRecords(archive.within(name))).await?;
    Ok((schema, inherited.clone(), committed.unwrap_or(inherited)))
}

/// Returns the source definitions of the tables whose changes the job stores, as of the parent backup.
/// Returns `None` for any other job, and if the parent was made with other options or by a version that
/// did not record the definitions. [`check_tables`] then requires unchanged tables.
pub async fn read_base_tables(
    spec: &JobSpec,
    secrets: &Secrets,
) -> Result<Option<Vec<TableSchema>>> {
    let Some(base) = spec.since() else {
        return Ok(None);
    };
    let (manifest, schema, _) = read_base(&open_archive(&spec.target, secrets)?, base).await?;
    let is_transformed = !spec.rules.is_empty()
        || !spec.casts.is_empty()
        || !naming::schema_renames(spec).is_empty();
    // The only transformed tables may be outdated. A version that lists those also records definitions.
    let is_known = !is_transformed
        || !manifest.table_changes.outdated.is_empty()
        || schema.tables.iter().any(|table| table.source.is_some());
    let has_same_options = manifest.source.selection() == Some(&spec.backup_scope().selection)
        && spec.source.engine() == Some(schema.engine);
    let tables = schema.tables.iter().map(|table| table.source().clone());
    Ok((is_known && has_same_options).then(|| tables.collect()))
}

/// Fails if the planned table definitions differ from those in the parent backup, because the changes
/// could not be applied to its rows.
pub async fn check_tables(
    archive: &StoreFolder,
    (spec, base): (&JobSpec, &IncrementalBase),
    now: &BackupSchema,
) -> Result<()> {
    let (parent, (_, before, _)) = (&base.backup, read_base(archive, base).await?);
    let found = schema_differences(&before, now);
    if found.is_empty() {
        return Ok(());
    }
    let what = format!(
        "a full backup is required because the source tables differ from those in backup \
         {parent}: {}",
        found.join("; ")
    );
    let failure = Failure::new(Code::SchemaDrift, what)
        .fix(spec.full_backup())
        .fix(
            "if the options have changed, use the same -t, -x, --cast and rules as for the \
             parent backup",
        );
    Err(Error::refused(failure))
}

fn schema_differences(before: &BackupSchema, now: &BackupSchema) -> Vec<String> {
    let names = |schema: &BackupSchema| -> Vec<String> {
        let tables = schema.tables.iter();
        tables.map(|table| table.schema.full_name()).collect()
    };
    let (old, new) = (names(before), names(now));
    let old_tables = BTreeMap::from_iter(old.iter().zip(&before.tables));
    let new_names = BTreeSet::from_iter(&new);
    let removed = { old.iter() }.filter(|name| !new_names.contains(name));
    let added = { new.iter() }.filter(|name| !old_tables.contains_key(name));
    let mut found: Vec<String> = removed
        .map(|name| format!("table {name} was removed"))
        .chain(added.map(|name| format!("table {name} was added")))
        .collect();
    if before.engine != now.engine {
        found.push("the database engine differs".to_owned());
    }
    for table in &now.tables {
        let name = table.schema.full_name();
        let known = old_tables.get(&name);
        let changed = known.and_then(|known| {
            let other_form =
                (known.form != table.form).then(|| "different transformation rules".to_owned());
            stored_layout_difference(now.engine, &known.schema, &table.schema).or(other_form)
        });
        found.extend(changed.map(|what| format!("table {name} has {what}")));
    }
    found
}

/// Describes why the stored rows of the definition `old` are not rows of `new`, if they are not.
pub fn stored_layout_difference(
    engine: Engine,
    old: &TableSchema,
    new: &TableSchema,
) -> Option<String> {
    const OTHER_KEY: &str = "a different primary or unique key";
    let changes = TableDifference::by_name(engine, old, new).changes;
    let column = match changes.iter().find(|change| change.changes_layout()) {
        Some(TableChange::PrimaryKey) => return Some(OTHER_KEY.to_owned()),
        Some(
            TableChange::AddColumn { name, .. }
            | TableChange::DropColumn(name)
            | TableChange::WidenType(name)
            | TableChange::ChangeType(name)
            | TableChange::Generation(name),
        ) => Some(name),
        Some(_) => return Some("a different column order".to_owned()),
        // The canonical type, which may be inferred, selects the Parquet type.
        None => old
            .columns
            .iter()
            .zip(&new.columns)
            .find(|(old, new)| old.canonical != new.canonical)
            .map(|(old, _)| &old.name),
    };
    if let Some(name) = column {
        return Some(format!("different columns (first difference: {name})"));
    }
    let [old, new] = [old, new].map(|table| ArchivedRowIdentity::new(table, CellForm::Native));
    ((old.key, old.keyless) != (new.key, new.keyless)).then(|| OTHER_KEY.to_owned())
}

/// Returns whether rows that are written after `change` may violate a constraint of `before`.
pub fn drops_constraint(before: &TableSchema, change: &TableChange) -> bool {
    match change {
        TableChange::DropIndex(name) => before
            .indexes
            .iter()
            .any(|index| index.unique && index.name == *name),
        TableChange::DropForeignKey(_)
        | TableChange::DropCheck(_)
        | TableChange::DropNotNull(_) => true,
        _ => false,
    }
}
