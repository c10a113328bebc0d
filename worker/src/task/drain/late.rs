//! Detects writes that bypassed the write block during a cutover, by scanning the source's change
//! log after the target's checkpoint.

use std::time::Duration;

use common::change::{Mark, Secured};
use common::code::Code;
use common::id::TableNo;
use common::limits::GATE_WAIT_MS;
use tokio::time::timeout;

use crate::connector::changes::{ALWAYS, Event};
use crate::connector::{Error, Result, StreamRequest};
use crate::task::follow::update_plans;
use crate::unit::TaskContext;

/// Fails, naming the table, if the source's change log has a row change or DDL for the job after
/// the checkpoint.
pub async fn look(ctx: &TaskContext, from: &Secured, mark: &Mark) -> Result<()> {
    let source = ctx.source()?;
    let log = source.followable()?;
    let end = log.log_end().await?.order;
    if end <= mark.position.order {
        return Ok(());
    }
    let mut tables = ctx.plan()?.tables.clone();
    update_plans(&mut tables, mark);
    let mut since = mark.since.clone();
    since.extend(mark.apart.aside.keys().map(|no| (*no, ALWAYS)));
    let name = |no: TableNo| {
        let table = tables.get(no.0 as usize);
        table.map_or_else(|| no.to_string(), |table| table.source.full_name())
    };
    let request = StreamRequest {
        job: ctx.job.keeper().clone(),
        tables: tables.clone(),
        after: mark.position.clone(),
        identity: from.identity.clone(),
        since,
        choice: Some(ctx.job.spec.clone()),
        strangers: mark.apart.newcomers.clone(),
        kept_from: None,
    };
    let mut stream = log.changes(request).await?;
    stream.tell_at(end);
    let patience = Duration::from_millis(GATE_WAIT_MS);
    loop {
        let event = timeout(patience, stream.next()).await;
        let event = event.map_err(|_| {
            let what =
                "timed out scanning the source's change log for writes that bypassed the \
                 write block";
            Error::transient(Code::SourceFailed, what)
        })??;
        match event {
            Event::Rows(batch) => return Err(came(&name(batch.table))),
            Event::Drift(drift) => return Err(came(&drift.name)),
            Event::Commit { position, .. } | Event::Idle { position } if position.order >= end => {
                return Ok(());
            }
            Event::Begin(_) | Event::Commit { .. } | Event::Idle { .. } => {}
        }
    }
}

fn came(table: &str) -> Error {
    let what = format!(
        "table {table} was modified on the source after writes were blocked: a client \
         bypassed the write block"
    );
    Error::permanent(Code::CutoverAborted, what)
}
