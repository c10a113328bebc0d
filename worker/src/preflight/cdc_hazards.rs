//! Warns about changes that CDC cannot apply faithfully, because the change log says too little.

use std::collections::BTreeSet;

use common::base::error_code::Code;
use common::cdc::FollowMode;
use common::cdc::foreign_key_cascade::Cascades;
use common::cutover::schema_changes::check_reverse_ddl;
use common::plan::preflight_result::{Check, CheckScope};
use common::plan::{Plan, TablePlan};
use common::schema::{CanonicalType, TableSchema};
use common::spec::job::{DriftMode, JobSpec, TargetMode};
use common::transform::Expression;
use connector_base::Connector;
use connector_base::shared::preflight::check_result_builders::{format_name_list, with_fixes};

use crate::stored_tables::{TargetTables, unwritten_columns};
use crate::task::inspect::planned_catalog::PlannedCatalog;

pub(super) fn is_required(spec: &JobSpec) -> bool {
    let is_exposed = spec.follow == FollowMode::Live
        && (!spec.rules.is_empty() || keeps_tables(spec) || may_expect_reverse_ddl(spec));
    spec.moves_rows()
        && spec.staging().is_none()
        && !spec.is_reverse()
        && match spec.target.is_archive() {
            true => spec.has_filters(),
            false => spec.shares_tables() || is_exposed,
        }
}

/// Within one engine, reverse replication applies DDL without `--drift apply`, unless an option
/// prevents it.
fn may_expect_reverse_ddl(spec: &JobSpec) -> bool {
    spec.drift == DriftMode::Apply || spec.has_filters() || !spec.schema_map.is_empty()
}

fn keeps_tables(spec: &JobSpec) -> bool {
    spec.has_rows() || matches!(spec.target_mode, TargetMode::Append | TargetMode::Truncate)
}

/// Returns the checks that apply. `planned` must have the job's claims.
pub(super) async fn check(
    source: &dyn Connector,
    target: &dyn Connector,
    spec: &JobSpec,
    planned: &PlannedCatalog<'_>,
) -> Vec<Check> {
    if !is_required(spec) {
        return Vec::new();
    }
    let plan = match planned.plan() {
        Some(plan) if plan.follow != FollowMode::Off => plan,
        _ => return Vec::new(),
    };
    if spec.target.is_archive() {
        return Vec::from_iter(check_filtered_values(source, &plan).await);
    }
    let mut checks = Vec::new();
    checks.extend(check_filtered_cascades(source, spec, &plan).await);
    if plan.follow == FollowMode::Live {
        checks.extend(check_filtered_values(source, &plan).await);
        if may_expect_reverse_ddl(spec) {
            checks.extend(check_reverse_ddl(&plan, spec));
        }
        if keeps_tables(spec)
            && let Ok(existing) = TargetTables::read(target, spec).await
        {
            checks.extend(check_target_only_columns(&existing, &plan));
            checks.extend(check_target_only_children(&existing, &plan));
        }
    }
    checks
}

/// Returns the names of the tables that satisfy `applies`, if there are any.
fn list_tables(plan: &Plan, applies: impl Fn(&TablePlan) -> bool) -> Option<String> {
    let tables = plan.tables.iter().filter(|table| applies(table));
    let names = Vec::from_iter(tables.map(|table| table.source.full_name()));
    (!names.is_empty()).then(|| format_name_list(&names))
}

/// Fails if an unlogged cascade reaches a filtered table of unknown ownership.
async fn check_filtered_cascades(
    source: &dyn Connector,
    spec: &JobSpec,
    plan: &Plan,
) -> Option<Check> {
    let cascades = Cascades::of(&plan.tables);
    let mut children = BTreeSet::from_iter(cascades.keys().iter().map(|key| key.child));
    children.retain(|no| {
        let child = plan.table(*no);
        child.has_filter() && plan.scope(spec, child).target.is_unknown()
    });
    let name = plan.table(*children.first()?).source.full_name();
    if source.change_log().ok()?.logs_cascades().await.ok()? {
        return None;
    }
    let found = format!("the filter of {name} does not identify the job's target rows in SQL");
    Some(
        Check::failed(
            "filtered-cascades",
            CheckScope::Both,
            Code::LogUnusable,
            found,
        )
        .means("CDC cannot reproduce the cascades that the binlog omits")
        .fix("-- filter by a column that is copied unchanged, or exclude the table"),
    )
}

