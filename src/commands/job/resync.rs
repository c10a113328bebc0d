//! `sterna resync`: restarts a CDC job from a new position and rewrites the rows that differ.

use crate::cli::{GlobalArgs, OutputFormat, ResyncArgs};
use crate::cluster_client::ClusterClient;
use crate::output;
use crate::output::error::Result;

pub async fn run(args: &ResyncArgs, client: &ClusterClient, global: &GlobalArgs) -> Result<u8> {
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
