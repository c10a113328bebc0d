//! Executes one step of a cutover on one or both databases. The replicated state machine determines
//! the order of steps, and each connector implements the write block.

use std::collections::{BTreeMap, BTreeSet};

use common::base::error_code::{Code, ErrorClass};
use common::base::fault_injection::Fault;
use common::base::id::TableNo;
use common::cutover::sequence_values::map_sequence_values;
use common::cutover::{
    CutoverOperation, CutoverTask, HookCall, HookKind, ReverseReplication, Side,
    VerificationCoverage, WriteBlockMethod, reverse_replication_plan, schema_changes,
};
use common::plan::preflight_result::{Check, CheckOutcome};
use common::plan::{self, Plan, TablePlan, naming};
use common::protocol::lease::WorkUnit;
use common::protocol::task::TaskResult;
use common::schema::{TableRef, TableSchema};
use common::spec::job::JobSpec;
use connector_base::api::external_write_check;
use connector_base::shared::fault_injection;
use connector_base::{
    CheckRequest, Connector, CutoverRole, Error, ExternalWrites, Result, Role, WriteBlockRequest,
};

use super::hooks;
use crate::preflight::{self, same_database};
use crate::runtime::progress_meter::WaitOn;
use crate::runtime::work_unit_context::TaskContext;
use crate::task::inspect::source_and_target;
use crate::task::schema::create_objects;
use crate::task::verify::schema_check;

const NAMES_SHOWN_MAX: usize = 10;

pub async fn run(ctx: &TaskContext, step: CutoverTask) -> Result<TaskResult> {
    let done = fault_point_after(&step.act);
    let result = execute_step(ctx, step).await?;
    fault_injection::point(done).await?;
    Ok(result)
}

/// Returns the fault point that follows a cutover step, at which tests can kill the process.
fn fault_point_after(act: &CutoverOperation) -> Fault {
    match act {
        CutoverOperation::Look => Fault::CutoverLooked,
        CutoverOperation::Arm => Fault::CutoverArmed,
        CutoverOperation::Hook { hook, .. } => match hook {
            HookKind::Hold => Fault::CutoverHeld,
            HookKind::Switch => Fault::CutoverSwitched,
            HookKind::Release => Fault::CutoverReleased,
            HookKind::Close => Fault::CutoverClosed,
            HookKind::Open => Fault::CutoverOpened,
        },
        CutoverOperation::Close => Fault::CutoverClosed,
        CutoverOperation::Settle => Fault::CutoverSettled,
        CutoverOperation::Open { .. } => Fault::CutoverOpened,
        CutoverOperation::Disarm { .. }
        | CutoverOperation::Lift { .. }
        | CutoverOperation::TakeBack => Fault::CutoverDisarmed,
    }
}

async fn execute_step(ctx: &TaskContext, step: CutoverTask) -> Result<TaskResult> {
    let (old, new) = (step.to.other(), step.to);
    Ok(match step.act {
        CutoverOperation::Look => TaskResult::Checked(Box::pin(run_prechecks(ctx, &step)).await?),
        CutoverOperation::Arm => {
            // Applications do not use the new side yet. Block writes there to prevent accidental
            // ones.
            CutoverEndpoint::open(ctx, &step, new)?
                .install_write_block(ctx, &step, true)
                .await?;
            fault_injection::point(Fault::CutoverArmMidway).await?;
            let (old, new) = (
                CutoverEndpoint::open(ctx, &step, old)?,
                CutoverEndpoint::open(ctx, &step, new)?,
            );
            old.install_write_block(ctx, &step, false).await?;
            // Synchronize sequences now, so that only those that advance later add to the write
            // downtime.
            if let Err(error) = sync_sequences(ctx, &step, &old, &new).await {
                tracing::info!(lease = %ctx.lease, %error, "cannot synchronize sequence values in advance; this will be done while \
                     writes are blocked");
            }
            TaskResult::Done
        }
        CutoverOperation::Hook { hook, authority } => {
            if hook == HookKind::Hold {
                CutoverEndpoint::open(ctx, &step, old)?
                    .verify_triggers()
                    .await?;
            }
            call_hook(ctx, &step, hook, authority).await?;
            TaskResult::Done
        }
        CutoverOperation::Close => {
            let end = CutoverEndpoint::open(ctx, &step, old)?;
            if !step.held {
                end.verify_triggers().await?;
            }
            ctx.meter
                .timed(WaitOn::Source, end.block_writes(ctx, &step))
                .await?;
            TaskResult::Done
        }
        CutoverOperation::Settle => finalize_new_side(ctx, &step).await?,
        CutoverOperation::TakeBack => Box::pin(create_objects::drop_active_objects(ctx)).await?,
        CutoverOperation::Open { side } => {
            let end = CutoverEndpoint::open(ctx, &step, side)?;
            end.connector.guardable()?.open(&end.work).await?;
            end.call_write_block_hook(ctx, &step, HookKind::Open)
                .await?;
            TaskResult::Done
        }
        CutoverOperation::Disarm { side } => {
            let end = CutoverEndpoint::open(ctx, &step, side)?;
            end.connector.guardable()?.disarm(&end.work).await?;
            TaskResult::Done
        }
        CutoverOperation::Lift { side } => {
            let end = CutoverEndpoint::open(ctx, &step, side)?;
            let guard = end.connector.guardable()?;
            guard.raise(&end.work, &[]).await?;
            guard.disarm(&end.work).await?;
            end.call_write_block_hook(ctx, &step, HookKind::Open)
                .await?;
            TaskResult::Done
        }
    })
}

