//! Refuses to discard rows of the target if source and target appear to be swapped.

use common::base::error_code::{Code, Failure};
use common::base::id::JobUid;
use common::plan::preflight_result::{Check, CheckScope};
use common::schema::TableSchema;
use common::spec::job::JobSpec;
use connector_base::api::write_block::WriteBlockListing;
use connector_base::{Connector, Error, Result, Role};

use super::same_database;

/// Returns whether the job needs the check. An adoption or a repair `rewrites` rows.
pub(crate) fn applies(spec: &JobSpec, rewrites: bool) -> bool {
    let is_exempt = spec.overwrite_active_target
        || spec.has_parent()
        || spec.source.is_archive()
        || spec.target.is_archive();
    !is_exempt && (rewrites || spec.is_destructive())
}

/// Returns `None` if there is nothing to report.
pub(crate) async fn check(
    source: &dyn Connector,
    target: &dyn Connector,
    spec: &JobSpec,
    tables: &[TableSchema],
    opposite_jobs: &[JobUid],
) -> Option<Check> {
    if !applies(spec, spec.adopt) {
        return None;
    }
    let opposite_jobs = spec.adopt.then_some(opposite_jobs);
    let checking = ensure_not_swapped(source, target, spec, tables, opposite_jobs);
    let error = Box::pin(checking).await.err()?;
    Some(super::check_from_error(
        "direction",
        CheckScope::Both,
        &error,
    ))
}

/// Fails if the source is a replica of the target. Given the known `opposite_jobs`, also fails if a
/// job replicates from the target to the source.
pub(crate) async fn ensure_not_swapped(
    source: &dyn Connector,
    target: &dyn Connector,
    spec: &JobSpec,
    tables: &[TableSchema],
    opposite_jobs: Option<&[JobUid]>,
) -> Result<()> {
    if same_database::is_configured_replica(source, target, spec, tables).await? {
        let mut error = swapped("the source is or was a replica of the target".to_owned());
        let fix = "if the source was promoted, run RESET REPLICA ALL on it; MariaDB shows the \
             result only to an account with the SLAVE MONITOR privilege";
        error.failure.fixes.insert(1, fix.to_owned());
        return Err(error);
    }
    if let Some(known) = opposite_jobs
        && let Some(job) = find_opposite_job(source, target, known).await?
    {
        return Err(swapped(format!(
            "the unfinished job {job} replicates in the opposite direction, from {} to {}",
            spec.target.url, spec.source.url
        )));
    }
    Ok(())
}

/// Returns a job that reads this job's target and has written to this job's source.
async fn find_opposite_job(
    source: &dyn Connector,
    target: &dyn Connector,
    known: &[JobUid],
) -> Result<Option<JobUid>> {
    let mut candidates = known.to_vec();
    candidates.extend(target.change_log()?.capturing_jobs().await?);
    for job in candidates {
        if !source.writable()?.job_records(&job).await?.has_fence {
            continue;
        }
        let blocks = target.write_blocker()?.gates(Role::Target).await?;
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
