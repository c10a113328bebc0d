//! `sterna resync`: restarts a CDC job from a new position and rewrites the rows that differ.

use crate::cli::{GlobalArgs, OutputFormat, ResyncArgs};
use crate::cluster_client::ClusterClient;
use crate::commands::verify::resync_dry_run;
use crate::output;
use crate::output::error::Result;
use crate::signals::Signals;

pub async fn run(
    args: &ResyncArgs,
    client: &ClusterClient,
    global: &GlobalArgs,
    signals: Signals,
) -> Result<u8> {
    if args.rewrite.dry_run {
        return Box::pin(resync_dry_run::run_on_cluster(
            args, client, global, signals,
        ))
        .await;
    }
    let job = &args.job.job;
    let answer = client
        .resync(job, args.rewrite.overrides(args.trust_source))
        .await?;
    match global.output {
        OutputFormat::Json => output::print_json(&answer)?,
        OutputFormat::Table => {
            output::print_line(&format!("job/{job} is resyncing"))?;
            let next = format!("next: sterna status -j {job}   or   sterna events -j {job} -f");
            output::print_note(global.quiet, &next);
        }
    }
    Ok(0)
}
