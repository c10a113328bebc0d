//! Passes the row filter of a partitioned table on to its table partitions, which are separate tables
//! of a job within one engine.

use crate::base::error_code::{Code, Failure};
use crate::plan::TablePlan;
use crate::schema::table_hierarchy::TableHierarchy;
use crate::schema::{Engine, TableSchema};
use crate::spec::job::JobSpec;
use crate::spec::transform_rules::DerivedFilter;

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
        .chain(others.iter().map(|table| &table.source));
    let hierarchy = TableHierarchy::new(engine, tables);
    let stated = spec.rules_by_table();
    let rules = sources
        .iter()
        .map(|table| stated.get(table.full_name().as_str()).copied());
    let rules = rules.chain(others.iter().map(|table| table.rule.as_ref()));
    let filters =
        Vec::from_iter(rules.map(|rule| Some((rule?.filter.clone()?, rule?.derived_filter))));
    for (at, table) in sources.iter().enumerate() {
        let inherited = hierarchy.line(at).skip(1);
        for (filter, derived) in inherited.filter_map(|above| filters[above].as_ref()) {
            let name = table.full_name();
            let own = spec.rule_mut(&name);
            if own.filter.is_none() {
                (own.filter, own.derived_filter) = (Some(filter.clone()), *derived);
            }
            // A filter that already has the shard's condition was compared when it was first planned.
            let is_compared = [own.derived_filter, *derived].contains(&Some(DerivedFilter::Shard));
            if own.filter.as_ref() != Some(filter) && !is_compared {
                let what = format!("{name}: the filter differs from that of its partitioned table");
                let fix = "filter either the partitioned table or its table partitions";
                return Err(Failure::new(Code::RuleInvalid, what).fix(fix));
            }
        }
    }
    Ok(())
}
