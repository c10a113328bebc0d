//! Compares a job's row filters with the rows that the target already holds.
//!
//! An append claims the rows that match a filter only if the target has none yet. `truncate` and
//! `recreate` are refused if they would remove rows that the filter excludes.

use common::base::error_code::{Code, ErrorClass};
use common::cdc::FollowMode;
use common::plan::Plan;
use common::plan::preflight_result::{Check, CheckScope};
use common::plan::scope::RowScope;
use common::spec::job::JobSpec;
use connector_base::shared::preflight::check_result_builders::{check_not_run, format_name_list};
use connector_base::{Connector, Result, TargetTableState};

use crate::task::inspect::planned_catalog::PlannedCatalog;
use crate::task::row_scope::{has_target_rows, may_hold_foreign_rows};

const NAME: &str = "scope";

pub(crate) fn is_required(spec: &JobSpec) -> bool {
    spec.moves_rows()
        && (spec.shares_tables() || (spec.is_destructive() && spec.has_filters()))
        && !spec.target.is_archive()
}

/// Checks the target's rows and records the job's claims in `planned`. Returns `None` if there is
/// nothing to check, or if planning fails, which is reported elsewhere.
pub(crate) async fn check(
    target: &dyn Connector,
    spec: &JobSpec,
    planned: &mut PlannedCatalog<'_>,
) -> Option<Check> {
    if !is_required(spec) {
        return None;
    }
    let plan = planned.plan()?;
    let result = if spec.shares_tables() {
        let claimed = claim_rows(target, spec, &plan, planned).await;
        claimed.map(|mut check| {
            let unrepairable = unrepairable_tables(spec, planned);
            if let Some(names) = &unrepairable {
                check
                    .found
                    .push_str("; without a key, `repair` during CDC is refused for ");
                check.found.push_str(names);
            }
            (spec.has_filters() || may_lose_snapshot(&plan) || unrepairable.is_some())
                .then_some(check)
        })
    } else {
        check_overwrite(target, spec, &plan).await
    };
    result.unwrap_or_else(|error| Some(check_not_run(NAME, CheckScope::Target, error)))
}

/// Names the keyless tables of unknown ownership in a live job. `planned` must have the job's claims.
fn unrepairable_tables(spec: &JobSpec, planned: &PlannedCatalog<'_>) -> Option<String> {
    if spec.follow != FollowMode::Live || spec.auto_resync {
        return None;
    }
    let plan = planned.plan()?;
    let tables = plan
        .tables
        .iter()
        .filter(|table| plan.is_shared(table) && table.change_key().is_empty());
    let names = Vec::from_iter(tables.map(|table| table.source.full_name()));
    (!names.is_empty()).then(|| format_name_list(&names))
}

/// Returns whether DDL can end the snapshot, after which changed rows must be replaced.
fn may_lose_snapshot(plan: &Plan) -> bool {
    plan.snapshot && !plan.source.engine.facts().is_file
}

async fn claim_rows(
    target: &dyn Connector,
    spec: &JobSpec,
    plan: &Plan,
    planned: &mut PlannedCatalog<'_>,
) -> Result<Check> {
    let (mut unclaimed, mut contested) = (Vec::new(), Vec::new());
    let names = Vec::from_iter(plan.tables.iter().map(|table| table.target.place()));
    let states = target.writable()?.occupied(&names).await?;
    for (table, state) in plan.tables.iter().zip(states) {
        let name = table.source.full_name();
        if plan.skips_reference_rows(table) {
            continue;
        }
        let reason = match plan.scope(spec, table).target_bound {
            None if !table.has_filter() => {
                if state != TargetTableState::HoldsRows {
                    planned
                        .catalog_mut()
                        .findings
                        .claimed_tables
                        .insert(name.clone());
                    // The unfiltered tables of shards are reference tables, which have no other writer.
                    if spec.is_sharded() && !spec.auto_resync {
                        continue;
                    }
                }
                "no filter"
            }
            None => "the filter has no SQL form on the target",
            Some(_) if spec.is_merged_without_shards() => "all sources have the same filter",
            Some(own) if !spec.is_sharded() && !own.selects_values(&table.target) => {
                "the filter selects no particular values, or text outside any unique or foreign key"
            }
            Some(own) => {
                if !assume_rows_if_unreadable(
                    has_target_rows(target, table, Some(own.sql(None))).await,
                )? {
                    planned.catalog_mut().findings.claimed_tables.insert(name);
                    continue;
                }
                contested.push(name.clone());
                "existing rows match the filter, or cannot be read"
            }
        };
        unclaimed.push(format!("{name} ({reason})"));
    }
    if !contested.is_empty() && !spec.overwrite_active_target {
        return Ok(contested_rows_check(&contested));
    }
    if unclaimed.is_empty() {
        let found = "the job will own the target rows that match its filters";
        return Ok(Check::passed(NAME, CheckScope::Target, found));
    }
    Ok(unclaimed_rows_check(spec, plan, &unclaimed))
}

