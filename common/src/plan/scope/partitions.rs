//! Passes the row filter of a partitioned table on to its table partitions, which are separate tables
//! of a job within one engine.

use super::shard_filters::MARKER;
use crate::base::error_code::{Code, Failure};
use crate::plan::TablePlan;
use crate::schema::table_hierarchy::TableHierarchy;
use crate::schema::{Engine, TableSchema};
use crate::spec::job::JobSpec;

/// Adds the inherited filters of `sources` to the job's rules. `others` were planned earlier.
pub(in crate::plan) fn inherit_filters(
    spec: &mut JobSpec,
    engine: Engine,
    sources: &[&TableSchema],
    others: &[TablePlan],
) -> Result<(), Failure> {
    if sources.iter().all(|table| table.member.is_none()) {
        return Ok(());
    }
    let tables = sources
        .iter()
        .copied()
        .chain(others.iter().map(|it| &it.source));
    let hierarchy = TableHierarchy::new(engine, tables);
    let stated = spec.rules_by_table();
    let rules = sources
        .iter()
        .map(|table| stated.get(table.full_name().as_str()).copied());
    let rules = rules.chain(others.iter().map(|it| it.rule.as_ref()));
    let filters: Vec<Option<String>> = rules.map(|rule| rule?.filter.clone()).collect();
    for (at, table) in sources.iter().enumerate() {
        for filter in hierarchy
            .line(at)
            .skip(1)
            .filter_map(|above| filters[above].as_ref())
        {
            let name = table.full_name();
            let own = spec
                .rule_mut(&name)
                .filter
                .get_or_insert_with(|| filter.clone());
            // A filter that already has the shard's condition was compared when it was first planned.
            if *own != *filter && !own.ends_with(MARKER) && !filter.ends_with(MARKER) {
                let what = format!("{name}: the filter differs from that of its partitioned table");
                let fix = "filter either the partitioned table or its table partitions";
                return Err(Failure::new(Code::RuleInvalid, what).fix(fix));
            }
        }
    }
    Ok(())
}
