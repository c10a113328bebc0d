//! Establishes the CDC start position. The source retains its change log from that position, and
//! all transactions that were open at that position have ended before the copy starts. Merely
//! reading the position before a SELECT would not account for open transactions.
//!
//! The change log does not cover the time between planning and the start position, so the source's
//! catalog is read again to find tables that were altered in between.

mod outdated;

use common::code::{Code, ErrorClass};
use common::remedy::{Action, Remedy};
use common::task::TaskResult;

use crate::connector::{Connector, Error, Result, Role, SecureWork};
use crate::meter::Wait;
use crate::task::chain;
use crate::unit::TaskContext;

pub async fn run(ctx: &TaskContext) -> Result<TaskResult> {
    let source = ctx.source()?;
    if let Some(text) = &ctx.job.spec.from {
        // The target already has the rows. Nothing is copied, so there is no need to wait for open
        // transactions.
        let found = ctx
            .meter
            .timed(Wait::Source, source.followable()?.log_position(text));
        return Ok(TaskResult::Secured(found.await?));
    }
    if let Some(since) = ctx.job.spec.since() {
        return chain::secured(ctx, since).await.map(TaskResult::Secured);
    }
    if let Some(reload) = &ctx.job.spec.reload {
        // Publish first: transactions that are open now will have ended once the reload has its
        // start position.
        let (tables, sets) = (&ctx.plan()?.tables, ctx.job.spec.set_replica_identity);
        source
            .followable()?
            .publish(&reload.uid, tables, sets)
            .await?;
    }
    let work = SecureWork {
        job: ctx.job.uid.clone(),
        tables: ctx.plan()?.tables.clone(),
        sets_identity: ctx.job.spec.set_replica_identity,
        current: ctx.shared.fresh.of(ctx.word.clone()),
    };
    let securing = source.followable()?.secure(work);
    let secured = match ctx.meter.timed(Wait::Source, securing).await {
        Err(error) if error.class == ErrorClass::Permanent => {
            return Err(if_changed(ctx, &*source, error).await);
        }
        secured => secured?,
    };
    // Read the write counters last, because the CDC setup also changes them.
    let looking = futures::future::try_join(source.mark(), outdated::tables(ctx, &*source));
    let (mark, outdated) = ctx.meter.timed(Wait::Source, Box::pin(looking)).await?;
    let Some(first) = outdated.first() else {
        return Ok(TaskResult::SecuredAt(secured, mark));
    };
    if ctx.job.spec.reload.is_some() {
        let name = ctx.plan()?.table(*first).source.full_name();
        let what = format!("table {name} was altered after its reload was planned");
        return Err(Error::permanent(Code::SchemaDrift, what));
    }
    Ok(TaskResult::SecuredLate {
        secured,
        mark,
        outdated,
    })
}

/// Replaces `error` with a specific one if a planned table or column no longer exists. A retry
/// cannot help in that case, and nothing has been copied yet.
async fn if_changed(ctx: &TaskContext, source: &dyn Connector, error: Error) -> Error {
    let spec = &ctx.job.spec;
    let (Ok(plan), Ok(seen)) = (ctx.plan(), source.inspect(Role::Source, spec).await) else {
        return error;
    };
    // Only capture triggers refer to columns. Other errors may be fixable without a new plan.
    let is_of_column = error.failure.code == Code::SourceFailed;
    let gone = plan.tables.iter().find_map(|table| {
        let name = table.source.full_name();
        let Some(now) = seen.tables.iter().find(|now| now.full_name() == name) else {
            return Some(format!("table {name}"));
        };
        let mut columns = table.source.columns.iter().filter(|_| is_of_column);
        let column = columns.find(|column| now.column(&column.name).is_none())?;
        Some(format!("column {name}.{}", column.name))
    });
    let Some(gone) = gone else {
        return error;
    };
    let what = format!("{gone} was dropped or renamed after the job was planned");
    if spec.reload.is_some() {
        return Error::permanent(Code::SchemaDrift, what);
    }
    let mut error = Error::permanent(Code::SourceChanged, what);
    let restart = Remedy::from(Action::Recreate).effect("creates a new plan; no rows were copied");
    error.failure = error.failure.remedy(restart);
    error
}
