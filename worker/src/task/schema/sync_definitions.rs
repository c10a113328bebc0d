//! The steps of a table sync that compare the catalogs, and create what the target lacks.
//!
//! They drop nothing. An index or key counts as present under any name, because another tool may have
//! created it. A repair changes definitions only with `--schema`.

use std::collections::{BTreeMap, BTreeSet};
use std::slice::from_ref;

use common::base::error_code::{Code, ErrorClass};
use common::base::id::TableNo;
use common::base::limits::BATCH_TABLES_MAX;
use common::cdc::{DriftMode, FollowMode, StaleCause};
use common::plan::{Plan, TablePlan};
use common::protocol::table_sync::{SyncContext, SyncMode};
use common::protocol::task::TaskKind;
use common::schema::access_control::{AccessKind, AccessRule};
use common::schema::access_limits::AccessLimits;
use common::schema::{
    CanonicalType, CellForm, ExistingObjects, Index, ObjectStage, PartitionRole, SchemaObject,
    TableSchema,
};
use common::verify::{SchemaDifference, schema_diff};
use connector_base::{Error, Result, Role, TargetTableState};

use super::{create_foreign_keys, create_indexes, restricted_ddl, table_ddl};
use crate::runtime::work_unit_context::TaskContext;
use crate::stored_tables::TargetTables;
use crate::task::cdc::{difference_from_plan, resync, start_position};
use crate::task::verify::schema_check;

/// The estimated table size from which an index build would noticeably delay replication.
const POSTPONED_INDEX_ROWS_MIN: u64 = 50_000;

/// A table with the differences between its planned and its actual target definition.
type ComparedTable = (TableNo, Vec<SchemaDifference>);

/// Creates what the rows need: enum values, tables and primary keys. Returns the tables that must be
/// reloaded, because their target definitions cannot hold the rows.
pub(crate) async fn prepare(
    ctx: &TaskContext,
    tables: &BTreeSet<TableNo>,
) -> Result<BTreeSet<TableNo>> {
    let (plan, spec) = (ctx.plan()?, &ctx.job.spec);
    if !is_enabled(ctx) {
        return Ok(BTreeSet::new());
    }
    let tables = whole_tables(ctx, tables);
    let mut outdated = Box::pin(sync_enum_values(ctx, &tables)).await?;
    let names = Vec::from_iter(tables.iter().map(|no| plan.table(*no).target.place()));
    let states = ctx.target()?.writable()?.occupied(&names).await?;
    let (mut absent, mut empty) = (Vec::new(), Vec::new());
    for (no, state) in tables.iter().zip(states) {
        match state {
            // A reload also restores the write block of the inactive side, and rows that are not synced.
            TargetTableState::Absent
                if spec.is_reverse()
                    || matches!(cause(ctx, *no), None | Some(StaleCause::Requested)) =>
            {
                _ = outdated.insert(*no)
            }
            TargetTableState::Absent => absent.push(plan.table(*no).definitions()),
            TargetTableState::Empty => empty.push(*no),
            TargetTableState::HoldsRows => {}
        }
    }
    Box::pin(create_tables(ctx, absent)).await?;
    // The other tables stay readable until the sync's safeguards have passed.
    Box::pin(enable_row_security(ctx, &empty)).await?;
    let mut compared = compare_with_target(ctx, &tables).await?;
    compared.retain(|(no, found)| {
        let is_altered = found
            .iter()
            .any(|difference| needs_reload(ctx, *no, difference));
        outdated.extend(is_altered.then_some(*no));
        !is_altered
    });
    // Rows that violate a key are deleted under the sync's safeguards, and `finish` then adds the key.
    let _rejected = Box::pin(create_primary_keys(ctx, &compared)).await?;
    outdated.retain(|no| plan.has_created(spec, *no) || spec.mirrors_schema());
    Ok(outdated)
}

