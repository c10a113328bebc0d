//! Refuses a cutover if a side has been replaced, or may have lost commits since the last verification.

use common::base::error_code::Code;
use common::cutover::VerificationCoverage;
use common::plan::preflight_result::Check;
use connector_base::Result;
use connector_base::shared::preflight::check_result_builders::check_not_run;

use super::endpoint::CutoverEndpoint;
use crate::runtime::work_unit_context::TaskContext;

const NAME: &str = "continuity";

/// Returns a failed check, or nothing. `coverage` is the verification on which `side` depends.
pub(super) async fn check(
    ctx: &TaskContext,
    side: &CutoverEndpoint,
    coverage: Option<VerificationCoverage>,
) -> Option<Check> {
    let found = Box::pin(find_doubt(ctx, side, coverage)).await;
    found.unwrap_or_else(|error| Some(check_not_run(NAME, side.work.end, error)))
}

async fn find_doubt(
    ctx: &TaskContext,
    side: &CutoverEndpoint,
    coverage: Option<VerificationCoverage>,
) -> Result<Option<Check>> {
    let (Ok(log), spec) = (side.connector.change_log(), &ctx.job.spec) else {
        return Ok(None);
    };
    let failed = |found: String| Check::failed(NAME, side.work.end, Code::CutoverRefused, found);
    match log.continuity().ensure_not_superseded().await {
        Err(error) if error.failure.code == Code::SourceOther => {
            let check = failed(error.failure.what)
                .means("the application may write to a server that the job does not use")
                .fix("-- stop the server that the application does not use, or remove it from the URL");
            return Ok(Some(check));
        }
        checked => checked?,
    }
    let (Some(VerificationCoverage::Before(age_ms)), Some(_)) =
        (coverage, spec.cutover.max_proof_age_ms)
    else {
        return Ok(None);
    };
    let continuous_ms = log.continuity().continuous_for_ms().await?;
    Ok(continuous_ms.filter(|ms| *ms < age_ms).map(|_| {
        failed("the server has restarted since the last verification".to_owned())
            .means(
                "if it was reverted to a disk snapshot, the other side may have rows that it lost",
            )
            .fix(format!("sterna verify -j {}", spec.name))
    }))
}
