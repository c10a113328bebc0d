//! Turns an inspected job into the command that adopts or refuses its plan.
//!
//! A small job is planned within a leader tick. A large one takes seconds, so the leader copies its
//! [`PlanningInput`] out of the state, and plans it on another thread.

use std::sync::Arc;

use crate::state::{Command, Job, State};
use common::assessment::planning::plan_assessment;
use common::base::error_code::{Code, Failure};
use common::base::id::JobId;
use common::base::limits::LARGE_PLAN_TABLES;
use common::plan::pagination::CatalogPage;
use common::plan::{self, Plan};
use common::schema::Catalog;
use common::spec::group::GroupMember;
use common::spec::job::{FollowMode, JobPurpose, JobSpec};
use common::verify::planner::plan_verification;

/// Everything that planning a job reads from the replicated state.
pub struct PlanningInput {
    pub job: JobId,
    inspection: usize,
    seed: u64,
    spec: JobSpec,
    catalog: Catalog,
    pages: Vec<Arc<CatalogPage>>,
    /// For a reload, the plan of the job whose tables it replaces.
    parent: Option<Arc<Plan>>,
    /// For a verification, the migration that wrote the target, if its scope matters.
    migration: Option<(JobSpec, Arc<Plan>)>,
    /// The plan of the CDC job that this job verifies or reverses.
    followed: Option<Arc<Plan>>,
    shared_tables: Vec<String>,
    group: Option<GroupMember>,
    slots: u32,
}

/// Returns the command that adopts or refuses the plan of a small job that waits for one.
pub(super) fn plan_small_job(state: &State, id: JobId, job: &Job, seed: u64) -> Option<Command> {
    if is_large(state, id, job) {
        return None;
    }
    Some(PlanningInput::new(state, id, job, seed)?.into_command())
}

fn is_large(state: &State, id: JobId, job: &Job) -> bool {
    state.catalog_pages(id).next().is_some()
        || parent_plan(state, job).is_some_and(|plan| plan.tables.len() > LARGE_PLAN_TABLES)
}

fn parent_plan<'a>(state: &'a State, job: &Job) -> Option<&'a Arc<Plan>> {
    state.job(job.spec.reloaded_job()?)?.plan.as_ref()
}

fn followed_job<'a>(state: &'a State, spec: &JobSpec) -> Option<&'a Job> {
    if let JobPurpose::Verify(options) = &spec.purpose {
        let uid = options.following.as_ref()?;
        return state.jobs().map(|(_, job)| job).find(|job| job.uid == *uid);
    }
    let (_, stream) = state.stream_of(spec.reversed_job()?)?;
    Some(stream)
}

/// Returns the filtered or appending job that a verification follows, or else the latest one with
/// its endpoints and rules.
fn verified_migration(state: &State, spec: &JobSpec) -> Option<(JobSpec, Arc<Plan>)> {
    let JobPurpose::Verify(options) = &spec.purpose else {
        return None;
    };
    let is_verified = |job: &Job| match &options.following {
        Some(uid) => job.uid == *uid,
        None => {
            let other = &job.spec;
            other.moves_rows()
                && !other.is_reload()
                && (&other.source, &other.target, &other.rules)
                    == (&spec.source, &spec.target, &spec.rules)
        }
    };
    let candidates = state.jobs().filter(|(_, job)| is_verified(job));
    let (_, job) = candidates.max_by_key(|(id, _)| *id)?;
    if !job.spec.has_filters() && !job.spec.shares_tables() {
        return None;
    }
    Some((job.spec.clone(), job.plan.clone()?))
}

impl PlanningInput {
    /// Returns the input of the oldest large job that waits for a plan. `seed` is fresh entropy.
    pub fn next_large_job(state: &State, seed: u64) -> Option<PlanningInput> {
        let mut large = state
            .active_jobs()
            .filter(|(id, job)| is_large(state, *id, job));
        large.find_map(|(id, job)| PlanningInput::new(state, id, job, seed))
    }