fn unclaimed_rows_check(spec: &JobSpec, plan: &Plan, tables: &[String]) -> Check {
    let mut found = format!(
        "the job's rows cannot be told from others in {}",
        format_name_list(tables)
    );
    if may_lose_snapshot(plan) {
        found += "; DDL on the source during the copy can therefore fail the job, whose rows \
                  must then be deleted by hand (CDC or a filter avoids this)";
    }
    let check = if spec.auto_resync {
        Check::failed(NAME, CheckScope::Target, Code::TargetNotEmpty, found)
            .fix("-- omit --auto-resync")
    } else {
        Check::warning(NAME, CheckScope::Target, Code::TargetNotEmpty, found)
    };
    check
        .means(
            "the job can neither resync nor fail back, and verification ignores rows that exist \
             only on the target",
        )
        .fix(if spec.is_merged() {
            "-- if the sources are shards, state their `method` and `key` under [sharding]"
        } else {
            "-- give each table a filter that selects only this job's rows, such as tenant_id == 7"
        })
}

fn contested_rows_check(tables: &[String]) -> Check {
    let found = format!(
        "existing rows match the job's filter, or cannot be read, in {}",
        format_name_list(tables)
    );
    Check::failed(NAME, CheckScope::Target, Code::TargetNotEmpty, found)
        .means("another job may own all rows that match, and would delete this job's rows")
        .fix("-- use a filter that selects only this job's rows")
        .fix("-- or, if no job that wrote these rows will run again, add --overwrite-active-target")
}

/// Returns a failed check if truncating or recreating the tables would remove rows outside the
/// job's scope.
pub(crate) async fn check_overwrite(
    target: &dyn Connector,
    spec: &JobSpec,
    plan: &Plan,
) -> Result<Option<Check>> {
    if spec.overwrite_active_target || spec.target.is_archive() || spec.fills_shard() {
        return Ok(None);
    }
    let mut shared = Vec::new();
    for table in plan.tables.iter().filter(|table| table.has_filter()) {
        let scope = match plan.scope(spec, table).target {
            // Without the filtered values, any existing row may be one that the filter excludes.
            RowScope::All => RowScope::Unknown,
            scope => scope,
        };
        if assume_rows_if_unreadable(may_hold_foreign_rows(target, table, &scope).await)? {
            shared.push(table.target.full_name());
        }
    }
    Ok((!shared.is_empty()).then(|| {
        let found = format!("these tables may hold rows that the job's filters do not select: {}", format_name_list(&shared));
        Check::failed(NAME, CheckScope::Target, Code::TargetNotEmpty, found)
            .means("the target mode would delete these rows, which may belong to other tenants")
            .fix("-- to keep them, delete only the rows that match the filters and use --target-mode append")
            .fix("-- or, to delete all rows, add --overwrite-active-target")
    }))
}

/// An existing table may lack a column of the filter, or the account may not be allowed to read it.
fn assume_rows_if_unreadable(found: Result<bool>) -> Result<bool> {
    match found {
        Err(error) if error.class == ErrorClass::Permanent => {
            tracing::info!(%error, "cannot apply the row filter to the target table");
            Ok(true)
        }
        found => found,
    }
}
