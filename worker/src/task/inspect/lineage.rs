//! Establishes that a job's source may overwrite its target: the source descends from the server
//! that the job has replicated, and the target is not the active side. Modifies nothing.

use common::base::error_code::{Code, Failure};
use common::base::id::JobUid;
use common::cdc::lineage::SourceOrigin;
use common::plan::naming;
use common::schema::TableSchema;
use common::spec::job::{JobPurpose, RewritePreview};
use connector_base::api::write_block::WriteBlockListing;
use connector_base::{Error, Result, Role};

use crate::preflight::{self, overwrite_after_cutover, same_database};
use crate::runtime::work_unit_context::TaskContext;

/// Fails unless the server at the source's address may be the source of a resync.
pub async fn check_source(ctx: &TaskContext, origin: &SourceOrigin) -> Result<()> {
    let (spec, source) = (&ctx.job.spec, ctx.source()?);
    let Some(reason) = origin.refusal(source.followable()?.lineage(origin).await?) else {
        return Ok(());
    };
    let what = format!(
        "the server at {} {reason}, so a resync could delete the last copy of rows in {}",
        spec.source.url, spec.target.url
    );
    let mut failure = Failure::new(Code::SourceOther, what)
        .fix("make the address lead to the server that has the current data");
    failure
        .fixes
        .extend(spec.override_advice("if this is that server", "--trust-source"));
    Err(Error::refused(failure))
}

/// Checks a new job that would discard rows of the target, or that is the dry run of such a job.
pub async fn check_new_job(ctx: &TaskContext, tables: &[TableSchema]) -> Result<()> {
    let (spec, preview) = (&ctx.job.spec, &ctx.job.extension.options.preview);
    if let Some(RewritePreview::Resync(origin)) = preview {
        if ctx.job.extension.options.overrides.trust_source {
            return Ok(());
        }
        return check_source(ctx, origin).await;
    }
    let rewrites = spec.adopt || preview.is_some() || matches!(spec.purpose, JobPurpose::Repair(_));
    let is_exempt = spec.overwrite_active_target
        || spec.reload.is_some()
        || spec.reverse.is_some()
        || spec.source.is_archive()
        || spec.target.is_archive();
    if is_exempt || !(rewrites || spec.is_destructive()) {
        return Ok(());
    }
    let (source, target) = (ctx.source()?, ctx.target()?);
    if same_database::is_configured_replica(&*source, &*target, spec, tables).await? {
        return Err(swapped(
            "the source is or was a replica of the target".to_owned(),
        ));
    }
    if rewrites && let Some(job) = find_opposite_job(ctx).await? {
        return Err(swapped(format!(
            "the unfinished job {job} replicates in the opposite direction, from {} to {}",
            spec.target.url, spec.source.url
        )));
    }
    // The preflight checks of a migration look for a cutover themselves.
    let engines = spec.source.engine().zip(spec.target.engine());
    let Some((from, to)) = engines.filter(|_| !spec.purpose.is_migration()) else {
        return Ok(());
    };
    let names = |table: &TableSchema| {
        (
            table.place(),
            naming::target_table_ref(spec, table, from, to),
        )
    };
    let names = Vec::from_iter(tables.iter().map(names));
    let found = overwrite_after_cutover::find_cutover(&*source, &*target, spec, &names).await?;
    // Table-level privileges must suffice for a repair, although they hide write blocks.
    let refusal = preflight::blocking_error(found.as_slice());
    refusal
        .filter(|error| error.failure.code == Code::TargetActive)
        .map_or(Ok(()), Err)
}

/// Returns a job that reads this job's target and has written to this job's source.
async fn find_opposite_job(ctx: &TaskContext) -> Result<Option<JobUid>> {
    let (source, target) = (ctx.source()?, ctx.target()?);
    let mut candidates = ctx.job.extension.opposite_jobs.clone();
    let slots = target.followable()?.kept().await?;
    candidates.extend(slots.into_iter().map(|slot| slot.job));
    for job in candidates {
        if !source.writable()?.job_records(&job).await?.has_fence {
            continue;
        }
        let blocks = target.guardable()?.gates(Role::Target).await?;
        let is_cut_over = matches!(blocks, WriteBlockListing::Known(blocks)
            if blocks.iter().any(|block| block.job == job.0 && !block.is_open));
        if !is_cut_over {
            return Ok(Some(job));
        }
    }
    Ok(None)
}

fn swapped(what: String) -> Error {
    let failure =
        Failure::new(Code::TargetActive, what).fix("check whether source and target are swapped");
    Error::refused(failure.fix(Code::TargetActive.fix()))
}
