//! Verifies that the target has the primary, unique and foreign keys that the job had to create.
//! Comparing rows cannot reveal a missing key, yet without it the target accepts rows that the
//! source would reject.

use std::collections::BTreeSet;

use super::{SchemaDifference, schema_diff, schema_drift_and_failures};
use crate::base::error_code::{Code, Failure};
use crate::base::remedy::{Action, Remedy};
use crate::plan::Plan;
use crate::schema::{ExistingObjects, TableSchema, WriteCounters};
use crate::spec::job::JobSpec;

/// The mark of the schema check within a cutover, whose own checks have validated the foreign keys.
pub const BEFORE_CUTOVER: WriteCounters = WriteCounters(String::new());

/// Returns whether the job creates the target's keys before its final verification. A reload may
/// leave them to its parent job.
pub fn should_verify_keys(plan: &Plan, spec: &JobSpec) -> bool {
    spec.makes_tables() && !spec.is_reload() && plan.target.archive.is_none()
}

/// Returns the primary, unique and foreign keys of plan `now` that the target's `tables` lack. Keys
/// in `reported` are skipped, because they were added to the source after planning.
pub fn find_missing_keys(
    now: &Plan,
    same_flavor: bool,
    tables: Vec<TableSchema>,
    reported: &[SchemaDifference],
) -> Vec<SchemaDifference> {
    let objects = Vec::new();
    let existing = ExistingObjects { tables, objects };
    let mut unique = BTreeSet::new();
    for table in &now.tables {
        let indexes = table.target.indexes.iter().filter(|index| index.unique);
        unique.extend(indexes.map(|index| (table.source.full_name(), index.name.clone())));
    }
    let is_key = |diff: &SchemaDifference| match diff.kind.as_str() {
        "primary_key" | "foreign_key" => true,
        "index" => unique.contains(&(diff.object.clone(), diff.name.clone())),
        _ => false,
    };
    let mut found =
        schema_diff::diff_schemas(&now.target, same_flavor, &now.tables, &[], &existing);
    found.retain(|diff| {
        diff.found.is_none() && is_key(diff) && !reported.iter().any(|other| other.is_about(diff))
    });
    found
}

/// Builds the error for missing keys. `followed` is whether the job can reload a table.
pub fn missing_keys_failure(
    missing: &[SchemaDifference],
    spec: &JobSpec,
    followed: bool,
) -> Failure {
    let describe = |diff: &SchemaDifference| {
        let key = match diff.kind.as_str() {
            "primary_key" => "the primary key".to_owned(),
            "foreign_key" => format!("the foreign key {}", diff.name),
            _ => format!("the unique key {}", diff.name),
        };
        let over = diff.expected.as_deref().unwrap_or_default();
        format!("{} of {}: {over}", key.trim_end(), diff.object)
    };
    let what = format!(
        "the target is missing {}",
        schema_drift_and_failures::join_abbreviated(missing.iter().map(describe))
    );
    let create = "create the missing objects on the target (`sterna plan --ddl --target-mode recreate` \
                  prints the statements without running them)";
    let mut failure = Failure::new(Code::SchemaDiffers, what)
        .remedy(Remedy::on_target(create).then(Action::Resume));
    if followed {
        let tables: BTreeSet<&str> = missing.iter().map(|diff| diff.object.as_str()).collect();
        failure = failure.remedy(spec.reload_remedy(&Vec::from_iter(tables).join(",")));
    }
    failure
}
