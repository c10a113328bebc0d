//! `sterna pause`, `sterna resume` and `sterna cancel`: set the desired state (the intent) of a
//! job. `sterna complete` also sends its request through this module.

use crate::cli::{GlobalArgs, OutputFormat};
use crate::cluster_client::ClusterClient;
use crate::output;
use crate::output::error::Result;

pub async fn run(
    job: &str,
    intent: &str,
    client: &ClusterClient,
    global: &GlobalArgs,
) -> Result<u8> {
    let answer = client.set_intent(job, intent).await?;
    let (done, next) = match intent {
        "pause" => ("paused", format!("next: sterna resume -j {job}")),
        "complete" | "lift" => ("is being completed", format!("next: sterna wait -j {job}")),
        "run" => ("resumed", format!("next: sterna wait -j {job}")),
        _ => (
            "is being cancelled",
            format!("next: sterna wait -j {job} --for Cancelled"),
        ),
    };
    match global.output {
        OutputFormat::Json => output::print_json(&answer)?,
        OutputFormat::Table => {
            output::print_line(&format!("job/{job} {done}"))?;
            output::print_note(global.quiet, &next);
        }
    }
    Ok(0)
}
