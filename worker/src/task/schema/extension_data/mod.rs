//! Carries the rows of extension tables, which the change log does not cover: after the tables are
//! created, with the last objects, and while a cutover blocks writes.
//!
//! A row of the target's checkpoint table records which rows the job has written. It serves both
//! directions, and is extended before a merge commits.

pub(crate) mod inspection;

use std::collections::{BTreeMap, BTreeSet};

use common::base::error_code::{Code, ErrorClass};
use common::cdc::refresh_planned_objects::former_objects;
use common::cutover::{CutoverTask, Side};
use common::plan::preflight_result::{Check, CheckScope};
use common::plan::{Plan, naming};
use common::schema::{ObjectStage, SchemaObject};
use common::spec::job::JobSpec;
use connector_base::api::change_stream_and_applier::EXTENSION_DATA_LANE;
use connector_base::api::extension_data::{
    ALL_ROWS, Contents, ExtensionReader, ExtensionTable, MergeMode, OBJECT_KIND, OwnerTags,
    TableMerge,
};
use connector_base::{Connector, Error, Result, Role, TargetApplier};

use crate::runtime::work_unit_context::TaskContext;
use crate::task::cdc::lane_session;

/// The kind of an extension table in the inventory and in exclude patterns.
const ITEM_KIND: &str = "extension data";
/// The rows of a log that are merged during the downtime. The others were merged just before.
const LOG_TAIL_ROWS: u32 = 4_000;

/// The occasion of a merge.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Pass {
    Complete,
    /// Reads only the end of logs.
    Downtime,
    /// Like `Downtime`, but is rolled back.
    Trial,
    /// Only inserts settings, and records nothing, so that work units can do it concurrently.
    MissingSettings,
}

impl Pass {
    /// Returns how many of the table's last rows are read, unless all are.
    fn newest(self, table: &ExtensionTable) -> Option<u32> {
        let is_brief = matches!(self, Pass::Downtime | Pass::Trial);
        (is_brief && table.contents == Contents::Log).then_some(LOG_TAIL_ROWS)
    }
}

/// The result of a merge.
#[derive(Default)]
struct Merged {
    is_changed: bool,
    /// The carried tables that users write, including the empty ones.
    user_tables: Vec<String>,
    /// The tables whose scheduled jobs are not paused on the side that was read.
    running_jobs: Vec<String>,
}

/// The owner tags of each table, and the fenced session that stores them.
#[derive(Default)]
struct Ownership {
    session: Option<Box<dyn TargetApplier>>,
    tags: BTreeMap<String, OwnerTags>,
}

fn invalid(error: &serde_json::Error) -> Error {
    Error::permanent(
        Code::Internal,
        format!("invalid record of extension data: {error}"),
    )
}

impl Ownership {
    async fn open(ctx: &TaskContext) -> Result<Ownership> {
        let mut session = lane_session(ctx, EXTENSION_DATA_LANE).await?;
        let text = session.begin().await?.lanes.remove(&EXTENSION_DATA_LANE);
        let tags = serde_json::from_str(text.as_deref().unwrap_or("{}"))
            .map_err(|error| invalid(&error))?;
        Ok(Ownership {
            session: Some(session),
            tags,
        })
    }

    async fn save(&mut self) -> Result<()> {
        let text = serde_json::to_string(&self.tags).map_err(|error| invalid(&error))?;
        if let Some(session) = &mut self.session {
            session.commit(&[(EXTENSION_DATA_LANE, text)]).await?;
        }
        Ok(())
    }
}

fn object(kind: &str, name: &str) -> SchemaObject {
    SchemaObject {
        kind: kind.to_owned(),
        name: name.to_owned(),
        stage: ObjectStage::AfterData,
        statements: Vec::new(),
        undo: Vec::new(),
        optional: false,
        needs: Vec::new(),
    }
}

fn is_excluded(spec: &JobSpec, table: &ExtensionTable) -> bool {
    let objects = [
        object(OBJECT_KIND, &table.name),
        object("extension", &table.extension),
    ];
    objects
        .iter()
        .any(|object| spec.excluding(object).is_some())
        || (table.is_database_wide && !spec.include.is_empty())
}

