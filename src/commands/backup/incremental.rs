//! Incremental backups: turns `--since` and `--keep-log` of `sterna backup create` into job
//! options, and reports the result.

use common::archive::{DataObject, Manifest};
use common::base::error_code::{Code, Failure};
use common::cdc::{DriftMode, FollowMode};
use common::spec::job::{BackupChainRole, IncrementalBase, JobSpec, VerifyMode};
use connector_archive::StoreFolder;
use connector_archive::backup::backup_catalog::{self, latest_selection};
use connector_archive::incremental::parent_validation;
use connector_base::shared::connection::secrets::Secrets;

use super::validate_backup_name;
use crate::cli::BackupCreateArgs;
use crate::config::job_builder;
use crate::output;
use crate::output::error::Result;

/// Applies `--since` or `--keep-log` to the job, resolving the parent backup in the archive.
pub async fn apply_chain_options(
    args: &BackupCreateArgs,
    spec: &mut JobSpec,
    secrets: &Secrets,
) -> Result<()> {
    spec.chain = match &args.since {
        None if !args.keep_log => return Ok(()),
        None => Some(BackupChainRole::Begins),
        Some(base) => {
            // An incremental backup stores only changes from the source's change log, so it has no
            // table rows to verify.
            spec.verify = VerifyMode::None;
            spec.drift = DriftMode::Stop;
            Some(BackupChainRole::Since(
                resolve_parent(base, spec, secrets).await?,
            ))
        }
    };
    if spec.follow == FollowMode::Auto {
        spec.follow = FollowMode::PointInTime;
    }
    job_builder::validate_job(spec)
}

async fn resolve_parent(
    requested: &str,
    spec: &JobSpec,
    secrets: &Secrets,
) -> Result<IncrementalBase> {
    let found = async {
        let archive = StoreFolder::open(&spec.target, secrets)?;
        let name = match requested {
            // The same keyword as in restic.
            "latest" => latest_selection::latest_in_series(&archive, &spec.backup_scope()).await?,
            name => name.to_owned(),
        };
        backup_catalog::load_chain(&archive, &name).await
    };
    if requested != "latest" {
        validate_backup_name(requested)?;
    }
    let chain = found.await.map_err(|error| match error.failure.code {
        Code::NoSuchBackup | Code::ArchiveDamaged => error.failure.fix(spec.full_backup()),
        _ => error.failure,
    })?;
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
    Ok(IncrementalBase {
        backup: last.name.clone(),
        keeper: common::base::id::JobUid(first.manifest.job.clone()),
    })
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
    lines.push(format!("since     {since}"));
    if let Some(to) = &manifest.to {
        lines.push(format!("position  the source as of {to}"));
    }
    IncrementalReport {
        text: lines.join("\n"),
        json: serde_json::json!({
            "since": since, "rows": manifest.rows(), "transactions": transactions, "bytes": manifest.bytes(),
        }),
    }
}
