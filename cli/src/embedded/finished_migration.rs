//! Recognizes the repeated command of a finished migration, as when a service manager starts it again.
//! Such a command only reports the earlier result.

use common::base::error_code::Code;
use common::cutover::Side;
use common::engine::url_encoding::equal_ignoring_tls;
use common::spec::job::{FollowMode, JobSpec, diff_specs};
use control::state::Phase;
use control::status::JobStatus;
use worker::preflight;

use super::RunOptions;
use super::resumed_options::effective_spec;
use super::state_dir::SubmittedJob;

pub(super) const UNCHANGED: &str = "unchanged: this migration has already completed, and its target \
     may be in use; to start another one, use a new --state-dir";

/// Returns whether the command repeats the `submitted` job or group, whose statuses are `jobs`, and
/// that migration has left the target active. The user has started over if its tables are gone.
pub(super) async fn is_repeated(
    options: &RunOptions<'_>,
    submitted: &SubmittedJob,
    jobs: &[JobStatus],
) -> bool {
    let (known, spec) = (&submitted.spec, options.spec);
    // The environment can add TLS options to a URL.
    let mut repeated = effective_spec(known, spec);
    for (old, new) in [
        (&known.source, &mut repeated.source),
        (&known.target, &mut repeated.target),
    ] {
        if equal_ignoring_tls(&old.url, &new.url) {
            new.url.clone_from(&old.url);
        }
    }
    let is_same_command =
        !options.resync && options.reload.is_empty() && diff_specs(known, &repeated).is_empty();
    let is_live = known.loads_live_database() && known.follow == FollowMode::Live;
    if !is_same_command || !is_live || !jobs.iter().all(has_left_target_active) {
        return false;
    }
    for (job, member) in jobs.iter().zip(submitted.jobs()) {
        if Box::pin(may_have_tables(job, &member.spec, options)).await {
            return true;
        }
    }
    false
}

/// Returns whether the job has completed, other than after a failback.
fn has_left_target_active(job: &JobStatus) -> bool {
    let attempt = job.cutover.as_deref();
    let attempt = attempt.map(|attempt| attempt.last.as_deref().unwrap_or(attempt));
    let has_failed_back = job.authority == Some(Side::Source)
        && attempt.is_some_and(|attempt| attempt.to == Side::Source);
    job.phase == Phase::Completed && !has_failed_back
}

/// Returns false only if the target shows that it has none of the job's tables.
async fn may_have_tables(job: &JobStatus, spec: &JobSpec, options: &RunOptions<'_>) -> bool {
    match preflight::list_target_tables(spec, &options.secrets).await {
        Ok(existing) => job.tables.iter().any(|table| {
            let unqualified = table.target.split_once('.').map(|(_, name)| name);
            existing.contains(&table.target)
                || unqualified.is_some_and(|name| existing.contains(name))
        }),
        Err(error) => error.failure.code != Code::NoSuchDatabase,
    }
}