/// Creates the row-level security, indexes and constraints that the target lacks. The tables must be
/// consistent.
pub(crate) async fn finish(ctx: &TaskContext, tables: &BTreeSet<TableNo>) -> Result<()> {
    let tables = whole_tables(ctx, tables);
    if !is_enabled(ctx) || tables.is_empty() {
        return Ok(());
    }
    Box::pin(enable_row_security(ctx, &tables)).await?;
    // The foreign keys of other tables may have waited for a synced one.
    let checkpoint = schema_check::load_checkpoint(ctx).await?;
    let mut replicated = BTreeSet::from_iter((0..ctx.plan()?.tables.len() as u32).map(TableNo));
    replicated.retain(|no| !checkpoint.apart.aside.contains_key(no));
    let mut compared = compare_with_target(ctx, &whole_tables(ctx, &replicated)).await?;
    let incomplete = Box::pin(find_missing_keys(ctx, &tables, &compared)).await?;
    compared.retain(|(no, _)| tables.binary_search(no).is_ok());
    if let Some(rejected) = Box::pin(create_primary_keys(ctx, &compared)).await? {
        return Err(rejected);
    }
    let lost = Box::pin(schema_check::find_lost_checks(ctx, &checkpoint)).await?;
    Box::pin(create_checks(ctx, &tables, &lost)).await?;
    match Box::pin(create_keys(ctx, incomplete)).await {
        // An index of the active side's own must not end reverse replication.
        Err(error) if error.class == ErrorClass::Permanent && ctx.job.spec.is_reverse() => {
            tracing::warn!(lease = %ctx.lease, %error, "cannot create an index or key on the inactive side");
            Ok(())
        }
        result => result,
    }
}

/// With `--drift apply`, turns a part's error into a schema change if the source has redefined or
/// renamed the table since the sync began. Its rows may no longer fit the target.
pub(crate) async fn explain_part_error(ctx: &TaskContext, no: TableNo, error: Error) -> Error {
    let (spec, sync) = (&ctx.job.spec, &ctx.job.sync);
    let applies = error.class == ErrorClass::Permanent
        && spec.drift == DriftMode::Apply
        && sync.iter().all(|sync| sync.mode != SyncMode::NoReplay);
    let (true, Ok(source), Some(table)) = (applies, ctx.source(), ctx.job.table(no)) else {
        return error;
    };
    let name = table.source.full_name();
    let Ok(mut seen) = source.source_tables(spec).await else {
        return error;
    };
    seen.retain(|table| table.full_name() == name);
    let is_redefined = seen.first().is_none_or(|now| {
        difference_from_plan(ctx, table, now).is_ok_and(|difference| difference.changes_layout())
    }) || start_position::outdated_among(ctx, seen)
        .is_ok_and(|outdated| outdated.contains(&no));
    if !is_redefined {
        return error;
    }
    let what = format!(
        "table {name} was altered during its sync: {}",
        error.failure.what
    );
    let mut error = Error::permanent(Code::SchemaDrift, what);
    error.failure.table = Some(name);
    error
}

/// Staging tables are new, and the other exempt tables belong to an application.
fn is_enabled(ctx: &TaskContext) -> bool {
    let spec = &ctx.job.spec;
    spec.staging().is_none() && !spec.has_fixed_tables() && spec.from.is_none()
}

fn cause(ctx: &TaskContext, table: TableNo) -> Option<StaleCause> {
    let sync = ctx.job.sync.as_ref();
    sync.map_or(Some(StaleCause::LostPosition), |sync| sync.cause(table))
}

fn whole_tables(ctx: &TaskContext, tables: &BTreeSet<TableNo>) -> Vec<TableNo> {
    tables
        .iter()
        .copied()
        .filter(|no| {
            cause(ctx, *no) != Some(StaleCause::Requested)
                || ctx
                    .job
                    .sync
                    .iter()
                    .any(SyncContext::restores_all_definitions)
        })
        .filter(|no| {
            ctx.job
                .table(*no)
                .is_some_and(|table| !table.is_exempt_from_mirroring(&ctx.job.spec))
        })
        .collect()
}

/// Compares the target's definitions with the plan. Omits tables that the user has partitioned, whose
/// keys must differ.
pub(crate) async fn compare_with_target(
    ctx: &TaskContext,
    tables: &[TableNo],
) -> Result<Vec<ComparedTable>> {
    if tables.is_empty() {
        return Ok(Vec::new());
    }
    let (plan, target) = (ctx.plan()?, ctx.target()?);
    let stored = TargetTables::read(&*target, &ctx.job.spec).await?;
    let same_dialect = schema_check::is_same_dialect(plan);
    let compare = |no: &TableNo| {
        let table = plan.table(*no);
        let found = TableSchema {
            schema: table.target.schema.clone(),
            name: table.target.name.clone(),
            ..stored
                .find(table)
                .filter(|_| !table.has_partitioned_target())?
                .clone()
        };
        let existing = ExistingObjects {
            tables: vec![found],
            objects: Vec::new(),
        };
        Some((
            *no,
            schema_diff::diff_schemas(&plan.target, same_dialect, from_ref(table), &[], &existing),
        ))
    };
    Ok(tables.iter().filter_map(compare).collect())
}

