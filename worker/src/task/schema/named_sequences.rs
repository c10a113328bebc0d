//! Checks and advances the sequences that a job ties to columns, or that both engines have.

use common::base::error_code::Code;
use common::cutover::Side;
use common::cutover::named_sequences::{
    self, Sequence, SequenceAdvance, SequenceState, has_named_sequences, plan_advances,
};
use common::plan::Plan;
use common::plan::preflight_result::{Check, CheckScope};
use common::schema::TableRef;
use common::spec::job::{FollowMode, JobSpec};
use common::spec::sequence_tie::ADVICE;
use connector_base::shared::connection::secrets::Secrets;
use connector_base::shared::preflight::check_result_builders::format_name_list;
use connector_base::{Connector, Error, Result, Role};

use crate::connector;
use crate::runtime::work_unit_context::TaskContext;

/// The source and the target of a job.
type Databases<'a> = (&'a dyn Connector, &'a dyn Connector);

/// One side of a job, with its sequences.
struct Listing<'a> {
    database: &'a dyn Connector,
    role: Role,
    sequences: Vec<Sequence>,
}

impl<'a> Listing<'a> {
    async fn read(database: &'a dyn Connector, role: Role) -> Result<Listing<'a>> {
        let sequences = database.server_objects().sequences(role, false).await?;
        Ok(Listing {
            database,
            role,
            sequences,
        })
    }

    async fn states(&self, names: Vec<TableRef>) -> Result<Vec<Option<SequenceState>>> {
        if names.is_empty() {
            return Ok(Vec::new());
        }
        self.database
            .server_objects()
            .sequence_states(self.role, &names)
            .await
    }
}

/// Returns the listings of `side` and of the other side, and how to advance the sequences of the former.
async fn find_advances<'a>(
    (source, target): Databases<'a>,
    plan: &Plan,
    spec: &JobSpec,
    side: Side,
) -> Result<(Listing<'a>, Listing<'a>, Vec<SequenceAdvance>)> {
    let (source, target) = tokio::try_join!(
        Listing::read(source, Role::Source),
        Listing::read(target, Role::Target)
    )?;
    let (own, other) = match side {
        Side::Source => (source, target),
        Side::Target => (target, source),
    };
    let sequences = (&own.sequences[..], &other.sequences[..]);
    let mut advances = plan_advances(plan, spec, side, sequences).map_err(Error::refused)?;
    let namesakes = Vec::from_iter(
        advances
            .iter()
            .filter_map(|advance| advance.namesake.clone()),
    );
    let states = other.states(namesakes).await?;
    let carried = advances
        .iter_mut()
        .filter(|advance| advance.namesake.is_some());
    for (advance, state) in carried.zip(states) {
        advance.state = state;
    }
    Ok((own, other, advances))
}

/// Advances the sequences of `side`, whose tables `plan` describes.
pub(crate) async fn advance(ctx: &TaskContext, plan: &Plan, side: Side) -> Result<()> {
    if !has_named_sequences(plan, &ctx.job.spec) {
        return Ok(());
    }
    let (source, target) = (ctx.source()?, ctx.target()?);
    // Writes may be stopped, and the engine without schemas seldom has any sequence.
    let (database, role) = if plan.source.engine.facts().has_schemas {
        (&target, Role::Target)
    } else {
        (&source, Role::Source)
    };
    if ctx.job.spec.sequences.is_empty()
        && database
            .server_objects()
            .sequences(role, false)
            .await?
            .is_empty()
    {
        return Ok(());
    }
    let (own, _, advances) = find_advances((&*source, &*target), plan, &ctx.job.spec, side).await?;
    if advances.is_empty() {
        return Ok(());
    }
    ctx.lease_check().still_ours().await?;
    own.database
        .server_objects()
        .advance_sequences(own.role, &advances)
        .await
}

/// Checks that the job's ties can be honored on `side`, and that sequences can follow their namesakes.
pub(crate) async fn check_ties(
    databases: Databases<'_>,
    plan: &Plan,
    spec: &JobSpec,
    side: Side,
) -> Option<Check> {
    if !has_named_sequences(plan, spec) || !spec.loads_live_database() {
        return None;
    }
    let (name, scope) = ("tied-sequences", CheckScope::Both);
    match find_warnings(databases, plan, spec, side).await {
        Ok(warnings) if warnings.is_empty() => None,
        Ok(warnings) => Some(
            Check::warning(name, scope, Code::CheckFound, format_name_list(&warnings))
                .means("such a sequence may repeat values; such a column is scanned while writes are stopped")
                .fix("-- grant access to the sequence or tie it to columns; index a large tied column"),
        ),
        Err(Error { failure, .. }) => {
            let check = Check::failed(name, scope, failure.code, failure.what)
                .means("a sequence would generate values that rows already have");
            Some(failure.fixes.into_iter().fold(check, Check::fix))
        }
    }
}

async fn find_warnings(
    databases: Databases<'_>,
    plan: &Plan,
    spec: &JobSpec,
    side: Side,
) -> Result<Vec<String>> {
    let (own, other, advances) = find_advances(databases, plan, spec, side).await?;
    let names = Vec::from_iter(advances.iter().map(|advance| advance.name.clone()));
    let states = own.states(names).await?;
    let mut warnings = Vec::new();
    for (advance, state) in advances.iter().zip(states) {
        if advance.columns.is_empty()
            && state.map(|state| state.ascends) != advance.state.map(|state| state.ascends)
        {
            warnings.push(format!(
                "sequence {} counts in another direction than its namesake",
                advance.name
            ));
        }
        let scanned = advance
            .columns
            .iter()
            .filter(|column| !column.is_indexed && spec.follow == FollowMode::Live);
        warnings.extend(
            scanned.map(|column| format!("column {}.{} has no index", column.table, column.name)),
        );
    }
    let denied = own.sequences.iter().filter(|sequence| {
        plan.source.engine != plan.target.engine
            && sequence.counterpart(&other.sequences).is_some()
            && advances.iter().all(|advance| advance.name != sequence.name)
    });
    warnings.extend(
        denied.map(|sequence| format!("an account lacks access to sequence {}", sequence.name)),
    );
    Ok(warnings)
}

async fn find_idle((source, target): Databases<'_>, spec: &JobSpec) -> Result<Vec<String>> {
    // A server of the same engine supplies the values of its sequences as objects.
    if spec.makes_tables()
        || !spec.loads_live_database()
        || spec.source.engine() == spec.target.engine()
    {
        return Ok(Vec::new());
    }
    let at_target = target
        .server_objects()
        .sequences(Role::Target, true)
        .await?;
    if at_target.iter().all(|sequence| sequence.is_linked) {
        return Ok(Vec::new());
    }
    let at_source = source
        .server_objects()
        .sequences(Role::Source, false)
        .await?;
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
pub(crate) async fn idle_notes(databases: Databases<'_>, spec: &JobSpec) -> Result<Vec<String>> {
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
