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
    let job = &args.job.job;
    if args.rewrite.dry_run {
        let members = client.member_names(job).await?;
        if members.is_empty() {
            return Box::pin(resync_dry_run::run_on_cluster(
                job, args, client, global, signals,
            ))
            .await;
        }
        let dry_run = async |at: usize| {
            Box::pin(resync_dry_run::run_on_cluster(
                &members[at],
                args,
                client,
                global,
                signals.clone(),
            ))
            .await
        };
        return super::group::for_each_member(job, &members, global, dry_run).await;
    }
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