fn lacks(differences: &[SchemaDifference], kind: &str, name: &str) -> bool {
    differences.iter().any(|difference| {
        difference.kind == kind && difference.name == name && difference.found.is_none()
    })
}

/// A column with another definition is the user's choice, unless the target may have lost a schema
/// change that the job applied.
fn needs_reload(ctx: &TaskContext, table: TableNo, difference: &SchemaDifference) -> bool {
    let spec = &ctx.job.spec;
    let may_be_lost = spec.drift == DriftMode::Apply
        && spec.makes_tables()
        && cause(ctx, table) == Some(StaleCause::LostPosition);
    match difference.kind.as_str() {
        "column" => difference.found.is_none(),
        "type" | "nullability" | "primary_key" => {
            may_be_lost && difference.expected.is_some() && difference.found.is_some()
        }
        _ => false,
    }
}

/// Adds the source's unlogged enum values to the target's types. Returns the tables that list the
/// values in their own definitions instead.
async fn sync_enum_values(ctx: &TaskContext, tables: &[TableNo]) -> Result<BTreeSet<TableNo>> {
    let plan = ctx.plan()?;
    if !plan.source.engine.facts().objects.get_labels_unseen {
        return Ok(BTreeSet::new());
    }
    let seen = ctx.source()?.inspect(Role::Source, &ctx.job.spec).await?;
    let present = BTreeMap::from_iter(seen.tables.iter().map(|table| (table.full_name(), table)));
    let is_outdated = |no: &TableNo| {
        let table = plan.table(*no);
        let now = present.get(&table.source.full_name());
        table.form != CellForm::Native
            && now.is_some_and(|now| {
                let difference = difference_from_plan(ctx, table, now).unwrap_or_default();
                difference.has(|change| {
                    let column = change.retyped_column().and_then(|name| now.column(name));
                    column.is_some_and(|column| {
                        matches!(column.canonical, CanonicalType::Enum { .. })
                    })
                })
            })
    };
    let outdated = tables.iter().copied().filter(is_outdated).collect();
    // The final schema verification reports planning errors.
    if plan.source.engine == plan.target.engine
        && seen.objects.iter().any(|object| object.kind == "type")
        && let Ok((now, _)) = schema_check::replan(ctx, seen)
    {
        let types = Vec::from_iter(
            now.objects
                .into_iter()
                .filter(|object| object.kind == "type"),
        );
        ctx.run_ddl_with(TaskKind::Objects, Vec::new(), types)
            .await?;
    }
    Ok(outdated)
}

/// Creates tables, and the missing objects on which they may depend.
async fn create_tables(ctx: &TaskContext, tables: Vec<TablePlan>) -> Result<()> {
    if tables.is_empty() {
        return Ok(());
    }
    let seen = ctx.source()?.inspect(Role::Source, &ctx.job.spec).await?;
    let mut objects = schema_check::replan(ctx, seen)?.0.objects;
    let existing = ctx
        .target()?
        .inspect(Role::Source, &ctx.job.spec)
        .await?
        .objects;
    let existing = BTreeSet::from_iter(existing.into_iter().map(|object| object.title()));
    objects.retain(|object| {
        object.stage == ObjectStage::BeforeTables && !existing.contains(&object.title())
    });
    for object in &mut objects {
        object.optional = true;
    }
    restricted_ddl::create_missing_tables(ctx, tables, objects).await
}

/// Enables the source's row-level security on adopted tables. A table that the job creates has it
/// from the start, and other tenants may use a filtered one.
async fn enable_row_security(ctx: &TaskContext, tables: &[TableNo]) -> Result<()> {
    let (plan, spec, target) = (ctx.plan()?, &ctx.job.spec, ctx.target()?);
    let applies = spec.adopt && plan.source.engine == plan.target.engine && !tables.is_empty();
    if !applies || !target.writable()?.enforces_access_limits() {
        return Ok(());
    }
    let objects = [
        ctx.source()?.inspect(Role::Source, spec).await?.objects,
        target.inspect(Role::Source, spec).await?.objects,
    ];
    let [wanted, existing] =
        objects.map(|objects| AccessLimits::default().with_row_security(&objects, spec));
    let mut statements = Vec::new();
    for table in tables.iter().map(|no| plan.table(*no)) {
        if wanted.has_row_security(&table.source)
            && !existing.has_row_security(&table.target)
            && (!table.has_filter() || spec.fills_shard())
        {
            let sql = alter_table_sql(plan, table, "ENABLE ROW LEVEL SECURITY");
            let mut object = AccessRule::new(AccessKind::Privilege, "", "", sql).to_object();
            object.optional = false;
            statements.push(object);
        }
    }
    if !statements.is_empty() {
        ctx.run_ddl_with(TaskKind::Objects, Vec::new(), statements)
            .await?;
    }
    Ok(())
}

