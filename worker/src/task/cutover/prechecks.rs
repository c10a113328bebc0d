//! The checks of both databases, the hooks and reverse replication with which a cutover begins.

use std::collections::{BTreeMap, BTreeSet};

use common::base::error_code::{Code, ErrorClass, Failure};
use common::base::id::TableNo;
use common::cutover::{
    CutoverTask, ReverseReplication, Side, WriteBlockMethod, block_scope, key_generators,
    reverse_replication_plan, schema_changes,
};
use common::cutover::{TargetOnlyColumn, target_only_columns};
use common::plan::preflight_result::{Check, CheckOutcome, CheckScope};
use common::plan::{self, Plan, naming};
use common::schema::table_index::TableIndex;
use common::schema::{CellForm, Column, TableSchema};
use common::spec::job::{DriftMode, JobSpec};
use connector_base::api::write_block::WriteBlockListing;
use connector_base::shared::preflight::check_result_builders::{check_not_run, format_name_list};
use connector_base::{CheckRequest, CutoverRole, Error, ExternalWrites, Result, Role};

use super::endpoint::{CutoverEndpoint, plan_without_dropped};
use super::{continuity, dependent_objects, hook_checks, probe, shards, unplanned_tables};
use crate::preflight::{self, same_database};
use crate::runtime::work_unit_context::TaskContext;
use crate::task::inspect::source_and_target;
use crate::task::verify::schema_check::is_same_dialect;

const SAME_COLUMNS_CHECK: &str = "way-back-definitions";
const NAMES_SHOWN_MAX: usize = 10;

pub(super) async fn run(ctx: &TaskContext, step: &CutoverTask) -> Result<Vec<Check>> {
    let (old, new) = (
        CutoverEndpoint::open(ctx, step, step.to.other())?,
        CutoverEndpoint::open(ctx, step, step.to)?,
    );
    // This comes first, because the age of the verification is that at the start of the task.
    let doubt = continuity::check(ctx, &old, Some(step.proven)).await;
    let reverse = check_reverse_replication(ctx, step, &old, &new);
    let unreplicated = Box::pin(check_unreplicated_tables(ctx, step, &old));
    let scope = check_read_only_scope(ctx, &old, &new);
    let others = Box::pin(new.check_other_writers(ctx, step.proven));
    let hooks = Box::pin(hook_checks::run(ctx, step));
    let sides = async {
        tokio::join!(
            old.run_checks(ctx, CutoverRole::Old),
            new.run_checks(ctx, CutoverRole::New)
        )
    };
    let (sides, reverse, unreplicated, scope, others, hooks) =
        tokio::join!(sides, reverse, unreplicated, scope, others, hooks);
    let others = others?.into_iter().chain(hooks).collect();
    let mut found = [sides.0?, sides.1?, others, reverse?, unreplicated, scope?].concat();
    if needs_reverse(ctx, step) {
        let compared = Box::pin(check_same_columns(ctx, step, &old, &new)).await;
        found.extend(
            compared.unwrap_or_else(|error| {
                Some(check_not_run(SAME_COLUMNS_CHECK, new.work.end, error))
            }),
        );
    }
    found.extend(doubt);
    found.extend(Box::pin(shards::check(ctx, step)).await?);
    let keys = Box::pin(shards::check_merged_keys(ctx, step, &old, &new)).await;
    found.extend(
        keys.unwrap_or_else(|error| vec![check_not_run("merge-sequences", new.work.end, error)]),
    );
    found.extend(continuity::check(ctx, &new, None).await);
    found.extend(unreplicated_children(ctx, step, &old).await?);
    found.extend(Box::pin(check_other_tenants(ctx, step, &old, &new)).await?);
    if step.is_first {
        found.extend(schema_changes::check_reverse_ddl(
            ctx.plan()?,
            &ctx.job.spec,
        ));
    } else {
        let moved = Box::pin(check_later_moves(&old)).await;
        found.extend(
            moved.unwrap_or_else(|error| Some(check_not_run("moved-again", old.work.end, error))),
        );
    }
    found.extend(Box::pin(probe::check(ctx, step, false)).await?);
    reverse_replication_plan::filter_reverse_checks(&mut found, needs_reverse(ctx, step));
    match preflight::blocking_error(&found) {
        // Retry after a brief server outage instead of refusing the cutover.
        Some(error) if !step.dry_run && error.class == ErrorClass::Transient => Err(error),
        _ => Ok(found),
    }
}

pub(crate) fn needs_reverse(ctx: &TaskContext, step: &CutoverTask) -> bool {
    ctx.job.spec.cutover.reverse && !step.without_reverse
}

/// Returns whether the job that replicates to the new side finds new tables by itself.
fn detects_new_tables(step: &CutoverTask) -> bool {
    step.is_first || step.mirrored
}