fn renames_schemas(spec: &JobSpec) -> bool {
    !spec.schema_map.is_empty() || naming::default_schema_rename(spec).is_some()
}

/// Returns whether only users change the rows. Logs and sequences advance by themselves.
fn is_stable(table: &ExtensionTable) -> bool {
    matches!(table.contents, Contents::Settings | Contents::Jobs)
}

/// Returns the names of the plan's extension tables.
fn planned(plan: &Plan) -> BTreeSet<&str> {
    let objects = plan.objects.iter();
    objects
        .filter(|object| object.kind == OBJECT_KIND)
        .map(|object| object.name.as_str())
        .collect()
}

/// The original job merges in both directions.
fn merges_rows(ctx: &TaskContext) -> bool {
    let spec = &ctx.job.spec;
    spec.is_users_copy() && spec.creates_objects()
}

async fn open_reader(connector: &dyn Connector, role: Role) -> Result<Box<dyn ExtensionReader>> {
    connector.extension_data()?.reader(role).await
}

/// Returns the tables that are neither excluded nor omitted. An omitted one is optional in the plan.
async fn carried(
    ctx: &TaskContext,
    mut tables: Vec<ExtensionTable>,
    (into, to): (&dyn Connector, Side),
    pass: Pass,
) -> Result<Vec<ExtensionTable>> {
    let (plan, spec) = (ctx.whole_plan().await?, &ctx.job.spec);
    let original = former_objects(&plan);
    let find = |table: &ExtensionTable| {
        original
            .iter()
            .find(|object| object.kind == OBJECT_KIND && object.name == table.name)
    };
    tables.retain(|table| {
        !is_excluded(spec, table)
            && find(table).is_none_or(|object| !object.optional)
            && (pass != Pass::MissingSettings || table.contents == Contents::Settings)
    });
    if !spec.target.is_archive() && tables.iter().any(|table| find(table).is_none()) {
        // The comparison of the schemas reports a later extension that only one side has, and the
        // inventory one that is unreadable on the source.
        let existing = open_reader(into, Role::Target).await?.tables();
        tables.retain(|table| {
            let is_unlisted = table.has_rows.is_some() || to.is_source();
            find(table).is_some()
                || (is_unlisted && existing.iter().any(|other| other.name == table.name))
        });
    }
    Ok(tables)
}

/// Returns the planned tables that the target lacks. The rows that creating their extensions inserts
/// belong to the job.
pub(crate) async fn absent_tables(ctx: &TaskContext) -> Result<Vec<String>> {
    let mut absent = planned(ctx.plan()?);
    if absent.is_empty() || !merges_rows(ctx) || ctx.job.spec.target.is_archive() {
        return Ok(Vec::new());
    }
    let existing = open_reader(&*ctx.target()?, Role::Target).await?.tables();
    absent.retain(|name| existing.iter().all(|table| table.name != *name));
    Ok(absent.into_iter().map(str::to_owned).collect())
}

/// Gives the target the source's current rows. The job has just `created` some tables.
pub(crate) async fn sync(ctx: &TaskContext, created: &[String]) -> Result<()> {
    if merges_rows(ctx) && !planned(ctx.plan()?).is_empty() {
        Box::pin(merge(ctx, Side::Target, Pass::Complete, created)).await?;
    }
    Ok(())
}

/// Like [`sync`], but the rows may name objects that do not exist yet. The last merge reports the
/// errors that remain.
pub(crate) async fn sync_early(ctx: &TaskContext, created: &[String]) -> Result<()> {
    if ctx.job.spec.target.is_archive() {
        return Ok(());
    }
    match sync(ctx, created).await {
        Err(error) if error.class == ErrorClass::Permanent => {
            tracing::info!(lease = %ctx.lease, %error, "extension data is merged later");
            Ok(())
        }
        result => result,
    }
}