fn alter_table_sql(plan: &Plan, table: &TablePlan, action: &str) -> String {
    let lexis = &plan.target.engine.facts().lexis;
    let parts = table.target.schema.iter().chain([&table.target.name]);
    let name = Vec::from_iter(parts.map(|part| lexis.quoted(part))).join(".");
    format!("ALTER TABLE {name} {action}")
}

/// Adds the `lost` CHECK constraints of `tables`, unless the source has changed them. Completion and
/// cutover name those that remain missing.
async fn create_checks(
    ctx: &TaskContext,
    tables: &[TableNo],
    lost: &[SchemaDifference],
) -> Result<()> {
    let plan = ctx.plan()?;
    let facts = plan.target.engine.facts();
    if lost.is_empty() || facts.is_file {
        return Ok(());
    }
    let seen = ctx.source()?.source_tables(&ctx.job.spec).await?;
    let current = BTreeMap::from_iter(seen.iter().map(|table| (table.full_name(), &table.checks)));
    let lost = BTreeSet::from_iter(
        lost.iter()
            .map(|difference| (difference.object.clone(), difference.expected.clone())),
    );
    let mut tables = Vec::from_iter(tables.iter().map(|no| plan.table(*no)));
    // Table partitions inherit the constraints of their root.
    tables.sort_by_key(|table| table.target.member != Some(PartitionRole::Root));
    let mut objects = Vec::new();
    for table in tables {
        let name = table.source.full_name();
        // The constraint would also restrict other tenants or child tables.
        let affects_others = (table.has_filter() && !ctx.job.spec.fills_shard())
            || table
                .source
                .native_ddl
                .iter()
                .any(|sql| sql.contains("NO INHERIT"));
        if affects_others || current.get(&name) != Some(&&table.source.checks) {
            continue;
        }
        for check in &table.target.checks {
            if !lost.contains(&(name.clone(), Some(check.expression.clone()))) {
                continue;
            }
            let label = match check.name.as_str() {
                "" => String::new(),
                label => format!("CONSTRAINT {} ", facts.lexis.quoted(label)),
            };
            let action = format!("ADD {label}CHECK ({})", check.expression);
            objects.push(SchemaObject {
                kind: "check".to_owned(),
                name: format!("{} of {name}", check.name),
                stage: ObjectStage::AfterData,
                statements: vec![alter_table_sql(plan, table, &action)],
                undo: Vec::new(),
                optional: true,
                needs: Vec::new(),
            });
        }
    }
    ctx.run_ddl_with(TaskKind::Objects, Vec::new(), objects)
        .await
        .map(drop)
}

/// Adds the missing primary keys. Returns the error for the last key that the target has rejected.
async fn create_primary_keys(
    ctx: &TaskContext,
    compared: &[ComparedTable],
) -> Result<Option<Error>> {
    let (plan, mut rejected) = (ctx.plan()?, None);
    if !plan.target.engine.facts().keys.after_rows {
        return Ok(None);
    }
    let mut tables = without_primary_key(compared);
    // The connector handles duplicates and keys from a table's own definition only for a single table.
    for size in [BATCH_TABLES_MAX, 1] {
        rejected = None;
        for batch in tables.chunks(size) {
            let kinds = vec![TaskKind::Key { table: TableNo(0) }; batch.len()];
            let request = Vec::from_iter(batch.iter().map(|no| plan.table(*no).definitions()));
            match run_ddl(ctx, kinds, request).await {
                Err(error) if error.class == ErrorClass::Permanent => rejected = Some(error),
                result => result?,
            }
        }
        if size == 1 || tables.len() <= 1 {
            break;
        }
        tables = without_primary_key(&compare_with_target(ctx, &tables).await?);
    }
    Ok(rejected)
}

fn without_primary_key(compared: &[ComparedTable]) -> Vec<TableNo> {
    let lacking = compared
        .iter()
        .filter(|(_, found)| lacks(found, "primary_key", ""));
    lacking.map(|(no, _)| *no).collect()
}

