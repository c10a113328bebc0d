//! Inspects and checks both databases for `sterna plan`. Does the same work as the inspect task,
//! but without a job, a lease or a coordinator, and modifies nothing.

use common::base::error_code::Failure;
use common::plan::Plan;
use common::plan::objects::port_objects;
use common::plan::preflight_result::{Check, CheckOutcome};
use common::schema::Catalog;
use common::schema::ported_object::PortState;
use common::spec::job::JobSpec;
use connector_base::Result;
use connector_base::shared::connection::secrets::Secrets;

use crate::task::inspect::planned_catalog::PlannedCatalog;
use crate::task::inspect::source_and_target;
use crate::{connector, preflight};

/// The result of inspecting and checking both databases without running the job.
pub struct Preview {
    /// The catalog from which the plan is built.
    pub catalog: Catalog,
    /// The subset of the catalog's notes that concerns the target.
    pub target_notes: Vec<String>,
    /// Failures other than planning errors that would stop the job: existing target tables and
    /// failed checks.
    pub problems: Vec<Failure>,
    /// The checks that produced a warning.
    pub warnings: Vec<Check>,
}

/// Inspects and checks both databases. `slots` is the number of partitions that the job's workers
/// will copy concurrently.
pub async fn preview(spec: &JobSpec, secrets: &Secrets, slots: u32) -> Result<Preview> {
    let group = spec.group.as_ref();
    let source = connector::open(&spec.source, secrets)?;
    let target = connector::open(&spec.target, secrets)?;
    let mut seen = source_and_target::inspect_both(&*source, &*target, spec).await?;
    let mut checks = Box::pin(seen.run_checks(&*source, &*target, spec)).await;
    checks.extend(seen.check_rows(&*source).await);
    let (occupied, target_notes) = (seen.target_conflict.take(), seen.target_notes.clone());
    let mut catalog = seen.build_catalog(&*source, spec, slots).await?;
    if preflight::blocking_error(&checks).is_none() {
        let mut planned = PlannedCatalog::new(spec, &mut catalog).in_group(group);
        let checking = preflight::check_catalog(&*source, &*target, spec, &mut planned);
        checks.extend(Box::pin(checking).await);
    }
    preflight::record_items(&checks, &mut catalog);
    let failed = preflight::blocking_error(&checks).map(|error| error.failure);
    checks.retain(|check| check.grade == CheckOutcome::Warning);
    Ok(Preview {
        catalog,
        target_notes,
        problems: occupied.into_iter().chain(failed).collect(),
        warnings: checks,
    })
}

/// Returns, in order, the DDL that would create the plan's tables on an empty target. Opens no
/// connection.
pub fn ddl(spec: &JobSpec, secrets: &Secrets, plan: &Plan) -> Result<Vec<String>> {
    let target = connector::open(&spec.target, secrets)?;
    let mut statements = target.writable()?.ddl(plan);
    let steps = port_objects(plan, spec).steps.into_iter();
    let planned = steps.filter(|step| step.object.state == PortState::Planned);
    statements.extend(planned.flat_map(|step| step.target.statements));
    Ok(statements)
}