/// An archive needs every value of a filtered row, which may have entered the filter just now.
fn filter_needs_long_values(table: &TablePlan, is_archived: bool) -> bool {
    let Some(filter) = table.rule.as_ref().and_then(|rule| rule.filter.as_ref()) else {
        return false;
    };
    let may_be_long = |at: usize| {
        table.source.copied_columns().nth(at).is_some_and(|column| {
            matches!(
                column.canonical,
                CanonicalType::Text {
                    max_chars: None | Some(256..)
                } | CanonicalType::Bytes { .. }
                    | CanonicalType::Json
            )
        })
    };
    if is_archived {
        return (0..table.source.columns.len()).any(may_be_long);
    }
    !table.filters_by_key()
        && Expression::compile(filter, &table.source)
            .is_ok_and(|filter| filter.uses().any(may_be_long))
}

async fn check_filtered_values(source: &dyn Connector, plan: &Plan) -> Option<Check> {
    let is_archived = plan.target.archive.is_some();
    let applies = |table: &TablePlan| filter_needs_long_values(table, is_archived);
    let (names, mut tables) = (list_tables(plan, applies)?, Vec::new());
    for table in &plan.tables {
        if applies(table) {
            tables.push(table.source.clone());
        }
    }
    let fixes = source
        .change_log()
        .ok()?
        .publications()
        .full_row_logging_sql(&tables)
        .await
        .ok()?;
    let found = format!("the filter needs a column that can hold TOAST values in {names}");
    let check = Check::warning(
        "filtered-values",
        CheckScope::Source,
        Code::LogUnusable,
        found,
    );
    let impact = match is_archived {
        true => {
            "an update that leaves such a value unchanged does not log it, and ends the backup chain"
        }
        false => "an update that leaves such a value unchanged does not log it, and stops the job",
    };
    (!fixes.is_empty()).then(|| with_fixes(check.means(impact), fixes))
}

fn check_target_only_children(existing: &TargetTables, plan: &Plan) -> Option<Check> {
    let written = plan.tables.iter().filter_map(|table| existing.find(table));
    let written = BTreeSet::from_iter(written.map(TableSchema::place));
    let children = existing.all().filter(|table| {
        !written.contains(&table.place())
            && table.foreign_keys.iter().any(|key| {
                let parent = existing.named(key.references_schema.as_ref(), &key.references_table);
                parent.is_some_and(|parent| written.contains(&parent.place()))
            })
    });
    let names = Vec::from_iter(children.map(TableSchema::full_name));
    if names.is_empty() {
        return None;
    }
    let found = format!(
        "other target tables reference the job's tables: {}",
        format_name_list(&names)
    );
    let check = Check::warning(
        "target-only-children",
        CheckScope::Target,
        Code::TargetDiffers,
        found,
    );
    let impact = "replicated deletes and key changes neither cascade to these tables nor are \
         checked against them, and can leave orphaned rows";
    Some(
        check
            .means(impact)
            .fix("-- do not reference replicated rows until the cutover"),
    )
}

fn check_target_only_columns(existing: &TargetTables, plan: &Plan) -> Option<Check> {
    let is_wider = |table: &TablePlan| {
        existing
            .find(table)
            .is_some_and(|stored| !unwritten_columns(table, stored).is_empty())
    };
    let names = list_tables(plan, is_wider)?;
    let partitioned = list_tables(plan, |table| {
        is_wider(table) && table.source.member.is_some()
    });
    let found = format!("the target has additional columns in {names}");
    let check = Check::warning(
        "target-only-columns",
        CheckScope::Target,
        Code::TargetDiffers,
        found,
    );
    let mut impact = "a row may get the defaults of these columns if a key or \
         unique value (without a key, any value) changes before CDC has caught up"
        .to_owned();
    let mut fix = "-- fill these columns once CDC has caught up";
    if let Some(names) = partitioned {
        impact.push_str(&format!(", or if it moves to another partition of {names}"));
        fix = "-- fill these columns after the cutover, unless rows never change their partition";
    }
    impact.push_str(
        "; while CDC exchanges unique values, your own UPDATE can match no row, so check its count",
    );
    Some(check.means(impact).fix(fix))
}
