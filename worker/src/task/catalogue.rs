//! Verifies the schema: compares the source's current catalog with the plan and reports what the
//! target lacks, including keys that the job had to create.
//!
//! Also uses the source's write counters to find tables that were not modified after they were
//! read.

use std::collections::BTreeSet;

use common::change::{Apart, FollowMode, Mark};
use common::id::TableNo;
use common::job::{JobSpec, TargetMode};
use common::mapping::other_flavour;
use common::naming;
use common::plan::{self, Plan, TablePlan};
use common::schema::{
    Catalog, InspectedTable, KeySample, SourceMark, TableRef, TableSchema, There,
};
use common::task::{Survey, TaskResult};
use common::throttle::End;
use common::verify::{SchemaDifference, keys, since};
use tokio::time::Instant;

use crate::connector::{Error, Inspection, ReadRequest, Result, Role};
use crate::meter::Wait;
use crate::pace::UnitPace;
use crate::task::{altered, inspect};
use crate::unit::TaskContext;

pub async fn run(ctx: &TaskContext, before: Option<SourceMark>) -> Result<TaskResult> {
    let (plan, source) = (ctx.plan()?, ctx.source()?);
    let (seen, made) = tokio::try_join!(source.inspect(Role::Source, &ctx.job.spec), made(ctx))?;
    let mark = followed(ctx).await?;
    let (tables, apart) = (seen.tables.clone(), mark.apart.clone());
    let (now, spec) = replan(ctx, seen)?;
    let changed = changed_since(ctx, &now, &spec, mark).await?;
    let missing_keys = keys::missing(&now, is_alike(plan), made, &changed);
    // Without CDC, column types were checked at the end of the copy. Missing tables and columns
    // take precedence and are reported together.
    let is_replayed =
        plan.follow != FollowMode::Off && since::lost(&changed, plan, &ctx.job.spec).is_empty();
    if is_replayed {
        altered::refuse_unlogged(ctx, &tables, &apart)?;
    }
    // Read the write counters after the catalog, so that they reflect any DDL in between.
    let now = match &before {
        Some(_) => source.mark().await?,
        None => None,
    };
    let unmoved = if before.is_some() && now == before {
        covered(plan)
    } else {
        BTreeSet::new()
    };
    let row_counts = if is_replayed {
        count_rows(ctx, &unmoved, &apart).await?
    } else {
        Vec::new()
    };
    Ok(TaskResult::Surveyed(Survey {
        changed,
        unmoved,
        missing_keys,
        row_counts,
    }))
}

/// Counts the tables of a job with CDC that are about to skip the comparison. A write during the count is harmless: a
/// table whose count differs is compared.
async fn count_rows(
    ctx: &TaskContext,
    tables: &BTreeSet<TableNo>,
    apart: &Apart,
) -> Result<Vec<(TableNo, u64)>> {
    let mut counts = Vec::new();
    if ctx.job.spec.has_rows() {
        return Ok(counts);
    }
    let source = ctx.source()?;
    let pace = UnitPace::patient(ctx.shared.paces.of(ctx.lease.job));
    for no in tables {
        if apart.aside.contains_key(no) {
            continue;
        }
        let request = ReadRequest::source(&ctx.table(*no)?, Vec::new(), Vec::new());
        let began = Instant::now();
        let rows = ctx
            .meter
            .timed(Wait::Source, source.count_rows(request))
            .await?;
        counts.extend(rows.map(|rows| (*no, rows)));
        pace.pass(&ctx.shared.fresh, began.elapsed(), &[End::Source], (0, 0))
            .await;
    }
    Ok(counts)
}

/// Returns the target's table definitions if the job must verify their keys, otherwise nothing.
async fn made(ctx: &TaskContext) -> Result<Vec<TableSchema>> {
    if !keys::are_due(ctx.plan()?, &ctx.job.spec) {
        return Ok(Vec::new());
    }
    ctx.target()?.writable()?.definitions().await
}

/// Returns whether source and target have the same engine and flavor, so that their definitions are
/// directly comparable.
fn is_alike(plan: &Plan) -> bool {
    let (from, to) = (&plan.source, &plan.target);
    from.engine == to.engine && !other_flavour(from, to)
}

/// Returns the tables whose modifications the source's write counters detect.
pub fn covered(plan: &Plan) -> BTreeSet<TableNo> {
    let tables = (0u32..).map(TableNo).zip(&plan.tables);
    let source = plan.source.engine.dialect();
    let covered = |(_, table): &(TableNo, &TablePlan)| {
        plan.source.archive.is_some() || source.marks(&table.source)
    };
    tables.filter(covered).map(|(no, _)| no).collect()
}

