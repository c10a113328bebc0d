//! A job as one work unit sees it: the specification, and the part of the plan that the unit needs.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Deref;
use std::sync::{Arc, Mutex, PoisonError};

use common::base::id::TableNo;
use common::plan::{Plan, TablePlan};
use common::protocol::job_context::JobContext;
use common::schema::Column;
use tokio::sync::OnceCell;

pub(crate) type TablePlans = BTreeMap<TableNo, TablePlan>;
/// The columns that the plan does not write, by the full name of their target table.
pub(crate) type TargetOnlyColumns = BTreeMap<String, Vec<Column>>;
/// A modified copy of a whole plan, with the altered tables that it reflects.
type DerivedPlan = (TablePlans, Arc<Plan>);

/// The part of a job's plan that a work unit needs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PlanScope {
    /// The job need not have a plan.
    Unplanned,
    /// The plan's header and these tables.
    Tables(BTreeSet<TableNo>),
    Whole,
}

/// A job context with the plan for one [`PlanScope`].
#[derive(Clone)]
pub struct LoadedJob {
    context: Arc<JobContext>,
    /// Read when a work unit of this revision first saves rows.
    pub target_only_columns: Arc<OnceCell<TargetOnlyColumns>>,
    /// The whole plan, or only its header if `own_tables` is set.
    pub plan: Option<Arc<Plan>>,
    pub own_tables: Option<TablePlans>,
    /// Shared by the job's work units, so that they do not each copy the plan.
    derived: Arc<Mutex<Option<DerivedPlan>>>,
}

impl Deref for LoadedJob {
    type Target = JobContext;

    fn deref(&self) -> &JobContext {
        &self.context
    }
}

impl LoadedJob {
    pub(crate) fn from_header(mut context: JobContext) -> LoadedJob {
        LoadedJob {
            plan: context.plan.take().map(Arc::new),
            context: Arc::new(context),
            target_only_columns: Arc::default(),
            own_tables: Some(TablePlans::new()),
            derived: Arc::default(),
        }
    }

    pub(crate) fn with_whole_plan(&self, plan: Arc<Plan>) -> LoadedJob {
        LoadedJob {
            plan: Some(plan),
            own_tables: None,
            ..self.clone()
        }
    }

    pub fn with_tables(&self, tables: TablePlans) -> LoadedJob {
        LoadedJob {
            own_tables: Some(tables),
            ..self.clone()
        }
    }

    /// Returns the job with a modified copy of its whole plan. `derive` runs only if `altered`
    /// differs from that of the previous call.
    pub(crate) fn with_derived_plan(
        &self,
        altered: &TablePlans,
        derive: impl FnOnce(&Plan) -> Plan,
    ) -> LoadedJob {
        let Some(plan) = &self.plan else {
            return self.clone();
        };
        let mut derived = self.derived.lock().unwrap_or_else(PoisonError::into_inner);
        derived.take_if(|(known, _)| *known != *altered);
        let (_, plan) = derived.get_or_insert_with(|| (altered.clone(), Arc::new(derive(plan))));
        self.with_whole_plan(Arc::clone(plan))
    }

    /// Returns the job with the `altered` and added tables of a CDC checkpoint.
    pub(crate) fn with_altered(&self, stored: &TablePlans) -> LoadedJob {
        let current =
            |(no, table): (&TableNo, &TablePlan)| (*no, table.with_later_acceptances(&self.spec));
        let altered = &TablePlans::from_iter(stored.iter().map(current));
        match &self.own_tables {
            _ if altered
                .iter()
                .all(|(no, table)| self.table(*no) == Some(table)) =>
            {
                self.clone()
            }
            Some(own) => self.with_tables(own.clone().into_iter().chain(altered.clone()).collect()),
            None => self.with_derived_plan(altered, |plan| {
                let mut plan = plan.clone();
                plan.replace_tables(altered.clone());
                plan
            }),
        }
    }

    /// Returns the plan of a table, if it is within the work unit's scope.
    pub fn table(&self, no: TableNo) -> Option<&TablePlan> {
        match &self.own_tables {
            Some(tables) => tables.get(&no),
            None => self.plan.as_ref()?.tables.get(no.0 as usize),
        }
    }

    pub(crate) fn set_committed_partitions(&mut self, committed: Option<u32>) {
        Arc::make_mut(&mut self.context).committed_partitions = committed;
    }
}
