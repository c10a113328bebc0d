//! `sterna operator unblock`: reopens the correct database after every Sterna process was lost during
//! a cutover. It connects directly to both databases.

use common::status::API_VERSION;
use worker::task::cutover::recovery::BlockedPair;

use crate::cli::{GlobalArgs, OutputFormat, UnblockArgs};
use crate::config::job_builder;
use crate::output::error::Result;
use crate::output::{self, confirmation};

pub async fn run(args: UnblockArgs, global: &GlobalArgs) -> Result<u8> {
    let (spec, secrets) = job_builder::build_spec(&args.job)?;
    let pair = BlockedPair::inspect(&spec, &secrets).await;
    let pair = pair.map_err(|error| error.failure)?;
    let (active, is_blocked) = (pair.active_side(), pair.are_both_blocked());
    let reopens = is_blocked && !args.dry_run;
    if reopens {
        if !args.yes {
            let question = "No Sterna process may be running this job. Continue? Type yes:";
            confirmation::ask_confirmation(question).await?;
        }
        pair.reopen().await.map_err(|error| error.failure)?;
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
