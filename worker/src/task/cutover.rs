//! One step of a cutover at one end or both. What the steps are for, and in which order they come, is in
//! the core's `state/cutover.rs`; how writers are stopped is each connector's `guard.rs`.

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

/// Where tests end a process that has taken the step.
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
            // Nobody writes at the new side: with its gate closed nobody will by mistake.
            End::open(ctx, &step, new)?.arm(ctx, &step, true).await?;
            faults::point(Fault::CutoverArmMidway).await?;
            let (old, new) = (End::open(ctx, &step, old)?, End::open(ctx, &step, new)?);
            old.arm(ctx, &step, false).await?;
            // Writers will stand for those alone that give out numbers from here on.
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
        // A server that is away for a moment is no reason to refuse.
        Some(error) if !step.dry_run && error.class == ErrorClass::Transient => Err(error),
        _ => Ok(found),
    }
}

/// What came to the source's catalogue since the copy. Whatever is led back to has been an applications' database.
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

/// What is read-only as a whole may have the new side in it.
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

/// What is in the way of following the new side, by whose log the old one is fed afterwards, and of leading
/// its values back.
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
    // The way there was planned when the job began.
    if named.is_empty() && step.to == Side::Target && back::is_mapped(plan) {
        let planned = match Box::pin(led_back(&stream, old, new)).await {
            Err(error) if error.class == ErrorClass::Transient => return Err(error),
            planned => planned.map_err(|error| error.failure),
        };
        named.push(back::check(planned));
    }
    Ok(named)
}

/// The plan of the stream, as it will be made of what is at both ends.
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
        // Until then the job detects new tables itself.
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

/// Tables at the side with the authority that the other one isn't fed with: its stream has those of the
/// cutover before, and what was made since would stay behind.
async fn left_behind(ctx: &TaskContext, step: &Move, old: &End) -> Vec<Check> {
    if step.is_first {
        // Whoever follows the source looks for them.
        return Vec::new();
    }
    let mut spec = ctx.job.spec.clone();
    if step.to == Side::Source {
        spec.exchange_ends();
        // They are about the source's names.
        spec.include.clear();
        spec.exclude.clear();
    }
    let warning =
        |code: Code, found: String| Check::warning("tables-left-behind", old.work.end, code, found);
    let seen = match old.connector.inspect(Role::Source, &spec).await {
        Ok(seen) => seen,
        Err(error) => {
            // No reason to keep applications where they are.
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

/// What the old side would have given next isn't given again by the new one.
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

/// With both sides closed: what the new one's log has from here on are the applications' own changes.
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

/// An error where a table or a column has come to the source since the cutover looked: its values would stay
/// behind. The whole catalogue, which may take seconds, is read only where the names give reason to.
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

/// The plan without the tables that the source has dropped. Gates and counters know tables by their places in it.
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

/// One end of the job, and what its gate is asked with.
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

    /// Makes ready what closes it, or closes it at once.
    async fn arm(&self, ctx: &TaskContext, step: &Move, closed: bool) -> Result<()> {
        if self.work.stop.is_triggers() {
            let guard = self.connector.guardable()?;
            guard.arm(&self.work, closed).await
        } else if closed {
            // It stands closed since applications were led away.
            self.close(ctx, step).await
        } else {
            Ok(())
        }
    }

    async fn close(&self, ctx: &TaskContext, step: &Move) -> Result<()> {
        self.told(ctx, step, HookKind::Close).await?;
        self.connector.guardable()?.close(&self.work).await
    }

    /// Calls the hook that stops writers here and lets them go on, where the user has one for that.
    async fn told(&self, ctx: &TaskContext, step: &Move, kind: HookKind) -> Result<()> {
        match self.side {
            Side::Source => call(ctx, step, kind, Side::Source).await,
            Side::Target => Ok(()),
        }
    }

    /// Who has written here while the other side had the authority. What can't be told is no reason to stay.
    async fn others(&self, ctx: &TaskContext, proven: Proven) -> Result<Check> {
        // By the numbers that they had when following began.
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
