//! Preflight checks of a MySQL or MariaDB source or target.
//!
//! Each check is a function that returns one named [`Check`]. A check that cannot run is reported
//! as failed. Checks leave nothing behind: privileges are tested with statements that always fail
//! for another reason.

mod binlog_checks;
mod check_context;
pub(crate) mod constraint_violations;
pub(crate) mod object_privileges;
pub(crate) mod row_evaluator;
pub(crate) mod same_database;
mod server;
mod source;
mod target;
pub(crate) mod target_triggers;
mod time_zone;
pub(crate) mod trigger_definer;

use common::plan::Plan;
use common::plan::preflight_result::{Check, CheckScope};
use common::schema::ObjectStage;
use common::spec::job::JobSpec;
use connector_base::shared::preflight::check_result_builders::check_not_run;
use connector_base::{CheckRequest, Result, Role};

pub(crate) use self::check_context::PROBE_NAME;
use self::check_context::{MysqlCheckContext, open_check_session};
use crate::connection::amazon_rds::Hosting;
use crate::connection::session::MysqlHost;

/// Runs all preflight checks for the server's role as source or target.
pub(crate) async fn run_checks(host: &MysqlHost, request: &CheckRequest) -> Vec<Check> {
    let end = match request.role {
        Role::Source => CheckScope::Source,
        Role::Target => CheckScope::Target,
    };
    let mut session = match open_check_session(host, request.role).await {
        Ok(session) => session,
        // The caller reports the same connection failure in the `reachable` check.
        Err(error) => return vec![check_not_run("version", end, error)],
    };
    let mut ctx = MysqlCheckContext {
        host,
        request,
        side: end,
        hosting: Hosting::detect(&mut session).await,
        session,
    };
    let mut checks = server::run_server_checks(&mut ctx).await;
    match request.role {
        Role::Source => {
            checks.extend(source::run_source_checks(&mut ctx).await);
            checks.extend(binlog_checks::run_binlog_checks(&mut ctx).await);
            checks.extend(source::check_snapshot_locks(&mut ctx, &checks).await);
        }
        Role::Target => checks.extend(target::run_target_checks(&mut ctx).await),
    }
    checks.extend(trigger_definer::predict(request, end));
    checks
}

/// Implements `TargetSchema::check_definers`.
pub(crate) async fn check_definers(
    host: &MysqlHost,
    plan: &Plan,
    spec: &JobSpec,
) -> Result<Option<Check>> {
    let mut objects = plan.objects.clone();
    objects.retain(|object| {
        object.stage == ObjectStage::AfterData && spec.excluding(object).is_none()
    });
    if objects.is_empty() {
        return Ok(None);
    }
    let request = CheckRequest {
        role: Role::Target,
        spec: spec.clone(),
        tables: Vec::new(),
        objects,
        other: None,
    };
    let mut session = open_check_session(host, Role::Target).await?;
    let mut ctx = MysqlCheckContext {
        host,
        request: &request,
        side: CheckScope::Target,
        hosting: Hosting::detect(&mut session).await,
        session,
    };
    Box::pin(object_privileges::check_lost_definers(&mut ctx)).await
}
