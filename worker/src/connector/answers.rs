//! What the checks of every engine say alike.

use common::check::{Check, End};
use common::code::{ErrorClass, Failure};

use super::error::Error;

/// Names that a check lists before it counts.
const NAMED_MAX: usize = 10;

/// A check that couldn't be made.
pub fn unasked(name: &str, end: End, error: Error) -> Check {
    let Failure {
        code, what, fixes, ..
    } = error.failure;
    let mut check = Check::failed(name, end, code, what);
    check.means = "this check could not be run, so its result is unknown".to_owned();
    check.fixes = fixes;
    check
}

/// The check `objects` of a target at which others are in their way.
///
/// # Errors
///
/// The `error` itself if it is no refusal, and may pass.
pub fn in_the_way(error: Error) -> Result<Check, Error> {
    if error.class != ErrorClass::Permanent {
        return Err(error);
    }
    Ok(unasked("objects", End::Target, error).means("the source's objects with these names cannot be created on the target"))
}

/// The first of the names, and how many more there are.
pub fn listed(names: &[String]) -> String {
    let shown = names.len().min(NAMED_MAX);
    let mut text = names[..shown].join(", ");
    if names.len() > shown {
        text.push_str(&format!(" and {} more", names.len() - shown));
    }
    text
}

/// Adds all of the fixes.
pub fn with_fixes(mut check: Check, fixes: impl IntoIterator<Item = String>) -> Check {
    check.fixes.extend(fixes);
    check
}

/// A fix that is for the target, in an error, which has no column for the end: what destroys must say where.
pub fn at_target(fix: String) -> String {
    if fix.starts_with("DROP ") {
        format!("{fix} -- at the target")
    } else {
        fix
    }
}
