//! The pre-cutover check for external writes: writes to the inactive side by clients other than
//! Sterna.
//!
//! Such rows exist on that side only, and would become production data at the cutover.

use common::base::error_code::Code;
use common::base::id::Millis;
use common::cutover::VerificationCoverage;
use common::plan::preflight_result::{Check, CheckScope};

/// The result of detecting writes by clients other than Sterna. See `WriteBlocker::external_writes`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ExternalWrites {
    /// External writes were impossible because the write block is enabled.
    Shut,
    /// No external write occurred. The text states the detection method and the period covered.
    Nobody(String),
    /// No external write occurred within the given number of milliseconds, but earlier history is
    /// no longer available.
    Lately(String, u64),
    Wrote {
        what: String,
        /// Minimum age of the latest external write in milliseconds, by the server's clock, if
        /// known.
        ago_ms: Option<u64>,
        /// Whether the writes were certainly external, whatever the outcome of Sterna's own
        /// transactions.
        sure: bool,
    },
    /// External writes cannot be detected, for the given reason.
    Unknown(String),
}

/// Grades detected external writes as the check `others-wrote`.
///
/// The writes do not prevent a cutover if all rows were verified after them, or will be verified
/// while writes are blocked, when a difference aborts the cutover.
pub fn check_external_writes(
    end: CheckScope,
    job: &str,
    found: ExternalWrites,
    coverage: VerificationCoverage,
) -> Check {
    let name = "others-wrote";
    let warning = |what: String| Check::warning(name, end, Code::CheckFound, what);
    let compare = format!("sterna verify -j {job}");
    match found {
        ExternalWrites::Shut => {
            let what = "only Sterna can write to the tables, because the write block is enabled";
            Check::passed(name, end, what)
        }
        ExternalWrites::Nobody(by) => {
            let what = format!("only Sterna has written to the tables, {by}");
            Check::passed(name, end, what)
        }
        ExternalWrites::Lately(by, ago_ms) => {
            let what = format!("only Sterna has written to the tables, {by}");
            let is_seen = match coverage {
                VerificationCoverage::Never => false,
                VerificationCoverage::Before(ms) => ms < ago_ms,
                VerificationCoverage::Meanwhile => true,
            };
            if is_seen {
                return Check::passed(name, end, what);
            }
            let impact = "earlier writes by other clients can no longer be ruled out; only \
                 verification would detect them";
            warning(what).means(impact).fix(compare)
        }
        ExternalWrites::Unknown(why) if coverage == VerificationCoverage::Meanwhile => {
            let what = format!(
                "cannot determine whether other clients wrote to the tables ({why}); all \
                 tables will be verified while writes are blocked"
            );
            Check::passed(name, end, what)
        }
        ExternalWrites::Unknown(why) => {
            let what = format!("cannot determine whether other clients wrote to the tables: {why}");
            let impact = "only verification would detect rows that other clients wrote";
            warning(what).means(impact).fix(compare)
        }
        ExternalWrites::Wrote { what, ago_ms, sure } => {
            let is_seen = match (coverage, ago_ms) {
                (VerificationCoverage::Before(ms), Some(ago_ms)) => ms < ago_ms,
                _ => false,
            };
            if is_seen {
                let what = format!("{what}; all rows were verified after these writes");
                return Check::passed(name, end, what);
            }
            if coverage == VerificationCoverage::Meanwhile {
                let impact = "all tables will be verified while writes are blocked, and any difference \
                     aborts the cutover";
                return warning(what).means(impact).fix(compare);
            }
            let is_late = ago_ms.is_some() || coverage == VerificationCoverage::Never;
            let check = if sure && is_late {
                Check::failed(name, end, Code::CheckFound, what)
            } else {
                warning(what)
            };
            let impact = unverified_writes_consequence(is_late);
            check.means(impact).fix(compare)
        }
    }
}

/// Explains external writes. `is_late` is true if no verification can have seen them.
fn unverified_writes_consequence(is_late: bool) -> &'static str {
    if is_late {
        "writes by other clients make source and target differ, and no verification \
         has run since these writes"
    } else {
        "writes by other clients make source and target differ; the server does not \
         report when they happened, so the last verification may have missed them"
    }
}

/// Formats the time elapsed since `then`, such as "5 min ago".
pub fn format_time_ago(now: u64, then: Millis) -> String {
    let minutes = now.saturating_sub(then.0) / 60_000;
    match minutes {
        0 => "less than a minute ago".to_owned(),
        1..120 => format!("{minutes} min ago"),
        120..2_880 => format!("{} h ago", minutes / 60),
        _ => format!("{} days ago", minutes / 1_440),
    }
}

#[cfg(test)]
mod tests {
    use common::plan::preflight_result::CheckOutcome::{self, Failed, Passed, Warning};

    use super::*;

    fn grade(found: ExternalWrites, coverage: VerificationCoverage) -> CheckOutcome {
        check_external_writes(CheckScope::Target, "shop", found, coverage).grade
    }

    #[test]
    fn only_unverified_external_writes_block_a_cutover() {
        let wrote = |ago_ms, certain| ExternalWrites::Wrote {
            what: String::new(),
            ago_ms,
            sure: certain,
        };
        let unknown = || ExternalWrites::Unknown(String::new());
        let lately = |ago_ms| ExternalWrites::Lately(String::new(), ago_ms);
        let before = VerificationCoverage::Before(5);
        for (found, coverage, expected) in [
            (ExternalWrites::Shut, VerificationCoverage::Never, Passed),
            (
                ExternalWrites::Nobody(String::new()),
                VerificationCoverage::Never,
                Passed,
            ),
            (unknown(), VerificationCoverage::Never, Warning),
            (unknown(), VerificationCoverage::Meanwhile, Passed),
            (lately(6), before, Passed),
            (lately(4), before, Warning),
            (lately(6), VerificationCoverage::Never, Warning),
            (lately(4), VerificationCoverage::Meanwhile, Passed),
            (wrote(Some(6), true), before, Passed),
            (wrote(Some(4), true), before, Failed),
            (
                wrote(Some(4), true),
                VerificationCoverage::Meanwhile,
                Warning,
            ),
            (wrote(Some(6), true), VerificationCoverage::Never, Failed),
            (wrote(None, true), before, Warning),
            (wrote(None, true), VerificationCoverage::Never, Failed),
            (wrote(None, false), VerificationCoverage::Never, Warning),
        ] {
            let shown = format!("{found:?}, {coverage:?}");
            assert_eq!(grade(found, coverage), expected, "{shown}");
        }
    }
}
