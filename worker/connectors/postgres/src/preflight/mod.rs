//! Preflight checks of a PostgreSQL source or target.
//!
//! Each check is a function that returns one named [`Check`]. If its query fails, that check is
//! reported as failed. Checks leave nothing behind: privileges are tested in transactions that are
//! rolled back.

mod case_insensitive;
mod check_context;
pub(crate) mod constraint_violations;
mod failback;
mod failover;
mod leftover_slots;
mod logical_replication;
pub(crate) mod row_evaluator;
pub(crate) mod same_database;
pub(crate) mod schema_objects;
mod schema_privileges;
mod server;
mod source;
mod target;
mod target_triggers;
mod unvalidated_checks;

use std::collections::BTreeMap;

use common::plan::preflight_result::{Check, CheckScope};
use connector_base::shared::preflight::check_result_builders::check_not_run;
use connector_base::{CheckRequest, Role};

use self::check_context::{PostgresChecker, open_check_session};
use crate::connection::managed_services::Hosting;
use crate::connection::session::PgEndpoint;

/// Runs all preflight checks for the server's role in the job. Implements `CatalogReader::check`.
pub(crate) async fn run_preflight(host: &PgEndpoint, request: &CheckRequest) -> Vec<Check> {
    let scope = match request.role {
        Role::Source => CheckScope::Source,
        Role::Target => CheckScope::Target,
    };
    let mut session = match open_check_session(host, request.role).await {
        Ok(session) => session,
        // The caller has already reported the connection failure in the `reachable` check.
        Err(error) => return vec![check_not_run("version", scope, error)],
    };
    let mut checker = PostgresChecker {
        host,
        request,
        end: scope,
        hosting: Hosting::detect(&mut session).await,
        session,
        settings: BTreeMap::new(),
        prefetched: BTreeMap::new(),
        relations: Vec::new(),
    };
    let mut checks = server::run_server_checks(&mut checker).await;
    match request.role {
        Role::Source => {
            checks.extend(source::run_source_checks(&mut checker).await);
            checks.extend(logical_replication::run_cdc_checks(&mut checker).await);
            checks.extend(failback::predict_refusal(&mut checker).await);
            let result = leftover_slots::check_leftovers(&mut checker).await;
            checks.push(checker.finish_advisory_check("left-behind", result).await);
        }
        Role::Target => checks.extend(target::run_target_checks(&mut checker).await),
    }
    checks
}
