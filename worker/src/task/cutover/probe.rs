//! Logs in to the new side as the application (`[cutover] probe`).

use common::base::error_code::{Code, ErrorClass};
use common::cutover::{CutoverTask, LoginProbe, Side};
use common::engine::url_encoding::encode_component;
use common::plan::preflight_result::Check;
use common::spec::job::Endpoint;
use connector_base::Result;

use crate::connector;
use crate::runtime::work_unit_context::TaskContext;

const CHECK_NAME: &str = "probe";

/// Returns the result of the login, or `None` if the job has no probe or the new side is a file. A
/// failed login is only a warning while the cutover may still create the account (`is_final` is false).
pub(super) async fn check(
    ctx: &TaskContext,
    step: &CutoverTask,
    is_final: bool,
) -> Result<Option<Check>> {
    let spec = &ctx.job.spec;
    let Some(probe) = &spec.cutover.probe else {
        return Ok(None);
    };
    let server = match step.to {
        Side::Source => &spec.source,
        Side::Target => &spec.target,
    };
    let (user, scope) = (&probe.user, step.to.end());
    let Some(endpoint) = probe_endpoint(probe, server) else {
        return Ok(None);
    };
    let login = async {
        let connector = connector::open(&endpoint, &ctx.shared.secrets)?;
        connector.monitor().host_info().await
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

/// Returns `server` with the probe's account, or `None` if it is a file.
fn probe_endpoint(probe: &LoginProbe, server: &Endpoint) -> Option<Endpoint> {
    server.engine().filter(|engine| !engine.facts().is_file)?;
    let (scheme, rest) = server.url.split_once("://")?;
    let authority = rest.split(['/', '?']).next().unwrap_or_default();
    let address = &rest[authority.rfind('@').map_or(0, |at| at + 1)..];
    Some(Endpoint {
        url: format!("{scheme}://{}@{address}", encode_component(&probe.user)),
        password: probe.password.clone(),
    })
}
