//! Checks that CDC can tell which changes concern the job's rows. If the target does not show which
//! rows a filtered job owns, only the old row in the change log does.

use common::base::error_code::{Code, Failure};
use common::cdc::{CdcAvailability, FollowMode};
use common::plan::TablePlan;
use common::plan::preflight_result::{Check, CheckScope};
use common::schema::TableSchema;
use common::spec::job::JobSpec;
use connector_base::Connector;
use connector_base::shared::preflight::check_result_builders::{
    check_not_run, format_name_list, with_fixes,
};

use crate::task::inspect::planned_catalog::PlannedCatalog;

const NAME: &str = "old-rows";

pub(super) fn is_required(spec: &JobSpec) -> bool {
    spec.moves_rows() && spec.has_filters() && (spec.shares_tables() || spec.has_rows())
}

/// Returns a check if the change log lacks such old rows, and records in `planned` that CDC is
/// unavailable. `planned` must have the job's claims.
pub(super) async fn check(
    source: &dyn Connector,
    spec: &JobSpec,
    planned: &mut PlannedCatalog<'_>,
) -> Option<Check> {
    let tables = tables_needing_old_rows(spec, planned).filter(|tables| !tables.is_empty())?;
    let mut fixes = match source
        .change_log()
        .ok()?
        .publications()
        .full_row_logging_sql(&tables)
        .await
    {
        Ok(statements) if statements.is_empty() => return None,
        Ok(statements) => statements,
        Err(error) => return Some(check_not_run(NAME, CheckScope::Source, error)),
    };
    fixes.push("-- or use a filter that selects only this job's rows on the target, such as tenant_id == 7".to_owned());
    let names = format_name_list(&Vec::from_iter(tables.iter().map(TableSchema::full_name)));
    let found = format!(
        "the filter does not identify the job's target rows in {names}, and the source logs \
         only the key of a changed row"
    );
    let mut failure = Failure::new(Code::LogUnusable, found.clone());
    failure.fixes.extend(fixes.clone());
    planned.catalog_mut().log = Some(CdcAvailability::Unusable(failure));
    let check = match spec.follow {
        FollowMode::Auto => Check::warning(NAME, CheckScope::Source, Code::LogUnusable, found),
        _ => Check::failed(NAME, CheckScope::Source, Code::LogUnusable, found),
    };
    let impact =
        "CDC is unavailable: a change outside the filter could delete another writer's row";
    Some(with_fixes(check.means(impact), fixes))
}

fn tables_needing_old_rows(
    spec: &JobSpec,
    planned: &PlannedCatalog<'_>,
) -> Option<Vec<TableSchema>> {
    if !is_required(spec) {
        return None;
    }
    let plan = planned.plan()?;
    // CDC always requires the full rows of a table without a key.
    let needs_old_rows = |table: &&TablePlan| {
        plan.follow != FollowMode::Off
            && !table.source.change_key().is_empty()
            && !table.filters_by_key()
            && plan.scope(spec, table).target.is_unknown()
    };
    let tables = plan.tables.iter().filter(needs_old_rows);
    Some(tables.map(|table| table.source.clone()).collect())
}
