//! Creates the foreign keys of tables, after all tables have their rows and indexes.

use std::collections::BTreeSet;

use common::base::error_code::ErrorClass;
use common::base::id::TableNo;
use common::engine::mapping::indexes_and_keys;
use common::plan::{Plan, TablePlan};
use common::protocol::task::{TaskKind, TaskResult};
use common::schema::inventory::{Item, Reason};
use common::schema::{ForeignKey, SchemaObject, TableSchema};
use connector_base::Result;
use connector_base::api::foreign_keys::KeyOperation;

use super::table_ddl;
use crate::runtime::progress_meter::WaitOn;
use crate::runtime::work_unit_context::TaskContext;
use crate::stored_tables::TargetTables;
use crate::task::verify::schema_check;

pub(crate) const CONSTRAINT_COMMENT: &str = "comment on constraint";
const NOT_VALID: &str = " NOT VALID";

/// Runs a foreign key task or a batch of them, and returns the result for each table.
pub(crate) async fn run(ctx: &TaskContext, kind: &TaskKind) -> Result<Vec<TaskResult>> {
    let mut tables = table_ddl::member_tables(ctx, kind)?;
    if ctx.job.spec.adopt {
        Box::pin(omit_adopted_keys(ctx, &mut tables)).await?;
    }
    match create(ctx, kind, tables).await {
        // A translated column may not match the original one that it references. A failed batch is
        // replaced by its members, and the `definitions` check reports the missing key.
        Err(error)
            if ctx.job.spec.translates_schema()
                && error.class == ErrorClass::Permanent
                && kind.members().len() == 1 =>
        {
            Ok(vec![TaskResult::Noted(vec![error.failure.what])])
        }
        result => result,
    }
}

/// Applies `operation` to the keys that wait for the cutover, except those from or to `dropped` tables.
pub(crate) async fn alter_cutover_keys(
    ctx: &TaskContext,
    plan: &Plan,
    operation: KeyOperation,
    dropped: &BTreeSet<TableNo>,
) -> Result<()> {
    let numbers = &plan.tables_with_cutover_keys() - dropped;
    if numbers.is_empty() {
        return Ok(());
    }
    let mut tables = Vec::from_iter(numbers.iter().map(|no| plan.table(*no).definitions()));
    let dropped = target_schemas(plan, dropped.iter());
    for table in &mut tables {
        remove_keys_to(table, &dropped);
    }
    if ctx.job.spec.adopt {
        Box::pin(omit_adopted_keys(ctx, &mut tables)).await?;
    }
    let members = numbers
        .into_iter()
        .map(|table| TaskKind::ForeignKeys { table });
    let work = ctx.ddl_request(TaskKind::Batch(members.collect()), tables, Vec::new())?;
    let target = ctx.target()?;
    let altering = target.writable()?.alter_foreign_keys(work, operation);
    ctx.meter.timed(WaitOn::Target, altering).await
}

/// Validates the keys that reloads have left NOT VALID on the target of an ending job. The planned keys
/// of a job that `completes` have had their own tasks, unless it adopted them from an earlier job or
/// the source has validated them since.
pub(crate) async fn validate_reloaded_keys(
    ctx: &TaskContext,
    plan: &Plan,
    completes: bool,
) -> Result<Vec<Item>> {
    let mut tables = Vec::from_iter(plan.tables.iter().map(TablePlan::definitions));
    if completes {
        let valid = Box::pin(valid_source_keys(ctx, plan)).await;
        for table in &mut tables {
            let name = table.source.full_name();
            table.target.foreign_keys.retain_mut(|key| {
                let is_due = is_not_valid(key) && valid.contains(&(name.clone(), key.name.clone()));
                if let Some(native) = key.native.as_mut().filter(|_| is_due) {
                    native.truncate(native.len() - NOT_VALID.len());
                }
                is_due || ctx.job.spec.adopt
            });
        }
    }
    let members = (0u32..).map(TableNo).take(tables.len());
    let members = members.map(|table| TaskKind::ForeignKeys { table });
    let work = ctx.ddl_request(TaskKind::Batch(members.collect()), tables, Vec::new())?;
    let target = ctx.target()?;
    let validating = target
        .writable()?
        .alter_foreign_keys(work, KeyOperation::Validate);
    match ctx.meter.timed(WaitOn::Target, validating).await {
        Err(error) if error.class == ErrorClass::Permanent => {
            let side = ctx.job.spec.fed_side();
            let note = format!(
                "foreign keys on the {side} remain NOT VALID: {}",
                error.failure.what
            );
            let name = format!("validation on the {side}");
            let item = Item::omitted_definition("foreign key", &name, Reason::Rejected);
            Ok(vec![item.with_note(note).implied_if(true)])
        }
        validated => validated.map(|()| Vec::new()),
    }
}

