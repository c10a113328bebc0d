//! Carries the warnings about data loss or harm to an application from the inspect task to the user,
//! who may never run `sterna check`.

use common::base::error_code::Code;
use common::plan::preflight_result::{Check, CheckOutcome};

const HAZARDS: &[&str] = &[
    "behavior",
    "ddl-dating",
    "default-privileges",
    "deferred-tables",
    "definers",
    "filtered-values",
    "lock-waits",
    "merge-definitions",
    "outside-parents",
    "row-security-lost",
    "scope",
    "shard-collations",
    "shard-consistency",
    "shard-foreign-keys",
    "shard-unique-keys",
    "target-only-children",
    "target-only-columns",
    "write-stop-account",
];

pub(crate) fn from_checks(checks: &[Check]) -> Vec<String> {
    let hazards = checks.iter().filter(|check| {
        check.grade == CheckOutcome::Warning
            && check.code != Some(Code::NotVisible)
            && HAZARDS.contains(&check.name.as_str())
    });
    let notes = hazards.map(|check| {
        let mut parts = vec![check.found.as_str(), check.means.as_str()];
        parts.extend(check.fixes.iter().map(|fix| fix.trim_start_matches("-- ")));
        format!("preflight warning {}: {}", check.name, parts.join("; "))
    });
    notes.collect()
}
