//! Incremental backups: turns `--since` and `--keep-log` of `sterna backup create` into job
//! options, and reports the result.

use common::archive::{DataObject, Manifest};
use common::change::{DriftMode, FollowMode};
use common::code::{Code, Failure};
use common::job::{Chain, JobSpec, Since, VerifyMode};
use worker::connector::archive::{Bucket, parent, shelf};
use worker::secret::Secrets;

use super::checked_name;
use crate::cli::BackupCreateArgs;
use crate::error::Result;
use crate::{job, output};

/// Applies `--since` or `--keep-log` to the job, resolving the parent backup in the archive.
pub async fn add(args: &BackupCreateArgs, spec: &mut JobSpec, secrets: &Secrets) -> Result<()> {
    spec.chain = match &args.since {
        None if !args.keep_log => return Ok(()),
        None => Some(Chain::Begins),
        Some(asked) => {
            // An incremental backup stores only changes from the source's change log, so it has no
            // table rows to verify.
            spec.verify = VerifyMode::None;
            spec.drift = DriftMode::Stop;
            Some(Chain::Since(since(asked, spec, secrets).await?))
        }
    };
    if spec.follow == FollowMode::Auto {
        spec.follow = FollowMode::PointInTime;
    }
    job::refuse_problems(spec)
}

async fn since(asked: &str, spec: &JobSpec, secrets: &Secrets) -> Result<Since> {
    let found = async {
        let archive = Bucket::open(&spec.target, secrets)?;
        let name = match asked {
            // The same keyword as in restic.
            "latest" => shelf::choice::in_series(&archive, &spec.backup_scope()).await?,
            name => name.to_owned(),
        };
        shelf::chain(&archive, &name).await
    };
    if asked != "latest" {
        checked_name(asked)?;
    }
    let chain = found.await.map_err(|error| match error.failure.code {
        Code::NoSuchBackup | Code::ArchiveDamaged => error.failure.fix(spec.full_backup()),
        _ => error.failure,
    })?;
    let (Some(first), Some(last)) = (chain.first(), chain.last()) else {
        return Err(Failure::new(Code::Internal, "the backup chain is empty"));
    };
    if parent::secured(&last.manifest).is_none() {
        let what = format!(
            "backup {} cannot be the base of an incremental backup: it records no position in \
             the source's change log",
            last.name
        );
        return Err(Failure::new(Code::LogUnusable, what).fix(spec.full_backup()));
    }
    Ok(Since {
        backup: last.name.clone(),
        keeper: common::id::JobUid(first.manifest.job.clone()),
    })
}

/// Summary of a finished incremental backup, as text and as JSON.
pub struct Told {
    pub text: String,
    pub json: serde_json::Value,
}

/// Builds the summary of the backup `name`. Returns `None` if the backup is not incremental or its
/// manifest cannot be read.
pub async fn told(spec: &JobSpec, secrets: &Secrets, name: &str) -> Option<Told> {
    let since = spec.since()?;
    let archive = Bucket::open(&spec.target, secrets).ok()?;
    let manifest = shelf::manifest(&archive, name).await.ok()?;
    Some(told_of(&manifest, &since.backup))
}

fn told_of(manifest: &Manifest, since: &str) -> Told {
    let bytes = |objects: &[DataObject]| -> u64 {
        let objects = objects.iter();
        objects.map(|object| object.stored.bytes).sum()
    };
    let changed = manifest.tables.iter().filter(|table| table.rows > 0);
    let rows: Vec<Vec<String>> = changed
        .map(|table| {
            vec![
                table.name.clone(),
                output::count(table.rows),
                output::bytes(bytes(&table.objects)),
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
        output::bytes(manifest.bytes())
    );
    let mut lines = if rows.is_empty() {
        Vec::new()
    } else {
        vec![
            output::table(&["TABLE", "#CHANGES", "#SIZE"], rows),
            String::new(),
        ]
    };
    lines.push(sum);
    lines.push(format!("since     {since}"));
    if let Some(to) = &manifest.to {
        lines.push(format!("position  the source as of {to}"));
    }
    Told {
        text: lines.join("\n"),
        json: serde_json::json!({
            "since": since, "rows": manifest.rows(), "transactions": transactions, "bytes": manifest.bytes(),
        }),
    }
}
