//! Incremental backups at their source: where they begin in its log, what that can't carry over, and who lets go
//! of the log in the end.

use std::collections::{BTreeMap, BTreeSet};

use common::change::Secured;
use common::code::{Code, ErrorClass};
use common::id::Millis;
use common::job::{Chain, Since};
use common::task::TaskResult;

use crate::connector::archive::keepers::Keepers;
use crate::connector::archive::parent;
use crate::connector::clock::now_ms;
use crate::connector::{Error, Result, StreamRequest};
use crate::meter::Wait;
use crate::unit::TaskContext;

/// The end of the backup that this one goes on from, once the source's log is found to go on from there too.
pub async fn secured(ctx: &TaskContext, since: &Since) -> Result<Secured> {
    let opened = async {
        let spec = &ctx.job.spec;
        let end = parent::end_of(&spec.target, &ctx.shared.secrets, &since.backup).await?;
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
        let opening = source.followable()?.changes(request);
        // Another server's log, or one that begins later, is refused by name.
        ctx.meter.timed(Wait::Source, opening).await.map(drop)?;
        Ok::<Secured, Error>(end)
    };
    opened.await.map_err(|error| advised(ctx, error))
}

/// What came of following, unless an incremental backup would lack something.
pub fn checked(ctx: &TaskContext, followed: Result<TaskResult>) -> Result<TaskResult> {
    if ctx.job.spec.since().is_none() {
        return followed;
    }
    let followed = followed.map_err(|error| advised(ctx, error))?;
    if let TaskResult::Followed(mark) = &followed
        && !mark.apart.is_empty()
    {
        let newcomers: Vec<&str> = { mark.apart.newcomers.iter() }
            .map(String::as_str)
            .collect();
        let what = format!(
            "the source has new tables that the previous backup does not contain: {}",
            newcomers.join(", ")
        );
        return Err(advised(ctx, Error::permanent(Code::SchemaDrift, what)));
    }
    Ok(followed)
}

/// Nothing but a full backup helps where the log doesn't.
fn advised(ctx: &TaskContext, mut error: Error) -> Error {
    let of_log = matches!(
        error.failure.code,
        Code::LogLost
            | Code::LogUnusable
            | Code::SourceOther
            | Code::SchemaDrift
            | Code::ReplayMismatch
            | Code::NoSuchBackup
    );
    if of_log && error.class == ErrorClass::Permanent {
        error.failure.fixes = vec![ctx.job.spec.full_backup()];
    }
    error
}

/// Notes that the source keeps its log for a backup from which others are to go on, before that is whole: from then
/// on whatever becomes of the backup, somebody will let go of the log.
pub async fn note_keeper(ctx: &TaskContext) -> Result<()> {
    if ctx.job.spec.chain != Some(Chain::Begins) {
        return Ok(());
    }
    let keepers = Keepers::of(&ctx.job.spec.target, &ctx.shared.secrets)?;
    keepers.add(&ctx.job.uid).await
}

/// Once a backup is made from which others go on, none goes on from the archive's older ones, unless one of those is
/// the latest, or another is being made from it: the source needn't keep its log for them. What can't be let go of now
/// is when the next one is made.
pub async fn let_go(ctx: &TaskContext) {
    if ctx.job.spec.chain != Some(Chain::Begins) {
        return;
    }
    let own = &ctx.job.uid;
    let letting_go = async {
        let source = ctx.source()?;
        let log = source.followable()?;
        let kept = log.kept().await?;
        let keepers = Keepers::of(&ctx.job.spec.target, &ctx.shared.secrets)?;
        if !kept.iter().any(|kept| kept.job == *own) {
            // It keeps its log by a rule of its own, whoever goes on from there.
            keepers.forget(own).await?;
        }
        if kept.iter().all(|kept| kept.job == *own) {
            return Ok(());
        }
        let jobs = kept.iter().map(|kept| kept.job.clone()).collect();
        let past = keepers.past(&jobs, Millis(now_ms())).await?;
        for kept in kept {
            if kept.job != *own && past.contains(&kept.job) {
                tracing::info!(lease = %ctx.lease, name = %kept.name, "released the change log retained for a superseded backup");
                log.release(&kept.job).await?;
                keepers.forget(&kept.job).await?;
            }
        }
        Ok::<(), Error>(())
    };
    if let Err(error) = letting_go.await {
        tracing::warn!(lease = %ctx.lease, %error, "cannot release the change log that the source retains for older backups");
    }
}
