//! Executes one step of a cutover on one or both databases. The replicated state machine determines
//! the order of steps, and each connector implements the write block.

use std::collections::{BTreeMap, BTreeSet};

use common::check::{Check, Grade};
use common::code::{Code, ErrorClass};
use common::cutover::numbers::carried;
use common::cutover::{
    Act, HookCall, HookKind, Move, Proven, Reverse, Side, Stop, back, definitions,
};
use common::epoch::Unit;
use common::fault::Fault;
use common::id::TableNo;
use common::job::JobSpec;
use common::naming;
use common::plan::{self, Plan, TablePlan};
use common::schema::{TableRef, TableSchema};
use common::task::TaskResult;

use crate::checks::{self, kin};
use crate::connector::{
    CheckRequest, Connector, Error, GuardWork, Others, Place, Result, Role, others,
};
use crate::meter::Wait;
use crate::task::{catalogue, inspect, objects};
use crate::unit::TaskContext;
use crate::{faults, hook};

const NAMES_SHOWN_MAX: usize = 10;

pub async fn run(ctx: &TaskContext, step: Move) -> Result<TaskResult> {
    let done = point_behind(&step.act);
    let result = take(ctx, step).await?;
    faults::point(done).await?;
    Ok(result)
}

/// Returns the fault point that follows a cutover step, at which tests can kill the process.
fn point_behind(act: &Act) -> Fault {
    match act {
        Act::Look => Fault::CutoverLooked,
        Act::Arm => Fault::CutoverArmed,
        Act::Hook { hook, .. } => match hook {
            HookKind::Hold => Fault::CutoverHeld,
            HookKind::Switch => Fault::CutoverSwitched,
            HookKind::Release => Fault::CutoverReleased,
            HookKind::Close => Fault::CutoverClosed,
            HookKind::Open => Fault::CutoverOpened,
        },
        Act::Close => Fault::CutoverClosed,
        Act::Settle => Fault::CutoverSettled,
        Act::Open { .. } => Fault::CutoverOpened,
        Act::Disarm { .. } | Act::Lift { .. } | Act::TakeBack => Fault::CutoverDisarmed,
    }
}

async fn take(ctx: &TaskContext, step: Move) -> Result<TaskResult> {
    let (old, new) = (step.to.other(), step.to);
    Ok(match step.act {
        Act::Look => TaskResult::Checked(Box::pin(look(ctx, &step)).await?),
        Act::Arm => {
            // Applications do not use the new side yet. Block writes there to prevent accidental
            // ones.
            End::open(ctx, &step, new)?.arm(ctx, &step, true).await?;
            faults::point(Fault::CutoverArmMidway).await?;
            let (old, new) = (End::open(ctx, &step, old)?, End::open(ctx, &step, new)?);
            old.arm(ctx, &step, false).await?;
            // Synchronize sequences now, so that only those that advance later add to the write
            // downtime.
            if let Err(error) = bring_counters(ctx, &step, &old, &new).await {
                tracing::info!(lease = %ctx.lease, %error, "cannot synchronize sequence values in advance; this will be done while \
                     writes are blocked");
            }
            TaskResult::Done
        }
        Act::Hook { hook, authority } => {
            if hook == HookKind::Hold {
                End::open(ctx, &step, old)?.still_guarded().await?;
            }
            call(ctx, &step, hook, authority).await?;
            TaskResult::Done
        }
        Act::Close => {
            let end = End::open(ctx, &step, old)?;
            if !step.held {
                end.still_guarded().await?;
            }
            ctx.meter.timed(Wait::Source, end.close(ctx, &step)).await?;
            TaskResult::Done
        }
        Act::Settle => settle(ctx, &step).await?,
        Act::TakeBack => Box::pin(objects::take_back(ctx)).await?,
        Act::Open { side } => {
            let end = End::open(ctx, &step, side)?;
            end.connector.guardable()?.open(&end.work).await?;
            end.told(ctx, &step, HookKind::Open).await?;
            TaskResult::Done
        }
        Act::Disarm { side } => {
            let end = End::open(ctx, &step, side)?;
            end.connector.guardable()?.disarm(&end.work).await?;
            TaskResult::Done
        }
        Act::Lift { side } => {
            let end = End::open(ctx, &step, side)?;
            let guard = end.connector.guardable()?;
            guard.raise(&end.work, &[]).await?;
            guard.disarm(&end.work).await?;
            end.told(ctx, &step, HookKind::Open).await?;
            TaskResult::Done
        }
    })
}

