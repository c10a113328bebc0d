//! Warns about lock waits that a job could not notice or would not end.

use std::sync::Arc;

use common::base::error_code::Code;
use common::plan::preflight_result::{Check, CheckOutcome, CheckScope};
use common::schema::{Engine, TableSchema};
use common::spec::job::{JobSpec, TargetMode};
use connector_base::Connector;
use connector_base::shared::lock_yield::LockOwner;
use connector_base::shared::preflight::check_result_builders::with_fixes;

const NAME: &str = "lock-waits";
/// A snapshot, a work unit and the lock monitor each need a connection.
const CONNECTIONS_MIN: i64 = 3;
const SCAN_ATTEMPTS: u32 = 3;

/// Ignores connection errors, which other checks report.
pub(crate) async fn check(
    source: &dyn Connector,
    (target, engine): (&dyn Connector, Engine),
    spec: &JobSpec,
) -> Vec<Check> {
    let mut checks = Vec::new();
    for (connector, side) in [(source, CheckScope::Source), (target, CheckScope::Target)] {
        // The measurement itself uses one connection.
        if matches!(connector.monitor().spare_connections().await, Ok(Some(spare)) if spare + 1 < CONNECTIONS_MIN)
        {
            let found = "no connection may be left for noticing sessions that wait for the job";
            checks.push(warning(side, found).fix("-- raise the connection limit"));
        }
    }
    checks.extend(check_existing_tables(target, engine, spec).await);
    checks
}

/// Warns if the job cannot see the sessions that wait for it on existing target tables.
pub(crate) async fn check_existing_tables(
    target: &dyn Connector,
    engine: Engine,
    spec: &JobSpec,
) -> Vec<Check> {
    let mut checks = Vec::new();
    let uses_existing_tables = spec.target_mode != TargetMode::RequireEmpty;
    if !uses_existing_tables || spec.target.is_archive() {
        return checks;
    }
    if engine.facts().is_file {
        let found = "the file has one write lock, and a process that waits for it is not visible";
        let fix =
            "-- if an application writes to the target, lower --partition-size and do not throttle";
        checks.push(warning(CheckScope::Target, found).fix(fix));
    }
    let fixes = target
        .privileges()
        .lock_visibility_fixes()
        .await
        .unwrap_or_default();
    if !fixes.is_empty() {
        let found = "the account cannot see all sessions that wait for the job's row locks or DDL";
        checks.push(with_fixes(warning(CheckScope::Target, found), fixes));
    }
    checks
}

/// Reports that index builds on new tables do not yield. That is a warning only if the target's
/// `checks` have found other sessions at work there.
pub(crate) fn check_index_builds(spec: &JobSpec, checks: &[Check]) -> Option<Check> {
    if spec.target_mode != TargetMode::RequireEmpty
        || !spec.makes_tables()
        || spec.target.is_archive()
    {
        return None;
    }
    let name = "index-builds";
    let found = "sessions that use the new tables may wait for key and index builds";
    let is_in_use = checks.iter().any(|check| {
        check.name == "foreign-writers"
            && check.grade == CheckOutcome::Warning
            && check.code != Some(Code::NotVisible)
    });
    Some(if is_in_use {
        Check::warning(name, CheckScope::Target, Code::CheckFound, found)
            .means("the target is in use, and these builds do not yield their locks")
            .fix("-- do not use the new tables until the job has completed or is in sync")
    } else {
        Check::passed(name, CheckScope::Target, found)
    })
}

fn warning(side: CheckScope, found: &str) -> Check {
    Check::warning(NAME, side, Code::CheckFound, found)
        .means("an application may wait until the job's transaction ends")
}

/// Runs [`RowQueries::check_rows`] outside a job, and repeats the scan if it has to yield.
pub(crate) async fn check_rows(
    source: &dyn Connector,
    tables: &[TableSchema],
    to: Engine,
) -> Vec<Check> {
    for _ in 0..SCAN_ATTEMPTS {
        let scan = source.queries().check_rows(tables.to_vec(), to);
        if let Some(checks) = Arc::new(LockOwner::default()).run(scan).await {
            return checks;
        }
    }
    let found = "other sessions kept requesting locks on the tables that were being scanned";
    vec![warning(CheckScope::Source, found).means("the rows were not checked")]
}
