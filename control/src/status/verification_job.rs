//! Derives the job that verifies another job, for `sterna verify` and the dashboard.

use super::JobStatus;
use crate::state::{Intent, Phase};
use common::base::error_code::{Code, Failure};
use common::base::id::JobUid;
use common::spec::job::{
    DriftMode, DroppedTablePolicy, FollowMode, JobPurpose, JobSpec, TargetMode, VerifyMode,
};
use common::verify::VerifyOptions;

const NAME_MAX: usize = 64;

/// Converts a job into the verification job for the same tables, resetting the options that apply
/// only to copying. A job that loads existing tables of another engine is not responsible for their
/// schema.
pub fn to_verify_spec(spec: JobSpec, mut options: VerifyOptions) -> JobSpec {
    let loads_existing_tables = spec.moves_rows()
        && !spec.makes_tables()
        && !spec.has_rows()
        && spec.source.engine() != spec.target.engine();
    options.rows_only |= loads_existing_tables && !options.ignores_schema;
    // A job with a filter may also have adopted tables that it shares.
    let may_share = spec.shares_tables() || (spec.has_rows() && spec.has_filters());
    JobSpec {
        purpose: JobPurpose::Verify(options),
        target_mode: if may_share && !spec.fills_shard() {
            TargetMode::Append
        } else {
            TargetMode::default()
        },
        verify: VerifyMode::default(),
        allow_changing_source: false,
        snapshot: Default::default(),
        follow: FollowMode::Off,
        drift: DriftMode::default(),
        dropped: DroppedTablePolicy::default(),
        from: None,
        adopt: false,
        auto_resync: false,
        ..spec
    }
}

/// Returns the name of the reverse replication job, if `job` was cut over.
pub fn reverse_job_name(job: &JobStatus) -> Result<Option<&str>, Failure> {
    if job.phase != Phase::CutOver {
        return Ok(None);
    }
    let Some(stream) = job
        .cutover
        .as_ref()
        .and_then(|cutover| cutover.reverse.as_ref())
    else {
        let what = format!(
            "job {} was cut over without reverse replication, so its source is no longer \
             updated and is expected to differ",
            job.job
        );
        return Err(Failure::new(Code::WrongState, what).fix("sterna verify SOURCE TARGET"));
    };
    Ok(Some(&stream.job))
}

/// Builds the verification of `migration`. `job` and `spec` describe the migration or, after a
/// cutover, its reverse replication. Fails if that job is still copying or is paused.
pub fn derive_verify_spec(
    migration: &JobStatus,
    job: &JobStatus,
    mut spec: JobSpec,
    mut options: VerifyOptions,
) -> Result<JobSpec, Failure> {
    let following = job.phase == Phase::Following;
    if !following && !job.phase.is_ended() {
        let what = format!(
            "job {} is in phase {}: its target is not ready to be verified",
            job.job, job.phase
        );
        let fix = format!("sterna wait -j {}", job.job);
        return Err(Failure::new(Code::WrongState, what).fix(fix));
    }
    if following && job.intent == Intent::Pause {
        let what = format!(
            "job {} is paused, so its target is not receiving the source's changes",
            job.job
        );
        let fix = format!("sterna resume -j {}", job.job);
        return Err(Failure::new(Code::WrongState, what).fix(fix));
    }
    options.ignores_schema = migration.phase == Phase::CutOver;
    options.following = following.then(|| JobUid(job.uid.clone()));
    spec.name.clone_from(&migration.job);
    Ok(to_verify_spec(spec, options))
}

/// Returns a name such as `shop-verify-3`, shortening the job name to fit the length limit.
pub fn verify_job_name(parent: &str, number: u64) -> String {
    let tail = format!("-verify-{number}");
    // Names are ASCII.
    let head: String = parent.chars().take(NAME_MAX - tail.len()).collect();
    format!("{head}{tail}")
}

/// Returns the highest N among the names of the form `NAME-verify-N` for job `parent`, or 0 if there is
/// none.
pub fn last_number(parent: &str, names: &[&str]) -> u64 {
    let number = |name: &&str| {
        let number = name.rsplit_once("-verify-")?.1.parse::<u64>().ok()?;
        (verify_job_name(parent, number) == **name).then_some(number)
    };
    names.iter().filter_map(number).max().unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn job_names_are_numbered_within_the_length_limit() {
        let names = [
            "shop",
            "shop-verify-2",
            "shop-verify-10",
            "shopping-verify-99",
            "shop-verify-x",
        ];
        assert_eq!(last_number("shop", &names), 10);
        assert_eq!(last_number("other", &names), 0);
        let long = "x".repeat(64);
        let name = verify_job_name(&long, 12);
        assert_eq!(name.len(), NAME_MAX);
        assert_eq!(last_number(&long, &[&name]), 12);
    }
}
