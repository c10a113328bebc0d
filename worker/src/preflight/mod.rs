//! Preflight checks: connectivity, each connector's checks of settings and privileges, and checks
//! that involve both databases.
//!
//! `sterna check`, `sterna plan` and the inspect task run them. No check modifies a database.

pub(crate) mod access_control;
pub(crate) mod access_widening;
pub mod assessment_input;
pub(crate) mod catalog_visibility;
mod cdc_hazards;
mod change_ownership;
mod clock_and_disk;
pub(crate) mod conversions;
pub(crate) mod ddl_dry_run;
pub(crate) mod direction;
mod first_rows;
mod generated_columns;
pub mod group;
pub(crate) mod hazard_notes;
mod index_and_key_name_conflicts;
pub(crate) mod key_collation;
mod locale;
pub(crate) mod lock_waits;
pub(crate) mod overwrite_after_cutover;
mod overwritten_tables;
pub mod plan_preview;
pub(crate) mod row_ownership;
pub(crate) mod same_database;
pub(crate) mod table_limit;
mod table_sync;
pub(crate) mod target_exposure;
mod text_encoding;

use std::path::PathBuf;
use std::sync::Arc;

use common::base::error_code::{Code, ErrorClass, Failure};
use common::base::id::JobUid;
use common::base::remedy::{Action, Remedy};
use common::cutover::Side;
use common::plan::preflight_result::{Check, CheckOutcome, CheckScope, visibility_note};
use common::plan::{mapping, naming};
use common::schema::inventory::Item;
use common::schema::{Catalog, EndpointFacts, SchemaObject, TableRef, TableSchema};
use common::spec::group::GroupMember;
use common::spec::job::{FollowMode, JobSpec, TargetMode};
use common::transform::table_schema;
use common::verify::schema_drift_and_failures::replan;
use connector_base::shared::connection::secrets::Secrets;
use connector_base::shared::preflight::check_result_builders::format_name_list;
use connector_base::{CheckRequest, Connector, Error, Inspection, Result, Role, TargetTableState};

pub use self::overwritten_tables::{OverwrittenTable, find_overwritten_tables, list_target_tables};
use self::table_sync::{deferred_tables, sync_pause};
pub use self::text_encoding::TEXT_ENCODING_CHECK;
use crate::connector;
use crate::runtime::saved_row_store::SavedRowStore;
use crate::task::copy::large_objects;
use crate::task::cutover::shards::check_counters;
use crate::task::inspect::foreign_keys::{check_outside_cascades, check_outside_parents};
use crate::task::inspect::planned_catalog::PlannedCatalog;
use crate::task::inspect::shard_checks;
use crate::task::inspect::source_and_target::{Inspections, pair_inspections};
use crate::task::schema::named_sequences::check_ties;
pub use crate::task::schema::named_sequences::idle_sequences;

/// Name of the check for replication slots and triggers that other jobs left on the source.
const LEFT_BEHIND_CHECK: &str = "left-behind";