/// Fails if another job has since moved some of the job's rows away from the active side.
async fn check_later_moves(old: &CutoverEndpoint) -> Result<Option<Check>> {
    let (blocker, name, end) = (old.connector.write_blocker()?, "moved-again", old.work.end);
    let WriteBlockListing::Known(mut blocks) = blocker.gates(Role::Source).await? else {
        return Ok(None);
    };
    blocks.retain(|block| !block.is_open && block.job != old.work.job.0);
    let mut unknown = None;
    for block in blocks {
        match blocker.overlaps(&old.work, &block.job).await {
            Ok(false) => {}
            Ok(true) => {
                let found = format!(
                    "another job ({}) has moved rows of this job to a third database",
                    block.job
                );
                let check = Check::failed(name, end, Code::CutoverRefused, found)
                    .means("two databases would accept writes to these rows");
                return Ok(Some(check.fix("-- fail that job back first")));
            }
            Err(error) => unknown = Some(error.failure),
        }
    }
    Ok(unknown.map(|why| {
        Check::warning(name, end, why.code, why.what)
            .means("another job may have moved rows of this job to a third database")
    }))
}

/// Checks the effects on the writers of rows that the job does not own.
async fn check_other_tenants(
    ctx: &TaskContext,
    step: &CutoverTask,
    old: &CutoverEndpoint,
    new: &CutoverEndpoint,
) -> Result<Vec<Check>> {
    let (plan, mut checks) = (plan_without_dropped(ctx, step)?, Vec::new());
    for end in [old, new] {
        checks.extend(block_scope::check_block_scope(
            &plan,
            &ctx.job.spec,
            end.side,
            &end.scope,
        ));
    }
    if needs_reverse(ctx, step) && old.scope.is_shared() {
        let at_old = old
            .connector
            .write_blocker()?
            .key_generators(&old.work)
            .await?;
        let at_new = new
            .connector
            .write_blocker()?
            .key_generators(&new.work)
            .await?;
        checks.push(key_generators::check_generated_keys(
            &plan, step.to, &old.scope, &at_old, &at_new,
        ));
    }
    if needs_reverse(ctx, step) && !new.work.tables.iter().all(|table| new.scope.blocks(table)) {
        let found = "the job appends to tables in which no row filter identifies its rows";
        let impact = "reverse replication and failback would include the rows of other sources; \
             cut over a merge without reverse replication";
        let (name, end) = ("way-back-scope", new.work.end);
        let writes = new
            .find_external_writes(ctx, |table| !new.scope.blocks(table))
            .await?;
        let check = match writes {
            ExternalWrites::Wrote {
                what, sure: true, ..
            } => Check::failed(
                name,
                end,
                Code::CutoverRefused,
                format!("{found}, and {what}"),
            ),
            _ => Check::warning(name, end, Code::CheckFound, found),
        };
        checks.push(check.means(impact));
    }
    Ok(checks)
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
    let closed = step.to == Side::Target
        && reverse_replication_plan::check_reversibility(job, plan).is_some();
    if !needs_reverse(ctx, step) || closed {
        return Ok(Vec::new());
    }
    // Within one engine, table partitions are replicated one by one, and the source has none.
    if plan.source.engine == plan.target.engine
        && let Some(table) = plan
            .tables
            .iter()
            .find(|table| table.has_partitioned_target())
    {
        let what = format!(
            "table {} is partitioned only on the target",
            table.target.full_name()
        );
        let failure = Failure::new(Code::CutoverRefused, what);
        return Ok(vec![reverse_replication_plan::check_reverse_plan(Err(
            failure,
        ))]);
    }
    let omitted = match Box::pin(find_target_only_columns(old, new)).await {
        Ok(omitted) => omitted,
        Err(error) => return Ok(vec![check_not_run("way-back-columns", new.work.end, error)]),
    };
    let stream = reverse_job_spec(ctx, step, &omitted)?;
    let request = CheckRequest {
        role: Role::Source,
        spec: stream.clone(),
        tables: reverse_checked_tables(plan, old, new),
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
    if named.is_empty()
        && step.to == Side::Target
        && (!omitted.is_empty() || reverse_replication_plan::converts_rows(plan))
    {
        let planned = match Box::pin(plan_reverse_replication(&stream, old, new)).await {
            Err(error) if error.class == ErrorClass::Transient => return Err(error),
            planned => planned.map_err(|error| error.failure),
        };
        let planned =
            planned.and_then(|mut planned| planned.inherit_deferred_tables(plan).map(|()| planned));
        named.push(reverse_replication_plan::check_reverse_plan(planned));
    }
    named.extend(check_omitted_columns(&omitted));
    Ok(named)
}

/// Within one dialect, reverse replication starts only if each column of a table without a rule has
/// the same type and nullability on both sides.
async fn check_same_columns(
    ctx: &TaskContext,
    step: &CutoverTask,
    old: &CutoverEndpoint,
    new: &CutoverEndpoint,
) -> Result<Option<Check>> {
    let plan = ctx.plan()?;
    if !is_same_dialect(plan) || plan.target.engine.facts().takes_any_value {
        return Ok(None);
    }
    let (at_old, at_new) = (old.connector.writable()?, new.connector.writable()?);
    let (at_old, at_new) =
        tokio::try_join!(at_old.schema().definitions(), at_new.schema().definitions())?;
    let (at_old, at_new) = (TableIndex::new(&at_old), TableIndex::new(&at_new));
    let differ = |a: &Column, b: &Column| {
        a.nullable != b.nullable || (a.native_type != b.native_type && a.canonical != b.canonical)
    };
    let numbers = (0u32..)
        .map(TableNo)
        .filter(|no| !step.dropped.contains(no));
    let (spec, mut names) = (&ctx.job.spec, Vec::new());
    for ((from, to), no) in old.work.tables.iter().zip(&new.work.tables).zip(numbers) {
        let found = at_old
            .get(&from.schema, &from.name)
            .zip(at_new.get(&to.schema, &to.name));
        let Some((active, inactive)) = found.filter(|_| plan.table(no).form == CellForm::Native)
        else {
            continue;
        };
        let is_altered = step.mirrored
            || (step.is_first && spec.drift == DriftMode::Apply && plan.may_rebuild(spec, no));
        for column in &inactive.columns {
            // CDC applies the active side's change before reverse replication is planned.
            let is_pending = is_altered
                && to
                    .column(&column.name)
                    .is_none_or(|other| !differ(other, column));
            if !is_pending
                && active
                    .column(&column.name)
                    .is_some_and(|other| differ(other, column))
            {
                names.push(format!("{}.{}", to.full_name(), column.name));
            }
        }
    }
    let found = format!(
        "the two sides differ in the type or nullability of {}",
        format_name_list(&names)
    );
    let check = Check::failed(
        SAME_COLUMNS_CHECK,
        CheckScope::Both,
        Code::TargetDiffers,
        found,
    )
    .means("reverse replication could not start")
    .fix("-- give these columns the same definition on both sides");
    Ok((!names.is_empty()).then_some(check))
}

/// Returns the new side's tables, except deferred ones without a key. Their changes are not applied,
/// and the reverse job gives them a replica identity itself.
fn reverse_checked_tables(
    plan: &Plan,
    old: &CutoverEndpoint,
    new: &CutoverEndpoint,
) -> Vec<TableSchema> {
    let dialect = plan.source.engine.dialect();
    let pairs = old.work.tables.iter().zip(&new.work.tables);
    let checked = pairs.filter(|(original, table)| {
        new.side == Side::Source
            || !table.primary_key.is_empty()
            || dialect.log_gap(original).is_none()
    });
    checked.map(|(_, table)| table.clone()).collect()
}

/// Returns the columns that reverse replication from the `new` side must omit.
pub(super) async fn find_target_only_columns(
    old: &CutoverEndpoint,
    new: &CutoverEndpoint,
) -> Result<Vec<TargetOnlyColumn>> {
    if new.side == Side::Source {
        return Ok(Vec::new());
    }
    let by_place = |tables: Vec<TableSchema>| {
        BTreeMap::from_iter(tables.into_iter().map(|table| (table.place(), table)))
    };
    let has = |table: &TableSchema, name: &str| {
        table
            .columns
            .iter()
            .any(|column| column.name.eq_ignore_ascii_case(name))
    };
    let existing = by_place(new.connector.writable()?.schema().definitions().await?);
    let mut extra = Vec::new();
    for (source, planned) in old.work.tables.iter().zip(&new.work.tables) {
        let columns = existing
            .get(&planned.place())
            .into_iter()
            .flat_map(|table| &table.columns);
        for column in columns.filter(|column| !has(planned, &column.name)) {
            extra.push((
                source.place(),
                TargetOnlyColumn::new(&planned.full_name(), &column.name),
            ));
        }
    }
    if !extra.is_empty() {
        // Both sides may have gained a column since planning.
        let current = by_place(old.connector.writable()?.schema().definitions().await?);
        extra.retain(|(source, column)| {
            current
                .get(source)
                .is_some_and(|table| !has(table, &column.name))
        });
    }
    Ok(extra.into_iter().map(|(_, column)| column).collect())
}

fn check_omitted_columns(columns: &[TargetOnlyColumn]) -> Option<Check> {
    let names = Vec::from_iter(
        columns
            .iter()
            .map(|column| format!("{}.{}", column.table, column.name)),
    );
    let found = format!("only the target has {}", format_name_list(&names));
    let check = Check::warning(
        "way-back-columns",
        CheckScope::Target,
        Code::CheckFound,
        found,
    )
    .means("neither these columns nor later schema changes are replicated to the source");
    (!names.is_empty()).then_some(check)
}

/// Returns the reverse replication job that this attempt will create.
fn reverse_job_spec(
    ctx: &TaskContext,
    step: &CutoverTask,
    omitted: &[TargetOnlyColumn],
) -> Result<JobSpec> {
    let (job, plan) = (&ctx.job.spec, ctx.plan()?);
    let reverse = ReverseReplication {
        mirrors_schema: omitted.is_empty()
            && detects_new_tables(step)
            && reverse_replication_plan::can_mirror_schema(job, plan),
        ..ReverseReplication::new(ctx.lease.job, step.round, step.to.other())
    };
    let mut stream = reverse_replication_plan::replication_job_spec(
        job,
        plan,
        |no| !step.dropped.contains(&no),
        reverse,
    );
    target_only_columns::omit(&mut stream, omitted);
    Ok(stream)
}

/// Builds the plan for reverse replication from the current schemas of both sides.
async fn plan_reverse_replication(
    stream: &JobSpec,
    old: &CutoverEndpoint,
    new: &CutoverEndpoint,
) -> Result<Plan> {
    // The real job first gives its tables without a key a replica identity.
    let stream = &JobSpec {
        set_replica_identity: true,
        ..stream.clone()
    };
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
pub(crate) async fn unreplicated_children(
    ctx: &TaskContext,
    step: &CutoverTask,
    old: &CutoverEndpoint,
) -> Result<Option<Check>> {
    if detects_new_tables(step) {
        return Ok(None);
    }
    let (spec, plan) = (&ctx.job.spec, ctx.plan()?);
    // Between two engines a partitioned table is replicated through its root.
    let via_root = plan.source.engine != plan.target.engine;
    let mut children = old
        .connector
        .write_blocker()?
        .unlisted_children(&old.work)
        .await?;
    children.retain(|child| {
        let name = child.table.to_string();
        match (child.is_partition, old.side) {
            (true, _) if via_root => false,
            // Such a child may not be selected with its parent. If it is, `definitions` reports it.
            (false, Side::Source) if !spec.tables_with_hidden_data().is_empty() => {
                spec.chooses(&name)
            }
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

/// Warns about tables on the active side that are not replicated. Replication of fixed tables lacks
/// those created after the previous switch. Replication of schema changes excludes the names that
/// only this side had then.
async fn check_unreplicated_tables(
    ctx: &TaskContext,
    step: &CutoverTask,
    old: &CutoverEndpoint,
) -> Vec<Check> {
    if step.is_first {
        return Vec::new();
    }
    let spec = unplanned_tables::spec_reading(&ctx.job.spec, old.side);
    let warning =
        |code: Code, found: String| Check::warning("tables-left-behind", old.work.end, code, found);
    let chosen = if step.mirrored {
        list_selected_tables(ctx, old).await
    } else {
        let seen = old.connector.inspect(Role::Source, &spec).await;
        seen.map(|seen| spec.choose(seen.facts.engine, &seen.tables))
    };
    let chosen = match chosen {
        Ok(chosen) => chosen,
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
    let new: Vec<&str> = { chosen.iter().map(String::as_str) }
        .filter(|name| !is_known(name) && !naming::is_shadow_in_job(&spec, name, is_known))
        .collect();
    if new.is_empty() {
        return Vec::new();
    }
    match Box::pin(unplanned_tables::check(ctx, step)).await {
        Ok(None) => {}
        Ok(Some(differing)) => return vec![differing],
        Err(error) => return vec![check_not_run("tables-left-behind", old.work.end, error)],
    }
    let shown = new[..new.len().min(NAMES_SHOWN_MAX)].join(", ");
    let found = format!("tables that are not replicated ({}): {shown}", new.len());
    let impact = format!(
        "these tables are new, were dropped on the other side or were never part of the job, and \
         remain writable on the {}; copy any that applications need to the {} with a separate job",
        step.to.other(),
        step.to
    );
    let mut checks = vec![warning(Code::CutoverRefused, found).means(impact)];
    checks.extend(Box::pin(dependent_objects::check(old, &spec, &new)).await);
    checks
}

/// Returns the tables of `end` that the job's patterns select.
async fn list_selected_tables(
    ctx: &TaskContext,
    end: &CutoverEndpoint,
) -> Result<BTreeSet<String>> {
    let (spec, plan) = (&ctx.job.spec, ctx.plan()?);
    let (from, to) = (plan.source.engine, plan.target.engine);
    let tables = naming::selectable_tables(end.connector.source_tables(spec).await?, from, to);
    Ok(spec.choose(if end.side.is_source() { from } else { to }, &tables))
}
