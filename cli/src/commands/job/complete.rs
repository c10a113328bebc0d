//! `sterna complete`: finishes a CDC job. After a cutover, first lists what will be removed and
//! kept on each side, and asks for confirmation.

use control::state::Phase;
use control::status::JobStatus;
use control::status::completion::describe_cleanup;

use super::pause_resume_cancel;
use crate::cli::{CompleteArgs, GlobalArgs, OutputFormat};
use crate::cluster_client::ClusterClient;
use crate::output::error::Result;
use crate::output::{self, confirmation};

pub async fn run(args: CompleteArgs, client: &ClusterClient, global: &GlobalArgs) -> Result<u8> {
    let job = &args.job.job;
    let status = client.job_status(job).await?;
    if status.phase != Phase::CutOver {
        if !args.yes {
            confirmation::confirm_completion(&status).await?;
        }
        return pause_resume_cancel::run(job, "complete", client, global).await;
    }
    // Repeating the command abandons the cleanup on a side that is unreachable.
    let again = { status.follow.as_ref() }.is_some_and(|follow| follow.completing);
    let text = if again {
        describe_forced_completion(&status)
    } else {
        describe_cleanup(&status, args.lift)
    };
    let quiet = global.quiet || global.output == OutputFormat::Json;
    output::print_note(quiet, &text);
    if !args.yes {
        confirmation::ask_confirmation("Continue? Type yes:").await?;
    }
    let intent = if args.lift { "lift" } else { "complete" };
    let done = pause_resume_cancel::run(job, intent, client, global).await?;
    if again {
        let now = client.job_status(job).await?;
        let known = &status.notes;
        for note in now.notes.iter().filter(|note| !known.contains(note)) {
            output::print_note(quiet, &format!("note: {note}"));
        }
    }
    Ok(done)
}

fn describe_forced_completion(status: &JobStatus) -> String {
    let tried = { status.cutover.as_ref() }.and_then(|cutover| cutover.tried_again.as_ref());
    let why = tried.map_or(String::new(), |why| format!(" ({})", why.what));
    format!(
        "the job is already being completed{why}\n\
         if a side has been unreachable for about ten minutes, its write block is left in \
         place and may still block applications; all other cleanup is retried"
    )
}
