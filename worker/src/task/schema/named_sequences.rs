//! Checks and advances the sequences that a job ties to columns, or that both engines have.

use common::cutover::Side;
use common::cutover::named_sequences::{self, SequenceAdvance, has_named_sequences, plan_advances};
use common::plan::Plan;
use common::plan::preflight_result::{Check, CheckScope};
use common::spec::job::JobSpec;
use common::spec::sequence_tie::ADVICE;
use connector_base::shared::connection::secrets::Secrets;
use connector_base::{Connector, Error, Result, Role};

use crate::connector;
use crate::runtime::work_unit_context::TaskContext;

/// The source and the target of a job.
type Databases<'a> = (&'a dyn Connector, &'a dyn Connector);

async fn find_advances(
    (source, target): Databases<'_>,
    plan: &Plan,
    spec: &JobSpec,
    side: Side,
) -> Result<Vec<SequenceAdvance>> {
    let (at_source, at_target) = tokio::try_join!(
        source.sequences(Role::Source),
        target.sequences(Role::Target)
    )?;
    let sequences = match side {
        Side::Source => (&at_source[..], &at_target[..]),
        Side::Target => (&at_target[..], &at_source[..]),
    };
    plan_advances(plan, spec, side, sequences).map_err(Error::refused)
}

/// Advances the sequences of `side`, whose tables `plan` describes.
pub async fn advance(ctx: &TaskContext, plan: &Plan, side: Side) -> Result<()> {
    if !has_named_sequences(plan, &ctx.job.spec) {
        return Ok(());
    }
    let (source, target) = (ctx.source()?, ctx.target()?);
    let mut advances = find_advances((&*source, &*target), plan, &ctx.job.spec, side).await?;
    if advances.is_empty() {
        return Ok(());
    }
    let ((own, role), (other, other_role)) = match side {
        Side::Source => ((source, Role::Source), (target, Role::Target)),
        Side::Target => ((target, Role::Target), (source, Role::Source)),
    };
    let namesakes = Vec::from_iter(advances.iter().filter_map(|it| it.namesake.clone()));
    if !namesakes.is_empty() {
        let states = other.sequence_states(other_role, &namesakes).await?;
        let carried = advances.iter_mut().filter(|it| it.namesake.is_some());
        for (advance, state) in carried.zip(states) {
            advance.state = state;
        }
    }
    ctx.lease_check().still_ours().await?;
    own.advance_sequences(role, &advances).await
}

/// Returns a failed check if the job's ties cannot be honored on `side`.
pub async fn check_ties(
    databases: Databases<'_>,
    plan: &Plan,
    spec: &JobSpec,
    side: Side,
) -> Option<Check> {
    if spec.sequence_ties().is_empty() || !spec.loads_live_database() {
        return None;
    }
    let failure = find_advances(databases, plan, spec, side)
        .await
        .err()?
        .failure;
    let check = Check::failed(
        "tied-sequences",
        CheckScope::Both,
        failure.code,
        failure.what,
    )
    .means("the sequence would generate values that rows already have");
    Some(failure.fixes.into_iter().fold(check, Check::fix))
}

async fn find_idle((source, target): Databases<'_>, spec: &JobSpec) -> Result<Vec<String>> {
    // A server of the same engine supplies the values of its sequences as objects.
    if spec.makes_tables()
        || !spec.loads_live_database()
        || spec.source.engine() == spec.target.engine()
    {
        return Ok(Vec::new());
    }
    let at_target = target.sequences(Role::Target).await?;
    if at_target.iter().all(|it| it.is_linked) {
        return Ok(Vec::new());
    }
    let at_source = source.sequences(Role::Source).await?;
    Ok(named_sequences::idle_sequences(
        spec, &at_source, &at_target,
    ))
}

/// Returns the names of the sequences of an existing target schema that the job would not advance.
pub async fn idle_sequences(spec: &JobSpec, secrets: &Secrets) -> Result<Vec<String>> {
    let source = connector::open(&spec.source, secrets)?;
    let target = connector::open(&spec.target, secrets)?;
    find_idle((&*source, &*target), spec).await
}

/// Returns a note for each of the [`idle_sequences`].
pub async fn idle_notes(databases: Databases<'_>, spec: &JobSpec) -> Result<Vec<String>> {
    let note = |name| {
        format!(
            "target sequence {name}: not advanced, because no column is known to hold its values; {ADVICE}"
        )
    };
    Ok(find_idle(databases, spec)
        .await?
        .into_iter()
        .map(note)
        .collect())
}