fn is_not_valid(key: &ForeignKey) -> bool {
    key.native
        .as_ref()
        .is_some_and(|sql| sql.ends_with(NOT_VALID))
}

/// Returns whether a key is planned as NOT VALID on the target.
pub(crate) fn has_unvalidated_keys(plan: &Plan) -> bool {
    let mut keys = plan
        .tables
        .iter()
        .flat_map(|table| &table.target.foreign_keys);
    keys.any(is_not_valid)
}

/// Returns the table and name of each key that is valid on the source now, if the plan has others.
/// A job may complete without its source.
async fn valid_source_keys(ctx: &TaskContext, plan: &Plan) -> BTreeSet<(String, String)> {
    let mut valid = BTreeSet::new();
    if !has_unvalidated_keys(plan) {
        return valid;
    }
    let read = async { ctx.source()?.source_tables(&ctx.job.spec).await };
    let tables = read.await.inspect_err(|error| {
        tracing::warn!(%error, "cannot read which foreign keys are valid on the source");
    });
    for table in tables.unwrap_or_default() {
        let keys = table.foreign_keys.iter().filter(|key| !is_not_valid(key));
        valid.extend(keys.map(|key| (table.full_name(), key.name.clone())));
    }
    valid
}

/// Comments on the postponed keys, which a cutover creates after the other objects.
pub(crate) async fn comment_on_postponed_keys(ctx: &TaskContext) -> Result<()> {
    let plan = ctx.plan()?;
    let tables = plan.tables_with_postponed_keys();
    let keys = tables
        .iter()
        .flat_map(|no| &plan.table(*no).target.foreign_keys);
    // Quotes are ignored, because repeating another comment does no harm.
    let prefixes = Vec::from_iter(keys.map(|key| format!("{} on ", key.name.replace('"', ""))));
    let mut comments = Vec::new();
    for object in plan
        .objects
        .iter()
        .filter(|object| object.kind == CONSTRAINT_COMMENT)
    {
        let name = object.name.replace('"', "");
        if prefixes
            .iter()
            .any(|prefix| name.starts_with(prefix.as_str()))
        {
            comments.push(SchemaObject {
                optional: true,
                ..object.clone()
            });
        }
    }
    if !comments.is_empty() {
        ctx.run_ddl_with(TaskKind::Objects, Vec::new(), comments)
            .await?;
    }
    Ok(())
}

/// Drops the keys that would act on replicated changes, which a reload, a failed completion or a
/// cutover that was rolled back may have created.
pub(crate) async fn drop_acting_keys(ctx: &TaskContext) -> Result<()> {
    if !ctx.plan()?.fires_triggers() {
        return Ok(());
    }
    let checkpoint = schema_check::load_checkpoint(ctx).await?;
    let plan = ctx.altered_plan(&checkpoint.altered).await?;
    alter_cutover_keys(ctx, &plan, KeyOperation::Drop, &BTreeSet::new()).await
}

/// Omits the foreign keys that the target has under another name.
async fn omit_adopted_keys(ctx: &TaskContext, tables: &mut [TablePlan]) -> Result<()> {
    let target = ctx.target()?;
    let stored = TargetTables::read(&*target, &ctx.job.spec).await?;
    for table in tables {
        let Some(found) = stored.find(table) else {
            continue;
        };
        table.target.foreign_keys.retain(|key| {
            !found.foreign_keys.iter().any(|own| {
                own.name != key.name
                    && own.columns == key.columns
                    && own.references_table == key.references_table
            })
        });
    }
    Ok(())
}

