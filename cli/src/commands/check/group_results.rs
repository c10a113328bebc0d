//! Combines the check results of a group's members. An identical result appears once, and names its
//! members unless all have it.

use std::collections::BTreeMap;

use common::assessment::decision::Decision;
use common::plan::preflight_result::{Check, CheckOutcome};
use common::spec::group::{GroupKind, GroupMember};
use control::status::merge_member_lists;

use super::CheckResults;
use super::assessment::Assessment;

/// Combines one result per member. There is an assessment only if every member has one.
pub fn combine(group: &GroupMember, results: Vec<CheckResults>) -> CheckResults {
    let (mut checks, assessments): (Vec<Vec<Check>>, Vec<_>) = results.into_iter().unzip();
    // The details of passed checks differ for nearly every database, and would bury the problems.
    if matches!(group.kind, GroupKind::Server(_)) {
        summarize_passed(&mut checks);
    }
    let checks = merge_member_lists(
        labels(group).zip(checks),
        |check| format!("{check:?}"),
        |check| &mut check.found,
    );
    let assessments: Option<Vec<Assessment>> = assessments.into_iter().collect();
    (
        checks,
        assessments.map(|all| combine_assessments(group, all)),
    )
}

/// Drops the details of each passed check for which the members have different ones.
fn summarize_passed(by_member: &mut [Vec<Check>]) {
    let mut passed = BTreeMap::<_, Vec<&mut Check>>::new();
    for check in by_member.iter_mut().flatten() {
        if check.grade == CheckOutcome::Passed && check.name != super::assessment::CHECK_NAME {
            let key = (check.name.clone(), check.end.word());
            passed.entry(key).or_default().push(check);
        }
    }
    for checks in passed.into_values() {
        if checks.iter().any(|check| check.found != checks[0].found) {
            for check in checks {
                check.found = "no problem found".to_owned();
            }
        }
    }
}

fn combine_assessments(group: &GroupMember, all: Vec<Assessment>) -> Assessment {
    let tables = all.iter().map(|assessment| assessment.tables).sum();
    let rows = all.iter().map(|assessment| assessment.rows).sum();
    let (findings, mut decisions): (Vec<_>, Vec<_>) = all
        .into_iter()
        .map(|assessment| (assessment.findings, assessment.decisions))
        .unzip();
    require_agreement(&mut decisions);
    let mut findings = merge_member_lists(
        labels(group).zip(findings),
        |finding| format!("{finding:?}"),
        |finding| &mut finding.description,
    );
    findings.sort_by_key(|finding| finding.severity);
    let decisions = merge_member_lists(labels(group).zip(decisions), decision_key, |decision| {
        &mut decision.description
    });
    Assessment {
        tables,
        rows,
        findings,
        decisions,
        job_file: None,
    }
}

/// Turns a fix into a choice unless every member proposes it. A setting applies to all members, and
/// could lose data in the others.
fn require_agreement(by_member: &mut [Vec<Decision>]) {
    let proposed = by_member.to_vec();
    for decision in by_member.iter_mut().flatten() {
        let agrees = |other: &Decision| other.is_active && other.settings == decision.settings;
        let is_agreed = proposed.iter().all(|list| list.iter().any(agrees));
        decision.is_active &= is_agreed;
    }
}

/// Ignores the descriptions, whose row counts differ among shards.
fn decision_key(decision: &Decision) -> String {
    let key = (
        decision.code,
        decision.severity,
        decision.is_active,
        &decision.subjects,
        &decision.settings,
    );
    format!("{key:?}")
}

fn labels(group: &GroupMember) -> impl ExactSizeIterator<Item = &str> {
    group.members.iter().map(String::as_str)
}
