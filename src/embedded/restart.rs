//! Decides whether a run starts a new job because its job cannot finish with its plan.
//!
//! A backup starts over in a new folder. A snapshot copy starts over only under `--drift apply`, and
//! only if that replaces no table other than those that the failed job has created.

use std::collections::BTreeSet;

use common::base::error_code::Code;
use common::cdc::{DriftMode, FollowMode};
use common::spec::job::{DroppedTablePolicy, JobSpec, TargetMode};
use common::state::Phase;
use common::status::JobStatus;
use connector_base::shared::connection::secrets::Secrets;
use worker::preflight::find_overwritten_tables;

use crate::output;

/// The number of new jobs after which a run reports the failure.
pub const RESTARTS_MAX: u32 = 3;

/// Returns the job that replaces the `ended` one, with the reason. `is_resumed` tells whether an
/// earlier run submitted the ended job.
pub async fn replacement(
    ended: &JobStatus,
    is_resumed: bool,
    spec: &JobSpec,
    secrets: &Secrets,
) -> Option<(JobSpec, String)> {
    let failure = ended
        .failure
        .as_ref()
        .filter(|_| ended.phase == Phase::Failed)?;
    let is_altered = matches!(failure.code, Code::SourceChanged | Code::SchemaDrift)
        && spec.follow != FollowMode::Off
        && !spec.allow_changing_source;
    if spec.is_lost_backup(failure) {
        let which = if is_resumed {
            "the previous run's"
        } else {
            "the"
        };
        let reason = format!("{which} backup cannot be finished: {}", failure.what);
        return (spec.since().is_none() && (is_resumed || is_altered))
            .then(|| (spec.clone(), reason));
    }
    let is_snapshot_copy = spec.purpose.is_migration()
        && spec.follow == FollowMode::Auto
        && ended.follow.is_none()
        && failure.code == Code::SourceChanged;
    if !(is_altered && is_snapshot_copy && spec.drift == DriftMode::Apply && spec.makes_tables()) {
        return None;
    }
    let spec = JobSpec {
        target_mode: TargetMode::Recreate,
        ..spec.clone()
    };
    let overwritten = Box::pin(find_overwritten_tables(&spec, secrets))
        .await
        .ok()?;
    let mut remaining = BTreeSet::from_iter(ended.tables.iter().map(|table| &table.target));
    let are_own = overwritten
        .iter()
        .all(|table| remaining.remove(&table.name));
    if !are_own || (!remaining.is_empty() && spec.dropped != DroppedTablePolicy::Keep) {
        return None;
    }
    for name in remaining {
        let warning = format!(
            "warning: table {name} was dropped or renamed on the source; its incomplete copy stays on the target"
        );
        output::print_note(false, &warning);
    }
    Some((spec, format!("the copy needs a new plan: {}", failure.what)))
}
