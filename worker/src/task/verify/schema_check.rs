//! Verifies the schema: compares the source's current catalog with the plan and reports what the
//! target lacks, including keys that the job had to create.
//!
//! Also uses the source's write counters to find tables that were not modified after they were
//! read.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

use common::base::id::TableNo;
use common::cdc::{Checkpoint, FollowMode, UnreplicatedTables};
use common::plan::mapping::flavors_differ;
use common::plan::{self, Plan, TablePlan, naming};
use common::protocol::task::{SchemaCheckResult, TaskResult};
use common::schema::{
    Catalog, ExistingObjects, InspectedTable, KeySample, TableRef, TableSchema, WriteCounters,
};
use common::spec::job::{JobSpec, TargetMode};
use common::throttle::MonitoredSide;
use common::verify::{SchemaDifference, missing_key_constraints, schema_drift_and_failures};
use connector_base::shared::read::row_count;
use connector_base::{Error, Inspection, Result, Role};
use tokio::time::Instant;

use super::null_counts::{self, SourceNulls};
use crate::runtime::progress_meter::WaitOn;
use crate::runtime::work_unit_context::TaskContext;
use crate::stored_tables::{TargetTables, all_definitions, mapped_definitions};
use crate::task::inspect::{inventory, schema_drift, table_selection};
use crate::throttle::rate_limiter::UnitThrottle;

pub(crate) async fn run(ctx: &TaskContext, before: Option<WriteCounters>) -> Result<TaskResult> {
    let (plan, source) = (ctx.plan()?, ctx.source()?);
    let ((seen, omitted), definitions) = tokio::try_join!(
        Box::pin(inventory::inspect_again(ctx)),
        target_definitions(ctx)
    )?;
    let checkpoint = load_checkpoint(ctx).await?;
    let unreplicated = checkpoint.apart.clone();
    let same_types = schema_drift::ensure_replicated_types(ctx, &seen.tables, &unreplicated);
    let grown_tables = find_grown_tables(plan, &seen.tables, ctx.job.spec.partition_bytes);
    let (now, changed) = compare_with_plan(ctx, seen, checkpoint).await?;
    let missing_keys = missing_key_constraints::find_missing_keys(
        &now,
        is_same_dialect(plan),
        definitions,
        &changed,
    );
    // Without CDC, column types were checked at the end of the copy. Missing tables and columns
    // take precedence and are reported together.
    let is_replayed = plan.follow != FollowMode::Off
        && schema_drift_and_failures::changes_affecting_data(&changed, plan, &ctx.job.spec)
            .is_empty();
    if is_replayed {
        same_types?;
    }
    // Read the write counters after the catalog, so that they reflect any DDL in between.
    let now = match &before {
        Some(_) => source.write_counters().await?,
        None => None,
    };
    let mut unmoved = if before.is_some() && now == before {
        write_tracked_tables(plan)
    } else {
        BTreeSet::new()
    };
    let mut nulls = SourceNulls::new();
    let row_counts = if is_replayed {
        // Only a comparison covers generated columns.
        unmoved.retain(|no| {
            plan.table(*no)
                .with_generated_values(&ctx.job.spec)
                .is_none()
        });
        count_rows(ctx, &unmoved, &unreplicated, &mut nulls).await?
    } else {
        Vec::new()
    };
    let result = TaskResult::Surveyed(SchemaCheckResult {
        changed,
        unmoved,
        missing_keys,
        row_counts,
        grown_tables,
    });
    Ok(plan.attach_items(null_counts::attach(plan, result, &nulls), omitted))
}

/// Returns the estimated rows and bytes of the tables that exceed one partition and have more than
/// doubled during CDC.
fn find_grown_tables(
    plan: &Plan,
    current: &[TableSchema],
    partition_bytes: u64,
) -> Vec<(TableNo, u64, u64)> {
    if plan.follow == FollowMode::Off {
        return Vec::new();
    }
    let large: BTreeMap<String, &TableSchema> = current
        .iter()
        .filter(|table| table.bytes_estimate > partition_bytes)
        .map(|table| (table.full_name(), table))
        .collect();
    let tables = (0u32..).map(TableNo).zip(&plan.tables);
    tables
        .filter_map(|(no, planned)| {
            let now = large.get(&planned.source.full_name())?;
            let has_doubled = now.bytes_estimate / 2 > planned.source.bytes_estimate;
            has_doubled.then_some((no, now.rows_estimate, now.bytes_estimate))
        })
        .collect()
}

