//! The task that lets CDC continue on a new source server. It fences every reader of the previous
//! server, so that the job's position is final, and has the connector prove continuity from there.

use common::base::error_code::{Code, ErrorClass};
use common::base::id::TableNo;
use common::base::remedy::Action;
use common::cdc::{Checkpoint, LogOrder, Position, StaleCause, TableSuspension};
use common::protocol::recovery_task::{FailoverTask, NewSource, RecoveryResult};
use common::protocol::task::TaskResult;
use common::schema::server_identity::ServerInstance;
use connector_base::{Error, Result, Role, SourceHistory};

use super::apply::checkpoint_rows::checkpoint_rows;
use super::apply::target_session::hold_fence;
use super::schema_change::state::SchemaState;
use super::spool;
use crate::runtime::progress_meter::WaitOn;
use crate::runtime::work_unit_context::TaskContext;

pub(crate) async fn run(ctx: &TaskContext, task: FailoverTask) -> Result<TaskResult> {
    let identity = prove(ctx, &task)
        .await
        .map_err(|error| with_cause(error, &task.cause))?;
    let server = ctx.pins.servers().source;
    let mut spec = ctx.job.spec.clone();
    let both = server.as_ref().zip(previous_server(ctx));
    let is_back = identity == task.from.identity
        && both.is_some_and(|(now, before)| now.is_same_server(before));
    spec.source_failovers += u32::from(!is_back);
    if !is_back {
        Box::pin(distrust_plans_ahead(ctx)).await?;
    }
    // Positions on this server outrank all earlier ones, even those that are further in the history.
    let source = ctx.pins.open(Role::Source, &spec, &ctx.shared.secrets)?;
    let read_until = source.change_log()?.written_end().await?;
    Ok(TaskResult::Recovered(Box::new(RecoveryResult::FailedOver(
        NewSource {
            identity,
            server,
            failovers: spec.source_failovers,
            read_until,
        },
    ))))
}

/// Marks the tables as stale whose plans are ahead of the checkpoint. The new server may lack a schema
/// change that has already removed values from the target.
async fn distrust_plans_ahead(ctx: &TaskContext) -> Result<()> {
    let (mut session, stored, checkpoint) = hold_fence(ctx).await?;
    let (mut checkpoint, mut schema) = (
        checkpoint.unwrap_or_default(),
        SchemaState::parse(&stored.lanes)?,
    );
    let mut ahead = Vec::from_iter(schema.ahead.keys().copied());
    ahead.retain(|no| schema.is_ahead(*no, checkpoint.position.order));
    ahead.extend(schema.intent.keys());
    ahead.extend(spool::tables_ahead_of_end(&stored)?);
    if ahead.is_empty() {
        return Ok(());
    }
    for no in ahead {
        let stale = TableSuspension::stale(
            StaleCause::SchemaChange,
            "the source failed over during a schema change",
        );
        checkpoint.apart.aside.entry(no).or_insert(stale);
    }
    schema.forget_positions();
    let mut lanes = checkpoint_rows(ctx, &stored, &mut checkpoint)?;
    lanes.push(schema.lane()?);
    session.commit(&lanes).await
}

fn previous_server(ctx: &TaskContext) -> Option<&ServerInstance> {
    ctx.job.servers.as_ref()?.source.as_ref()
}

async fn prove(ctx: &TaskContext, task: &FailoverTask) -> Result<String> {
    let (_, stored, checkpoint) = hold_fence(ctx).await?;
    let checkpoint = checkpoint.unwrap_or_else(|| Checkpoint {
        position: task.from.position.clone(),
        ..Checkpoint::default()
    });
    let sync = ctx.job.sync.as_ref();
    let synced = sync
        .map(|sync| sync.stale_tables(&checkpoint))
        .unwrap_or_default();
    let resume = later(checkpoint.position, spool::final_end(ctx, &stored).await?);
    // A running sync starts again on the new server, and replaces the positions of its tables.
    let is_ahead =
        |(no, since): (&TableNo, &LogOrder)| *since > resume.order && !synced.contains(no);
    if checkpoint.since.iter().any(is_ahead) {
        let what = "a reloaded table is ahead of the job's position";
        return Err(Error::permanent(Code::SourceOther, what));
    }
    let mut snapshots: Vec<String> = match checkpoint.resynced {
        Some(resynced) => resynced.snapshots.into_values().collect(),
        None => stored.snapshots.into_values().collect(),
    };
    snapshots.retain(|snapshot| !snapshot.is_empty());
    let history = SourceHistory {
        identity: task.from.identity.clone(),
        server: previous_server(ctx).cloned(),
        seen: later(resume.clone(), task.read_until.clone()),
        resume,
        snapshots,
    };
    let source = ctx.source()?;
    let proving = source
        .change_log()?
        .continuity()
        .continue_history(&ctx.job.uid, &history);
    ctx.meter.timed(WaitOn::Source, proving).await
}

fn later(position: Position, other: Option<Position>) -> Position {
    other
        .filter(|other| other.order > position.order)
        .unwrap_or(position)
}

/// Adds to the reason why CDC cannot continue how the job came to another server.
fn with_cause(mut error: Error, cause: &str) -> Error {
    if matches!(error.failure.code, Code::SourceOther | Code::LogLost) {
        if error.failure.what != cause {
            error.failure.what =
                format!("{cause}; CDC cannot continue there: {}", error.failure.what);
        }
        if error.class == ErrorClass::Permanent && error.failure.fixes.is_empty() {
            error.failure = error.failure.remedy(Action::Resync);
        }
    }
    error
}