/// Runs all preflight checks, even if some fail. Returns the source's checks, then the target's,
/// then those that involve both.
/// `opposite` lists the unfinished jobs that have source and target swapped.
pub async fn run(spec: &JobSpec, secrets: &Secrets, opposite: &[JobUid]) -> Vec<Check> {
    let group = spec.group.as_ref();
    let [source, target] = [&spec.source, &spec.target].map(|end| connector::open(end, secrets));
    let (at_source, left_out, at_target) = inspect(&source, &target, spec).await;
    let tables = match &at_source {
        Ok(inspection) => selected_tables(spec, inspection, at_target.as_ref().ok()),
        Err(_) => Vec::new(),
    };
    if let Some(refusal) = table_limit::check(tables.len()) {
        return vec![refusal];
    }
    let spec = &match (&at_source, &at_target) {
        (Ok(from), Ok(to)) => with_case_renames(spec, &tables, from, to),
        _ => spec.clone(),
    };
    let mut objects = Vec::new();
    if let (Ok(from), Ok(to)) = (&at_source, &at_target) {
        objects = objects_to_create(spec, &tables, &from.objects, (&from.facts, &to.facts));
    }
    let facts = |end: &Result<Inspection>| end.as_ref().ok().map(|found| found.facts.clone());
    let request = |role, other_end| CheckRequest {
        objects: objects.clone(),
        ..build_check_request(spec, role, &tables, facts(other_end))
    };
    let (mut checks, others) = tokio::join!(
        check_endpoint(&source, &at_source, request(Role::Source, &at_target)),
        check_endpoint(&target, &at_target, request(Role::Target, &at_source))
    );
    if let (Ok(source), Ok(from)) = (source.as_deref(), &at_source) {
        let to = facts(&at_target).map_or(from.facts.engine, |to| to.after(&from.facts).engine);
        checks.extend(catalog_visibility::check(source, CheckScope::Source, spec, &tables).await);
        checks.extend(lock_waits::check_rows(source, &tables, to).await);
    }
    checks.extend(generated_columns::check(spec, &tables));
    checks.extend(others);
    if let (Ok(target), Ok(from), Ok(to)) = (&target, &at_source, &at_target) {
        let facts = (&from.facts, &to.facts);
        checks.push(check_target_empty(&**target, spec, &tables, facts).await);
        let existing: Vec<TableRef> = to.tables.iter().map(TableSchema::place).collect();
        let tables = (&tables[..], &existing[..]);
        checks.extend(index_and_key_name_conflicts::check(&**target, spec, tables, facts).await);
    }
    if let (Ok(source), Ok(target), Ok(at_source), Ok(at_target)) =
        (&source, &target, at_source, at_target)
    {
        let objects = (&at_source.objects[..], &objects[..]);
        let (from, to) = ((&**source, &at_source.facts), (&**target, &at_target.facts));
        checks.extend(overwrite_after_cutover::check(from, to, spec, &tables).await);
        checks.extend(lock_waits::check(from.0, (to.0, to.1.engine), spec).await);
        checks.extend(locale::check(from, to, spec, &tables).await);
        checks.extend(lock_waits::check_index_builds(spec, &checks));
        checks.push(same_database::check(&**source, &**target, spec, &tables).await);
        checks.extend(direction::check(from.0, to.0, spec, &tables, opposite).await);
        checks.extend(check_hosts(&**source, &**target, spec, &tables).await);
        checks
            .extend(access_control::check(from.0, to.0, (from.1.engine, to.1.engine), spec).await);
        checks.extend(target_exposure::check(from, to.0, spec, &tables, objects).await);
        checks.extend(target_exposure::check_grants(from.0, to.0, from.1.engine, spec).await);
        let seen = ((at_source, left_out), at_target);
        let checking = check_plan(&**source, &**target, spec, group, seen, &mut checks);
        let failure = Box::pin(checking).await.err();
        checks.extend(failure.map(omissions_not_checked));
    }
    checks
}

fn with_case_renames(
    spec: &JobSpec,
    tables: &[TableSchema],
    from: &Inspection,
    to: &Inspection,
) -> JobSpec {
    let (all, engines) = (Vec::from_iter(tables), (from.facts.engine, to.facts.engine));
    naming::add_case_renames(&spec.reading(&from.facts), &all, &to.tables, engines)
}

/// Returns a warning if a resync of the job could not keep its saved rows on this host.
pub fn check_saved_rows(spec: &JobSpec, default_directory: PathBuf) -> Option<Check> {
    let store = SavedRowStore::default();
    store.default_directory.get_or_init(|| default_directory);
    check_saved_row_store(spec, &store)
}

pub(crate) fn check_saved_row_store(spec: &JobSpec, store: &SavedRowStore) -> Option<Check> {
    let may_resync = spec.adopt || spec.auto_resync || spec.follow == FollowMode::Live;
    may_resync.then(|| store.check()).flatten()
}

/// Adds the check of the plan's omissions to `checks`, and those of [`check_catalog`] unless a check
/// has failed. Fails if the job cannot be planned.
async fn check_plan(
    source: &dyn Connector,
    target: &dyn Connector,
    spec: &JobSpec,
    group: Option<&GroupMember>,
    inspections: Inspections,
    checks: &mut Vec<Check>,
) -> Result<()> {
    let seen = pair_inspections(source, target, spec, inspections).await?;
    let mut catalog = seen.build_catalog(source, spec, 1).await?;
    record_items(checks, &mut catalog);
    let mut planned = PlannedCatalog::new(spec, &mut catalog).in_group(group);
    if blocking_error(checks).is_none() {
        let found = check_catalog(source, target, spec, &mut planned).await;
        if found.iter().any(|check| !check.items.is_empty()) {
            record_items(&found, planned.catalog_mut());
        }
        checks.extend(found);
    }
    let plan = match planned.plan() {
        Some(plan) => plan,
        // Other reasons to refuse the job must not hide its omissions.
        None => Arc::new(replan(planned.catalog().clone(), spec).map_err(Error::refused)?),
    };
    checks.extend(Box::pin(shard_checks::check_skew(source, spec, &plan)).await);
    checks.extend(plan.inventory().check(spec));
    checks.extend(generated_columns::check_generated_values(&plan, spec));
    Ok(())
}