/// Inserts the settings that the source has gained, which a rejected row may need. Returns whether
/// there were any.
pub(crate) async fn insert_missing_settings(ctx: &TaskContext) -> bool {
    let spec = &ctx.job.spec;
    let applies = ctx.plan().is_ok()
        && !spec.target.is_archive()
        && (merges_rows(ctx) || spec.mirrors_schema());
    if !applies
        || !ctx
            .whole_plan()
            .await
            .is_ok_and(|plan| !planned(&plan).is_empty())
    {
        return false;
    }
    let merged = Box::pin(merge(ctx, Side::Target, Pass::MissingSettings, &[])).await;
    merged.is_ok_and(|merged| merged.is_changed)
}

/// An extension that was created after the first cutover is not in the plan.
fn merges_at_cutover(ctx: &TaskContext, step: &CutoverTask) -> Result<bool> {
    if ctx
        .job
        .spec
        .group
        .iter()
        .any(|group| group.leaves_to_primary(step.to))
    {
        return Ok(false);
    }
    let may_be_new = step.mirrored
        && !step.is_first
        && ctx.source()?.extension_data().is_ok()
        && ctx.target()?.extension_data().is_ok();
    Ok(merges_rows(ctx) && (may_be_new || !planned(ctx.plan()?).is_empty()))
}

/// Merges before the downtime. In the first cutover, the task that creates the objects does that.
pub(crate) async fn prepare_cutover(ctx: &TaskContext, step: &CutoverTask) -> Result<()> {
    if !step.is_first && merges_at_cutover(ctx, step)? {
        Box::pin(merge(ctx, step.to, Pass::Complete, &[])).await?;
    }
    Ok(())
}

/// Names what stays active on the old side. The write block omits extension tables, because only
/// their owner could drop its triggers, and the extensions themselves write to them.
fn old_side_warnings(merged: &Merged) -> Vec<Check> {
    let warning = |name: &str, found: &str, tables: &[String]| {
        let found = format!("{found}: {}", tables.join(", "));
        Check::warning(name, CheckScope::Both, Code::CheckFound, found)
    };
    let mut checks = Vec::new();
    if !merged.user_tables.is_empty() {
        let found = "the write block does not cover the tables of extensions";
        checks.push(
            warning("extension-writes", found, &merged.user_tables)
                .means("a later change to these tables on the old side does not reach the new side")
                .fix("-- after the switch, change these tables only on the new side"),
        );
    }
    if !merged.running_jobs.is_empty() {
        let found = "only part of the database moves, so the old side keeps its jobs";
        checks.push(
            warning("scheduled-jobs", found, &merged.running_jobs)
                .means("these jobs would run on both sides")
                .fix("-- switch off each job on the side that does not need it"),
        );
    }
    checks
}

/// Tries [`finish_cutover`], and returns its failure or the warnings about the old side.
pub(crate) async fn check_cutover(ctx: &TaskContext, step: &CutoverTask) -> Vec<Check> {
    let failure = match hand_over(ctx, step, Pass::Trial).await {
        Ok(merged) => return old_side_warnings(&merged),
        Err(error) => error.failure,
    };
    let check = Check::failed(
        "extension-data",
        CheckScope::Both,
        failure.code,
        failure.what,
    )
    .means("the rows of extensions cannot be merged, or the old side's jobs cannot be paused");
    vec![failure.fixes.into_iter().fold(check, Check::fix)]
}

/// Merges the last changes, and pauses the jobs of the old side if the whole database moves.
pub(crate) async fn finish_cutover(ctx: &TaskContext, step: &CutoverTask) -> Result<()> {
    hand_over(ctx, step, Pass::Downtime).await.map(drop)
}

/// Returns whether an exclude pattern may match a table, which then stays in use on the source.
fn excludes_tables(spec: &JobSpec) -> bool {
    const KINDS: [&str; 6] = [
        "extension ",
        "function ",
        "large object ",
        "materialized view ",
        "trigger ",
        "view ",
    ];
    spec.exclude
        .iter()
        .any(|pattern| !KINDS.iter().any(|kind| pattern.starts_with(kind)))
}

