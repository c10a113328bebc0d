//! Finds the member jobs of a group that the arguments or a job file describe.

use common::base::error_code::Failure;
use common::plan::preflight_result::{Check, CheckScope};
use common::spec::group::GroupKind;
use common::spec::group::expansion::GroupSpec;
use common::spec::job::JobSpec;
use common::spec::job_file::JobDefinition;
use connector_base::shared::connection::secrets::Secrets;

use super::job_builder;
use crate::cli::JobArgs;
use crate::output::error::Result;

/// Builds the job that the arguments describe, or all members of their group.
pub async fn build_jobs(args: &JobArgs) -> Result<(Vec<JobSpec>, Secrets)> {
    let (definition, secrets) = job_builder::build_definition(args, None)?;
    Ok((expand(&definition, &secrets).await?, secrets))
}

/// Returns the members of a group, or the single job.
pub async fn expand((spec, group): &JobDefinition, secrets: &Secrets) -> Result<Vec<JobSpec>> {
    match group {
        Some(group) => group.expand(spec, &list_databases(spec, group, secrets).await?),
        None => Ok(vec![spec.clone()]),
    }
}

/// Returns the selected databases of the source server. Other kinds of groups have none.
pub async fn list_databases(
    template: &JobSpec,
    group: &GroupSpec,
    secrets: &Secrets,
) -> Result<Vec<String>> {
    group.validate(template)?;
    let GroupKind::Server(selection) = &group.kind else {
        return Ok(Vec::new());
    };
    let listing = Box::pin(worker::databases::list(
        &template.source,
        selection,
        secrets,
    ));
    listing.await.map_err(|error| error.failure)
}

/// Returns the error for failed checks of a whole group. Unlike a job's checks of one change log, none
/// of them is left to the planner.
pub fn refusal(checks: &[Check]) -> Option<Failure> {
    let binding = checks.iter().map(|check| Check {
        end: CheckScope::Both,
        ..check.clone()
    });
    worker::preflight::blocking_error(&Vec::from_iter(binding)).map(|error| error.failure)
}