/// Adds the items of `checks` to the inventory of `catalog`.
pub(crate) fn record_items(checks: &[Check], catalog: &mut Catalog) {
    let items = checks.iter().flat_map(|check| check.items.clone());
    catalog.findings.inventory.extend(items);
}

/// Only warns: a job does not start without a plan, so nothing can be lost.
fn omissions_not_checked(error: Error) -> Check {
    let Failure { code, what, .. } = error.failure;
    let found = format!("not checked, because the job could not be planned: {what}");
    Check::warning("omissions", CheckScope::Both, code, found)
        .means("what the job would omit is unknown, and other checks of the plan were skipped")
        .fix("-- run `sterna plan` for the remedy, then check again")
}

/// Runs the checks that need a plan, and records in the catalog which target rows the job claims.
pub(crate) async fn check_catalog(
    source: &dyn Connector,
    target: &dyn Connector,
    spec: &JobSpec,
    planned: &mut PlannedCatalog<'_>,
) -> Vec<Check> {
    let access = Box::pin(access_widening::review(source, target, spec, planned)).await;
    let catalog = planned.catalog();
    // The dry run has its own plan, in which all losses are accepted.
    let definitions = ddl_dry_run::check(target, spec, catalog).await;
    let member = planned.group.as_ref();
    let roles = Box::pin(access_control::check_server_roles(
        source, target, spec, member,
    ))
    .await;
    let oids = Box::pin(large_objects::check(source, target, spec, &catalog.objects)).await;
    let scope = row_ownership::check(target, spec, planned).await;
    let old_rows = change_ownership::check(source, spec, planned).await;
    let hazards = Box::pin(cdc_hazards::check(source, target, spec, planned)).await;
    let shards = Box::pin(shard_checks::check(source, spec, planned)).await;
    let (mut ties, mut counters) = (None, None);
    if spec.loads_live_database()
        && spec.fills_shard()
        && let Some(plan) = planned.plan()
    {
        counters = Box::pin(check_counters(target, &plan)).await;
    }
    let changes_engine = spec.source.engine() != spec.target.engine();
    if spec.loads_live_database()
        && (!spec.sequences.is_empty() || (changes_engine && !spec.makes_tables()))
        && let Some(plan) = planned.plan()
    {
        ties = Box::pin(check_ties((source, target), &plan, spec, Side::Target)).await;
    }
    let converted = Box::pin(conversions::check(source, target, spec, planned)).await;
    let catalog = planned.catalog();
    definitions
        .into_iter()
        .chain(ties)
        .chain(counters)
        .chain(oids)
        .chain(large_objects::check_cdc(spec, catalog))
        .chain(scope)
        .chain(old_rows)
        .chain(hazards)
        .chain(shards)
        .chain(roles)
        .chain(access)
        .chain(converted)
        .chain(check_outside_cascades(spec, catalog))
        .chain(check_outside_parents(spec, catalog))
        .chain(assessment_input::check_behavior(spec, planned))
        .chain(sync_pause::check(spec, planned))
        .chain(deferred_tables::check(spec, planned))
        .collect()
}

