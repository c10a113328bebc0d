//! Keeps privileges in a row of the target's checkpoint table, where they survive a crash.
//!
//! A job that created its tables records the access that both sides share, in order to replicate
//! revocations, and with `--grants` the owner of each table, which the source may drop. A job that
//! mirrors the schema saves the grants of objects before it drops them, and records the objects that
//! it creates and the tables that it renames.

use std::collections::{BTreeMap, BTreeSet};

use common::base::error_code::{Code, ErrorClass};
use common::base::id::TableNo;
use common::cdc::refresh_planned_objects::former_objects;
use common::cdc::{Checkpoint, FollowMode};
use common::cutover::mirrored_objects::{restricts_rows, track_created, with_renamed_tables};
use common::plan::{Plan, TablePlan};
use common::protocol::task::TaskKind;
use common::schema::SchemaObject;
use common::schema::access_changes::{SharedAccess, bare_name};
use common::schema::access_control::{AccessKind, AccessRule, rules_for_job};
use connector_base::api::access_control::{AccessMode, AccessRequest};
use connector_base::api::change_stream_and_applier::SAVED_ACCESS_LANE;
use connector_base::{Error, Inspection, Result, TargetApplier};
use serde::{Deserialize, Serialize};

use super::restricted_ddl::tables_without_row_security;
use crate::runtime::work_unit_context::TaskContext;
use crate::stored_tables::target_objects;
use crate::task::cdc::lane_session;
use crate::task::row_scope;

/// The owner and privileges of each object, by its name in SQL.
type ObjectRules = BTreeMap<String, Vec<AccessRule>>;

#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
struct SavedAccess {
    shared: SharedAccess,
    replaced: ObjectRules,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    created: Vec<SchemaObject>,
    /// Every full name that a renamed table has had on the target.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    table_names: BTreeMap<TableNo, BTreeSet<String>>,
    /// The last known owner of each planned table, by its source name.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    table_rules: BTreeMap<String, Vec<AccessRule>>,
}

impl SavedAccess {
    /// Records the owners of the planned tables. A table without `source` rules keeps its earlier one.
    fn update_table_rules(&mut self, plan: &Plan, source: &[AccessRule]) {
        let mut current = BTreeMap::<String, Vec<AccessRule>>::new();
        for rule in source {
            if let (Some(table), AccessKind::Owner) = (&rule.table, rule.kind) {
                // The account may have been dropped with the table.
                current.entry(table.clone()).or_default().push(AccessRule {
                    optional: true,
                    revoke: String::new(),
                    ..rule.clone()
                });
            }
        }
        let planned = BTreeSet::from_iter(plan.tables.iter().map(|table| table.source.full_name()));
        self.table_rules.retain(|name, _| planned.contains(name));
        self.table_rules.extend(current);
    }
}

/// The job's row, and the fenced session that writes it.
struct AccessRow {
    session: Box<dyn TargetApplier>,
    stored: String,
    access: SavedAccess,
}

fn invalid(error: &serde_json::Error) -> Error {
    Error::permanent(Code::Internal, format!("invalid saved privileges: {error}"))
}

impl AccessRow {
    async fn open(ctx: &TaskContext) -> Result<AccessRow> {
        let mut session = lane_session(ctx, SAVED_ACCESS_LANE).await?;
        let text = session.begin().await?.lanes.remove(&SAVED_ACCESS_LANE);
        let access: SavedAccess = serde_json::from_str(text.as_deref().unwrap_or("{}"))
            .map_err(|error| invalid(&error))?;
        let stored = serde_json::to_string(&access).map_err(|error| invalid(&error))?;
        Ok(AccessRow {
            session,
            stored,
            access,
        })
    }

    async fn save(mut self) -> Result<()> {
        let text = serde_json::to_string(&self.access).map_err(|error| invalid(&error))?;
        if text != self.stored {
            self.session.commit(&[(SAVED_ACCESS_LANE, text)]).await?;
        }
        Ok(())
    }
}

fn replicates_restrictions(ctx: &TaskContext) -> Result<bool> {
    let (plan, spec) = (ctx.plan()?, &ctx.job.spec);
    Ok(plan.follow == FollowMode::Live
        && plan.source.engine == plan.target.engine
        && spec.makes_tables()
        && !spec.is_reload()
        && ctx.target()?.writable()?.enforces_access_limits())
}

/// An account that may not read the privileges finds none.
fn or_unreadable(rules: Result<Vec<AccessRule>>) -> Result<Vec<AccessRule>> {
    match rules {
        Err(error) if error.class == ErrorClass::Permanent => {
            tracing::info!(%error, "cannot read owners and privileges");
            Ok(Vec::new())
        }
        rules => rules,
    }
}