async fn run_prechecks(ctx: &TaskContext, step: &CutoverTask) -> Result<Vec<Check>> {
    let (old, new) = (
        CutoverEndpoint::open(ctx, step, step.to.other())?,
        CutoverEndpoint::open(ctx, step, step.to)?,
    );
    let reverse = check_reverse_replication(ctx, step, &old, &new);
    let unreplicated = Box::pin(check_unreplicated_tables(ctx, step, &old));
    let scope = check_read_only_scope(ctx, &old, &new);
    let others = Box::pin(new.check_other_writers(ctx, step.proven));
    let definitions = Box::pin(check_definitions(ctx, step));
    let sides = async {
        tokio::join!(
            old.run_checks(CutoverRole::Old),
            new.run_checks(CutoverRole::New)
        )
    };
    let (sides, reverse, unreplicated, scope, others, definitions) =
        tokio::join!(sides, reverse, unreplicated, scope, others, definitions);
    let others = [others?].into_iter().chain(definitions).collect();
    let mut found = [sides.0?, sides.1?, others, reverse?, unreplicated, scope?].concat();
    found.extend(unreplicated_children(ctx, step, &old).await?);
    reverse_replication_plan::filter_reverse_checks(&mut found, ctx.job.spec.cutover.reverse);
    match preflight::blocking_error(&found) {
        // Retry after a brief server outage instead of refusing the cutover.
        Some(error) if !step.dry_run && error.class == ErrorClass::Transient => Err(error),
        _ => Ok(found),
    }
}

/// Checks for schema changes on the source since the copy. Applies only to the first cutover,
/// because later ones return to a database that applications have already used.
async fn check_definitions(ctx: &TaskContext, step: &CutoverTask) -> Option<Check> {
    let plan = ctx.plan().ok()?;
    if !(plan.surveyed && step.is_first) {
        return None;
    }
    let found = check_schema_changes(ctx, step).await;
    Some(found.unwrap_or_else(|error| schema_changes::unreadable_catalog_warning(error.failure)))
}

async fn check_schema_changes(ctx: &TaskContext, step: &CutoverTask) -> Result<Check> {
    let (plan, changed) = (ctx.plan()?, schema_check::find_schema_changes(ctx).await?);
    let changed = schema_changes::adjust_for_dropped_tables(changed, plan, &step.dropped);
    Ok(schema_changes::check_schema_changes(
        &changed,
        plan,
        &ctx.job.spec,
    ))
}

/// Returns a failed check if making the old side read-only would also make the new side read-only.
async fn check_read_only_scope(
    ctx: &TaskContext,
    old: &CutoverEndpoint,
    new: &CutoverEndpoint,
) -> Result<Vec<Check>> {
    let spec = &ctx.job.spec;
    if old.work.stop != WriteBlockMethod::ReadOnly || spec.source.engine() != spec.target.engine() {
        return Ok(Vec::new());
    }
    let together = same_database::share_read_only_scope(&*old.connector, &*new.connector).await?;
    let refused = together.then(|| {
        let why = "source and target are on the same server or in the same database";
        old.work
            .never_read_only(why, "applications could not write to the target either")
    });
    Ok(refused.into_iter().collect())
}

