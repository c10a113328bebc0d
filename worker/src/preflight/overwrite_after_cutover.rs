//! Refuses to replace the rows of a target that a job made the active side.
//!
//! The check reads the databases, so it works even if the job's state was lost: the active side keeps
//! a disabled write block permanently, and the retired side has an enabled one until
//! `complete --lift`.

use std::collections::BTreeSet;

use common::base::error_code::Code;
use common::plan::naming;
use common::plan::preflight_result::{Check, CheckScope};
use common::schema::{EndpointFacts, TableRef, TableSchema};
use common::spec::job::{Endpoint, JobSpec};
use connector_base::api::write_block::{InstalledWriteBlock, WriteBlockListing};
use connector_base::shared::preflight::check_result_builders::format_name_list;
use connector_base::{Connector, Result, Role, TargetTableState};

const NAME: &str = "target-active";

/// An existing target table that the job would drop or truncate.
pub(crate) struct TableAtRisk {
    source: TableRef,
    target: TableRef,
    has_rows: bool,
}

/// Returns those of `tables`, given as pairs of source and target name, that exist on the target.
/// Unreadable tables are assumed to contain rows: a corrupt table is a reason for a restore and
/// must not prevent it.
pub(crate) async fn find_tables_at_risk(
    target: &dyn Connector,
    tables: &[(TableRef, TableRef)],
) -> Result<Vec<TableAtRisk>> {
    let names: Vec<TableRef> = tables.iter().map(|(_, name)| name.clone()).collect();
    let states = match target.writable()?.occupied(&names).await {
        Err(error) if error.failure.code != Code::Unreachable => {
            vec![TargetTableState::HoldsRows; names.len()]
        }
        states => states?,
    };
    let existing = tables
        .iter()
        .cloned()
        .zip(states)
        .filter(|(_, state)| *state != TargetTableState::Absent);
    let at_risk = existing.map(|((source, target), state)| TableAtRisk {
        source,
        target,
        has_rows: state == TargetTableState::HoldsRows,
    });
    Ok(at_risk.collect())
}

/// Checks that the job would not drop, truncate or adopt active tables, or replay old changes into
/// them. Returns `None` if there is nothing to report.
pub(crate) async fn check(
    (source, from): (&dyn Connector, &EndpointFacts),
    (target, to): (&dyn Connector, &EndpointFacts),
    spec: &JobSpec,
    tables: &[TableSchema],
) -> Option<Check> {
    // The parent of a reload or of reverse replication owns the rows, even in shared tables.
    if !(spec.overwrites_target() || spec.from.is_some()) || !spec.loads_live_database() {
        return None;
    }
    let names = |table: &TableSchema| {
        (
            table.place(),
            naming::target_table_ref(spec, table, from.engine, to.engine),
        )
    };
    let names: Vec<_> = tables.iter().map(names).collect();
    Box::pin(find_cutover(source, target, spec, &names))
        .await
        .unwrap_or_else(|error| Some(super::check_from_error(NAME, CheckScope::Target, &error)))
}

/// Looks in both databases for a cutover that involved `tables`.
pub(crate) async fn find_cutover(
    source: &dyn Connector,
    target: &dyn Connector,
    spec: &JobSpec,
    tables: &[(TableRef, TableRef)],
) -> Result<Option<Check>> {
    if spec.overwrite_active_target || spec.target.is_archive() {
        return Ok(None);
    }
    let at_target = target.write_blocker()?.covering_gates(Role::Target).await?;
    let at_source = if spec.source.is_archive() {
        WriteBlockListing::Known(Vec::new())
    } else {
        source.write_blocker()?.covering_gates(Role::Source).await?
    };
    let has_none = |gates: &WriteBlockListing| matches!(gates, WriteBlockListing::Known(gates) if gates.is_empty());
    if has_none(&at_source) && has_none(&at_target) {
        return Ok(None);
    }
    Ok(evaluate(
        spec,
        at_source,
        at_target,
        &find_tables_at_risk(target, tables).await?,
    ))
}

