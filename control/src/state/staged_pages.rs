//! Collects the pages of a large catalog, which a worker uploads one at a time.
//!
//! Pages belong to one lease of the inspect task, and count only if that lease completes. Pages of
//! different leases are therefore never mixed, whichever process fails.

use std::cmp::Ordering;
use std::sync::Arc;

use common::base::id::JobId;
use common::plan::pagination::CatalogPage;
use common::protocol::lease::{Lease, WorkUnit};
use serde::{Deserialize, Serialize};

use super::copy::two_phase_commit::check_job_running;
use super::{Applied, Job, Phase, Rejected, State, TaskStage};
use crate::record::record_fields;

/// The pages received so far under the lease `owner`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct StagedCatalog {
    owner: Lease,
    pages: Vec<Arc<CatalogPage>>,
}

record_fields!(StagedCatalog {
    whole: owner;
    nested: pages;
});

impl State {
    /// Stores page `index`. A repeated page is ignored, and the first page of a new lease replaces the
    /// pages of the previous one.
    pub(super) fn stage_catalog_page(
        &mut self,
        owner: Lease,
        index: u32,
        page: CatalogPage,
    ) -> Result<Applied, Rejected> {
        let job = self.job_mut(owner.job)?;
        job.units.check_lease(owner)?;
        let phase = job.phase();
        if phase != Phase::Checking {
            return Err(Rejected::WrongState(format!("the job is {phase}")));
        }
        let own = self
            .staged_catalogs
            .get_mut(&owner.job)
            .filter(|own| own.owner == owner);
        let next = own.as_ref().map_or(0, |own| own.pages.len());
        match ((index as usize).cmp(&next), own) {
            (Ordering::Less, _) => {}
            (Ordering::Equal, Some(own)) => own.pages.push(Arc::new(page)),
            (Ordering::Equal, None) => {
                let pages = vec![Arc::new(page)];
                self.staged_catalogs
                    .insert(owner.job, StagedCatalog { owner, pages });
            }
            (Ordering::Greater, _) => {
                return Err(Rejected::WrongState(format!(
                    "page {index} arrived before page {next}"
                )));
            }
        }
        Ok(Applied::Done)
    }

    /// Returns a number that identifies the inspection for which a job awaits a plan.
    pub(crate) fn unplanned_inspection(&self, id: JobId) -> Option<usize> {
        let job = self.job(id)?;
        check_job_running(job, Phase::Planning).ok()?;
        // Every inspection adds a task.
        Some(job.units.task_list().len())
    }

    /// Returns the pages that complete [`Job::catalog`]. A small catalog has none.
    pub(crate) fn catalog_pages(&self, id: JobId) -> impl Iterator<Item = &Arc<CatalogPage>> {
        let staged = self.staged_catalogs.get(&id).into_iter();
        staged.flat_map(|staged| &staged.pages)
    }

    /// Removes the pages that can no longer become part of a plan.
    pub(super) fn discard_unused_pages(&mut self) {
        let jobs = &self.jobs;
        self.staged_catalogs.retain(|id, staged| {
            jobs.get(id)
                .is_some_and(|job| needs_catalog_of(job, staged.owner))
        });
    }
}

/// Returns whether `lease` is inspecting the job, or produced the catalog that is being planned. A
/// job enters the Planning phase only from the Checking phase, even when it is resumed.
fn needs_catalog_of(job: &Job, lease: Lease) -> bool {
    let WorkUnit::Task(no) = lease.unit else {
        return false;
    };
    let task = job.units.task(no).filter(|task| task.epoch == lease.epoch);
    match job.phase() {
        Phase::Checking => task.is_some_and(|task| matches!(task.stage, TaskStage::Leased { .. })),
        phase => phase == Phase::Planning,
    }
}
