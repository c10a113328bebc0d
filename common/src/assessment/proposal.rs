//! Makes the decisions of an assessment, and plans the job with each one to find its side effects.
//!
//! A setting that preserves behavior is active only if the job can be planned with it, omits no
//! further definition, and keeps its failback.

use std::collections::{BTreeMap, BTreeSet};

use super::behavior::definitions::{self, omitted_definitions, unaccepted_omissions};
use super::behavior::evidence;
use super::behavior::server_zones::ServerZones;
use super::behavior::{column_decisions, own_schema};
use super::decision::{Decision, JobSetting, list_names};
use super::finding::Finding;
use super::grouping::group_findings;
use super::planning::{one_time_copy, remaining_catalog};
use super::scan_result::Resolution;
use crate::base::error_code::Failure;
use crate::cutover::reverse_replication_plan::failback_obstacles;
use crate::plan::mapping::key_collation;
use crate::plan::{self, Plan};
use crate::schema::Catalog;
use crate::schema::inventory::Item;
use crate::spec::job::JobSpec;
use crate::verify::TableVerdict;

/// A job with the settings chosen so far, and its plan, which includes the schema objects.
struct Proposal {
    spec: JobSpec,
    plan: Plan,
}

impl Proposal {
    fn new(catalog: &Catalog, spec: JobSpec) -> Result<Proposal, Failure> {
        let plan = plan::build_plan(
            remaining_catalog(catalog, &spec),
            &one_time_copy(&spec),
            0,
            1,
        )?;
        Ok(Proposal { spec, plan })
    }

    /// Adds the side effects of `decision` to its advice. Returns the job with its settings, if that
    /// can be planned, and whether it is free of side effects.
    fn try_decision(&self, catalog: &Catalog, decision: &mut Decision) -> Option<(Proposal, bool)> {
        let first = decision.settings.first()?.clone();
        let mut spec = self.spec.clone();
        decision
            .settings
            .iter()
            .for_each(|setting| setting.apply(&mut spec));
        let trial = match Proposal::new(catalog, spec) {
            Ok(trial) => trial,
            Err(failure) => {
                decision.add_advice(&format!("the job is then refused: {}", failure.what));
                return None;
            }
        };
        let omitted =
            Vec::from_iter(&omitted_definitions(&trial.plan) - &omitted_definitions(&self.plan));
        if !omitted.is_empty() {
            decision.add_advice(&format!("this omits {}", list_names(&omitted)));
        }
        // The scanned job already drops the columns that cannot be planned.
        let drops = matches!(
            first,
            JobSetting::Resolution {
                resolution: Resolution::Drop,
                ..
            }
        );
        let obstacles =
            |job: &Proposal| BTreeSet::from_iter(failback_obstacles(&job.spec, &job.plan));
        let keeps_failback = !drops && obstacles(&trial).is_subset(&obstacles(self));
        if !keeps_failback {
            decision.prevents_failback = true;
            decision.add_advice("this prevents failback");
        }
        Some((trial, keeps_failback && omitted.is_empty()))
    }
}

/// Returns the decisions for the scanned job `spec` and its `plan`. A fix of `findings` that changes
/// a type family becomes a choice. `checked` has the items that preflight checks have found.
pub fn make_decisions(
    catalog: &Catalog,
    (spec, plan): (JobSpec, Plan),
    findings: &mut [Finding],
    scanned: &BTreeMap<String, TableVerdict>,
    zones: &ServerZones,
    mut checked: Vec<Item>,
) -> Vec<Decision> {
    let keys = evidence::differently_compared_keys(&plan, scanned);
    if !keys.is_empty() {
        // The check has seen only the first rows.
        checked.retain(|item| item.name != key_collation::NAME);
        checked.push(key_collation::item(&list_names(&keys)));
    }
    let mut decisions = group_findings(&spec, &plan, findings);
    // The check `omissions` reports why a job cannot be planned with its schema objects.
    let mut job = Proposal::new(catalog, spec.clone()).unwrap_or(Proposal { spec, plan });
    if job.spec.target.is_archive() {
        decisions.extend(unaccepted_omissions(&job.spec, &job.plan, zones, &checked));
        return decisions;
    }
    let omissions_position = decisions.len();
    // The job cannot run without the required choices, so later decisions assume them.
    for decision in &mut decisions {
        if let Some((trial, _)) = job.try_decision(catalog, decision)
            && (decision.is_active || decision.is_required())
        {
            job = trial;
        }
    }
    for mut decision in column_decisions(&job.spec, &job.plan, scanned, Some(zones)) {
        match job.try_decision(catalog, &mut decision) {
            Some((trial, true)) if decision.is_active => job = trial,
            Some(_) => decision.is_active = false,
            None => (decision.is_active, decision.settings) = (false, Vec::new()),
        }
        decisions.push(decision);
    }
    // A fix, such as a case-insensitive type, can make an acceptance unnecessary.
    let omissions = unaccepted_omissions(&job.spec, &job.plan, zones, &checked);
    decisions.splice(omissions_position..omissions_position, omissions);
    decisions.extend(definitions::remaining_differences(&job.spec, &job.plan));
    decisions.extend(own_schema::advise(&job.spec, &job.plan));
    decisions
}
