//! Preflight checks: connectivity, each connector's checks of settings and privileges, and checks
//! that involve both databases.
//!
//! `sterna check`, `sterna plan` and the inspect task run them. No check modifies a database.

use common::check::{Check, End, Grade, visibility_note};
use common::code::{Code, ErrorClass, Failure};
use common::job::{JobSpec, TargetMode};
use common::mapping;
use common::naming;
use common::schema::{EndpointFacts, SchemaObject, TableRef, TableSchema};
use common::shape;

use crate::connector::{
    self, CheckRequest, Connector, Error, Inspection, Occupied, Result, Role, listed,
};
use crate::secret::Secrets;
use crate::task::inspect::look;

pub use self::doomed::{Doomed, doomed};

pub(crate) mod active_target;
mod doomed;
pub mod kin;
mod names;
mod pair;
pub mod rehearsal;
mod visibility;

/// Name of the check for replication slots and triggers that other jobs left on the source.
const LEFT_BEHIND: &str = "left-behind";

/// Runs all preflight checks, even if some fail. Returns the source's checks, then the target's,
/// then those that involve both.
pub async fn run(spec: &JobSpec, secrets: &Secrets) -> Vec<Check> {
    let open = |endpoint| connector::open(endpoint, secrets);
    let (source, target) = (open(&spec.source), open(&spec.target));
    let (at_source, at_target) = tokio::join!(
        inspect(&source, Role::Source, spec),
        inspect(&target, Role::Target, spec)
    );
    let tables = match &at_source {
        Ok(inspection) => chosen(spec, inspection, at_target.as_ref().ok()),
        Err(_) => Vec::new(),
    };
    let spec = &match (&at_source, &at_target) {
        (Ok(from), Ok(to)) => {
            let all: Vec<&TableSchema> = tables.iter().collect();
            let engines = (from.facts.engine, to.facts.engine);
            naming::onto(&spec.reading(&from.facts), &all, &to.tables, engines)
        }
        _ => spec.clone(),
    };
    let objects = match (&at_source, &at_target) {
        (Ok(from), Ok(to)) => made(spec, &tables, &from.objects, (&from.facts, &to.facts)),
        _ => Vec::new(),
    };
    let facts = |end: &Result<Inspection>| end.as_ref().ok().map(|found| found.facts.clone());
    let (mut checks, others) = tokio::join!(
        checks_of(
            &source,
            &at_source,
            CheckRequest {
                objects: objects.clone(),
                ..request(spec, Role::Source, &tables, facts(&at_target))
            }
        ),
        checks_of(
            &target,
            &at_target,
            CheckRequest {
                objects,
                ..request(spec, Role::Target, &tables, facts(&at_source))
            }
        )
    );
    if let (Ok(source), Ok(from)) = (&source, &at_source) {
        let to = facts(&at_target).map_or(from.facts.engine, |to| to.after(&from.facts).engine);
        checks.extend(visibility::check(&**source, End::Source, spec, &tables).await);
        checks.extend(source.check_rows(tables.clone(), to).await);
    }
    checks.extend(others);
    if let (Ok(target), Ok(from), Ok(to)) = (&target, &at_source, &at_target) {
        let facts = (&from.facts, &to.facts);
        checks.push(target_empty(&**target, spec, &tables, facts).await);
        let there: Vec<TableRef> = to.tables.iter().map(TableSchema::place).collect();
        checks.extend(names::check(&**target, spec, (&tables, &there), facts).await);
    }
    if let (Ok(source), Ok(target), Ok(from), Ok(to)) = (&source, &target, &at_source, &at_target) {
        let (from, to) = ((&**source, &from.facts), (&**target, &to.facts));
        checks.extend(active_target::check(from, to, spec, &tables).await);
        checks.push(kin::check(&**source, &**target, spec, &tables).await);
        checks.extend(of_pair(&**source, &**target, spec, &tables).await);
    }
    if let (Ok(source), Ok(target), Ok(from), Ok(to)) = (&source, &target, &at_source, &at_target)
        && rehearsal::is_due(spec, (&from.facts, &to.facts), &from.objects)
        && in_the_way(&checks).is_none()
    {
        checks.extend(Box::pin(rehearsed(&**source, &**target, spec)).await);
    }
    checks
}

/// Builds a plan and tests its DDL on the target. Returns `None` if the databases cannot be
/// inspected.
async fn rehearsed(
    source: &dyn Connector,
    target: &dyn Connector,
    spec: &JobSpec,
) -> Option<Check> {
    let seen = look(source, target, spec).await.ok()?;
    let catalog = seen.catalog(source, spec, 1).await.ok()?;
    rehearsal::check(target, spec, &catalog).await
}

