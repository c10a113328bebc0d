//! The error of a cutover whose checks failed.

use crate::base::error_code::{Code, Failure};
use crate::base::remedy::Remedy;
use crate::plan::preflight_result::{Check, CheckOutcome};

/// Builds the failure that rejects a cutover, listing each failed check with its finding and
/// remedies.
pub fn cutover_refusal(found: &[Check]) -> Failure {
    let failed = found
        .iter()
        .filter(|check| check.grade == CheckOutcome::Failed);
    let mut what = Vec::new();
    let mut fixes = Vec::new();
    for check in failed {
        what.push(format!("{}: {}", check.name, check.found));
        fixes.extend(check.fixes.iter().cloned());
    }
    let mut failure = Failure::new(Code::CutoverRefused, what.join("; "));
    failure.add_remedies(fixes.into_iter().map(Remedy::step));
    failure
}