async fn update_privileges(
    ctx: &TaskContext,
    plan: &Plan,
    access: &mut SavedAccess,
) -> Result<Vec<String>> {
    let spec = &ctx.job.spec;
    let target = or_unreadable(ctx.target()?.access_rules(spec).await)?;
    let source = or_unreadable(ctx.source()?.access_rules(spec).await)?;
    let source = rules_for_job(source, plan.source.engine, Some(plan), spec);
    if spec.grants {
        access.update_table_rules(plan, &source);
    }
    Ok(access.shared.update_privileges(plan, &source, &target))
}

/// Returns the last known owners of the tables that the source has dropped, and that its `current`
/// rules therefore omit. The target keeps these tables. They get no privileges, because the source
/// may have restricted them, and added rows, after the last poll.
pub(crate) async fn dropped_table_rules(
    ctx: &TaskContext,
    current: &[AccessRule],
) -> Result<Vec<AccessRule>> {
    let listed = BTreeSet::from_iter(current.iter().filter_map(|rule| rule.table.as_ref()));
    let mut dropped = BTreeSet::from_iter(
        ctx.plan()?
            .tables
            .iter()
            .map(|table| table.source.full_name()),
    );
    dropped.retain(|name| !listed.contains(name));
    if dropped.is_empty() || !replicates_restrictions(ctx)? {
        return Ok(Vec::new());
    }
    let mut saved = AccessRow::open(ctx).await?.access.table_rules;
    saved.retain(|name, _| dropped.contains(name));
    let mut rules = Vec::from_iter(saved.into_values().flatten());
    // Another object may have taken the name of the table or of its sequence.
    let objects = BTreeSet::from_iter(current.iter().map(|rule| &rule.object));
    rules.retain(|rule| !objects.contains(&rule.object));
    Ok(rules)
}

/// Records the privileges and row-level security of the objects that the job has just created.
pub(crate) async fn record_initial(ctx: &TaskContext) -> Result<()> {
    let mut initial = SavedAccess::default();
    if replicates_restrictions(ctx)? {
        let plan = ctx.plan()?;
        update_privileges(ctx, plan, &mut initial).await?;
        let (shared, tables) = (&mut initial.shared, (0u32..).map(TableNo).zip(&plan.tables));
        shared.record_row_security(&ctx.job.spec, tables, &plan.objects);
    }
    if initial.shared == SharedAccess::default() && initial.table_rules.is_empty() {
        return Ok(());
    }
    let mut row = AccessRow::open(ctx).await?;
    row.access.shared = initial.shared;
    row.access.table_rules = initial.table_rules;
    row.save().await
}

/// Records the row-level security with which a reload has just created the `added` tables. The source
/// may disable it before the next poll.
pub(crate) async fn record_added_tables(
    ctx: &TaskContext,
    added: &[(TableNo, &TablePlan)],
) -> Result<()> {
    if added.is_empty() || !replicates_restrictions(ctx)? {
        return Ok(());
    }
    let spec = &ctx.job.spec;
    let record = async {
        let tables = Vec::from_iter(added.iter().map(|(_, table)| *table));
        let objects = target_objects(&*ctx.target()?, spec, tables).await?;
        let mut row = AccessRow::open(ctx).await?;
        let shared = &mut row.access.shared;
        shared.record_row_security(spec, added.iter().copied(), &objects);
        row.save().await
    };
    match record.await {
        // The tables then stay protected, and a cutover warns about them.
        Err(error) if error.class == ErrorClass::Permanent => {
            tracing::warn!(lease = %ctx.lease, %error, "cannot record the row-level security of added tables");
            Ok(())
        }
        recorded => recorded,
    }
}

/// Repeats the revocations and the new row-level security of the `source` on the target.
pub(crate) async fn replicate_restrictions(
    ctx: &TaskContext,
    checkpoint: &Checkpoint,
    source: &Inspection,
) -> Result<()> {
    if !replicates_restrictions(ctx)? {
        return Ok(());
    }
    let plan = ctx.altered_plan(&checkpoint.altered).await?;
    let mut row = AccessRow::open(ctx).await?;
    let shared = &mut row.access.shared;
    let secured = shared.secured_tables(&plan, &ctx.job.spec);
    let opened = tables_without_row_security(ctx, source, |name| secured.contains(name)).await?;
    let (target, spec, mut existing) = (ctx.target()?, &ctx.job.spec, Vec::new());
    if source
        .objects
        .iter()
        .any(|object| restricts_rows(&object.kind))
    {
        existing = target_objects(&*target, spec, &plan.tables).await?;
    }
    let mut statements =
        shared.update_row_security(&plan, spec, &opened, [&source.objects, &existing]);
    let required = statements.len();
    statements.extend(update_privileges(ctx, &plan, &mut row.access).await?);
    if !statements.is_empty() {
        for table in &plan.tables {
            let scope = row_scope::table_scope(ctx, table)?;
            if row_scope::may_hold_foreign_rows(&*target, table, &scope.target).await? {
                tracing::warn!(lease = %ctx.lease, ?statements, "changes of access are not replicated, because other tenants use the target");
                return Ok(());
            }
        }
        tracing::info!(lease = %ctx.lease, ?statements, "replicating changes of access");
        let objects = Vec::from_iter(statements.into_iter().enumerate().map(|(at, sql)| {
            let mut object = AccessRule::new(AccessKind::Privilege, "", "", sql).to_object();
            // The target may lack the role. A cutover's checks name what remains different.
            object.optional = at >= required;
            object
        }));
        ctx.run_ddl_with(TaskKind::Objects, Vec::new(), objects)
            .await?;
    }
    row.save().await
}