async fn hand_over(ctx: &TaskContext, step: &CutoverTask, pass: Pass) -> Result<Merged> {
    if !merges_at_cutover(ctx, step)? {
        return Ok(Merged::default());
    }
    let mut merged = Box::pin(merge(ctx, step.to, pass, &[])).await?;
    let spec = &ctx.job.spec;
    let is_partial = !spec.include.is_empty()
        || (excludes_tables(spec) && !step.to.is_source())
        || spec.has_filters()
        || spec.shares_tables()
        || renames_schemas(spec);
    if merged.running_jobs.is_empty() || is_partial {
        return Ok(merged);
    }
    ctx.lease_check().still_ours().await?;
    let old = if step.to.is_source() {
        ctx.target()?
    } else {
        ctx.source()?
    };
    let jobs = std::mem::take(&mut merged.running_jobs);
    let paused = old
        .extension_data()?
        .pause_jobs(&jobs, pass == Pass::Trial)
        .await;
    paused.map(|()| merged).map_err(with_remedy)
}

fn table_merge(spec: &JobSpec, table: ExtensionTable, to: Side, pass: Pass) -> TableMerge {
    let is_log = table.contents == Contents::Log;
    let mut merge = TableMerge {
        mode: if pass == Pass::MissingSettings || (is_log && to.is_source()) {
            MergeMode::InsertMissing
        } else if spec.shares_tables() || pass.newest(&table).is_some() {
            MergeMode::Upsert
        } else {
            MergeMode::Mirror
        },
        ..TableMerge::default()
    };
    // Rows name the source's schemas, so after a mapping the existing ones describe other tables.
    let is_partial = spec.restores_some() || renames_schemas(spec);
    merge.overwrites = spec.overwrites_target() && !is_partial && !to.is_source();
    merge.table = table;
    merge
}

async fn merge(ctx: &TaskContext, to: Side, pass: Pass, created: &[String]) -> Result<Merged> {
    let (from, into) = match to {
        Side::Target => (ctx.source()?, ctx.target()?),
        Side::Source => (ctx.target()?, ctx.source()?),
    };
    let spec = &ctx.job.spec;
    let mut reader = open_reader(&*from, Role::Source).await?;
    let tables = carried(ctx, reader.tables(), (&*into, to), pass).await?;
    if tables.is_empty() && !spec.target.is_archive() {
        return Ok(Merged::default());
    }
    let mut ownership = Ownership::default();
    if pass != Pass::MissingSettings && !spec.target.is_archive() {
        ownership = Ownership::open(ctx).await?;
    }
    let trial: Option<&[SchemaObject]> = if pass == Pass::Trial { Some(&[]) } else { None };
    let mut writer = into.extension_data()?.writer(trial).await?;
    let (mut mirrored, mut result) = (BTreeMap::new(), Merged::default());
    for table in tables {
        let name = table.name.clone();
        result
            .user_tables
            .extend(is_stable(&table).then(|| name.clone()));
        let owned = ownership.tags.entry(name.clone()).or_default();
        if table.has_rows == Some(false) && owned.is_empty() {
            continue;
        }
        let newest = pass.newest(&table);
        result
            .running_jobs
            .extend((table.contents == Contents::Jobs).then(|| name.clone()));
        reader.open(&table, newest).await.map_err(with_remedy)?;
        let mut merge = table_merge(spec, table, to, pass);
        merge.owned.clone_from(owned);
        merge
            .owned
            .extend(created.contains(&name).then(|| ALL_ROWS.to_owned()));
        let tags = writer
            .stage(&merge, &mut *reader)
            .await
            .map_err(with_remedy)?;
        owned.extend(tags.iter().cloned());
        mirrored.extend((merge.mode == MergeMode::Mirror).then_some((name, tags)));
    }
    result.is_changed = writer.merge().await.map_err(with_remedy)?;
    if pass == Pass::Trial {
        return Ok(result);
    }
    ownership.save().await?;
    ctx.lease_check().still_ours().await?;
    writer.commit().await?;
    ownership.tags.extend(mirrored);
    ownership.save().await?;
    Ok(result)
}

fn with_remedy(mut error: Error) -> Error {
    if error.class == ErrorClass::Permanent {
        error.failure = error.failure.fix(
            "fix the cause, or exclude the extension's rows with -x 'extension data * of EXTENSION'",
        );
    }
    error
}