/// Checks that reverse replication is possible: the new side must support CDC, and its values must
/// convert back to the old side's types.
async fn check_reverse_replication(
    ctx: &TaskContext,
    step: &CutoverTask,
    old: &CutoverEndpoint,
    new: &CutoverEndpoint,
) -> Result<Vec<Check>> {
    let (job, plan) = (&ctx.job.spec, ctx.plan()?);
    let closed =
        step.to == Side::Target && reverse_replication_plan::check_irreversible(plan).is_some();
    if !job.cutover.reverse || closed {
        return Ok(Vec::new());
    }
    let reverse = ReverseReplication {
        of: ctx.lease.job,
        round: step.round,
        feeds: step.to.other(),
        unlike: Vec::new(),
    };
    let stream = reverse_replication_plan::replication_job_spec(
        job,
        plan,
        |no| !step.dropped.contains(&no),
        reverse,
    );
    let request = CheckRequest {
        role: Role::Source,
        spec: stream.clone(),
        tables: new.work.tables.clone(),
        objects: Vec::new(),
        other: None,
    };
    let found = new.connector.check(request).await.into_iter();
    let failed = found.filter(|check| check.grade == CheckOutcome::Failed);
    let mut named: Vec<Check> = failed
        .map(|check| Check {
            name: format!("way-back-{}", check.name),
            end: new.work.end,
            ..check
        })
        .collect();
    // The forward direction was already planned when the job started.
    if named.is_empty() && step.to == Side::Target && reverse_replication_plan::converts_rows(plan)
    {
        let planned = match Box::pin(plan_reverse_replication(&stream, old, new)).await {
            Err(error) if error.class == ErrorClass::Transient => return Err(error),
            planned => planned.map_err(|error| error.failure),
        };
        named.push(reverse_replication_plan::check_reverse_plan(planned));
    }
    Ok(named)
}

/// Builds the plan for reverse replication from the current schemas of both sides.
async fn plan_reverse_replication(
    stream: &JobSpec,
    old: &CutoverEndpoint,
    new: &CutoverEndpoint,
) -> Result<Plan> {
    let (source, target) = (&*new.connector, &*old.connector);
    let mut seen = source_and_target::inspect_both(source, target, stream).await?;
    if let Some(failure) = seen.target_conflict.take() {
        return Err(Error::refused(failure));
    }
    let catalog = seen.build_catalog(source, stream, 1).await?;
    plan::build_plan(catalog, stream, 0, 1).map_err(Error::refused)
}

/// Fails if a migrated table has gained a partition or an inheritance child since the first cutover. The change
/// stream has a fixed list of tables, so the parent table would lack those rows on the other side.
async fn unreplicated_children(
    ctx: &TaskContext,
    step: &CutoverTask,
    old: &CutoverEndpoint,
) -> Result<Option<Check>> {
    if step.is_first {
        // Before the first cutover, the CDC task detects new tables.
        return Ok(None);
    }
    let (spec, plan) = (&ctx.job.spec, ctx.plan()?);
    // Between two engines a partitioned table is replicated through its root.
    let via_root = plan.source.engine != plan.target.engine;
    let mut children = old
        .connector
        .guardable()?
        .unlisted_children(&old.work)
        .await?;
    children.retain(|child| {
        let name = child.table.to_string();
        match (child.is_partition, old.side) {
            (true, _) if via_root => false,
            // An include pattern selects a table's partitions, but not its inheritance children.
            (false, Side::Source) => spec.chooses(&name),
            _ => !spec.excludes(&name),
        }
    });
    if children.is_empty() {
        return Ok(None);
    }
    let shown = &children[..children.len().min(NAMES_SHOWN_MAX)];
    let names: Vec<String> = shown.iter().map(|child| child.table.to_string()).collect();
    let (count, names, to) = (children.len(), names.join(", "), step.to);
    let found = format!("partitions or child tables that are not replicated ({count}): {names}");
    let check = Check::failed("unreplicated-partitions", old.work.end, Code::CutoverRefused, found)
        .means(format!("their parent tables would lack these rows at the {to}"))
        .fix(format!(
            "-- pause the writers of these tables, detach the tables, run the command again, then copy them to the \
             {to} and attach them there"
        ));
    Ok(Some(
        shown
            .iter()
            .map(|child| child.detach_sql.clone())
            .fold(check, Check::fix),
    ))
}