/// Counts the tables of a job with CDC that are about to skip the comparison. A write during the count is harmless: a
/// table whose count differs is compared.
async fn count_rows(
    ctx: &TaskContext,
    tables: &BTreeSet<TableNo>,
    unreplicated: &UnreplicatedTables,
    nulls: &mut SourceNulls,
) -> Result<Vec<(TableNo, u64)>> {
    let mut counts = Vec::new();
    if ctx.job.spec.has_rows() {
        return Ok(counts);
    }
    let source = ctx.source()?;
    let unit_throttle =
        UnitThrottle::without_pause_limit(ctx.shared.throttles.for_job(ctx.lease.job));
    let plan = ctx.plan()?;
    let tables = Vec::from_iter(
        tables
            .iter()
            .filter(|no| !unreplicated.aside.contains_key(no))
            .map(|no| (*no, plan.table(*no))),
    );
    for batch in row_count::batches(&tables, |(_, table)| &table.source) {
        let requests = Vec::from_iter(
            batch
                .iter()
                .map(|(_, table)| null_counts::count_request(plan, table)),
        );
        let started = Instant::now();
        let rows = ctx
            .meter
            .timed(WaitOn::Source, source.queries().count_with_nulls(&requests))
            .await?;
        for ((no, _), counted) in batch.iter().zip(rows) {
            if let Some(counted) = counted {
                counts.push((*no, counted.rows));
                nulls.insert(*no, counted.nulls);
            }
        }
        unit_throttle
            .wait(
                &ctx.shared.lease_validity,
                started.elapsed(),
                &[MonitoredSide::Source],
                (0, 0),
            )
            .await;
    }
    Ok(counts)
}

/// Returns the target's table definitions if the job must verify their keys, otherwise nothing.
async fn target_definitions(ctx: &TaskContext) -> Result<Vec<TableSchema>> {
    if !missing_key_constraints::should_verify_keys(ctx.plan()?, &ctx.job.spec) {
        return Ok(Vec::new());
    }
    all_definitions(&*ctx.target()?, &ctx.job.spec).await
}

/// Returns whether source and target have the same engine and flavor, so that their definitions are
/// directly comparable.
pub(crate) fn is_same_dialect(plan: &Plan) -> bool {
    let (from, to) = (&plan.source, &plan.target);
    from.engine == to.engine && !flavors_differ(from, to)
}

/// Returns the tables whose modifications the source's write counters detect.
pub(crate) fn write_tracked_tables(plan: &Plan) -> BTreeSet<TableNo> {
    let tables = (0u32..).map(TableNo).zip(&plan.tables);
    let source = plan.source.engine.dialect();
    let covered = |(_, table): &(TableNo, &TablePlan)| {
        plan.source.archive.is_some() || source.marks(&table.source)
    };
    tables.filter(covered).map(|(no, _)| no).collect()
}

/// Returns the catalog with the target's tables added, if the job loads into existing tables of
/// another engine or flavor. Their column types then do not count as schema changes.
fn with_existing_tables(plan: &Plan, spec: &JobSpec, catalog: &Catalog) -> Option<Catalog> {
    let fills = [TargetMode::Append, TargetMode::Truncate].contains(&spec.target_mode);
    let tables = plan.tables.iter().map(|table| table.target.clone());
    (fills && !is_same_dialect(plan)).then(|| Catalog {
        there: Some(Box::new(ExistingObjects {
            tables: tables.collect(),
            objects: Vec::new(),
        })),
        ..catalog.clone()
    })
}

/// Returns the job's specification without CDC. Its accepted losses stay unchanged, because
/// accepting more could produce NULLs that existing tables reject.
fn without_cdc(spec: &JobSpec) -> JobSpec {
    JobSpec {
        follow: FollowMode::Off,
        from: None,
        ..spec.clone()
    }
}

/// Returns the planned tables that the source no longer lists, except tables that are already
/// suspended.
fn unlisted_tables(
    plan: &Plan,
    known: &UnreplicatedTables,
    changed: &[SchemaDifference],
) -> Vec<TableRef> {
    let missing = { changed.iter() }.filter(|diff| diff.kind == "table" && diff.expected.is_none());
    let missing: BTreeSet<&str> = missing.map(|diff| diff.object.as_str()).collect();
    let tables = (0u32..).map(TableNo).zip(&plan.tables);
    tables
        .filter(|(no, table)| {
            !known.aside.contains_key(no) && missing.contains(table.source.full_name().as_str())
        })
        .map(|(_, table)| table.source.place())
        .collect()
}

/// Plans the job again from a new inspection of the source. Returns the plan and the job
/// specification used for it.
pub(crate) fn replan(ctx: &TaskContext, mut seen: Inspection) -> Result<(Plan, JobSpec)> {
    let (plan, spec) = (ctx.plan()?, &ctx.job.spec);
    let (from, to) = (plan.source.engine, plan.target.engine);
    let tables = naming::selectable_tables(std::mem::take(&mut seen.tables), from, to);
    let mut tables = table_selection::filter_selected(spec, from, tables);
    plan.remove_omitted_keys(&mut tables, &[]);
    let present: Vec<&TableSchema> = tables.iter().collect();
    let spec = &plan::with_planned_rules(spec, &plan.tables, &present);
    let unsplit = |schema| InspectedTable {
        schema,
        key: KeySample::default(),
    };
    let catalog = Catalog {
        source: seen.facts,
        target: plan.target.clone(),
        tables: tables.into_iter().map(unsplit).collect(),
        objects: seen.objects,
        mark: None,
        log: None,
        there: None,
        notes: Vec::new(),
        servers: None,
        findings: Default::default(),
    };
    let spec = &plan::with_applicable_rules(spec, &catalog);
    let own = with_existing_tables(plan, spec, &catalog);
    let now = match own.and_then(|own| plan::build_plan(own, &without_cdc(spec), 0, 1).ok()) {
        Some(now) => now,
        // Existing target tables may lack objects added since planning. The comparison reports
        // those.
        None => schema_drift_and_failures::replan(catalog, spec).map_err(Error::refused)?,
    };
    Ok((now, JobSpec::clone(spec)))
}

