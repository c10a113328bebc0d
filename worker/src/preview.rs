//! What `sterna plan` asks of both ends, in its own process: the same look as the inspect task takes,
//! without a job, a lease or a coordinator. Changes nothing.

use common::check::{Check, Grade};
use common::code::Failure;
use common::job::JobSpec;
use common::plan::Plan;
use common::schema::Catalog;

use crate::checks::{self, rehearsal};
use crate::connector::{self, Result};
use crate::secret::Secrets;
use crate::task::inspect;

/// What a job would find.
pub struct Preview {
    /// What the plan is made from.
    pub catalog: Catalog,
    /// Those of the catalog's notes that are about the target.
    pub target_notes: Vec<String>,
    /// What else would stop the job: tables that are at the target already, checks that fail.
    pub problems: Vec<Failure>,
    /// The checks that warn.
    pub warnings: Vec<Check>,
}

/// Looks at both ends. `slots` is how many partitions the job's workers will copy at a time.
pub async fn preview(spec: &JobSpec, secrets: &Secrets, slots: u32) -> Result<Preview> {
    let source = connector::open(&spec.source, secrets)?;
    let target = connector::open(&spec.target, secrets)?;
    let mut seen = inspect::look(&*source, &*target, spec).await?;
    let mut checks = Box::pin(seen.checks(&*source, &*target, spec)).await;
    checks.extend(seen.check_rows(&*source).await);
    let (occupied, target_notes) = (seen.in_the_way.take(), seen.target_notes.clone());
    let catalog = seen.catalog(&*source, spec, slots).await?;
    if checks::in_the_way(&checks).is_none() {
        checks.extend(Box::pin(rehearsal::check(&*target, spec, &catalog)).await);
    }
    let failed = checks::in_the_way(&checks).map(|error| error.failure);
    checks.retain(|check| check.grade == Grade::Warning);
    Ok(Preview {
        catalog,
        target_notes,
        problems: occupied.into_iter().chain(failed).collect(),
        warnings: checks,
    })
}

/// The statements that would define the plan's tables at an empty target, in order. Opens no
/// connection.
pub fn ddl(spec: &JobSpec, secrets: &Secrets, plan: &Plan) -> Result<Vec<String>> {
    let target = connector::open(&spec.target, secrets)?;
    Ok(target.writable()?.ddl(plan))
}