    fn new(state: &State, id: JobId, job: &Job, seed: u64) -> Option<PlanningInput> {
        let catalog = job.catalog.as_deref()?;
        Some(PlanningInput {
            job: id,
            inspection: state.unplanned_inspection(id)?,
            seed,
            spec: JobSpec {
                has_earlier_defaults: state.has_earlier_defaults(job),
                ..job.spec.clone()
            },
            catalog: catalog.clone(),
            pages: state.catalog_pages(id).cloned().collect(),
            parent: parent_plan(state, job).cloned(),
            migration: verified_migration(state, &job.spec),
            followed: followed_job(state, &job.spec).and_then(|job| job.plan.clone()),
            shared_tables: job
                .spec
                .repair()
                .map_or_else(Vec::new, |repair| repair.shared_tables.clone()),
            group: job.spec.group.clone(),
            slots: state.slots(),
        })
    }

    /// Returns a test of whether the job still awaits a plan of this input.
    pub fn is_current(&self) -> impl Fn(&State) -> bool + use<> {
        let (job, inspection) = (self.job, self.inspection);
        move |state| state.unplanned_inspection(job) == Some(inspection)
    }

    /// Plans the job. Returns the command that adopts or refuses the plan.
    pub fn into_command(self) -> Command {
        let job = self.job;
        match self.build() {
            Ok(plan) => Command::AdoptPlan {
                job,
                plan: Box::new(plan),
            },
            Err(failure) => Command::RefusePlan { job, failure },
        }
    }

    fn build(self) -> Result<Plan, Failure> {
        let (mut catalog, seed) = (self.catalog, self.seed);
        for page in self.pages {
            catalog.append_page(Arc::unwrap_or_clone(page));
        }
        if self.spec.purpose == JobPurpose::Assess {
            return Ok(plan_assessment(catalog, &self.spec, seed, self.slots)?.in_group(self.group));
        }
        if !self.spec.moves_rows() {
            let spec = self.followed.as_ref().map(|followed| {
                followed.restore_inferred_types(&mut catalog);
                // The followed plan says what each table has inherited.
                catalog.findings.inherited_rules.clear();
                let mut spec = followed.with_current_names(&self.spec);
                followed.omit_unlike_columns(&mut spec);
                plan::with_applicable_rules(&spec, &catalog)
            });
            let spec = spec.as_ref().unwrap_or(&self.spec);
            let mut plan = plan_verification(catalog, spec, seed, self.slots)?.in_group(self.group);
            match &self.followed {
                Some(followed) => plan.skip_deferred_tables(followed),
                // The migration has passed the gate.
                None if self.migration.is_some() => {}
                None => plan.inventory().require_acceptance(spec)?,
            }
            plan.strategy.shared_tables.extend(self.shared_tables);
            if let Some((spec, migration)) = &self.migration {
                plan.inherit_scope(spec, migration);
            }
            plan.note_unknown_ownership(&self.spec);
            return Ok(plan);
        }
        let others = self.parent.as_ref().map_or(&[][..], |plan| &plan.tables);
        // Only another engine converts values, and a catalog can be large.
        let spare = (catalog.source.engine != catalog.target.engine).then(|| catalog.clone());
        let mut plan = plan::build_plan_among(catalog, &self.spec, seed, self.slots, others)
            .map_err(|failure| with_omissions(failure, spare, &self.spec))?
            .in_group(self.group);
        plan.inventory().require_acceptance(&self.spec)?;
        if let Some(forward) = &self.followed {
            plan.inherit_deferred_tables(forward)?;
        }
        if let Some(parent) = self.parent.as_ref().filter(|_| self.spec.shares_tables()) {
            plan.check_added_claims(&self.spec, parent)?;
        }
        if plan.follow == FollowMode::Live && !self.spec.is_reload() {
            plan.note_exclusive_tables(&self.spec);
        }
        if self.spec.has_rows() {
            plan.note_unknown_ownership(&self.spec);
        }
        Ok(plan)
    }
}

/// Extends the refusal of lossy conversions by that of omissions, so that one answer suffices.
fn with_omissions(mut failure: Failure, catalog: Option<Catalog>, spec: &JobSpec) -> Failure {
    if let Some(catalog) = catalog.filter(|_| failure.code == Code::LossNotAccepted)
        && let Ok(plan) = plan::build_plan(catalog, &spec.accepting_all(), 0, 1)
        && let Err(omissions) = plan.inventory().require_acceptance(spec)
    {
        failure.what = format!("{}\n{}", failure.what, omissions.what);
        failure.add_remedies(omissions.remedies());
    }
    failure
}
