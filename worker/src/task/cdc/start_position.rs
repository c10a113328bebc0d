//! Establishes the CDC start position. The source retains its change log from that position, and
//! all transactions that were open at that position have ended before the copy starts. Merely
//! reading the position before a SELECT would not account for open transactions.
//!
//! The change log does not cover the time between planning and the start position, so the source's
//! catalog is read again to find tables that were altered in between.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use common::base::error_code::{Code, ErrorClass};
use common::base::id::TableNo;
use common::base::remedy::{Action, Remedy};
use common::cdc::{StartPosition, UnreplicatedTables};
use common::plan::TablePlan;
use common::protocol::task::SecuredSource;
use common::protocol::task::TaskResult;
use common::schema::TableSchema;
use common::schema::table_index::TableIndex;
use common::spec::job::BackupChainRole;
use connector_base::{CaptureSetupRequest, Connector, Error, Result, Role};

use super::apply::buffer::open_for_spooling;
use super::{difference_from_plan, incremental_backup};
use crate::runtime::progress_meter::WaitOn;
use crate::runtime::work_unit_context::TaskContext;
use crate::task::inspect::schema_drift;

pub(crate) async fn run(ctx: &TaskContext) -> Result<TaskResult> {
    let source = ctx.source()?;
    if let Some(text) = &ctx.job.spec.from {
        // The target already has the rows. Nothing is copied, so there is no need to wait for open
        // transactions.
        let found = ctx
            .meter
            .timed(WaitOn::Source, source.change_log()?.log_position(text));
        return Ok(TaskResult::secured(found.await?, None));
    }
    if let Some(since) = ctx.job.spec.since() {
        return incremental_backup::parent_end_position(ctx, since)
            .await
            .map(|start| TaskResult::secured(start, None));
    }
    let continuing_job = match (ctx.job.spec.reload(), &ctx.job.spec.chain) {
        (Some(reload), _) => Some(&reload.uid),
        (None, Some(BackupChainRole::CopiesFor(keeper))) => Some(keeper),
        _ => None,
    };
    if let Some(job) = continuing_job {
        // Publish first: transactions that are open now will have ended once this copy has its
        // start position.
        let (tables, sets) = (&ctx.plan()?.tables, ctx.job.spec.set_replica_identity);
        source
            .change_log()?
            .publications()
            .publish(job, tables, sets)
            .await?;
    }
    let start_position = match secure(ctx, &*source, BTreeSet::new()).await {
        Err(error) if error.class == ErrorClass::Permanent => {
            return Err(explain_setup_error(ctx, &*source, error).await);
        }
        start_position => start_position?,
    };
    if ctx.job.spec.reverses_ddl() && !ctx.plan()?.source.engine.facts().is_file {
        Box::pin(identify_tables(ctx, &start_position)).await;
    }
    // Read the write counters last, because the CDC setup also changes them.
    let inspecting =
        futures::future::try_join(source.write_counters(), find_outdated_tables(ctx, &*source));
    let (marker, outdated) = ctx
        .meter
        .timed(WaitOn::Source, Box::pin(inspecting))
        .await?;
    if let Some(first) = outdated.first()
        && ctx.job.spec.is_reload()
    {
        let name = ctx.plan()?.table(*first).source.full_name();
        let what = format!("table {name} was altered after its reload was planned");
        return Err(Error::permanent(Code::SchemaDrift, what));
    }
    Ok(TaskResult::Secured(Box::new(SecuredSource {
        start: start_position,
        mark: marker,
        outdated,
    })))
}

/// Starts the schema history of reverse replication before the commit point. Otherwise a rename just
/// after the switch would look like a drop and a new table or column.
async fn identify_tables(ctx: &TaskContext, start: &StartPosition) {
    const ATTEMPTS_MAX: u32 = 50;
    const RETRY_DELAY: Duration = Duration::from_millis(100);
    for attempt in 1..=ATTEMPTS_MAX {
        let opened = Box::pin(open_for_spooling(
            ctx,
            start,
            &UnreplicatedTables::default(),
        ))
        .await
        .map(drop);
        match opened {
            Ok(()) => return,
            // The `Create` task runs concurrently, and may not have created the metadata tables yet.
            Err(_) if attempt < ATTEMPTS_MAX => tokio::time::sleep(RETRY_DELAY).await,
            Err(error) => {
                tracing::warn!(lease = %ctx.lease, %error, "cannot start the schema history before the switch")
            }
        }
    }
}

