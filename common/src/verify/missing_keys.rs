//! Verifies that the target has the primary, unique and foreign keys that the job had to create.
//! Comparing rows cannot reveal a missing key, yet without it the target accepts rows that the
//! source would reject.

use std::collections::BTreeSet;

use super::{SchemaDifference, schema_diff, schema_drift};
use crate::base::error_code::{Code, Failure};
use crate::base::remedy::{Action, Remedy};
use crate::plan::Plan;
use crate::schema::{ExistingObjects, TableSchema};
use crate::spec::job::JobSpec;

/// Returns whether the job creates the target's keys before its final verification. A reload may
/// leave them to its parent job.
pub fn should_verify_keys(plan: &Plan, spec: &JobSpec) -> bool {
    spec.makes_tables() && spec.reload.is_none() && plan.target.archive.is_none()
}

/// Returns the primary, unique and foreign keys of plan `now` that the target's `tables` lack. Keys
/// in `told` are skipped, because they were added to the source after planning.
pub fn find_missing_keys(
    now: &Plan,
    alike: bool,
    tables: Vec<TableSchema>,
    told: &[SchemaDifference],
) -> Vec<SchemaDifference> {
    let objects = Vec::new();
    let there = ExistingObjects { tables, objects };
    let is_unique = |one: &SchemaDifference| {
        let own = { now.tables.iter() }.filter(|table| table.source.full_name() == one.object);
        let mut indexes = own.flat_map(|table| &table.target.indexes);
        indexes.any(|index| index.unique && index.name == one.name)
    };
    let is_key = |one: &SchemaDifference| match one.kind.as_str() {
        "primary_key" | "foreign_key" => true,
        "index" => is_unique(one),
        _ => false,
    };
    let mut found = schema_diff::diff_schemas(&now.target, alike, &now.tables, &[], &there);
    found.retain(|one| {
        one.found.is_none() && is_key(one) && !told.iter().any(|other| other.is_about(one))
    });
    found
}

/// Builds the error for missing keys. `followed` is whether the job can reload a table.
pub fn missing_keys_failure(
    missing: &[SchemaDifference],
    spec: &JobSpec,
    followed: bool,
) -> Failure {
    let said = |one: &SchemaDifference| {
        let key = match one.kind.as_str() {
            "primary_key" => "the primary key".to_owned(),
            "foreign_key" => format!("the foreign key {}", one.name),
            _ => format!("the unique key {}", one.name),
        };
        let over = one.expected.as_deref().unwrap_or_default();
        format!("{} of {}: {over}", key.trim_end(), one.object)
    };
    let what = format!(
        "the target is missing {}",
        schema_drift::join_abbreviated(missing.iter().map(said))
    );
    let create = "create the missing objects on the target (`sterna plan --ddl --target-mode recreate` \
                  prints the statements without running them)";
    let mut failure = Failure::new(Code::SchemaDiffers, what)
        .remedy(Remedy::on_target(create).then(Action::Resume));
    if followed {
        let tables: BTreeSet<&str> = missing.iter().map(|one| one.object.as_str()).collect();
        failure = failure.remedy(spec.reload_remedy(&Vec::from_iter(tables).join(",")));
    }
    failure
}
