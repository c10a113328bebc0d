//! Logs in to the new side as the application (`[cutover] probe`).

use common::base::error_code::{Code, ErrorClass};
use common::cutover::{CutoverTask, Side};
use common::plan::preflight_result::Check;
use connector_base::Result;

use crate::connector;
use crate::runtime::work_unit_context::TaskContext;

const CHECK_NAME: &str = "probe";

/// Returns the result of the login, or `None` if the job has no probe. A failed login is only a
/// warning while the cutover may still create the account (`is_final` is false).
pub async fn check(ctx: &TaskContext, step: &CutoverTask, is_final: bool) -> Result<Option<Check>> {
    let spec = &ctx.job.spec;
    let Some(probe) = &spec.cutover.probe else {
        return Ok(None);
    };
    let server = match step.to {
        Side::Source => &spec.source,
        Side::Target => &spec.target,
    };
    let (user, scope) = (&probe.user, step.to.end());
    let login = async {
        let endpoint = probe
            .endpoint(server)
            .map_err(connector_base::Error::refused)?;
        let connector = connector::open(&endpoint, &ctx.shared.secrets)?;
        connector.machine().await
    };
    let error = match login.await {
        Ok(_) => {
            return Ok(Some(Check::passed(
                CHECK_NAME,
                scope,
                format!("{user} can log in"),
            )));
        }
        Err(error) if error.class == ErrorClass::Transient && is_final => return Err(error),
        Err(error) => error,
    };
    let found = format!("{user} cannot log in: {}", error.failure.what);
    Ok(Some(if spec.grants && !is_final {
        Check::warning(CHECK_NAME, scope, Code::AccessDenied, found).means(
            "the cutover tries again after it has migrated the accounts, before it blocks writes",
        )
    } else {
        Check::failed(CHECK_NAME, scope, Code::AccessDenied, found)
            .means("the application would be locked out after the cutover")
            .fix(format!(
                "-- create {user} on the {} with the application's password",
                step.to
            ))
    }))
}
