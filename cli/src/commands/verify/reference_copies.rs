//! Derives the comparisons of an active split's reference tables. Only the first shard replicates
//! them, so the verifications of the other members omit their copies.

use common::spec::job::{Endpoint, JobSpec, exact_pattern};
use control::status::JobStatus;
use control::status::verification_job::{reverse_job_name, to_verify_spec};

use super::verify_options;
use crate::cli::VerifyArgs;
use crate::cluster_client::ClusterClient;
use crate::config::job_builder;
use crate::output::error::Result;

/// Returns one job, named `MEMBER.reference`, for each shard that must be compared with the first.
pub(super) async fn derive_specs(
    client: &ClusterClient,
    members: &[String],
    args: &VerifyArgs,
) -> Result<Vec<JobSpec>> {
    let (mut specs, mut primary) = (Vec::new(), None::<(Endpoint, JobStatus)>);
    for member in members {
        let status = Box::pin(client.job_status(member)).await?;
        let Ok(Some(stream)) = reverse_job_name(&status) else {
            break;
        };
        let shard = Box::pin(client.spec(member)).await?;
        if !shard.fills_shard() || status.authority.is_some_and(|side| side.is_source()) {
            break;
        }
        let Some((first, first_stream)) = &primary else {
            primary = Some((shard.target, Box::pin(client.job_status(stream)).await?));
            continue;
        };
        let replicated = Box::pin(client.spec(stream)).await?.include;
        let name = format!("{member}.reference");
        let mut spec = JobSpec::new(name.as_str(), first.clone(), shard.target);
        (spec.parallel, spec.throttle) = (shard.parallel, shard.throttle);
        // Both sides are shards, to which the limits of the target apply.
        for loads in [
            &mut spec.throttle.max_load,
            &mut spec.throttle.critical_load,
        ] {
            loads.source.clone_from(&loads.target);
        }
        job_builder::apply_options(&args.job, &mut spec);
        let chosen = first_stream
            .tables
            .iter()
            .filter(|table| spec.chooses(&table.name));
        let mut include = Vec::from_iter(chosen.map(|table| exact_pattern(&table.name)));
        include.retain(|pattern| !replicated.contains(pattern));
        if !include.is_empty() {
            let mut options = verify_options(args);
            options.ignores_schema = true;
            specs.push(to_verify_spec(JobSpec { include, ..spec }, options));
        }
    }
    Ok(specs)
}