/// Returns the schema changes on the source since planning that the target does not have.
pub(crate) async fn find_schema_changes(ctx: &TaskContext) -> Result<Vec<SchemaDifference>> {
    let seen = ctx.source()?.inspect(Role::Source, &ctx.job.spec).await?;
    Ok(compare_with_plan(ctx, seen, load_checkpoint(ctx).await?)
        .await?
        .1)
}

/// Returns the plan of the source's current schema, and the changes that the target does not have.
async fn compare_with_plan(
    ctx: &TaskContext,
    seen: Inspection,
    checkpoint: Checkpoint,
) -> Result<(Cow<'_, Plan>, Vec<SchemaDifference>)> {
    let lost = Box::pin(find_lost_checks(ctx, &checkpoint)).await?;
    if checkpoint.altered.is_empty() && schema_drift::is_as_planned(ctx, &seen)? {
        return Ok((Cow::Borrowed(ctx.plan()?), lost));
    }
    let (now, spec) = replan(ctx, seen)?;
    let mut changed = Box::pin(changed_since(ctx, &now, &spec, checkpoint)).await?;
    for lost in lost {
        let table = now
            .tables
            .iter()
            .find(|table| table.source.full_name() == lost.object);
        let is_current = table.is_some_and(|table| {
            table
                .target
                .checks
                .iter()
                .any(|check| Some(&check.expression) == lost.expected.as_ref())
        });
        if is_current
            && !changed
                .iter()
                .any(|other| other.object == lost.object && other.kind == lost.kind)
        {
            changed.push(lost);
        }
    }
    Ok((Cow::Owned(now), changed))
}

/// Returns the CHECK constraints that a resynced or adopted target lacks.
pub(crate) async fn find_lost_checks(
    ctx: &TaskContext,
    checkpoint: &Checkpoint,
) -> Result<Vec<SchemaDifference>> {
    let (plan, spec, mut lost) = (ctx.plan()?, &ctx.job.spec, Vec::new());
    if checkpoint.resynced.is_none()
        || plan
            .tables
            .iter()
            .all(|table| table.target.checks.is_empty())
        || !is_same_dialect(plan)
        || !(spec.makes_tables() || spec.adopt || spec.mirrors_schema())
    {
        return Ok(lost);
    }
    let target = ctx.target()?;
    let stored = TargetTables::read(&*target, spec).await?;
    for table in &plan.tables {
        let Some(found) = stored
            .find(table)
            .filter(|_| !table.is_exempt_from_mirroring(spec))
        else {
            continue;
        };
        for check in &table.target.checks {
            if !found.checks.iter().any(|other| {
                (other.name == check.name && !other.name.is_empty())
                    || other.expression == check.expression
            }) {
                lost.push(SchemaDifference {
                    object: table.source.full_name(),
                    kind: "check".to_owned(),
                    name: check.name.clone(),
                    expected: Some(check.expression.clone()),
                    found: None,
                    is_target_only: false,
                });
            }
        }
    }
    Ok(lost)
}

/// Returns the job's CDC checkpoint from the target, which also lists altered and suspended tables.
/// Returns the default if there is none.
pub(crate) async fn load_checkpoint(ctx: &TaskContext) -> Result<Checkpoint> {
    if ctx.plan()?.follow == FollowMode::Off {
        return Ok(Checkpoint::default());
    }
    let target = ctx.target()?;
    let checkpoint = target.writable()?.checkpoint(&ctx.job.uid).await?;
    Ok(checkpoint.unwrap_or_default())
}

async fn changed_since(
    ctx: &TaskContext,
    now: &Plan,
    spec: &JobSpec,
    Checkpoint { altered, apart, .. }: Checkpoint,
) -> Result<Vec<SchemaDifference>> {
    let (plan, source, target) = (ctx.plan()?, ctx.source()?, ctx.target()?);
    let changed = schema_drift_and_failures::source_schema_changes(plan, &altered, now);
    for table in &unlisted_tables(plan, &apart, &changed) {
        source.privileges().confirm_gone(table).await?;
    }
    if changed.is_empty() && altered.is_empty() {
        return Ok(changed);
    }
    let mut existing = target.inspect(Role::Source, spec).await?;
    existing
        .tables
        .extend(mapped_definitions(&*target, spec).await?);
    let existing = ExistingObjects {
        tables: existing.tables,
        objects: existing.objects,
    };
    let same_dialect = is_same_dialect(plan);
    let mut found =
        schema_drift_and_failures::unapplied_changes(changed, now, same_dialect, &existing);
    for diff in
        schema_drift_and_failures::altered_table_differences(&altered, now, same_dialect, &existing)
    {
        if !found.contains(&diff) {
            found.push(schema_drift_and_failures::mark_target_only(diff, plan));
        }
    }
    Ok(found)
}