/// Runs the preflight checks of a job whose databases were already inspected. Omits the checks of
/// connectivity and of existing target tables, which inspection covers. `existing` lists all tables of
/// the target.
pub async fn before_job(
    (source, from): (&dyn Connector, &EndpointFacts),
    (target, to): (&dyn Connector, &EndpointFacts),
    spec: &JobSpec,
    (tables, existing): (&[TableSchema], &[TableRef]),
    objects: &[SchemaObject],
) -> Vec<Check> {
    let at_target = CheckRequest {
        objects: objects_to_create(spec, tables, objects, (from, to)),
        ..build_check_request(spec, Role::Target, tables, Some(from.clone()))
    };
    let at_source = CheckRequest {
        objects: at_target.objects.clone(),
        ..build_check_request(spec, Role::Source, tables, Some(to.clone()))
    };
    let exposure = target_exposure::check(
        (source, from),
        target,
        spec,
        tables,
        (objects, &at_target.objects),
    )
    .await;
    let (mut checks, at_target, (host_checks, visibility)) =
        tokio::join!(source.check(at_source), target.check(at_target), async {
            let host_checks = check_hosts(source, target, spec, tables).await;
            (
                host_checks,
                catalog_visibility::check(source, CheckScope::Source, spec, tables).await,
            )
        },);
    checks.extend(visibility);
    checks.extend(at_target);
    checks.extend(host_checks);
    checks.extend(exposure);
    checks.extend(locale::check((source, from), (target, to), spec, tables).await);
    checks.extend(generated_columns::check(spec, tables));
    checks.extend(access_control::check(source, target, (from.engine, to.engine), spec).await);
    checks.extend(overwrite_after_cutover::check((source, from), (target, to), spec, tables).await);
    checks.extend(
        index_and_key_name_conflicts::check(target, spec, (tables, existing), (from, to)).await,
    );
    checks
}

/// Runs the preflight checks of a job that only compares. Objects that the account cannot see on
/// either side would otherwise be reported as equal.
pub(crate) async fn before_comparison(
    source: &dyn Connector,
    target: &dyn Connector,
    spec: &JobSpec,
    tables: &[TableSchema],
) -> Vec<Check> {
    let (at_source, at_target) = tokio::join!(
        catalog_visibility::check(source, CheckScope::Source, spec, tables),
        catalog_visibility::check(target, CheckScope::Target, spec, tables),
    );
    at_source.into_iter().chain(at_target).collect()
}

async fn check_hosts(
    source: &dyn Connector,
    target: &dyn Connector,
    spec: &JobSpec,
    tables: &[TableSchema],
) -> Vec<Check> {
    let (at_source, at_target) = tokio::join!(
        clock_and_disk::measure_host(source),
        clock_and_disk::measure_host(target)
    );
    let clocks = clock_and_disk::check_clock_skew(&at_source, &at_target);
    let space = clock_and_disk::check_disk_space(&at_target, &spec.target, tables);
    [Some(clocks), space].into_iter().flatten().collect()
}

type ConnectorResult = Result<Box<dyn Connector>>;

/// Returns the source's inspection, the items that it has left out, and the target's inspection.
async fn inspect(
    source: &ConnectorResult,
    target: &ConnectorResult,
    spec: &JobSpec,
) -> (Result<Inspection>, Vec<Item>, Result<Inspection>) {
    let spec = &spec.known_ends();
    let [source, target] = [source, target].map(|end| end.as_ref().map_err(Error::clone));
    let at_source = async move { source?.inspect_source(spec).await };
    let at_target = async move { target?.inspect(Role::Target, spec).await };
    match tokio::join!(at_source, at_target) {
        (Ok((at_source, left_out)), at_target) => (Ok(at_source), left_out, at_target),
        (Err(error), at_target) => (Err(error), Vec::new(), at_target),
    }
}

/// Returns the source tables that the job's include and exclude patterns select.
fn selected_tables(
    spec: &JobSpec,
    at_source: &Inspection,
    target: Option<&Inspection>,
) -> Vec<TableSchema> {
    let from = at_source.facts.engine;
    let to = target.map_or(from, |target| target.facts.engine);
    let mut tables = naming::selectable_tables(at_source.tables.clone(), from, to);
    let chosen = spec.choose(from, &tables);
    tables.retain(|table| chosen.contains(&table.full_name()));
    tables
}

fn build_check_request(
    spec: &JobSpec,
    role: Role,
    tables: &[TableSchema],
    other: Option<EndpointFacts>,
) -> CheckRequest {
    let engines = spec.source.engine().zip(spec.target.engine());
    let named = |table: &TableSchema| {
        let mut table = table.clone();
        if let (Role::Target, Some((from, to))) = (role, engines) {
            let TableRef { schema, name } = naming::target_table_ref(spec, &table, from, to);
            (table.schema, table.name) = (schema, name);
        }
        table
    };
    CheckRequest {
        role,
        spec: spec.clone(),
        tables: tables.iter().map(named).collect(),
        objects: Vec::new(),
        other,
    }
}