/// Like [`run`], with the definitions of the members' `tables`.
pub(super) async fn create(
    ctx: &TaskContext,
    kind: &TaskKind,
    mut tables: Vec<TablePlan>,
) -> Result<Vec<TaskResult>> {
    let checkpoint = schema_check::load_checkpoint(ctx).await?;
    let whole;
    let plan = if checkpoint.apart.aside.is_empty() && checkpoint.altered.is_empty() {
        ctx.plan()?
    } else {
        whole = ctx.altered_plan(&checkpoint.altered).await?;
        &*whole
    };
    // Suspended tables may lack rows or keys, so they cannot be referenced.
    let suspended = target_schemas(plan, checkpoint.apart.aside.keys());
    let altered = target_schemas(plan, checkpoint.altered.keys());
    let mut omitted = Vec::new();
    for table in &mut tables {
        let mut items = remove_keys_to(table, &suspended);
        items.extend(remove_unsupported_keys(&mut table.target, &altered, plan));
        omitted.push(items);
    }
    table_ddl::run(ctx, kind, tables.clone(), Vec::new()).await?;
    let target = ctx.target()?;
    let query = target.writable()?.schema().broken_keys(&tables);
    let broken = ctx.meter.timed(WaitOn::Target, query).await?;
    let mut results = Vec::new();
    for (mut items, broken) in omitted.into_iter().zip(broken) {
        items.extend(broken);
        results.push(if items.is_empty() {
            TaskResult::Done
        } else {
            let notes = items.iter().map(|item| item.note.clone()).collect();
            plan.attach_items(TaskResult::Noted(notes), items)
        });
    }
    Ok(results)
}

fn target_schemas<'a, 'b>(
    plan: &'a Plan,
    tables: impl Iterator<Item = &'b TableNo>,
) -> Vec<&'a TableSchema> {
    let planned = tables.filter_map(|no| plan.tables.get(no.0 as usize));
    planned.map(|table| &table.target).collect()
}

fn references_table(key: &ForeignKey, table: &TableSchema) -> bool {
    let schema = &key.references_schema;
    table.name == key.references_table && (schema.is_none() || *schema == table.schema)
}

/// Removes the foreign keys that the target engine cannot create because their parent table was
/// altered, as a new plan would. Returns an item for each.
fn remove_unsupported_keys(
    table: &mut TableSchema,
    altered: &[&TableSchema],
    plan: &Plan,
) -> Vec<Item> {
    let (mut items, to) = (Vec::new(), plan.target.engine);
    if plan.source.engine == to || plan.target.archive.is_some() {
        return items;
    }
    for key in std::mem::take(&mut table.foreign_keys) {
        let parent = altered.iter().find(|one| references_table(&key, one));
        match parent.and_then(|parent| {
            indexes_and_keys::unsupported_foreign_key_reason(&key, table, parent, to)
        }) {
            Some(why) => {
                let note = indexes_and_keys::omitted_foreign_key_note(&key, table, &why);
                items.push(Item::rejected_foreign_key(
                    &key.name,
                    &table.full_name(),
                    note,
                ));
            }
            None => table.foreign_keys.push(key),
        }
    }
    items
}

/// Removes the foreign keys that reference one of the given suspended tables. Returns an item for
/// each.
fn remove_keys_to(table: &mut TablePlan, suspended: &[&TableSchema]) -> Vec<Item> {
    let is_dangling =
        |key: &mut ForeignKey| suspended.iter().any(|parent| references_table(key, parent));
    let name = table.target.full_name();
    let to_item = |key: ForeignKey| {
        let note = format!(
            "foreign key {} of {name} references {}, which was dropped or is no longer \
             replicated: the foreign key may be missing on the target",
            key.name, key.references_table
        );
        Item::rejected_foreign_key(&key.name, &name, note).implied_if(true)
    };
    table
        .target
        .foreign_keys
        .extract_if(.., is_dangling)
        .map(to_item)
        .collect()
}
