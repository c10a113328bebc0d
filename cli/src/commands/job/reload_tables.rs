//! `sterna reload`: copies selected tables of a CDC job again while the other tables keep
//! replicating.

use crate::cli::{GlobalArgs, OutputFormat, ReloadArgs};
use crate::cluster_client::ClusterClient;
use crate::output;
use crate::output::error::Result;

pub async fn run(args: &ReloadArgs, client: &ClusterClient, global: &GlobalArgs) -> Result<u8> {
    let job = &args.job.job;
    let (answer, unknown) = client.reload(job, &args.tables).await?;
    if !unknown.is_empty() {
        let warning = format!(
            "warning: the job knows no table that matches {}; it reloads only tables that it finds on \
             the source",
            unknown.join(", ")
        );
        output::print_note(false, &warning);
    }
    match global.output {
        OutputFormat::Json => output::print_json(&answer)?,
        OutputFormat::Table => {
            output::print_line(&format!(
                "job/{job} is reloading {}",
                args.tables.join(", ")
            ))?;
            let next = format!("next: sterna status -j {job}   or   sterna events -j {job} -f");
            output::print_note(global.quiet, &next);
        }
    }
    Ok(0)
}