async fn look(ctx: &TaskContext, step: &Move) -> Result<Vec<Check>> {
    let (old, new) = (
        End::open(ctx, step, step.to.other())?,
        End::open(ctx, step, step.to)?,
    );
    let way_back = way_back(ctx, step, &old, &new);
    let left = Box::pin(left_behind(ctx, step, &old));
    let together = closed_together(ctx, &old, &new);
    let others = Box::pin(new.others(ctx, step.proven));
    let definitions = Box::pin(definitions(ctx, step));
    let ends = async { tokio::join!(old.look(Place::Old), new.look(Place::New)) };
    let (ends, way_back, left, together, others, definitions) =
        tokio::join!(ends, way_back, left, together, others, definitions);
    let others = [others?].into_iter().chain(definitions).collect();
    let mut found = [ends.0?, ends.1?, others, way_back?, left, together?].concat();
    found.extend(unreplicated_children(ctx, step, &old).await?);
    back::only_where_asked(&mut found, ctx.job.spec.cutover.reverse);
    match checks::in_the_way(&found) {
        // Retry after a brief server outage instead of refusing the cutover.
        Some(error) if !step.dry_run && error.class == ErrorClass::Transient => Err(error),
        _ => Ok(found),
    }
}

/// Checks for schema changes on the source since the copy. Applies only to the first cutover,
/// because later ones return to a database that applications have already used.
async fn definitions(ctx: &TaskContext, step: &Move) -> Option<Check> {
    let plan = ctx.plan().ok()?;
    if !(plan.surveyed && step.is_first) {
        return None;
    }
    let found = defined_since(ctx, step).await;
    Some(found.unwrap_or_else(|error| definitions::unknown(error.failure)))
}

async fn defined_since(ctx: &TaskContext, step: &Move) -> Result<Check> {
    let (plan, changed) = (ctx.plan()?, catalogue::changed(ctx).await?);
    let changed = definitions::beside_dropped(changed, plan, &step.dropped);
    Ok(definitions::foreseen(&changed, plan, &ctx.job.spec))
}

/// Returns a failed check if making the old side read-only would also make the new side read-only.
async fn closed_together(ctx: &TaskContext, old: &End, new: &End) -> Result<Vec<Check>> {
    let spec = &ctx.job.spec;
    if old.work.stop != Stop::ReadOnly || spec.source.engine() != spec.target.engine() {
        return Ok(Vec::new());
    }
    let together = kin::are_closed_together(&*old.connector, &*new.connector).await?;
    let refused = together.then(|| {
        let why = "source and target are on the same server or in the same database";
        old.work
            .never_read_only(why, "applications could not write to the target either")
    });
    Ok(refused.into_iter().collect())
}

/// Checks that reverse replication is possible: the new side must support CDC, and its values must
/// convert back to the old side's types.
async fn way_back(ctx: &TaskContext, step: &Move, old: &End, new: &End) -> Result<Vec<Check>> {
    let (job, plan) = (&ctx.job.spec, ctx.plan()?);
    let closed = step.to == Side::Target && back::closed(plan).is_some();
    if !job.cutover.reverse || closed {
        return Ok(Vec::new());
    }
    let reverse = Reverse {
        of: ctx.lease.job,
        round: step.round,
        feeds: step.to.other(),
        unlike: Vec::new(),
    };
    let stream = back::stream(job, plan, |no| !step.dropped.contains(&no), reverse);
    let request = CheckRequest {
        role: Role::Source,
        spec: stream.clone(),
        tables: new.work.tables.clone(),
        objects: Vec::new(),
        other: None,
    };
    let found = new.connector.check(request).await.into_iter();
    let failed = found.filter(|check| check.grade == Grade::Failed);
    let mut named: Vec<Check> = failed
        .map(|check| Check {
            name: format!("way-back-{}", check.name),
            end: new.work.end,
            ..check
        })
        .collect();
    // The forward direction was already planned when the job started.
    if named.is_empty() && step.to == Side::Target && back::is_mapped(plan) {
        let planned = match Box::pin(led_back(&stream, old, new)).await {
            Err(error) if error.class == ErrorClass::Transient => return Err(error),
            planned => planned.map_err(|error| error.failure),
        };
        named.push(back::check(planned));
    }
    Ok(named)
}

