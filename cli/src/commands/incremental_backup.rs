//! Finds the parent of an incremental backup in the archive, and summarizes a finished one.

use std::collections::BTreeSet;

use common::archive::{ArchiveTimestamp, DataObject, Manifest};
use common::base::error_code::{Code, Failure};
use common::base::id::JobUid;
use common::spec::job::{IncrementalBase, JobSpec};
use connector_archive::StoreFolder;
use connector_archive::backup::backup_catalog::{self, latest_selection};
use connector_archive::incremental::log_retention_markers::{ChainEnds, LogRetentionMarkers};
use connector_archive::incremental::parent_validation;
use connector_archive::restore::integrity_check::{ChecksumSample, check_integrity};
use connector_archive::store::schema_file::BackupSchema;
use connector_base::shared::connection::secrets::Secrets;
use worker::replication_slot_admin;

use crate::output;
use crate::output::error::Result;

/// A backup that an incremental backup can continue.
pub struct ParentBackup {
    pub base: IncrementalBase,
    /// The start time of the chain's full backup.
    pub chain_began: ArchiveTimestamp,
    /// The source tables that need a new copy.
    pub outdated: BTreeSet<String>,
    /// The source tables that the change log does not cover, which every backup copies.
    pub deferred: BTreeSet<String>,
}

/// Returns the last backups of the chains in the job's series that must be continued.
pub async fn find_chain_ends(spec: &JobSpec, secrets: &Secrets) -> Result<ChainEnds> {
    let found = async {
        let archive = StoreFolder::open(&spec.target, secrets)?;
        let latest = latest_selection::latest_in_series(&archive, &spec.backup_scope()).await?;
        LogRetentionMarkers::of(&spec.target, secrets)?
            .chain_ends(&latest)
            .await
    };
    found
        .await
        .map_err(|error| advise_full_backup(error.failure, spec))
}

/// Returns whether a source retains its change log until a chain of the archive continues.
pub async fn retains_log(spec: &JobSpec, secrets: &Secrets) -> Result<bool> {
    let markers = LogRetentionMarkers::of(&spec.target, secrets).map_err(|error| error.failure)?;
    markers.retains_any().await.map_err(|error| error.failure)
}

/// Lets the application write again to the tables that have lost their replica identity while a chain
/// of the archive publishes them. An incremental backup finds such a table outdated, and the job that
/// copies it publishes it again.
pub async fn unblock_source_writes(spec: &JobSpec, secrets: &Secrets) {
    // The backup itself reports an archive that cannot be read.
    let Ok(markers) = LogRetentionMarkers::of(&spec.target, secrets) else {
        return;
    };
    let jobs = markers.marked_jobs().await.unwrap_or_default();
    if jobs.is_empty() {
        return;
    }
    let warnings = replication_slot_admin::unpublish_blocked_tables(&spec.source, secrets, &jobs)
        .await
        .unwrap_or_else(|error| {
            vec![format!(
                "cannot check the replica identities of the published tables: {}",
                error.failure.what
            )]
        });
    for warning in warnings {
        output::print_note(false, &format!("warning: {warning}"));
    }
}

fn advise_full_backup(failure: Failure, spec: &JobSpec) -> Failure {
    match failure.code {
        Code::NoSuchBackup | Code::ArchiveDamaged => failure.fix(spec.full_backup()),
        _ => failure,
    }
}

/// Loads the chain that ends with the backup `name`. Fails unless it can be continued.
pub async fn resolve_parent(name: &str, spec: &JobSpec, secrets: &Secrets) -> Result<ParentBackup> {
    let found = async {
        backup_catalog::load_chain(&StoreFolder::open(&spec.target, secrets)?, name).await
    };
    let chain = found
        .await
        .map_err(|error| advise_full_backup(error.failure, spec))?;
    let (Some(first), Some(last)) = (chain.first(), chain.last()) else {
        return Err(Failure::new(Code::Internal, "the backup chain is empty"));
    };
    if parent_validation::manifest_end_position(&last.manifest).is_none() {
        let what = format!(
            "backup {} cannot be the base of an incremental backup: it records no position in \
             the source's change log",
            last.name
        );
        return Err(Failure::new(Code::LogUnusable, what).fix(spec.full_backup()));
    }
    let schema = BackupSchema::read(&last.folder, &last.manifest)
        .await
        .map_err(|error| advise_full_backup(error.failure, spec))?;
    let deferred = schema
        .deferred_tables()
        .map(|table| table.source().full_name());
    let deferred = BTreeSet::from_iter(deferred);
    let mut outdated = last.manifest.table_changes.outdated.clone();
    if let [.., previous, _] = &chain[..]
        && schema.engine.dialect().omits_cascades(&schema.version)
    {
        // A table needs a copy when unlogged cascades start or stop reaching it.
        let earlier = BackupSchema::read(&previous.folder, &previous.manifest)
            .await
            .map_err(|error| advise_full_backup(error.failure, spec))?;
        let changed = &earlier.cascaded_tables() ^ &schema.cascaded_tables();
        let changed = &changed - &last.manifest.table_changes.dropped;
        let names = schema.tables.iter().map(|table| table.source().full_name());
        outdated.extend(names.filter(|name| changed.contains(name)));
    }
    Ok(ParentBackup {
        deferred: &deferred - &last.manifest.table_changes.dropped,
        base: IncrementalBase {
            backup: last.name.clone(),
            keeper: JobUid(first.manifest.job.clone()),
            copy: None,
            superseded_by: None,
        },
        chain_began: first.manifest.began,
        outdated,
    })
}