/// Returns the schema objects other than tables (views, triggers, routines) that the job will
/// create.
fn objects_to_create(
    spec: &JobSpec,
    tables: &[TableSchema],
    objects: &[SchemaObject],
    (from, to): (&EndpointFacts, &EndpointFacts),
) -> Vec<SchemaObject> {
    let same_dialect = from.engine == to.engine && !mapping::flavors_differ(from, to);
    if same_dialect && spec.is_initial_copy() {
        let tables = Vec::from_iter(tables);
        table_schema::transform_objects(objects.to_vec(), &tables, spec, &mut Vec::new())
    } else {
        Vec::new()
    }
}

/// Checks that one database is reachable and readable, then runs its connector's checks.
async fn check_endpoint(
    opened: &ConnectorResult,
    inspected: &Result<Inspection>,
    request: CheckRequest,
) -> Vec<Check> {
    let scope = match request.role {
        Role::Source => CheckScope::Source,
        Role::Target => CheckScope::Target,
    };
    let connector = match opened {
        Ok(connector) => connector,
        Err(error) => return vec![check_from_error("reachable", scope, error)],
    };
    let mut checks = Vec::new();
    match inspected {
        Ok(found) => {
            checks.push(Check::passed("reachable", scope, found.facts.to_string()));
        }
        Err(error) if is_connection_error(error) => {
            return vec![check_from_error("reachable", scope, error)];
        }
        Err(error) => {
            checks.push(Check::passed(
                "reachable",
                scope,
                "the server accepts connections",
            ));
            checks.push(check_from_error("readable", scope, error));
        }
    }
    let own = connector.check(request).await;
    if own.is_empty() {
        let found = "only connectivity was checked";
        let check = Check::warning("looked-at", scope, Code::NotBuilt, found);
        checks.push(
            check.means("checks of settings and privileges are not implemented for this engine"),
        );
    }
    checks.extend(own);
    checks
}

fn is_connection_error(error: &Error) -> bool {
    use Code::{AccessDenied, NoSuchDatabase, TlsFailed, Unreachable, Usage};
    let codes = [AccessDenied, NoSuchDatabase, TlsFailed, Unreachable, Usage];
    codes.contains(&error.failure.code)
}

fn check_from_error(name: &str, end: CheckScope, error: &Error) -> Check {
    let failure = &error.failure;
    let check = Check::failed(name, end, failure.code, failure.what.clone());
    let check = check.means(format!(
        "{}: a job would fail immediately",
        failure.code.title()
    ));
    if failure.fixes.is_empty() {
        check.fix(format!("-- {}", failure.code.fix()))
    } else {
        failure
            .fixes
            .iter()
            .fold(check, |check, fix| check.fix(fix))
    }
}

/// Checks whether the job's tables already exist on the target. The target mode decides whether an
/// existing table is a failure or a warning.
async fn check_target_empty(
    target: &dyn Connector,
    spec: &JobSpec,
    tables: &[TableSchema],
    (from, to): (&EndpointFacts, &EndpointFacts),
) -> Check {
    const NAME: &str = "target-empty";
    let names: Vec<TableRef> = { tables.iter() }
        .map(|table| naming::target_table_ref(spec, table, from.engine, to.engine))
        .collect();
    let query = async { target.writable()?.occupied(&names).await };
    let occupied = match query.await {
        Ok(occupied) => occupied,
        Err(error) => return check_from_error(NAME, CheckScope::Target, &error),
    };
    let existing: Vec<String> = { names.iter().zip(occupied) }
        .filter(|(_, occupied)| *occupied != TargetTableState::Absent)
        .map(|(name, _)| name.to_string())
        .collect();
    let found = format_name_list(&existing);
    match (existing.is_empty(), spec.target_mode) {
        (true, _) => Check::passed(
            NAME,
            CheckScope::Target,
            "none of the job's tables exists on the target",
        ),
        (false, TargetMode::RequireEmpty) => {
            let check = Check::failed(NAME, CheckScope::Target, Code::TargetNotEmpty, found);
            let check = check.means(
                "these tables already exist on the target, so the job would fail without \
                 copying any rows",
            );
            check.fix(
                "-- use an empty target database, or pass --target-mode append, truncate or \
                 recreate",
            )
        }
        (false, mode) => {
            let check = Check::warning(NAME, CheckScope::Target, Code::TargetNotEmpty, found);
            check.means(match mode {
                _ if spec.adopt => "the rows of these tables will be made equal to the source's",
                TargetMode::Append => "rows will be appended to these existing tables",
                TargetMode::Truncate => "these tables will be truncated before the copy",
                _ => "these tables will be dropped and recreated",
            })
        }
    }
}