/// Runs the preflight checks of a job whose databases were already inspected. Omits the checks of
/// connectivity and of existing target tables, which inspection covers. `there` lists all tables of
/// the target.
pub async fn before_job(
    (source, from): (&dyn Connector, &EndpointFacts),
    (target, to): (&dyn Connector, &EndpointFacts),
    spec: &JobSpec,
    (tables, there): (&[TableSchema], &[TableRef]),
    objects: &[SchemaObject],
) -> Vec<Check> {
    let at_target = CheckRequest {
        objects: made(spec, tables, objects, (from, to)),
        ..request(spec, Role::Target, tables, Some(from.clone()))
    };
    let at_source = CheckRequest {
        objects: at_target.objects.clone(),
        ..request(spec, Role::Source, tables, Some(to.clone()))
    };
    let (mut checks, at_target, of_both) = tokio::join!(
        source.check(at_source),
        target.check(at_target),
        of_pair(source, target, spec, tables),
    );
    checks.extend(visibility::check(source, End::Source, spec, tables).await);
    checks.extend(at_target);
    checks.extend(of_both);
    checks.extend(active_target::check((source, from), (target, to), spec, tables).await);
    checks.extend(names::check(target, spec, (tables, there), (from, to)).await);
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
        visibility::check(source, End::Source, spec, tables),
        visibility::check(target, End::Target, spec, tables),
    );
    at_source.into_iter().chain(at_target).collect()
}

async fn of_pair(
    source: &dyn Connector,
    target: &dyn Connector,
    spec: &JobSpec,
    tables: &[TableSchema],
) -> Vec<Check> {
    let (at_source, at_target) = tokio::join!(pair::ask(source), pair::ask(target));
    let clocks = pair::clock_difference(&at_source, &at_target);
    let space = pair::space(&at_target, &spec.target, tables);
    [Some(clocks), space].into_iter().flatten().collect()
}

type Opened = Result<Box<dyn Connector>>;

async fn inspect(end: &Opened, role: Role, spec: &JobSpec) -> Result<Inspection> {
    match end {
        Ok(connector) => connector.inspect(role, spec).await,
        Err(error) => Err(error.clone()),
    }
}

/// Returns the source tables that the job's include and exclude patterns select.
fn chosen(spec: &JobSpec, at_source: &Inspection, target: Option<&Inspection>) -> Vec<TableSchema> {
    let from = at_source.facts.engine;
    let to = target.map_or(from, |target| target.facts.engine);
    let mut tables = naming::candidates(at_source.tables.clone(), from, to);
    let chosen = spec.choose(from, &tables);
    tables.retain(|table| chosen.contains(&table.full_name()));
    tables
}