/// Fails unless every file of the chain that ends with the backup `name` exists with its recorded size.
pub async fn require_chain_files(name: &str, spec: &JobSpec, secrets: &Secrets) -> Result<()> {
    let archive = StoreFolder::open(&spec.target, secrets).map_err(|error| error.failure)?;
    let chain = backup_catalog::load_chain(&archive, name).await;
    for link in chain.map_err(|error| error.failure)? {
        let report = check_integrity(&link.folder, &link.manifest, ChecksumSample::default()).await;
        let report = report.map_err(|error| error.failure)?;
        if let Some(file) = report.damages.first() {
            let what = format!(
                "backup {} is damaged: {}: {}",
                link.name, file.path, file.what
            );
            return Err(Failure::new(Code::ArchiveDamaged, what).fix(spec.full_backup()));
        }
    }
    Ok(())
}

/// Returns the report lines for the tables that a backup copied again, lacks or saw dropped.
pub fn describe_table_changes(manifest: &Manifest) -> Vec<String> {
    let changes = &manifest.table_changes;
    let copied = changes
        .copy
        .iter()
        .flat_map(|copy| copy.tables.keys().cloned());
    let lists = [
        ("copied  ", &copied.collect()),
        ("outdated", &changes.outdated),
        ("dropped ", &changes.dropped),
    ];
    let lists = lists.into_iter().filter(|(_, tables)| !tables.is_empty());
    let line = |(label, tables): (&str, &BTreeSet<String>)| {
        format!(
            "{label}  {}",
            Vec::from_iter(tables.iter().cloned()).join(", ")
        )
    };
    lists.map(line).collect()
}

/// Summary of a finished incremental backup, as text and as JSON.
pub struct IncrementalReport {
    pub text: String,
    pub json: serde_json::Value,
}

/// Builds the summary of the backup `name`. Returns `None` if the backup is not incremental or its
/// manifest cannot be read.
pub async fn incremental_report(
    spec: &JobSpec,
    secrets: &Secrets,
    name: &str,
) -> Option<IncrementalReport> {
    let since = spec.since()?;
    let archive = StoreFolder::open(&spec.target, secrets).ok()?;
    let manifest = backup_catalog::require_manifest(&archive, name)
        .await
        .ok()?;
    Some(report_from_manifest(&manifest, &since.backup))
}

fn report_from_manifest(manifest: &Manifest, since: &str) -> IncrementalReport {
    let bytes = |objects: &[DataObject]| -> u64 {
        let objects = objects.iter();
        objects.map(|object| object.stored.bytes).sum()
    };
    let changed = manifest.tables.iter().filter(|table| table.rows > 0);
    let rows: Vec<Vec<String>> = changed
        .map(|table| {
            vec![
                table.name.clone(),
                output::format_count(table.rows),
                output::format_bytes(bytes(&table.objects)),
            ]
        })
        .collect();
    let transactions: u64 = { manifest.transactions.iter() }
        .map(|object| object.rows)
        .sum();
    let sum = format!(
        "{} to {} in {}, {}",
        output::plural(manifest.rows(), "change"),
        output::plural(rows.len() as u64, "table"),
        output::plural(transactions, "transaction"),
        output::format_bytes(manifest.bytes())
    );
    let mut lines = if rows.is_empty() {
        Vec::new()
    } else {
        vec![
            output::render_table(&["TABLE", "#CHANGES", "#SIZE"], rows),
            String::new(),
        ]
    };
    lines.push(sum);
    lines.extend(describe_table_changes(manifest));
    lines.extend(manifest.notes.iter().map(|note| format!("warning: {note}")));
    lines.push(format!("since     {since}"));
    if let Some(to) = &manifest.to {
        lines.push(format!("position  the source as of {to}"));
    }
    IncrementalReport {
        text: lines.join("\n"),
        json: serde_json::json!({
            "since": since, "rows": manifest.rows(), "transactions": transactions, "bytes": manifest.bytes(),
            "table_changes": manifest.table_changes,
        }),
    }
}