/// Returns the catalog with the target's tables added, if the job loads into existing tables of
/// another engine or flavor. Their column types then do not count as schema changes.
fn onto_own(plan: &Plan, spec: &JobSpec, catalog: &Catalog) -> Option<Catalog> {
    let fills = [TargetMode::Append, TargetMode::Truncate].contains(&spec.target_mode);
    let tables = plan.tables.iter().map(|table| table.target.clone());
    (fills && !is_alike(plan)).then(|| Catalog {
        there: Some(Box::new(There {
            tables: tables.collect(),
            objects: Vec::new(),
        })),
        ..catalog.clone()
    })
}

/// Returns the job's specification without CDC. Its accepted losses stay unchanged, because
/// accepting more could produce NULLs that existing tables reject.
fn as_made(spec: &JobSpec) -> JobSpec {
    JobSpec {
        follow: FollowMode::Off,
        from: None,
        ..spec.clone()
    }
}

/// Returns the planned tables that the source no longer lists, except tables that are already
/// suspended.
fn absent(plan: &Plan, known: &Apart, changed: &[SchemaDifference]) -> Vec<TableRef> {
    let gone = { changed.iter() }.filter(|one| one.kind == "table" && one.expected.is_none());
    let gone: BTreeSet<&str> = gone.map(|one| one.object.as_str()).collect();
    let tables = (0u32..).map(TableNo).zip(&plan.tables);
    tables
        .filter(|(no, table)| {
            !known.aside.contains_key(no) && gone.contains(table.source.full_name().as_str())
        })
        .map(|(_, table)| table.source.place())
        .collect()
}

/// Plans the job again from a new inspection of the source. Returns the plan and the job
/// specification used for it.
pub fn replan(ctx: &TaskContext, mut seen: Inspection) -> Result<(Plan, JobSpec)> {
    let (plan, spec) = (ctx.plan()?, &ctx.job.spec);
    let (from, to) = (plan.source.engine, plan.target.engine);
    let tables = naming::candidates(std::mem::take(&mut seen.tables), from, to);
    let mut tables = inspect::chosen_of(spec, from, tables);
    inspect::cut_dangling_keys(&mut tables, &[]);
    let present: Vec<&TableSchema> = tables.iter().collect();
    let spec = &plan::as_planned(spec, &plan.tables, &present);
    let whole = |schema| InspectedTable {
        schema,
        key: KeySample::default(),
    };
    let catalog = Catalog {
        source: seen.facts,
        target: plan.target.clone(),
        tables: tables.into_iter().map(whole).collect(),
        objects: seen.objects,
        mark: None,
        log: None,
        there: None,
        notes: Vec::new(),
        servers: None,
    };
    let spec = &plan::with_own_rules(spec, &catalog);
    let own = onto_own(plan, spec, &catalog);
    let now = match own.and_then(|own| plan::plan(own, &as_made(spec), 0, 1).ok()) {
        Some(now) => now,
        // Existing target tables may lack objects added since planning. The comparison reports
        // those.
        None => since::replan(catalog, spec).map_err(Error::refused)?,
    };
    Ok((now, JobSpec::clone(spec)))
}

/// Returns the schema changes on the source since planning that the target does not have.
pub async fn changed(ctx: &TaskContext) -> Result<Vec<SchemaDifference>> {
    let seen = ctx.source()?.inspect(Role::Source, &ctx.job.spec).await?;
    let (now, spec) = replan(ctx, seen)?;
    changed_since(ctx, &now, &spec, followed(ctx).await?).await
}

/// Returns the job's CDC checkpoint from the target, which also lists altered and suspended tables.
/// Returns the default if there is none.
pub async fn followed(ctx: &TaskContext) -> Result<Mark> {
    if ctx.plan()?.follow == FollowMode::Off {
        return Ok(Mark::default());
    }
    let target = ctx.target()?;
    let mark = target.writable()?.follow_mark(&ctx.job.uid).await?;
    Ok(mark.unwrap_or_default())
}

async fn changed_since(
    ctx: &TaskContext,
    now: &Plan,
    spec: &JobSpec,
    Mark { altered, apart, .. }: Mark,
) -> Result<Vec<SchemaDifference>> {
    let (plan, source, target) = (ctx.plan()?, ctx.source()?, ctx.target()?);
    let changed = since::changed(plan, &altered, now);
    for table in &absent(plan, &apart, &changed) {
        source.confirm_gone(table).await?;
    }
    if changed.is_empty() && altered.is_empty() {
        return Ok(changed);
    }
    let there = target.inspect(Role::Source, spec).await?;
    let there = There {
        tables: there.tables,
        objects: there.objects,
    };
    let alike = is_alike(plan);
    let mut found = since::lacking(changed, now, alike, &there);
    for one in since::left(&altered, now, alike, &there) {
        if !found.contains(&one) {
            found.push(one);
        }
    }
    Ok(found)
}