/// Combines the failed checks into the error that stops a job, or returns `None` if none failed.
/// The error is transient if a check was interrupted, for example by a lost connection.
///
/// Failed checks of one server's change log are ignored here: the planner decides whether the job
/// needs CDC. Those about both servers have already examined a plan with CDC.
pub fn blocking_error(checks: &[Check]) -> Option<Error> {
    let is_blocking = |check: &&Check| {
        check.grade == CheckOutcome::Failed
            && (check.code != Some(Code::LogUnusable) || check.end == CheckScope::Both)
    };
    let failed: Vec<&Check> = checks.iter().filter(is_blocking).collect();
    let (first, others) = failed.split_first()?;
    let same_code = others.iter().all(|check| check.code == first.code);
    let code = first
        .code
        .filter(|_| same_code)
        .unwrap_or(Code::CheckFailed);
    if matches!(code, Code::SourceOther | Code::TargetOther) {
        // Each check repeats the connection's error, whose remedy assumes that rows were copied.
        let again = Remedy::step("after a failover, wait for the new primary").then(Action::Resume);
        let failure = Failure::new(code, first.found.clone())
            .fix("use an address that leads to a single server")
            .remedy(again);
        let class = ErrorClass::Permanent;
        return Some(Error { class, failure });
    }
    let messages = failed.iter().map(|check| {
        let end = check.end.word();
        format!("{} ({end}): {}", check.name, check.found)
    });
    let mut failure = Failure::new(code, messages.collect::<Vec<_>>().join("; "));
    for check in &failed {
        // Both sides can fail the same check.
        if !failure.fixes.ends_with(&check.fixes) {
            failure.fixes.extend_from_slice(&check.fixes);
        }
    }
    // An interrupted check has no result, so the job retries it.
    let transient_codes = [Code::Unreachable, Code::SourceFailed, Code::TargetRejected];
    let mut codes = failed.iter().filter_map(|check| check.code);
    let is_transient = codes.any(|code| transient_codes.contains(&code));
    let class = if is_transient {
        ErrorClass::Transient
    } else {
        ErrorClass::Permanent
    };
    Some(Error { class, failure })
}

/// Converts check warnings into job notes: leftover replication slots or triggers, objects that the
/// account cannot see, and a summary of all other warnings.
pub(crate) fn warning_notes(checks: &[Check]) -> Vec<String> {
    let left =
        |check: &&Check| check.grade == CheckOutcome::Warning && check.name == LEFT_BEHIND_CHECK;
    let left = checks.iter().filter(left).map(|check| {
        let (found, fixes) = (&check.found, check.fixes.join("; "));
        format!(
            "the source retains changes for a stopped job or for incremental backups: \
             {found}. Clean up only if that job will not be resumed and no further \
             incremental backup is needed: {fixes}"
        )
    });
    let hidden = checks.iter().filter_map(visibility_note);
    let exposure = checks.iter().filter_map(target_exposure::note);
    left.chain(hidden)
        .chain(exposure)
        .chain(warning_summary(checks))
        .collect()
}

/// Returns one line that names the checks with warnings, except those that have their own note.
fn warning_summary(checks: &[Check]) -> Option<String> {
    let warnings = { checks.iter() }
        .filter(|check| check.grade == CheckOutcome::Warning && check.name != LEFT_BEHIND_CHECK)
        .filter(|check| check.code != Some(Code::NotVisible));
    let mut names: Vec<&str> = warnings.map(|check| check.name.as_str()).collect();
    let mut seen = std::collections::BTreeSet::new();
    names.retain(|name| seen.insert(*name));
    match names.as_slice() {
        [] => None,
        names => Some(format!(
            "preflight checks with warnings: {}; run `sterna check` for details",
            names.join(", ")
        )),
    }
}

/// Returns the most severe grade among `checks`, or `None` if the list is empty.
pub fn worst_grade(checks: &[Check]) -> Option<CheckOutcome> {
    checks.iter().map(|check| check.grade).max()
}
