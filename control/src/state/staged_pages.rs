//! Collects the pages of a large catalog or plan, which arrive in one Raft log entry each.
//!
//! Catalog pages belong to one lease of the inspect task, and count only if that lease completes.
//! Plan pages belong to one planning attempt, and count only if that attempt is adopted. Pages of
//! different leases or attempts are therefore never mixed, whichever process fails.

use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::copy::two_phase_commit::check_job_running;
use super::{Applied, Job, Phase, PlanAttempt, Rejected, State, TaskStage};
use common::base::id::JobId;
use common::plan::Plan;
use common::plan::pagination::{CatalogPage, PlanPage};
use common::protocol::lease::{Lease, WorkUnit};

/// The pages received so far from one `owner`: a lease or a planning attempt.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct StagedPages<O, P> {
    owner: O,
    pages: Vec<Shared<P>>,
}

pub(super) type StagedCatalog = StagedPages<Lease, CatalogPage>;
pub(super) type StagedPlan = StagedPages<PlanAttempt, PlanPage>;

/// A page that copies of the state share.
#[derive(Clone, Debug, PartialEq)]
struct Shared<P>(Arc<P>);

impl<P: Serialize> Serialize for Shared<P> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        P::serialize(&self.0, serializer)
    }
}

impl<'de, P: Deserialize<'de>> Deserialize<'de> for Shared<P> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        P::deserialize(deserializer).map(|page| Shared(Arc::new(page)))
    }
}

/// Stores page `index` of `owner`. A repeated page is ignored, and the first page of a new owner
/// replaces the pages of the previous owner.
fn stage<O: PartialEq, P>(
    staged: &mut BTreeMap<JobId, StagedPages<O, P>>,
    job: JobId,
    owner: O,
    index: u32,
    page: P,
) -> Result<Applied, Rejected> {
    let own = staged.get_mut(&job).filter(|own| own.owner == owner);
    let next = own.as_ref().map_or(0, |own| own.pages.len());
    let page = Shared(Arc::new(page));
    match ((index as usize).cmp(&next), own) {
        (Ordering::Less, _) => {}
        (Ordering::Equal, Some(own)) => own.pages.push(page),
        (Ordering::Equal, None) => {
            _ = staged.insert(
                job,
                StagedPages {
                    owner,
                    pages: vec![page],
                },
            )
        }
        (Ordering::Greater, _) => {
            return Err(Rejected::WrongState(format!(
                "page {index} arrived before page {next}"
            )));
        }
    }
    Ok(Applied::Done)
}

impl State {
    pub(super) fn stage_catalog_page(
        &mut self,
        lease: Lease,
        index: u32,
        page: CatalogPage,
    ) -> Result<Applied, Rejected> {
        let phase = self.check_task_lease(lease)?.phase;
        if phase != Phase::Checking {
            return Err(Rejected::WrongState(format!("the job is {phase}")));
        }
        stage(&mut self.staged_catalogs, lease.job, lease, index, page)
    }

    pub(super) fn stage_plan_page(
        &mut self,
        attempt: PlanAttempt,
        index: u32,
        page: PlanPage,
    ) -> Result<Applied, Rejected> {
        self.check_plan_attempt(attempt)?;
        stage(&mut self.staged_plans, attempt.job, attempt, index, page)
    }

    pub(super) fn adopt_staged_plan(
        &mut self,
        attempt: PlanAttempt,
        pages: u32,
        mut plan: Plan,
    ) -> Result<Applied, Rejected> {
        self.check_plan_attempt(attempt)?;
        let own = self
            .staged_plans
            .get(&attempt.job)
            .filter(|own| own.owner == attempt);
        let staged = own.map_or(0, |own| own.pages.len());
        if staged != pages as usize {
            return Err(Rejected::WrongState(format!(
                "the plan has {pages} pages, but {staged} arrived"
            )));
        }
        let own = self.staged_plans.remove(&attempt.job);
        for page in own.into_iter().flat_map(|own| own.pages).take(staged) {
            plan.append_page(Arc::unwrap_or_clone(page.0));
        }
        self.adopt_plan(attempt.job, plan)
    }

    /// Rejects an attempt unless its job still waits for a plan of the same inspection.
    pub fn check_plan_attempt(&self, attempt: PlanAttempt) -> Result<(), Rejected> {
        let job = self
            .job(attempt.job)
            .ok_or(Rejected::UnknownJob(attempt.job))?;
        check_job_running(job, Phase::Planning)?;
        if job.tasks.len() != attempt.tasks as usize {
            return Err(Rejected::WrongState(
                "the job was inspected again".to_owned(),
            ));
        }
        Ok(())
    }

    /// Returns the pages that complete [`Job::catalog`]. A small catalog has none.
    pub(crate) fn catalog_pages(&self, id: JobId) -> impl Iterator<Item = &Arc<CatalogPage>> {
        let staged = self.staged_catalogs.get(&id).into_iter();
        staged.flat_map(|staged| &staged.pages).map(|page| &page.0)
    }

    /// Removes the pages that can no longer become part of a plan.
    pub(super) fn discard_unused_pages(&mut self) {
        let jobs = &self.jobs;
        self.staged_catalogs.retain(|id, staged| {
            jobs.get(id)
                .is_some_and(|job| needs_catalog_of(job, staged.owner))
        });
        self.staged_plans
            .retain(|id, _| jobs.get(id).is_some_and(|job| job.phase == Phase::Planning));
    }
}

/// Returns whether `lease` is inspecting the job, or produced the catalog that is being planned. A
/// job enters the Planning phase only from the Checking phase, even when it is resumed.
fn needs_catalog_of(job: &Job, lease: Lease) -> bool {
    let WorkUnit::Task(no) = lease.unit else {
        return false;
    };
    let task = job.task(no).filter(|task| task.epoch == lease.epoch);
    match job.phase {
        Phase::Checking => task.is_some_and(|task| matches!(task.stage, TaskStage::Leased { .. })),
        phase => phase == Phase::Planning,
    }
}