/// Warns about tables on the active side that are not replicated. Replication covers only the
/// tables of the previous cutover, so newer tables would be missing on the other side.
async fn check_unreplicated_tables(
    ctx: &TaskContext,
    step: &CutoverTask,
    old: &CutoverEndpoint,
) -> Vec<Check> {
    if step.is_first {
        // Before the first cutover, the CDC task detects new tables.
        return Vec::new();
    }
    let mut spec = ctx.job.spec.clone();
    if step.to == Side::Source {
        spec.exchange_ends();
        // The patterns refer to source table names.
        spec.include.clear();
        spec.exclude.clear();
    }
    let warning =
        |code: Code, found: String| Check::warning("tables-left-behind", old.work.end, code, found);
    let seen = match old.connector.inspect(Role::Source, &spec).await {
        Ok(seen) => seen,
        Err(error) => {
            // A failed inspection is no reason to refuse the cutover.
            let impact = "could not check for tables created since the last cutover";
            return vec![warning(error.failure.code, error.failure.what).means(impact)];
        }
    };
    let known: BTreeSet<String> = { old.work.tables.iter() }
        .map(TableSchema::full_name)
        .collect();
    let is_known = |name: &str| known.contains(name);
    let chosen = spec.choose(seen.facts.engine, &seen.tables);
    let new: Vec<&str> = { chosen.iter().map(String::as_str) }
        .filter(|name| !is_known(name) && !naming::is_shadow_table(name, is_known))
        .collect();
    if new.is_empty() {
        return Vec::new();
    }
    let shown = new[..new.len().min(NAMES_SHOWN_MAX)].join(", ");
    let found = format!("tables that are not replicated ({}): {shown}", new.len());
    let impact = format!(
        "these tables were created after the last cutover or were never part of the job, and \
         remain on the {}; copy any that applications need to the {} with a separate job",
        step.to.other(),
        step.to
    );
    vec![warning(Code::CutoverRefused, found).means(impact)]
}

/// Advances the new side's sequences and AUTO_INCREMENT values to those of the old side, so that no
/// value is generated twice.
async fn sync_sequences(
    ctx: &TaskContext,
    step: &CutoverTask,
    old: &CutoverEndpoint,
    new: &CutoverEndpoint,
) -> Result<()> {
    let numbers = old.connector.guardable()?.numbers(&old.work).await?;
    let numbers = map_sequence_values(&plan_without_dropped(ctx, step)?, step.to, numbers);
    let (plan, guard) = (ctx.plan()?, new.connector.guardable()?);
    let raising = if plan.source.engine == plan.target.engine {
        guard.continue_counters(&new.work, &numbers)
    } else {
        guard.raise(&new.work, &numbers)
    };
    ctx.meter.timed(WaitOn::Target, raising).await
}

/// With writes blocked on both sides, synchronizes sequences and checks for late schema changes.
/// Returns the new side's log position, after which all changes come from applications.
async fn finalize_new_side(ctx: &TaskContext, step: &CutoverTask) -> Result<TaskResult> {
    let old = CutoverEndpoint::open(ctx, step, step.to.other())?;
    let new = CutoverEndpoint::open(ctx, step, step.to)?;
    let counters = sync_sequences(ctx, step, &old, &new);
    tokio::try_join!(counters, Box::pin(reject_late_ddl(ctx, step, &old)))?;
    fault_injection::point(Fault::CutoverSettleMidway).await?;
    Ok(TaskResult::Placed(
        new.connector.followable()?.log_end().await?,
    ))
}

/// Fails if a table or column was added on the source after the pre-cutover checks, because its
/// data would be lost. Reads the full catalog, which can take seconds, only if an unknown name
/// appears.
async fn reject_late_ddl(
    ctx: &TaskContext,
    step: &CutoverTask,
    old: &CutoverEndpoint,
) -> Result<()> {
    if let Some(error) =
        preflight::blocking_error(unreplicated_children(ctx, step, old).await?.as_slice())
    {
        return Err(error);
    }
    if !(ctx.plan()?.surveyed && step.is_first) {
        return Ok(());
    }
    let mut columns = old.connector.guardable()?.columns(&old.work).await?;
    let tables = old.work.tables.iter();
    let known: BTreeMap<TableRef, &TableSchema> =
        tables.map(|planned| (planned.place(), planned)).collect();
    columns.retain(|(table, column)| {
        { known.get(table) }.is_none_or(|known| known.column(column).is_none())
    });
    let names: BTreeSet<String> = columns.iter().map(|(table, _)| table.to_string()).collect();
    let names: Vec<&str> = names.iter().map(String::as_str).collect();
    if ctx.job.spec.select(&names).0.is_empty() {
        return Ok(());
    }
    let found = check_schema_changes(ctx, step).await?;
    preflight::blocking_error(&[found]).map_or(Ok(()), Err)
}

async fn call_hook(
    ctx: &TaskContext,
    step: &CutoverTask,
    kind: HookKind,
    authority: Side,
) -> Result<()> {
    let spec = &ctx.job.spec;
    let Some(hook) = spec.cutover.hook(kind) else {
        return Ok(());
    };
    let call = HookCall {
        job: spec.name.clone(),
        hook: kind,
        round: step.round,
        authority,
        source_url: spec.source.url.clone(),
        target_url: spec.target.url.clone(),
    };
    hooks::run(hook, &call, ctx.shared.exec_hooks, &ctx.lease_check()).await
}

