//! Combines the options of a repeated command with those of the stored job.

use common::spec::job::{JobSpec, TargetMode};

/// Returns the options with which to resume a job. If `--target-mode` is omitted, the original
/// value is kept. A job that adopted its target continues without `--resync`.
pub(super) fn effective_spec(known: &JobSpec, spec: &JobSpec) -> JobSpec {
    let mut effective = spec.clone();
    if spec.target_mode == TargetMode::default() {
        effective.target_mode = known.target_mode;
    }
    if known.adopt && !spec.is_destructive() {
        effective.adopt_target();
    }
    effective
}

/// Returns the options with which to resume a job that resyncs. A resync replaces the start
/// position and never recreates tables, so `--from` and `--target-mode` are ignored.
pub(super) fn resynced_spec(known: &JobSpec, spec: &JobSpec) -> JobSpec {
    let kept = JobSpec {
        from: known.from.clone(),
        target_mode: known.target_mode,
        ..spec.clone()
    };
    effective_spec(known, &kept)
}