/// Has the source retain the changes of the plan's tables, except the `skipped` ones, from now on.
pub(crate) async fn secure(
    ctx: &TaskContext,
    source: &dyn Connector,
    skipped: BTreeSet<TableNo>,
) -> Result<StartPosition> {
    let work = CaptureSetupRequest {
        job: ctx.job.uid.clone(),
        tables: ctx
            .plan()?
            .tables
            .iter()
            .map(TablePlan::source_side)
            .collect(),
        skipped,
        may_fail_over: ctx.plan()?.can_fail_over(),
        sets_identity: ctx.job.spec.set_replica_identity,
        publication: ctx.job.spec.publication.clone(),
        current: ctx.lease_check(),
    };
    let establishing = source.change_log()?.establish_start_position(work);
    ctx.meter.timed(WaitOn::Source, establishing).await
}

/// Replaces `error` with a specific one if a planned table or column no longer exists. A retry
/// cannot help in that case, and nothing has been copied yet.
async fn explain_setup_error(ctx: &TaskContext, source: &dyn Connector, error: Error) -> Error {
    let spec = &ctx.job.spec;
    let (Ok(plan), Ok(seen)) = (ctx.plan(), source.inspect(Role::Source, spec).await) else {
        return error;
    };
    // Only capture triggers refer to columns. Other errors may be fixable without a new plan.
    let is_of_column = error.failure.code == Code::SourceFailed;
    let present = TableIndex::new(&seen.tables);
    let missing = plan.tables.iter().find_map(|table| {
        let name = table.source.full_name();
        let Some(now) = present.get(&table.source.schema, &table.source.name) else {
            return Some(format!("table {name}"));
        };
        let mut columns = table.source.columns.iter().filter(|_| is_of_column);
        let column = columns.find(|column| now.column(&column.name).is_none())?;
        Some(format!("column {name}.{}", column.name))
    });
    let Some(missing) = missing else {
        return error;
    };
    let what = format!("{missing} was dropped or renamed after the job was planned");
    if spec.is_reload() {
        return Error::permanent(Code::SchemaDrift, what);
    }
    let mut error = Error::permanent(Code::SourceChanged, what);
    let restart = Remedy::from(Action::Recreate).effect("creates a new plan; no rows were copied");
    error.failure = error.failure.remedy(restart);
    error
}

/// Returns the planned tables whose source definitions have changed. If the job cannot recreate its
/// tables, a changed column type is an error instead, and final verification reports other
/// differences.
async fn find_outdated_tables(
    ctx: &TaskContext,
    source: &dyn Connector,
) -> Result<BTreeSet<TableNo>> {
    if ctx.job.spec.is_reverse() {
        return Ok(BTreeSet::new());
    }
    outdated_among(ctx, source.source_tables(&ctx.job.spec).await?)
}

/// Like [`find_outdated_tables`], for the source tables `seen`.
pub(crate) fn outdated_among(
    ctx: &TaskContext,
    seen: Vec<TableSchema>,
) -> Result<BTreeSet<TableNo>> {
    let (plan, spec) = (ctx.plan()?, &ctx.job.spec);
    if !(spec.makes_tables() || spec.mirrors_schema()) || spec.target.is_archive() {
        return schema_drift::ensure_same_types(ctx, &seen).map(|()| BTreeSet::new());
    }
    let named = seen.into_iter().map(|table| (table.full_name(), table));
    let mut present: BTreeMap<String, TableSchema> = named.collect();
    let mut outdated = BTreeSet::new();
    // A work unit has either the whole plan or its own tables.
    let own = ctx
        .job
        .own_tables
        .iter()
        .flatten()
        .map(|(no, table)| (*no, table));
    for (no, planned) in (0u32..).map(TableNo).zip(&plan.tables).chain(own) {
        // A dropped table is reported by the work unit that tries to read it.
        let Some(now) = present.remove(&planned.source.full_name()) else {
            continue;
        };
        let difference = difference_from_plan(ctx, planned, &now)?;
        if difference.has(|change| change.outdates_plan(&planned.source, &now)) {
            outdated.insert(no);
        }
    }
    Ok(outdated)
}