/// Builds the plan for reverse replication from the current schemas of both sides.
async fn led_back(stream: &JobSpec, old: &End, new: &End) -> Result<Plan> {
    let (source, target) = (&*new.connector, &*old.connector);
    let mut seen = inspect::look(source, target, stream).await?;
    if let Some(failure) = seen.in_the_way.take() {
        return Err(Error::refused(failure));
    }
    let catalog = seen.catalog(source, stream, 1).await?;
    plan::plan(catalog, stream, 0, 1).map_err(Error::refused)
}

/// Fails if a migrated table has gained a partition or an inheritance child since the first cutover. The change
/// stream has a fixed list of tables, so the parent table would lack those rows on the other side.
async fn unreplicated_children(ctx: &TaskContext, step: &Move, old: &End) -> Result<Option<Check>> {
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
async fn left_behind(ctx: &TaskContext, step: &Move, old: &End) -> Vec<Check> {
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
            let means = "could not check for tables created since the last cutover";
            return vec![warning(error.failure.code, error.failure.what).means(means)];
        }
    };
    let known: BTreeSet<String> = { old.work.tables.iter() }
        .map(TableSchema::full_name)
        .collect();
    let is_known = |name: &str| known.contains(name);
    let chosen = spec.choose(seen.facts.engine, &seen.tables);
    let new: Vec<&str> = { chosen.iter().map(String::as_str) }
        .filter(|name| !is_known(name) && !naming::is_helper(name, is_known))
        .collect();
    if new.is_empty() {
        return Vec::new();
    }
    let shown = new[..new.len().min(NAMES_SHOWN_MAX)].join(", ");
    let found = format!("tables that are not replicated ({}): {shown}", new.len());
    let means = format!(
        "these tables were created after the last cutover or were never part of the job, and \
         remain on the {}; copy any that applications need to the {} with a separate job",
        step.to.other(),
        step.to
    );
    vec![warning(Code::CutoverRefused, found).means(means)]
}

/// Advances the new side's sequences and AUTO_INCREMENT values to those of the old side, so that no
/// value is generated twice.
async fn bring_counters(ctx: &TaskContext, step: &Move, old: &End, new: &End) -> Result<()> {
    let numbers = old.connector.guardable()?.numbers(&old.work).await?;
    let numbers = carried(&kept(ctx, step)?, step.to, numbers);
    let (plan, guard) = (ctx.plan()?, new.connector.guardable()?);
    let raising = if plan.source.engine == plan.target.engine {
        guard.continue_counters(&new.work, &numbers)
    } else {
        guard.raise(&new.work, &numbers)
    };
    ctx.meter.timed(Wait::Target, raising).await
}

/// With writes blocked on both sides, synchronizes sequences and checks for late schema changes.
/// Returns the new side's log position, after which all changes come from applications.
async fn settle(ctx: &TaskContext, step: &Move) -> Result<TaskResult> {
    let old = End::open(ctx, step, step.to.other())?;
    let new = End::open(ctx, step, step.to)?;
    let counters = bring_counters(ctx, step, &old, &new);
    tokio::try_join!(counters, Box::pin(refuse_late(ctx, step, &old)))?;
    faults::point(Fault::CutoverSettleMidway).await?;
    Ok(TaskResult::Placed(
        new.connector.followable()?.log_end().await?,
    ))
}

/// Fails if a table or column was added on the source after the pre-cutover checks, because its
/// data would be lost. Reads the full catalog, which can take seconds, only if an unknown name
/// appears.
async fn refuse_late(ctx: &TaskContext, step: &Move, old: &End) -> Result<()> {
    if let Some(error) = checks::in_the_way(unreplicated_children(ctx, step, old).await?.as_slice())
    {
        return Err(error);
    }
    if !(ctx.plan()?.surveyed && step.is_first) {
        return Ok(());
    }
    let mut columns = old.connector.guardable()?.columns(&old.work).await?;
    let tables = old.work.tables.iter();
    let known: BTreeMap<TableRef, &TableSchema> = tables.map(|one| (one.place(), one)).collect();
    columns.retain(|(table, column)| {
        { known.get(table) }.is_none_or(|known| known.column(column).is_none())
    });
    let names: BTreeSet<String> = columns.iter().map(|(table, _)| table.to_string()).collect();
    let names: Vec<&str> = names.iter().map(String::as_str).collect();
    if ctx.job.spec.select(&names).0.is_empty() {
        return Ok(());
    }
    let found = defined_since(ctx, step).await?;
    checks::in_the_way(&[found]).map_or(Ok(()), Err)
}

