//! The source side of incremental backups: finds the start position in the change log, reports
//! failures that need a full backup, and releases the log retained for superseded backups.

use std::collections::{BTreeMap, BTreeSet};

use common::base::error_code::{Code, ErrorClass};
use common::base::id::Millis;
use common::cdc::{StartPosition, UnreplicatedTables};
use common::protocol::task::TaskResult;
use common::spec::job::{BackupChainRole, IncrementalBase};
use connector_archive::incremental::log_retention_markers::LogRetentionMarkers;
use connector_archive::incremental::parent_validation;
use connector_base::shared::clock::now_ms;
use connector_base::{Error, Result, StreamRequest};

use crate::runtime::progress_meter::WaitOn;
use crate::runtime::work_unit_context::TaskContext;

/// Returns the end position of the parent backup, after checking that the source's change log is
/// still available from there.
pub(crate) async fn parent_end_position(
    ctx: &TaskContext,
    since: &IncrementalBase,
) -> Result<StartPosition> {
    let opened = async {
        let spec = &ctx.job.spec;
        let end =
            parent_validation::read_end_position(&spec.target, &ctx.shared.secrets, &since.backup)
                .await?;
        let request = StreamRequest {
            job: since.keeper.clone(),
            tables: ctx.plan()?.tables.clone(),
            after: end.position.clone(),
            identity: end.identity.clone(),
            since: BTreeMap::new(),
            choice: None,
            strangers: BTreeSet::new(),
            kept_from: Some(end.position.order),
        };
        let source = ctx.source()?;
        let opening = source.change_log()?.changes(request);
        // Opening the stream fails with a specific error if the server differs or the position was
        // purged.
        ctx.meter.timed(WaitOn::Source, opening).await.map(drop)?;
        Ok::<StartPosition, Error>(end)
    };
    opened.await.map_err(|error| advise_full_backup(ctx, error))
}

/// Returns the CDC task's result. The leader is not told about the tables that an incremental backup
/// has altered, added or suspended, because only the archive and later jobs need them.
pub(crate) fn check_incremental_result(
    ctx: &TaskContext,
    followed: Result<TaskResult>,
) -> Result<TaskResult> {
    if ctx.job.spec.since().is_none() {
        return followed;
    }
    let mut followed = followed.map_err(|error| advise_full_backup(ctx, error))?;
    if let TaskResult::Followed(checkpoint) = &mut followed {
        checkpoint.apart = UnreplicatedTables::default();
        checkpoint.schema_changes.clear();
        checkpoint.altered.clear();
        let planned = ctx.plan()?.tables.len();
        checkpoint.touched.retain(|no| (no.0 as usize) < planned);
    }
    Ok(followed)
}

/// Replaces the remedies of a permanent change log error with the advice to take a full backup.
fn advise_full_backup(ctx: &TaskContext, mut error: Error) -> Error {
    // An unlogged cascade is reported as a changed source.
    let ends_chain = IncrementalBase::is_unusable_after(&error.failure)
        || error.failure.code == Code::SourceChanged;
    if ends_chain && error.class == ErrorClass::Permanent {
        error.failure.fixes = vec![ctx.job.spec.full_backup()];
    }
    error
}

/// Records in the archive that the source retains its change log for this full backup. Runs before
/// the backup completes, so that the log can be released later whatever the outcome.
pub(crate) async fn record_log_retention(ctx: &TaskContext) -> Result<()> {
    if ctx.job.spec.chain != Some(BackupChainRole::Begins) {
        return Ok(());
    }
    let keepers = LogRetentionMarkers::of(&ctx.job.spec.target, &ctx.shared.secrets)?;
    keepers.add(&ctx.job.uid).await
}

/// Releases the change log retained for older backup chains. A chain is kept if it has the latest backup
/// or a backup in progress, or is not closed yet. After a failure, the next backup tries again.
pub(crate) async fn release_superseded_logs(ctx: &TaskContext) {
    let begins = ctx.job.spec.chain == Some(BackupChainRole::Begins);
    if !begins && ctx.job.spec.since().is_none() {
        return;
    }
    let own = &ctx.job.uid;
    let releasing = async {
        let source = ctx.source()?;
        let log = source.change_log()?;
        let retained = log.publications().list_slots().await?;
        let markers = LogRetentionMarkers::of(&ctx.job.spec.target, &ctx.shared.secrets)?;
        if begins && !retained.iter().any(|retained| retained.job == *own) {
            // This source retains its log by its own settings, so there will be nothing to release.
            markers.forget(own).await?;
        }
        let closes = ctx
            .job
            .spec
            .since()
            .is_some_and(|base| base.superseded_by.is_some());
        if retained
            .iter()
            .all(|retained| retained.job == *ctx.job.keeper() && !closes)
        {
            return Ok(());
        }
        let jobs = retained
            .iter()
            .map(|retained| retained.job.clone())
            .collect();
        let superseded = markers.past(&jobs, Millis(now_ms())).await?;
        for retained in retained {
            if retained.job != *own && superseded.contains(&retained.job) {
                tracing::info!(lease = %ctx.lease, name = %retained.name, "released the change log retained for a superseded backup");
                log.release(&retained.job).await?;
                markers.forget(&retained.job).await?;
            }
        }
        Ok::<(), Error>(())
    };
    if let Err(error) = releasing.await {
        tracing::warn!(lease = %ctx.lease, %error, "cannot release the change log that the source retains for older backups");
    }
}