/// Returns the incomplete tables, each with only the planned indexes and foreign keys that the target
/// lacks and the source still has. Leaves the indexes that can wait to completion or cutover.
async fn find_missing_keys(
    ctx: &TaskContext,
    tables: &[TableNo],
    compared: &[ComparedTable],
) -> Result<Vec<TablePlan>> {
    let (plan, mut incomplete) = (ctx.plan()?, Vec::new());
    let (postponed, mut late) = (plan.tables_with_postponed_keys(), Vec::new());
    for (no, found) in compared {
        let is_synced = tables.binary_search(no).is_ok();
        let mut table = plan.table(*no).definitions();
        let target = &mut table.target;
        target
            .indexes
            .retain(|index| is_synced && lacks(found, "index", &index.name));
        let waiting = target
            .indexes
            .extract_if(.., |index| can_wait(ctx, plan.table(*no), index))
            .count();
        late.extend((waiting > 0).then_some(*no));
        target
            .foreign_keys
            .retain(|key| !postponed.contains(no) && lacks(found, "foreign_key", &key.name));
        target.auto_increment = None;
        if !key_names(target).is_empty() {
            incomplete.push(table);
        }
    }
    if !late.is_empty() {
        Box::pin(resync::record_late_indexes(ctx, &late)).await?;
    }
    if incomplete.is_empty() {
        return Ok(incomplete);
    }
    let seen = ctx.source()?.source_tables(&ctx.job.spec).await?;
    let mut present = BTreeMap::from_iter(
        seen.iter()
            .map(|table| (table.full_name(), key_names(table))),
    );
    for TablePlan { source, target, .. } in &mut incomplete {
        let dropped = &key_names(source) - &present.remove(&source.full_name()).unwrap_or_default();
        target
            .indexes
            .retain(|index| !dropped.contains(&index.name));
        target
            .foreign_keys
            .retain(|key| !dropped.contains(&key.name));
    }
    Ok(incomplete)
}

/// Returns whether an index is built at the end, like one that the source adds during CDC. Applying
/// changes needs unique indexes, those of foreign keys, and any of a table without a key.
fn can_wait(ctx: &TaskContext, table: &TablePlan, index: &Index) -> bool {
    let (spec, sync) = (&ctx.job.spec, ctx.job.sync.as_ref());
    let request = sync.and_then(|sync| sync.request.as_ref());
    let mut referencing = table
        .target
        .foreign_keys
        .iter()
        .flat_map(|key| &key.columns);
    spec.follow == FollowMode::Live
        && spec.makes_tables()
        && request.is_none_or(|request| !request.repairs_schema)
        && table.source.rows_estimate >= POSTPONED_INDEX_ROWS_MIN
        && !table.change_key().is_empty()
        && !index.unique
        && index
            .columns
            .first()
            .is_none_or(|first| !referencing.any(|name| *name == first.name))
}

fn key_names(table: &TableSchema) -> BTreeSet<String> {
    let indexes = table.indexes.iter().map(|index| index.name.clone());
    indexes
        .chain(table.foreign_keys.iter().map(|key| key.name.clone()))
        .collect()
}

/// Creates those of the tables' indexes and foreign keys whose names the target lacks.
pub(crate) async fn create_keys(ctx: &TaskContext, mut tables: Vec<TablePlan>) -> Result<()> {
    let (plan, table) = (ctx.plan()?, TableNo(0));
    for (at, batch) in tables.chunks(BATCH_TABLES_MAX).enumerate() {
        let mut request = batch.to_vec();
        if (at + 1) * BATCH_TABLES_MAX >= tables.len() {
            // The indexes of table partitions are attached once all of them exist.
            let members = plan
                .tables
                .iter()
                .filter(|table| table.target.member.is_some());
            request.extend(members.map(TablePlan::definitions));
        }
        run_ddl(ctx, vec![TaskKind::Index { table }; batch.len()], request).await?;
    }
    tables.retain(|table| !table.target.foreign_keys.is_empty());
    // Added tables are not yet at the position of the tables that they reference.
    if tables.is_empty() || ctx.job.spec.is_reload() {
        return Ok(());
    }
    let kind = TaskKind::Batch(vec![TaskKind::ForeignKeys { table }; tables.len()]);
    let results = create_foreign_keys::create(ctx, &kind, tables).await?;
    tracing::info!(lease = %ctx.lease, ?results, "created missing foreign keys");
    Ok(())
}

/// Runs `kinds` for the leading `tables`. Only batches can follow each other within one task.
async fn run_ddl(ctx: &TaskContext, kinds: Vec<TaskKind>, tables: Vec<TablePlan>) -> Result<()> {
    let objects = create_indexes::index_objects(ctx).await?;
    Box::pin(table_ddl::run(
        ctx,
        &TaskKind::Batch(kinds),
        tables,
        objects,
    ))
    .await
}
