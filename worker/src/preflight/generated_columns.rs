//! Finds the ROW START and ROW END columns of system-versioned tables, which no other engine
//! maintains, and generated values that verification may skip.

use common::base::error_code::Code;
use common::plan::Plan;
use common::plan::preflight_result::{Check, CheckScope};
use common::schema::inventory::{Consequence, Item, Reason};
use common::schema::{Column, TableSchema};
use common::spec::job::JobSpec;
use connector_base::shared::preflight::check_result_builders::format_name_list;

pub(super) fn check(spec: &JobSpec, tables: &[TableSchema]) -> Option<Check> {
    let (from, to) = spec.source.engine().zip(spec.target.engine())?;
    if from == to || !spec.moves_rows() || spec.is_reverse() {
        return None;
    }
    let has_period = |table: &&TableSchema| {
        table
            .native_ddl
            .iter()
            .any(|sql| sql.contains("PERIOD FOR SYSTEM_TIME"))
    };
    let names = Vec::from_iter(tables.iter().filter(has_period).map(TableSchema::full_name));
    let items = names.iter().map(|name| {
        Item::omitted(
            "versioning columns of",
            name,
            Reason::NoEquivalent,
            Consequence::Results,
        )
        .with_parent(name)
        .with_note("an UPDATE on the target keeps the values of ROW START and ROW END columns")
    });
    (!names.is_empty()).then(|| {
        let found = format!(
            "the target does not maintain the ROW START and ROW END columns of {}",
            format_name_list(&names)
        );
        Check::warning(
            "versioning-columns",
            CheckScope::Both,
            Code::CheckFound,
            found,
        )
        .means("they get defaults there, but an UPDATE keeps their values, and a cutover needs --no-reverse")
        .fix("-- add a trigger on the target if applications read these columns")
        .with_items(items)
    })
}

/// Warns about the tables whose stored generated values verification may not compare in full.
pub(super) fn check_generated_values(plan: &Plan, spec: &JobSpec) -> Option<Check> {
    let is_stored = |column: &Column| {
        column.generated.as_ref().is_some_and(|generation| {
            generation.stored && !generation.expression.starts_with("ROW ")
        })
    };
    let may_change = plan.source.archive.is_none() && (plan.snapshot || spec.allow_changing_source);
    let may_be_inexact =
        spec.has_recovery_target() && !plan.source.engine.dialect().logs_old_rows();
    let mut names = Vec::new();
    for table in &plan.tables {
        let compared = table.with_generated_values(spec).filter(|_| !may_change);
        if compared
            .as_ref()
            .unwrap_or(table)
            .rows()
            .columns
            .iter()
            .any(is_stored)
            || (may_be_inexact && table.columns.iter().any(|column| column.generated))
        {
            names.push(table.source.full_name());
        }
    }
    let impact = "verification skips generated values that the job accepts, whose inputs it changes, \
                  or that the source may no longer have as of the copied rows";
    (!names.is_empty()).then(|| {
        Check::warning(
            "generated-values",
            CheckScope::Both,
            Code::CheckFound,
            format_name_list(&names),
        )
        .means(impact)
        .fix("-- compare these columns when writes have stopped")
    })
}
