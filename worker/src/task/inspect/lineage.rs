//! Establishes that a job's source may overwrite its target: the source descends from the server
//! that the job has replicated, and the target is not the active side. Modifies nothing.

use common::base::error_code::{Code, Failure};
use common::cdc::lineage::SourceOrigin;
use common::plan::naming;
use common::schema::TableSchema;
use common::verify::RewritePreview;
use connector_base::{Error, Result};

use crate::preflight::{self, direction, overwrite_after_cutover};
use crate::runtime::work_unit_context::TaskContext;

/// Fails unless the server at the source's address may be the source of a resync.
pub(crate) async fn check_source(ctx: &TaskContext, origin: &SourceOrigin) -> Result<()> {
    let (spec, source) = (&ctx.job.spec, ctx.source()?);
    let Some(reason) = origin.refusal(source.change_log()?.lineage(origin).await?) else {
        return Ok(());
    };
    let what = format!(
        "the server at {} {reason}, so a resync could delete the last copy of rows in {}",
        spec.source.url, spec.target.url
    );
    let mut failure = Failure::new(Code::SourceOther, what)
        .fix("make the address lead to the server that has the current data");
    failure.add_remedies(spec.override_advice("if this is that server", "--trust-source"));
    Err(Error::refused(failure))
}

/// Checks a new job that would discard rows of the target, or that is the dry run of such a job.
pub(crate) async fn check_new_job(ctx: &TaskContext, tables: &[TableSchema]) -> Result<()> {
    let (spec, preview) = (&ctx.job.spec, ctx.job.spec.preview());
    if let Some(RewritePreview::Resync(origin)) = preview {
        if ctx.job.spec.overrides.trust_source {
            return Ok(());
        }
        return check_source(ctx, origin).await;
    }
    let rewrites = spec.adopt || preview.is_some() || spec.repair().is_some();
    // The job that replicates between the databases has established the direction.
    if !direction::applies(spec, rewrites) || spec.streaming_job().is_some() {
        return Ok(());
    }
    let (source, target) = (ctx.source()?, ctx.target()?);
    let opposite_jobs = rewrites.then_some(ctx.job.opposite_jobs.as_slice());
    direction::ensure_not_swapped(&*source, &*target, spec, tables, opposite_jobs).await?;
    // The preflight checks of a migration look for a cutover themselves.
    let engines = spec.source.engine().zip(spec.target.engine());
    let Some((from, to)) = engines.filter(|_| !spec.moves_rows()) else {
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
