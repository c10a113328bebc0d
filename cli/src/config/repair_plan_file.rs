//! The repair plan file, which `sterna verify --plan` writes and `sterna repair --plan` reads.
//! The file of a job group is a list with one plan per member.

use std::collections::BTreeSet;
use std::path::Path;

use common::base::error_code::{Code, Failure};
use common::base::failure_json::API_VERSION;
use common::schema::counters::LaggingCounter;
use common::spec::group::GroupMember;
use common::spec::job::JobSpec;
use common::stored;
use common::verify::{DifferenceKind, RowDifference, TableRange};
use control::status::VerifyStatus;
use serde::{Deserialize, Serialize};

use crate::output::error::Result;
use crate::output::html;

const KIND: &str = "repair-plan";

/// The key ranges in which source and target differ. Contains some row values, but no passwords.
#[derive(Debug, Serialize, Deserialize)]
pub struct RepairPlan {
    pub api_version: String,
    pub kind: String,
    /// Options of the verification job that found the differences.
    pub spec: JobSpec,
    /// The tables in which a row that only the target has may belong to another writer.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub shared_tables: Vec<String>,
    /// The coordinators that ran the verification, unless it ran in its own process.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub cluster: Vec<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub group: Option<GroupMember>,
    /// Whether a counter lags, which a repair corrects even without `ranges`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_lagging_counters: bool,
    pub ranges: Vec<PlannedRange>,
}

/// A key range to repair. `counts` is informational.
#[derive(Debug, Serialize, Deserialize)]
pub struct PlannedRange {
    #[serde(flatten)]
    pub range: TableRange,
    #[serde(default)]
    pub counts: serde_json::Value,
    #[serde(default)]
    pub listed: Vec<RowDifference>,
}

impl RepairPlan {
    /// Returns the ranges for a CDC job. In `keyed_tables`, they select only the listed differences.
    pub fn requested_ranges(&self, keyed_tables: &BTreeSet<String>) -> Vec<TableRange> {
        let request = |planned: &PlannedRange| {
            let mut range = planned.range.clone();
            if !keyed_tables.contains(&range.table) || !range.keys.is_empty() {
                return Some(range);
            }
            let confirmed = planned.listed.iter().filter(|row| {
                !matches!(
                    row.class,
                    DifferenceKind::InFlight | DifferenceKind::Representation
                )
            });
            range.keys.extend(confirmed.map(|row| row.key_hash.clone()));
            (!range.keys.is_empty()).then_some(range)
        };
        self.ranges.iter().filter_map(request).collect()
    }

    /// Builds the plan for the differences that a verification found.
    pub fn new(
        spec: &JobSpec,
        shared_tables: Vec<String>,
        verify: &VerifyStatus,
        cluster: Vec<String>,
    ) -> RepairPlan {
        let range = |found: &control::status::DifferingRangeStatus| PlannedRange {
            range: found.range.clone(),
            counts: serde_json::json!(found.counts),
            listed: found.listed.clone(),
        };
        RepairPlan {
            api_version: API_VERSION.to_owned(),
            kind: KIND.to_owned(),
            // A plan is passed around for review, so it must not contain the webhook's URL.
            spec: JobSpec {
                notify: None,
                ..spec.options()
            },
            shared_tables,
            group: spec.group.clone(),
            cluster,
            has_lagging_counters: verify
                .schema
                .iter()
                .any(|found| found.kind == LaggingCounter::KIND),
            ranges: verify.differing.iter().map(range).collect(),
        }
    }
}

/// Atomically writes the plan of a job, or the plans of a group's members.
pub fn write(path: &Path, plans: &[RepairPlan]) -> Result<()> {
    let text = match plans {
        [plan] if plan.group.is_none() => serde_json::to_string_pretty(&stored::versioned(plan)),
        _ => serde_json::to_string_pretty(&Vec::from_iter(plans.iter().map(stored::versioned))),
    };
    let text = text.map_err(|error| Failure::new(Code::Internal, error.to_string()))?;
    html::write_atomically(path, &format!("{text}\n"))
}

/// Reads and validates the plans in a file.
pub fn read(path: &Path) -> Result<Vec<RepairPlan>> {
    let wrong = |what: String| {
        let what = format!("{}: {what}", path.display());
        Failure::new(Code::RepairPlan, what)
    };
    let text = std::fs::read_to_string(path).map_err(|error| wrong(error.to_string()))?;
    let plans: serde_json::Result<Vec<RepairPlan>> = if text.trim_start().starts_with('[') {
        serde_json::from_str(&text).and_then(|members: Vec<serde_json::Value>| {
            let read = |plan: &serde_json::Value| stored::from_json(plan.to_string().as_bytes());
            members.iter().map(read).collect()
        })
    } else {
        stored::from_json(text.as_bytes()).map(|plan| vec![plan])
    };
    let plans = plans.map_err(|error| wrong(error.to_string()))?;
    if plans.is_empty() {
        return Err(wrong("the file has no plan".to_owned()));
    }
    for plan in &plans {
        if plan.kind != KIND || plan.api_version != API_VERSION {
            let found = format!("{} {}", plan.kind, plan.api_version);
            return Err(wrong(format!(
                "the file's kind and version are {found:?}; expected {KIND} {API_VERSION}"
            )));
        }
        if let Some(problem) = plan.spec.problems().first() {
            return Err(wrong(format!("spec.{}: {}", problem.path, problem.message)));
        }
        if plan
            .group
            .as_ref()
            .map_or(plans.len() > 1, |group| group.index >= group.members.len())
        {
            return Err(wrong(format!(
                "the plan of {} names no member of a group",
                plan.spec.name
            )));
        }
    }
    Ok(plans)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_plan_error_names_the_file() {
        let dir = tempfile::tempdir().expect("a folder");
        let path = dir.path().join("plan.json");
        let error = read(&path).expect_err("not there");
        assert_eq!(error.code, Code::RepairPlan);
        for text in ["", "{}", "[]", "[1]", r#"{"kind": "other"}"#] {
            std::fs::write(&path, text).expect("writable");
            let error = read(&path).expect_err(text);
            assert_eq!(error.code, Code::RepairPlan);
            assert!(error.what.contains("plan.json"), "{error}");
        }
    }

    #[test]
    fn serialized_format_matches_golden_files() {
        // Serde cannot list these fields. Add a new field to the golden file too.
        let _ = |PlannedRange {
                     range: _,
                     counts: _,
                     listed: _,
                 }: PlannedRange| ();
        test_support::golden::GoldenFiles::default()
            .json::<RepairPlan>("local/repair_plan")
            .verify();
    }
}
