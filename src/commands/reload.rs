//! `sterna reload`: copies selected tables of a CDC job again while the other tables keep
//! replicating.

use crate::cli::{Global, Output, ReloadArgs};
use crate::client::Client;
use crate::error::Result;
use crate::output;

pub async fn run(args: &ReloadArgs, client: &Client, global: &Global) -> Result<u8> {
    let job = &args.job.job;
    let answer = client.reload(job, &args.tables).await?;
    match global.output {
        Output::Json => output::json(&answer)?,
        Output::Table => {
            output::line(&format!(
                "job/{job} is reloading {}",
                args.tables.join(", ")
            ))?;
            let next = format!("next: sterna status -j {job}   or   sterna events -j {job} -f");
            output::note(global.quiet, &next);
        }
    }
    Ok(0)
}
