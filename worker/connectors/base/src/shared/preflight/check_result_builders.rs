//! Helpers that build preflight check results in the same form for every engine.

use common::base::error_code::{ErrorClass, Failure};
use common::plan::preflight_result::{Check, CheckScope};

use crate::api::error::Error;

/// Maximum number of names in a message. Further names are only counted.
const LISTED_NAMES_MAX: usize = 10;

/// Returns the failed result of a check that could not run because of `error`.
pub fn check_not_run(name: &str, end: CheckScope, error: Error) -> Check {
    let Failure {
        code, what, fixes, ..
    } = error.failure;
    let mut check = Check::failed(name, end, code, what);
    check.means = "this check could not be run, so its result is unknown".to_owned();
    check.fixes = fixes;
    check
}

/// Converts an error about conflicting objects on the target into the failed check `objects`.
///
/// # Errors
///
/// Returns `error` itself if it is not permanent.
pub fn object_conflict_check(error: Error) -> Result<Check, Error> {
    if error.class != ErrorClass::Permanent {
        return Err(error);
    }
    Ok(check_not_run("objects", CheckScope::Target, error)
        .means("the source's objects with these names cannot be created on the target"))
}

/// Joins the first ten names with commas and appends the number of omitted names.
pub fn format_name_list(names: &[String]) -> String {
    let shown = names.len().min(LISTED_NAMES_MAX);
    let mut text = names[..shown].join(", ");
    if names.len() > shown {
        text.push_str(&format!(" and {} more", names.len() - shown));
    }
    text
}

/// Appends `fixes` to the remedies of `check`.
pub fn with_fixes(mut check: Check, fixes: impl IntoIterator<Item = String>) -> Check {
    check.fixes.extend(fixes);
    check
}