/// Reads the rules of the target's objects other than tables, whose grants a swap keeps.
async fn read_object_rules(ctx: &TaskContext) -> Result<ObjectRules> {
    let mut objects = ObjectRules::new();
    for rule in or_unreadable(ctx.target()?.access_rules(&ctx.job.spec).await)? {
        if matches!(rule.kind, AccessKind::Owner | AccessKind::Privilege)
            && (rule.table.is_none() || rule.object.starts_with("SEQUENCE "))
            && !rule.database_wide
        {
            objects.entry(rule.object.clone()).or_default().push(rule);
        }
    }
    Ok(objects)
}

fn keeps_grants(ctx: &TaskContext) -> Result<bool> {
    Ok(ctx.job.spec.mirrors_schema() && !ctx.plan()?.target.engine.facts().is_file)
}

/// Saves the owners and privileges of the inactive side before objects are dropped. Those that an
/// interrupted attempt has saved take precedence.
pub(crate) async fn save_grants(ctx: &TaskContext) -> Result<()> {
    if !keeps_grants(ctx)? {
        return Ok(());
    }
    let mut row = AccessRow::open(ctx).await?;
    for (object, rules) in read_object_rules(ctx).await? {
        row.access.replaced.entry(object).or_insert(rules);
    }
    row.save().await
}

/// Returns the objects that mirroring has created since the last switch.
pub(crate) async fn created_objects(ctx: &TaskContext) -> Result<Vec<SchemaObject>> {
    if !keeps_grants(ctx)? {
        return Ok(Vec::new());
    }
    Ok(AccessRow::open(ctx).await?.access.created)
}

/// Records the old and new target names of tables that are about to be renamed.
pub(crate) async fn record_renames(
    ctx: &TaskContext,
    renames: Vec<(TableNo, [String; 2])>,
) -> Result<()> {
    if renames.is_empty() || !keeps_grants(ctx)? {
        return Ok(());
    }
    let mut row = AccessRow::open(ctx).await?;
    for (no, names) in renames {
        row.access.table_names.entry(no).or_default().extend(names);
    }
    row.save().await
}

/// Adds the `wanted` objects that are not `existing` to [`created_objects`], and the job's objects
/// that were renamed with their tables. Returns that list.
pub(crate) async fn record_created(
    ctx: &TaskContext,
    wanted: &[SchemaObject],
    existing: &[SchemaObject],
) -> Result<Vec<SchemaObject>> {
    if !keeps_grants(ctx)? {
        return Ok(Vec::new());
    }
    let mut row = AccessRow::open(ctx).await?;
    let access = &mut row.access;
    let known = former_objects(ctx.plan()?).iter().chain(&access.created);
    let renamed = with_renamed_tables(known, access.table_names.values(), existing);
    track_created(&mut access.created, wanted, existing);
    access.created.extend(renamed);
    let created = access.created.clone();
    row.save().await?;
    Ok(created)
}

/// Restores what [`save_grants`] has saved. The rules of `wanted` objects that are still missing
/// stay saved.
pub(crate) async fn restore_grants(ctx: &TaskContext, wanted: &[SchemaObject]) -> Result<()> {
    if !keeps_grants(ctx)? {
        return Ok(());
    }
    let mut row = AccessRow::open(ctx).await?;
    if row.access.replaced.is_empty() {
        return Ok(());
    }
    let mut rules = Vec::new();
    for (object, current) in read_object_rules(ctx).await? {
        let saved = row.access.replaced.remove(&object);
        rules.extend(saved.filter(|saved| *saved != current).unwrap_or_default());
    }
    let wanted = BTreeSet::from_iter(wanted.iter().map(|object| bare_name(&object.name)));
    row.access
        .replaced
        .retain(|object, _| wanted.contains(&bare_name(object)));
    if !rules.is_empty() {
        let request = AccessRequest {
            rules,
            mode: AccessMode::Apply,
            current: ctx.lease_check(),
        };
        let target = ctx.target()?;
        for gap in target.writable()?.sync_access(request).await? {
            tracing::warn!(lease = %ctx.lease, gap = %gap.what, "cannot restore a privilege on a recreated object");
        }
    }
    row.save().await
}