fn request(
    spec: &JobSpec,
    role: Role,
    tables: &[TableSchema],
    other: Option<EndpointFacts>,
) -> CheckRequest {
    let ends = spec.source.engine().zip(spec.target.engine());
    let named = |table: &TableSchema| {
        let mut table = table.clone();
        if let (Role::Target, Some((from, to))) = (role, ends) {
            let TableRef { schema, name } = naming::target(spec, &table, from, to);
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
fn made(
    spec: &JobSpec,
    tables: &[TableSchema],
    objects: &[SchemaObject],
    (from, to): (&EndpointFacts, &EndpointFacts),
) -> Vec<SchemaObject> {
    let is_own = from.engine == to.engine && !mapping::other_flavour(from, to);
    let makes = spec.purpose.is_migration() && !spec.has_rows() && spec.reload.is_none();
    if is_own && makes {
        let tables = Vec::from_iter(tables);
        shape::objects(objects.to_vec(), &tables, spec, &mut Vec::new())
    } else {
        Vec::new()
    }
}

/// Checks that one database is reachable and readable, then runs its connector's checks.
async fn checks_of(
    end: &Opened,
    inspected: &Result<Inspection>,
    request: CheckRequest,
) -> Vec<Check> {
    let of = match request.role {
        Role::Source => End::Source,
        Role::Target => End::Target,
    };
    let connector = match end {
        Ok(connector) => connector,
        Err(error) => return vec![failed("reachable", of, error)],
    };
    let mut checks = Vec::new();
    match inspected {
        Ok(found) => {
            checks.push(Check::passed("reachable", of, found.facts.to_string()));
        }
        Err(error) if is_out_of_reach(error) => return vec![failed("reachable", of, error)],
        Err(error) => {
            checks.push(Check::passed("reachable", of, "the server accepts connections"));
            checks.push(failed("readable", of, error));
        }
    }
    let own = connector.check(request).await;
    if own.is_empty() {
        let found = "only connectivity was checked";
        let check = Check::warning("looked-at", of, Code::NotBuilt, found);
        checks.push(check.means("checks of settings and privileges are not implemented for this engine"));
    }
    checks.extend(own);
    checks
}

fn is_out_of_reach(error: &Error) -> bool {
    use Code::{AccessDenied, NoSuchDatabase, TlsFailed, Unreachable, Usage};
    let codes = [AccessDenied, NoSuchDatabase, TlsFailed, Unreachable, Usage];
    codes.contains(&error.failure.code)
}

fn failed(name: &str, end: End, error: &Error) -> Check {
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
async fn target_empty(
    target: &dyn Connector,
    spec: &JobSpec,
    tables: &[TableSchema],
    (from, to): (&EndpointFacts, &EndpointFacts),
) -> Check {
    const NAME: &str = "target-empty";
    let names: Vec<TableRef> = { tables.iter() }
        .map(|table| naming::target(spec, table, from.engine, to.engine))
        .collect();
    let asked = async { target.writable()?.occupied(&names).await };
    let occupied = match asked.await {
        Ok(occupied) => occupied,
        Err(error) => return failed(NAME, End::Target, &error),
    };
    let there: Vec<String> = { names.iter().zip(occupied) }
        .filter(|(_, occupied)| *occupied != Occupied::Absent)
        .map(|(name, _)| name.to_string())
        .collect();
    let found = listed(&there);
    match (there.is_empty(), spec.target_mode) {
        (true, _) => Check::passed(NAME, End::Target, "none of the job's tables exists on the target"),
        (false, TargetMode::RequireEmpty) => {
            let check = Check::failed(NAME, End::Target, Code::TargetNotEmpty, found);
            let check = check.means("these tables already exist on the target, so the job would fail without \
                 copying any rows");
            check.fix(
                "-- use an empty target database, or pass --target-mode append, truncate or \
                 recreate",
            )
        }
        (false, mode) => {
            let check = Check::warning(NAME, End::Target, Code::TargetNotEmpty, found);
            check.means(match mode {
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
/// Failed change log checks are ignored here: the planner decides whether the job needs CDC.
pub fn in_the_way(checks: &[Check]) -> Option<Error> {
    let of_job =
        |check: &&Check| check.grade == Grade::Failed && check.code != Some(Code::LogUnusable);
    let failed: Vec<&Check> = checks.iter().filter(of_job).collect();
    let (first, others) = failed.split_first()?;
    let alike = others.iter().all(|check| check.code == first.code);
    let code = first.code.filter(|_| alike).unwrap_or(Code::CheckFailed);
    let said = failed.iter().map(|check| {
        let end = check.end.word();
        format!("{} ({end}): {}", check.name, check.found)
    });
    let mut failure = Failure::new(code, said.collect::<Vec<_>>().join("; "));
    for check in &failed {
        let fixes = check.fixes.iter().cloned();
        match check.end {
            End::Target => failure.fixes.extend(fixes.map(connector::at_target)),
            End::Source | End::Both => failure.fixes.extend(fixes),
        }
    }
    // An interrupted check has no result, so the job retries it.
    let cut_short = [Code::Unreachable, Code::SourceFailed, Code::TargetRejected];
    let mut codes = failed.iter().filter_map(|check| check.code);
    let lost = codes.any(|code| cut_short.contains(&code));
    let class = if lost {
        ErrorClass::Transient
    } else {
        ErrorClass::Permanent
    };
    Some(Error { class, failure })
}

/// Converts check warnings into job notes: leftover replication slots or triggers, objects that the
/// account cannot see, and a summary of all other warnings.
pub fn notes(checks: &[Check]) -> Vec<String> {
    let left = |check: &&Check| check.grade == Grade::Warning && check.name == LEFT_BEHIND;
    let left = checks.iter().filter(left).map(|check| {
        let (found, fixes) = (&check.found, check.fixes.join("; "));
        format!(
            "the source retains changes for a stopped job or for incremental backups: \
             {found}. Clean up only if that job will not be resumed and no further \
             incremental backup is needed: {fixes}"
        )
    });
    let hidden = checks.iter().filter_map(visibility_note);
    left.chain(hidden).chain(note(checks)).collect()
}

/// Returns one line that names the checks with warnings, except those that have their own note.
fn note(checks: &[Check]) -> Option<String> {
    let warnings = { checks.iter() }
        .filter(|check| check.grade == Grade::Warning && check.name != LEFT_BEHIND)
        .filter(|check| check.code != Some(Code::NotVisible));
    let mut names: Vec<&str> = warnings.map(|check| check.name.as_str()).collect();
    names.dedup();
    match names.as_slice() {
        [] => None,
        names => Some(format!(
            "preflight checks with warnings: {}; run `sterna check` for details",
            names.join(", ")
        )),
    }
}

/// Returns the most severe grade among `checks`, or `None` if the list is empty.
pub fn worst(checks: &[Check]) -> Option<Grade> {
    checks.iter().map(|check| check.grade).max()
}