async fn call(ctx: &TaskContext, step: &Move, kind: HookKind, authority: Side) -> Result<()> {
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
    hook::run(hook, &call, ctx.shared.exec_hooks, &ctx.current()).await
}

/// Returns the plan without the tables that were dropped on the source. Write blocks and sequence
/// values identify tables by their index in this plan.
fn kept(ctx: &TaskContext, step: &Move) -> Result<Plan> {
    let mut plan = ctx.plan()?.clone();
    let mut numbers = (0u32..).map(TableNo);
    let mut is_dropped = || numbers.next().is_some_and(|no| step.dropped.contains(&no));
    plan.tables.retain(|_| !is_dropped());
    Ok(plan)
}

fn at(side: Side, tables: Vec<TablePlan>) -> Vec<TableSchema> {
    let schema = |table: TablePlan| match side {
        Side::Source => table.source,
        Side::Target => table.target,
    };
    tables.into_iter().map(schema).collect()
}

/// One side of a cutover: its connector and the parameters of its write block.
struct End {
    side: Side,
    connector: Box<dyn Connector>,
    work: GuardWork,
}

impl End {
    fn open(ctx: &TaskContext, step: &Move, side: Side) -> Result<End> {
        let connector = match side {
            Side::Source => ctx.source()?,
            Side::Target => ctx.target()?,
        };
        let task = match ctx.lease.unit {
            Unit::Task(no) => u64::from(no.0),
            Unit::Partition(_) => 0,
        };
        let work = GuardWork {
            job: ctx.job.uid.clone(),
            name: ctx.job.spec.name.clone(),
            end: side.end(),
            turn: task << 32 | u64::from(ctx.lease.epoch.0),
            tables: at(side, kept(ctx, step)?.tables),
            stop: match side {
                Side::Source => ctx.job.spec.cutover.stop.clone(),
                Side::Target => Stop::Triggers,
            },
            current: ctx.current(),
        };
        Ok(End {
            side,
            connector,
            work,
        })
    }

    async fn still_guarded(&self) -> Result<()> {
        if !self.work.stop.is_triggers() {
            return Ok(());
        }
        let guard = self.connector.guardable()?;
        guard.still_guarded(&self.work).await
    }

    /// Installs the write block on this side, and enables it if `closed` is true.
    async fn arm(&self, ctx: &TaskContext, step: &Move, closed: bool) -> Result<()> {
        if self.work.stop.is_triggers() {
            let guard = self.connector.guardable()?;
            guard.arm(&self.work, closed).await
        } else if closed {
            // Writes have been blocked here since the previous cutover.
            self.close(ctx, step).await
        } else {
            Ok(())
        }
    }

    async fn close(&self, ctx: &TaskContext, step: &Move) -> Result<()> {
        self.told(ctx, step, HookKind::Close).await?;
        self.connector.guardable()?.close(&self.work).await
    }

    /// Calls the user's hook that blocks or unblocks writes, if one is configured and this side is
    /// the source.
    async fn told(&self, ctx: &TaskContext, step: &Move, kind: HookKind) -> Result<()> {
        match self.side {
            Side::Source => call(ctx, step, kind, Side::Source).await,
            Side::Target => Ok(()),
        }
    }

    /// Checks whether other clients wrote to this side while it was inactive. A failure to find out
    /// does not prevent the cutover.
    async fn others(&self, ctx: &TaskContext, proven: Proven) -> Result<Check> {
        // Include dropped tables, so that table numbers are the same as when CDC started.
        let all = GuardWork {
            tables: at(self.side, ctx.plan()?.tables.clone()),
            ..self.work.clone()
        };
        let found = self.connector.guardable()?.others(&all).await;
        let found = found.unwrap_or_else(|error| Others::Unknown(error.failure.what));
        let (end, job) = (self.work.end, &self.work.name);
        Ok(others::judged(end, job, found, proven))
    }

    async fn look(&self, place: Place) -> Result<Vec<Check>> {
        let guard = self.connector.guardable()?;
        Ok(guard.findings(&self.work, place).await)
    }
}