/// Looks in the target's write blocks `at_target` for a cutover that involved `tables`.
pub(crate) async fn find_target_cutover(
    target: &dyn Connector,
    spec: &JobSpec,
    at_target: WriteBlockListing,
    tables: &[(TableRef, TableRef)],
) -> Result<Option<Check>> {
    let at_risk = find_tables_at_risk(target, tables).await?;
    let at_source = WriteBlockListing::Known(Vec::new());
    Ok(evaluate(spec, at_source, at_target, &at_risk))
}

fn evaluate(
    spec: &JobSpec,
    at_source: WriteBlockListing,
    at_target: WriteBlockListing,
    tables: &[TableAtRisk],
) -> Option<Check> {
    let has_rows = tables.iter().any(|table| table.has_rows);
    match at_target {
        WriteBlockListing::Known(blocks) => {
            for block in blocks.iter().filter(|block| block.is_open) {
                // An empty table without write-blocking triggers may be from an earlier attempt of
                // this job.
                let tables = tables
                    .iter()
                    .filter(|table| table.has_rows || !block.tables.is_empty());
                if let Some(names) =
                    list_covered_tables(block, &spec.target, tables.map(|table| &table.target))
                {
                    let found = format!(
                        "the cutover or completion of job {} left the target as the active side for {names}",
                        block.job
                    );
                    return Some(active_target_failure(Code::TargetActive, found));
                }
            }
        }
        WriteBlockListing::Unknown(why) if has_rows => {
            let found = format!(
                "cannot determine whether a cutover made the target the active side: {}",
                why.what
            );
            let fix = "-- or grant the account SELECT on the whole target database";
            return Some(active_target_failure(why.code, found).fix(fix));
        }
        WriteBlockListing::Unknown(_) => {}
    }
    match at_source {
        _ if !has_rows => None,
        WriteBlockListing::Known(blocks) => blocks.iter().filter(|block| !block.is_open).find_map(|block| {
            let tables = tables.iter().filter(|table| table.has_rows);
            let names = list_covered_tables(block, &spec.source, tables.map(|table| &table.source))?;
            let found = format!("the cutover of job {} retired the source, so the target may hold newer rows of {names}", block.job);
            Some(active_target_failure(Code::TargetActive, found))
        }),
        // Table-level privileges must suffice to read a source.
        WriteBlockListing::Unknown(why) => {
            let impact = "cannot determine whether a completed cutover retired this source";
            Some(Check::warning(NAME, CheckScope::Source, why.code, why.what).means(impact))
        }
    }
}

/// Returns the form in which table names are compared. Ignores case, because some servers do.
pub(crate) fn table_key(endpoint: &Endpoint) -> impl Fn(&TableRef) -> (String, String) + use<> {
    let default = naming::default_schema(endpoint).unwrap_or_default();
    move |table: &TableRef| {
        let schema = table.schema.as_ref().unwrap_or(&default);
        (schema.to_lowercase(), table.name.to_lowercase())
    }
}

/// Lists the `tables` that the write block covers.
fn list_covered_tables<'a>(
    block: &InstalledWriteBlock,
    endpoint: &Endpoint,
    tables: impl Iterator<Item = &'a TableRef>,
) -> Option<String> {
    let key = table_key(endpoint);
    let blocked: BTreeSet<_> = block.tables.iter().map(&key).collect();
    let covered = tables.filter(|table| blocked.is_empty() || blocked.contains(&key(table)));
    let names: Vec<String> = covered.map(ToString::to_string).collect();
    (!names.is_empty()).then(|| format_name_list(&names))
}

fn active_target_failure(code: Code, found: String) -> Check {
    Check::failed(NAME, CheckScope::Target, code, found)
        .means("rows that applications wrote to the target since then would be lost")
        .fix(format!("-- {}", Code::TargetActive.fix()))
}