/// Returns the plan without the tables that were dropped on the source. Write blocks and sequence
/// values identify tables by their index in this plan.
fn plan_without_dropped(ctx: &TaskContext, step: &CutoverTask) -> Result<Plan> {
    let mut plan = ctx.plan()?.clone();
    let mut numbers = (0u32..).map(TableNo);
    let mut is_dropped = || numbers.next().is_some_and(|no| step.dropped.contains(&no));
    plan.tables.retain(|_| !is_dropped());
    Ok(plan)
}

fn schemas_on_side(side: Side, tables: Vec<TablePlan>) -> Vec<TableSchema> {
    let schema = |table: TablePlan| match side {
        Side::Source => table.source,
        Side::Target => table.target,
    };
    tables.into_iter().map(schema).collect()
}

/// One side of a cutover: its connector and the parameters of its write block.
struct CutoverEndpoint {
    side: Side,
    connector: Box<dyn Connector>,
    work: WriteBlockRequest,
}

impl CutoverEndpoint {
    fn open(ctx: &TaskContext, step: &CutoverTask, side: Side) -> Result<CutoverEndpoint> {
        let connector = match side {
            Side::Source => ctx.source()?,
            Side::Target => ctx.target()?,
        };
        let task = match ctx.lease.unit {
            WorkUnit::Task(no) => u64::from(no.0),
            WorkUnit::Partition(_) => 0,
        };
        let work = WriteBlockRequest {
            job: ctx.job.uid.clone(),
            name: ctx.job.spec.name.clone(),
            end: side.end(),
            turn: task << 32 | u64::from(ctx.lease.epoch.0),
            tables: schemas_on_side(side, plan_without_dropped(ctx, step)?.tables),
            stop: match side {
                Side::Source => ctx.job.spec.cutover.stop.clone(),
                Side::Target => WriteBlockMethod::Triggers,
            },
            current: ctx.lease_check(),
        };
        Ok(CutoverEndpoint {
            side,
            connector,
            work,
        })
    }

    async fn verify_triggers(&self) -> Result<()> {
        if !self.work.stop.is_triggers() {
            return Ok(());
        }
        let guard = self.connector.guardable()?;
        guard.still_guarded(&self.work).await
    }

    /// Installs the write block on this side, and enables it if `closed` is true.
    async fn install_write_block(
        &self,
        ctx: &TaskContext,
        step: &CutoverTask,
        closed: bool,
    ) -> Result<()> {
        if self.work.stop.is_triggers() {
            let guard = self.connector.guardable()?;
            guard.arm(&self.work, closed).await
        } else if closed {
            // Writes have been blocked here since the previous cutover.
            self.block_writes(ctx, step).await
        } else {
            Ok(())
        }
    }

    async fn block_writes(&self, ctx: &TaskContext, step: &CutoverTask) -> Result<()> {
        self.call_write_block_hook(ctx, step, HookKind::Close)
            .await?;
        self.connector.guardable()?.close(&self.work).await
    }

    /// Calls the user's hook that blocks or unblocks writes, if one is configured and this side is
    /// the source.
    async fn call_write_block_hook(
        &self,
        ctx: &TaskContext,
        step: &CutoverTask,
        kind: HookKind,
    ) -> Result<()> {
        match self.side {
            Side::Source => call_hook(ctx, step, kind, Side::Source).await,
            Side::Target => Ok(()),
        }
    }

    /// Checks whether other clients wrote to this side while it was inactive. A failure to find out
    /// does not prevent the cutover.
    async fn check_other_writers(
        &self,
        ctx: &TaskContext,
        coverage: VerificationCoverage,
    ) -> Result<Check> {
        // Include dropped tables, so that table numbers are the same as when CDC started.
        let all = WriteBlockRequest {
            tables: schemas_on_side(self.side, ctx.plan()?.tables.clone()),
            ..self.work.clone()
        };
        let found = self.connector.guardable()?.others(&all).await;
        let found = found.unwrap_or_else(|error| ExternalWrites::Unknown(error.failure.what));
        let (end, job) = (self.work.end, &self.work.name);
        Ok(external_write_check::check_external_writes(
            end, job, found, coverage,
        ))
    }

    async fn run_checks(&self, role: CutoverRole) -> Result<Vec<Check>> {
        let blocker = self.connector.guardable()?;
        Ok(blocker.findings(&self.work, role).await)
    }
}
