//! Decides whether a run starts a new job because its job cannot finish with its plan.
//!
//! A backup starts over in a new folder. A snapshot copy starts over only if the user has allowed it
//! to recreate its tables, and the new job replaces exactly those of the failed one.

use std::collections::BTreeSet;

use common::base::error_code::Code;
use common::cdc::{DriftMode, FollowMode};
use common::spec::job::{JobSpec, TargetMode};
use connector_base::shared::connection::secrets::Secrets;
use control::state::Phase;
use control::status::JobStatus;
use worker::preflight::find_overwritten_tables;

/// The number of new jobs after which a run reports the failure.
pub const RESTARTS_MAX: u32 = 3;

/// Returns why a new job replaces the `ended` one, if it does. `is_resumed` tells whether an
/// earlier run submitted the ended job.
pub async fn reason(
    ended: &JobStatus,
    is_resumed: bool,
    spec: &JobSpec,
    secrets: &Secrets,
) -> Option<String> {
    let failure = ended
        .failure
        .as_ref()
        .filter(|_| ended.phase == Phase::Failed)?;
    // A forced replay also reports an unlogged cascade as a changed source, and would meet it again.
    let is_changed = failure.code == Code::SourceChanged && spec.follow != FollowMode::PointInTime;
    // A new plan matches rules by name, so a rename could take hidden values out of their reach.
    let is_altered = (is_changed || failure.code == Code::SchemaDrift)
        && spec.follow != FollowMode::Off
        && !spec.allow_changing_source
        && spec.rules.is_empty();
    if spec.is_lost_backup(failure) {
        let which = if is_resumed {
            "the previous run's"
        } else {
            "the"
        };
        let reason = format!("{which} backup cannot be finished: {}", failure.what);
        return (spec.since().is_none() && (is_resumed || is_altered)).then_some(reason);
    }
    let is_snapshot_copy = spec.moves_rows()
        && spec.follow == FollowMode::Auto
        && ended.follow.is_none()
        && failure.code == Code::SourceChanged;
    let is_allowed = spec.drift == DriftMode::Apply && spec.target_mode == TargetMode::Recreate;
    if !(is_altered && is_snapshot_copy && is_allowed) {
        return None;
    }
    let overwritten = Box::pin(find_overwritten_tables(spec, secrets))
        .await
        .ok()?;
    let overwritten = BTreeSet::from_iter(overwritten.iter().map(|table| &table.name));
    let own = BTreeSet::from_iter(ended.tables.iter().map(|table| &table.target));
    (overwritten == own).then(|| format!("the copy needs a new plan: {}", failure.what))
}
