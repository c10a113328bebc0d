//! A catalog with the plan that the preflight checks share. The plan is built on first use, and
//! again only after the catalog has changed.

use std::sync::{Arc, OnceLock};

use common::plan::{Plan, build_plan};
use common::schema::Catalog;
use common::spec::group::GroupMember;
use common::spec::job::JobSpec;

pub(crate) struct PlannedCatalog<'a> {
    spec: &'a JobSpec,
    catalog: &'a mut Catalog,
    pub(crate) group: Option<GroupMember>,
    plan: OnceLock<Option<Arc<Plan>>>,
}

impl<'a> PlannedCatalog<'a> {
    pub(crate) fn new(spec: &'a JobSpec, catalog: &'a mut Catalog) -> Self {
        Self {
            spec,
            catalog,
            group: None,
            plan: OnceLock::new(),
        }
    }

    pub(crate) fn in_group(self, group: Option<&GroupMember>) -> Self {
        Self {
            group: group.cloned(),
            ..self
        }
    }

    pub(crate) fn catalog(&self) -> &Catalog {
        self.catalog
    }

    /// Discards the plan.
    pub(crate) fn catalog_mut(&mut self) -> &mut Catalog {
        self.plan.take();
        self.catalog
    }

    /// Returns `None` if the planner refuses the job.
    pub(crate) fn plan(&self) -> Option<Arc<Plan>> {
        let build = || {
            build_plan(self.catalog().clone(), self.spec, 0, 1)
                .ok()
                .map(|plan| Arc::new(plan.in_group(self.group.clone())))
        };
        self.plan.get_or_init(build).clone()
    }
}
