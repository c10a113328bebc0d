//! Keeps a switch from leaving behind a write to a [retained table](common::cutover::retained_tables).
//!
//! Replication excludes such a table until a poll finds it changed. To cover the time after the last
//! poll, the switch blocks writes to the table and then reads it again.

use std::collections::BTreeSet;
use std::time::Duration;

use common::base::error_code::Code;
use common::cutover::CutoverTask;
use common::cutover::retained_tables::RetainedTable;
use common::plan::preflight_result::Check;
use common::schema::TableSchema;
use connector_base::Result;
use connector_base::shared::preflight::check_result_builders::format_name_list;
use tokio::time::timeout;

use super::endpoint::{CutoverEndpoint, extend_write_block};
use crate::preflight;
use crate::runtime::work_unit_context::TaskContext;
use crate::task::schema::retained_tables::compare;

const CHECK: &str = "retained-tables";

/// The retained tables that exist on the old side of a switch.
struct Retained {
    old: CutoverEndpoint,
    recorded: Vec<RetainedTable>,
    tables: Vec<TableSchema>,
}

impl Retained {
    /// Returns `None` if there are none.
    async fn find(ctx: &TaskContext, step: &CutoverTask) -> Result<Option<Retained>> {
        if step.is_first {
            return Ok(None);
        }
        let current = ctx.shared.contexts.fetch_current(ctx.lease.job, &ctx.job);
        let recorded = Box::pin(current).await?.retained_tables;
        if recorded.is_empty() {
            return Ok(None);
        }
        let old = CutoverEndpoint::open(ctx, step, step.to.other())?;
        let names = BTreeSet::from_iter(recorded.iter().map(|table| &table.name));
        let mut tables = old.connector.source_tables(&ctx.job.spec).await?;
        tables.retain(|table| names.contains(&table.full_name()));
        Ok((!tables.is_empty()).then_some(Retained {
            old,
            recorded,
            tables,
        }))
    }

    async fn find_changed(&self) -> Result<BTreeSet<String>> {
        let database = &*self.old.connector;
        Box::pin(compare(database, &self.recorded, &self.tables, u64::MAX)).await
    }
}

/// Fails if reading the tables would exceed the downtime limit.
pub(super) async fn check(ctx: &TaskContext, step: &CutoverTask) -> Result<Option<Check>> {
    let Some(retained) = Retained::find(ctx, step).await? else {
        return Ok(None);
    };
    let limit = Duration::from_millis(ctx.job.spec.cutover.max_write_stop_ms);
    if let Ok(compared) = timeout(limit, retained.find_changed()).await {
        return compared.map(|_| None);
    }
    let names = Vec::from_iter(retained.tables.iter().map(TableSchema::full_name));
    let found = format!(
        "reading the retained copies of dropped tables takes longer than max_write_stop: {}",
        format_name_list(&names)
    );
    let check = Check::failed(CHECK, retained.old.work.end, Code::CutoverRefused, found)
        .means("they are read while writes are blocked, to prove that they are unchanged")
        .fix(format!(
            "-- raise `cutover.max_write_stop`; drop a table on the {} only if no application has \
             written to it since the last switch, because it holds the only copy of such writes",
            retained.old.side
        ));
    Ok(Some(check))
}

/// Extends the write block to the tables, so that the write stop needs no DDL.
pub(super) async fn arm(ctx: &TaskContext, step: &CutoverTask) -> Result<()> {
    match Retained::find(ctx, step).await? {
        Some(retained) => extend_write_block(ctx, step, retained.tables).await,
        None => Ok(()),
    }
}

/// Blocks the tables, including any that were created again, and fails if one has changed.
pub(super) async fn settle(ctx: &TaskContext, step: &CutoverTask) -> Result<()> {
    let Some(retained) = Retained::find(ctx, step).await? else {
        return Ok(());
    };
    extend_write_block(ctx, step, retained.tables.clone()).await?;
    let changed = Vec::from_iter(retained.find_changed().await?);
    if changed.is_empty() {
        return Ok(());
    }
    let found = format!(
        "the retained copies of dropped tables changed during the switch: {}",
        format_name_list(&changed)
    );
    let check = Check::failed(CHECK, retained.old.work.end, Code::CutoverRefused, found)
        .means(format!("the {} would lack these changes", step.to))
        .fix("-- run the command again, which starts to replicate these tables");
    preflight::blocking_error(&[check]).map_or(Ok(()), Err)
}
