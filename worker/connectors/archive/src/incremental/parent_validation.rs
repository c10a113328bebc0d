//! Validates the parent of an incremental backup and finds the change log position at which it
//! ends.

use std::collections::{BTreeMap, BTreeSet};

use common::archive::Manifest;
use common::base::error_code::{Code, ErrorClass, Failure};
use common::cdc::StartPosition;
use common::engine::archive;
use common::schema::{Column, Index};
use common::spec::job::{Endpoint, JobSpec};
use connector_base::shared::connection::secrets::Secrets;
use connector_base::{Error, Result};

use crate::backup::backup_catalog;
use crate::store::object_operations::StoreFolder;
use crate::store::schema_file::{ArchivedTable, BackupSchema};

/// Opens a job's archive, ignoring the parts that the plan added to its URL.
pub(super) fn open_archive(endpoint: &Endpoint, secrets: &Secrets) -> Result<StoreFolder> {
    let location = Endpoint {
        url: archive::archive_location(&endpoint.url).to_owned(),
        password: endpoint.password.clone(),
    };
    StoreFolder::open(&location, secrets)
}

/// Fails if the archive holds backups of a different database. Mixing databases would make the
/// latest backup, point-in-time restores and `prune` ambiguous.
pub async fn check_database(archive: &StoreFolder, source: &str) -> Result<()> {
    let (Some(database), Some(other)) = (
        archive::url_database_name(source),
        backup_catalog::source_database(archive).await?,
    ) else {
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
pub async fn link_to_parent(folder: &StoreFolder, mut manifest: Manifest) -> Result<Manifest> {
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
    match manifest.misfit(&parent) {
        None => Ok(manifest),
        Some(why) => {
            let what = format!("the new backup based on {name} {why}");
            Err(Error::permanent(Code::Internal, what))
        }
    }
}

/// Fails if the table definitions differ from those in the parent backup, because the changes could
/// not be applied to its rows.
pub async fn check_tables(
    archive: &StoreFolder,
    (spec, parent): (&JobSpec, &str),
    now: &BackupSchema,
) -> Result<()> {
    let manifest = backup_catalog::require_manifest(archive, parent).await?;
    let text = archive.within(parent).read(&manifest.schema).await?;
    let before = BackupSchema::parse(&manifest.schema.path, &text)?;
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
    if found.is_empty() && old != new {
        found.push("the table order differs".to_owned());
    }
    for table in &now.tables {
        let name = table.schema.full_name();
        let known = old_tables.get(&name);
        let changed = known.and_then(|known| table_difference(known, table));
        found.extend(changed.map(|what| format!("table {name} has {what}")));
    }
    found
}

/// Describes a difference in columns, key or cell form between two versions of a table, if there is
/// one.
fn table_difference(before: &ArchivedTable, now: &ArchivedTable) -> Option<String> {
    let is_same = |(left, right): (&Column, &Column)| {
        left.name == right.name
            && left.native_type == right.native_type
            && left.canonical == right.canonical
            && left.charset == right.charset
            && left.collation == right.collation
            && left.generated.is_some() == right.generated.is_some()
    };
    let (old, new) = (&before.schema, &now.schema);
    let mut pairs = old.columns.iter().zip(&new.columns);
    let changed = pairs.find(|pair| !is_same(*pair)).map(|(column, _)| column);
    let added = new.columns.get(old.columns.len());
    let dropped = old.columns.get(new.columns.len());
    if let Some(column) = changed.or(added).or(dropped) {
        return Some(format!(
            "different columns (first difference: {})",
            column.name
        ));
    }
    // Without a primary key, a unique index identifies the rows.
    let unique = |table: &ArchivedTable| -> Vec<Index> {
        let unique = table.schema.indexes.iter().filter(|index| index.unique);
        unique.cloned().collect()
    };
    let is_keyed = !new.primary_key.is_empty();
    if old.primary_key != new.primary_key || (!is_keyed && unique(before) != unique(now)) {
        return Some("a different primary or unique key".to_owned());
    }
    (before.form != now.form).then(|| "different transformation rules".to_owned())
}
