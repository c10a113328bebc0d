//! `sterna operator unblock`: reopens the correct database after every Sterna process was lost during
//! a cutover. It connects directly to both databases.

use common::base::failure_json::API_VERSION;
use worker::task::cutover::recovery::BlockedJobs;

use crate::cli::{GlobalArgs, OutputFormat, UnblockArgs};
use crate::config::job_group;
use crate::output::error::Result;
use crate::output::{self, confirmation};

pub async fn run(args: UnblockArgs, global: &GlobalArgs) -> Result<u8> {
    let (jobs, secrets) = Box::pin(job_group::build_jobs(&args.job)).await?;
    let blocks = Box::pin(BlockedJobs::inspect(&jobs, &secrets)).await;
    let blocks = blocks.map_err(|error| error.failure)?;
    let (active, is_blocked) = (blocks.active_side(), blocks.is_active_side_blocked());
    let reopens = is_blocked && !args.dry_run;
    if reopens {
        if !args.yes {
            let question = "No Sterna process may be running this job. Continue? Type yes:";
            confirmation::ask_confirmation(question).await?;
        }
        blocks.reopen().await.map_err(|error| error.failure)?;
    }
    if global.output == OutputFormat::Json {
        output::print_json(&serde_json::json!({
            "api_version": API_VERSION, "active_side": active, "both_blocked": is_blocked,
            "reopened": reopens,
        }))?;
        return Ok(0);
    }
    output::print_line(&match active {
        None => "neither side has an enabled write block; nothing was changed".to_owned(),
        Some(side) if reopens => format!(
            "active side {side}: it has every write and accepts writes again\n\
             next: resume any clients that a hook paused, then restart the job"
        ),
        Some(side) if is_blocked => {
            format!("both sides are blocked; the {side} has every write and would be reopened")
        }
        Some(side) => format!(
            "active side {side}: only the {} is blocked; nothing was changed",
            side.other()
        ),
    })?;
    Ok(0)
}
