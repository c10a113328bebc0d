//! Warns about tables whose sync would hold back the changes of other tables for minutes.

use common::base::error_code::Code;
use common::base::id::TableNo;
use common::cdc::FollowMode;
use common::cdc::foreign_key_cascade::Cascades;
use common::plan::preflight_result::{Check, CheckScope};
use common::schema::TableSchema;
use common::spec::job::JobSpec;
use connector_base::shared::preflight::check_result_builders::format_name_list;

use crate::task::DisplacingApplier;
use crate::task::inspect::planned_catalog::PlannedCatalog;

/// About two minutes at the rate that the estimate of a final sync assumes.
const LARGE_TABLE_BYTES: u64 = 1 << 30;

pub(crate) fn applies(spec: &JobSpec, table: &TableSchema) -> bool {
    table.bytes_estimate > LARGE_TABLE_BYTES
        && spec.follow == FollowMode::Live
        && spec.is_users_copy()
}

pub(crate) fn check(spec: &JobSpec, planned: &PlannedCatalog<'_>) -> Option<Check> {
    let tables = &planned.catalog().tables;
    if !tables.iter().any(|table| applies(spec, &table.schema)) {
        return None;
    }
    let plan = planned.plan()?;
    let (mut large, mut unsplit) = (Vec::new(), Vec::new());
    let cascades = Cascades::of(&plan.tables);
    let has_unlogged_cascade = |no: TableNo| {
        let mut keys = cascades.keys().iter();
        plan.strategy.untraced_children.is_some()
            && keys.any(|key| key.parent != key.child && [key.parent, key.child].contains(&no))
    };
    let has_bypass = plan.supports_bypass(spec);
    for (no, table) in (0u32..).map(TableNo).zip(&plan.tables) {
        if applies(spec, &table.source)
            && plan.syncs_when_stale(spec, table)
            && (!has_bypass || has_unlogged_cascade(no))
        {
            large.push(table.source.full_name());
            if table.change_key().is_empty() || !DisplacingApplier::resolves_all_conflicts(table) {
                unsplit.push(table.source.full_name());
            }
        }
    }
    let waiting = if has_bypass {
        "the tables that cascading foreign keys link to it"
    } else {
        "all tables"
    };
    warning(&large, &unsplit, waiting)
}

fn warning(large: &[String], unsplit: &[String], waiting: &str) -> Option<Check> {
    large.first()?;
    let mut found = format!(
        "a table sync could take minutes for {}",
        format_name_list(large)
    );
    if !unsplit.is_empty() {
        found.push_str("; one task would read all of ");
        found.push_str(&format_name_list(unsplit));
    }
    let check = Check::warning("sync-pause", CheckScope::Source, Code::LogUnusable, found);
    let impact = format!(
        "if such a table is repaired or becomes stale, the changes of {waiting} wait meanwhile"
    );
    let fix = "-- prefer `sterna reload` to a large repair: other tables replicate while it copies";
    Some(check.means(impact).fix(fix))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tables_that_one_task_reads_are_named_again() {
        assert!(warning(&[], &[], "all tables").is_none());
        let large = ["orders", "hits"].map(String::from);
        let check = warning(&large, &large[1..], "all tables").expect("a warning");
        assert_eq!(
            large.map(|name| check.found.matches(name.as_str()).count()),
            [1, 2]
        );
    }
}
