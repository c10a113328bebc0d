//! Describes what a CDC job cannot do with its tables, for `sterna plan`.

use common::plan::Plan;
use common::plan::capabilities::TableCapabilities;
use common::spec::job::{FollowMode, JobSpec};

/// Maximum number of tables named in one line. The JSON output has all of them.
const NAMES_SHOWN_MAX: usize = 20;

/// Returns the capabilities of each table, or none unless the job replicates continuously.
pub fn shown_capabilities(plan: &Plan, spec: &JobSpec) -> Vec<TableCapabilities> {
    match plan.follow {
        FollowMode::Live => plan.capabilities(spec),
        _ => Vec::new(),
    }
}

/// Returns one line for each capability that some table lacks.
pub fn describe_restrictions(plan: &Plan, spec: &JobSpec) -> Vec<String> {
    let capabilities = shown_capabilities(plan, spec);
    let describe = |has: fn(&TableCapabilities) -> bool, restriction: &str| {
        let tables = plan.tables.iter().zip(&capabilities);
        let lacking = tables.filter(|(_, capabilities)| !has(capabilities));
        let names = Vec::from_iter(lacking.map(|(table, _)| table.source.full_name()));
        let names = match names.len() {
            0 => return None,
            count if count == plan.tables.len() => "all tables".to_owned(),
            count if count <= NAMES_SHOWN_MAX => names.join(", "),
            count => format!(
                "{} and {} more",
                names[..NAMES_SHOWN_MAX].join(", "),
                count - NAMES_SHOWN_MAX
            ),
        };
        Some(format!("{restriction}: {names}"))
    };
    let lines = [
        describe(|table| table.stream, "synced when writes stop"),
        describe(
            |table| table.spool,
            "not spooled, so the source retains its log during the copy",
        ),
        describe(|table| table.sync, "not synced automatically"),
        describe(|table| table.reload, "not reloaded after a schema change"),
        describe(
            |table| table.reverse_ddl,
            "schema changes not replicated after a cutover",
        ),
    ];
    lines.into_iter().flatten().collect()
}
