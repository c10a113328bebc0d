//! Turns the violations of the target's constraints into findings.

use super::finding::{Finding, Severity};
use super::scan_result::{ViolatingRows, Violation};
use crate::spec::job::JobSpec;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ConstraintKind {
    Unique,
    Check,
    /// The column's type, which is violated only if the server raises an error.
    Type,
    ForeignKey,
}

impl Violation {
    fn describe(self) -> (&'static str, Severity, &'static str) {
        use Severity::{Blocking, Warning};
        match self {
            Self::Duplicate => (
                "duplicate-key",
                Blocking,
                "rows that are equal in the target's",
            ),
            Self::DuplicateIfAccepted => (
                "duplicate-key",
                Warning,
                "rows that accepting their loss would make equal in the target's",
            ),
            Self::Occupied => (
                "duplicate-key",
                Blocking,
                "rows that equal an existing row in the target's",
            ),
            Self::Check => ("check-violated", Blocking, "rows that violate the target's"),
            Self::Rejected => (
                "value-rejected",
                Blocking,
                "these and possibly more rows raise an error in the target's",
            ),
            Self::MissingParent => (
                "missing-parent",
                Warning,
                "rows without a parent for the target's",
            ),
            Self::LostParent => (
                "missing-parent",
                Blocking,
                "rows that have a parent only on the source, for the",
            ),
            Self::Unchecked => (
                "constraint-not-checked",
                Warning,
                "the rows were not checked against the target's",
            ),
        }
    }
}

/// Returns the findings for a table's violations.
pub(super) fn constraint_findings(
    spec: &JobSpec,
    table: &str,
    scanned: &[ViolatingRows],
) -> Vec<Finding> {
    let finding = |found: &ViolatingRows| {
        let (violation, title) = (found.violation, &found.constraint);
        let (code, severity, text) = violation.describe();
        let mut finding = Finding::new(code, severity, (table, ""), format!("{text} {title}"));
        match violation {
            // Such a job expects its rows on the target.
            Violation::Occupied if spec.has_rows() => None,
            Violation::Unchecked => Some(finding),
            _ => {
                (finding.count, finding.examples) = (Some(found.count), found.examples.clone());
                let advice = "correct these rows on the source, change the target's definition, or \
                              skip them with a `filter`";
                Some(finding.with_choice(None, advice))
            }
        }
    };
    scanned.iter().filter_map(finding).collect()
}
