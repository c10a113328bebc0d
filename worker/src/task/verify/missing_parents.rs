//! Finds target rows that violate a foreign key. Loading and CDC bypass the target's keys, and a
//! comparison cannot show that equal rows match their parents only on the source.
//!
//! Each key takes one statement, which sees whole source transactions even while CDC runs. A violation
//! is an error if the key existed before the job, counts as valid, and holds on the source. Others are
//! warnings: the source has the same orphans, or the job does not own all rows involved.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use common::base::error_code::{Code, ErrorClass, Failure};
use common::base::id::TableNo;
use common::base::remedy::{Action, Remedy};
use common::cdc::foreign_key_cascade::cascading_clause;
use common::cdc::{Checkpoint, FollowMode};
use common::plan::foreign_keys::ParentSet;
use common::plan::preflight_result::{Check, CheckScope};
use common::plan::{Plan, naming};
use common::protocol::task::TaskResult;
use common::schema::inventory::Item;
use common::schema::{Engine, ForeignKey, TableSchema, WriteCounters};
use common::spec::job::{Endpoint, JobPurpose, JobSpec};
use common::throttle::MonitoredSide;
use common::verify::missing_key_constraints::BEFORE_CUTOVER;
use connector_base::shared::preflight::check_result_builders::format_name_list;
use connector_base::shared::read::row_count;
use connector_base::{Connector, Error, ReadRequest, Result};
use tokio::time::Instant;

use super::schema_check::{self, is_same_dialect};
use crate::runtime::progress_meter::WaitOn;
use crate::runtime::work_unit_context::TaskContext;
use crate::stored_tables::TargetTables;
use crate::throttle::rate_limiter::UnitThrottle;

const CHECK_NAME: &str = "missing-parents";
const VALUE_CHARS_MAX: usize = 60;

#[derive(Default)]
struct Violations {
    errors: Vec<String>,
    warnings: Vec<Item>,
}

/// A foreign key of the target, with the numbers of those of its tables that belong to the job.
struct TargetKey<'a> {
    table: &'a TableSchema,
    key: &'a ForeignKey,
    /// The parent's definition, if it was read.
    referenced: Option<&'a TableSchema>,
    child: Option<TableNo>,
    parent: Option<TableNo>,
    /// Whether the cutover will add the key without validating it.
    is_pending: bool,
}

/// Runs queries as the job's throttle allows.
struct Pacer<'a> {
    ctx: &'a TaskContext,
    /// `None` in a cutover, which is never throttled.
    throttle: Option<UnitThrottle>,
    last_query: Duration,
}

impl<'a> Pacer<'a> {
    fn new(ctx: &'a TaskContext, is_cutover: bool) -> Pacer<'a> {
        let limiter = ctx.shared.throttles.for_job(ctx.lease.job);
        Pacer {
            ctx,
            // A task that is released at each pause would start over and might never finish.
            throttle: (!is_cutover).then(|| UnitThrottle::without_pause_limit(limiter)),
            last_query: Duration::ZERO,
        }
    }

    async fn run<T>(&mut self, side: WaitOn, query: impl Future<Output = T>) -> T {
        if let Some(throttle) = &self.throttle {
            let validity = &self.ctx.shared.lease_validity;
            throttle
                .wait(validity, self.last_query, &MonitoredSide::ALL, (0, 0))
                .await;
        }
        let started = Instant::now();
        let result = self.ctx.meter.timed(side, query).await;
        self.last_query = started.elapsed();
        result
    }
}

/// Runs a migration's schema check, and outside a cutover also validates the keys.
pub(crate) async fn with_schema_check(
    ctx: &TaskContext,
    mark: Option<WriteCounters>,
) -> Result<TaskResult> {
    if mark == Some(BEFORE_CUTOVER) {
        return Box::pin(schema_check::run(ctx, None)).await;
    }
    let result = if ctx.job.spec.moves_rows() {
        let checked = Box::pin(schema_check::run(ctx, mark)).await?;
        let keys = Box::pin(super::key_collation::review(ctx)).await?;
        ctx.plan()?.attach_items(checked, Vec::from_iter(keys))
    } else {
        TaskResult::Done
    };
    let found = Box::pin(find_violations(ctx, false)).await?;
    if !found.errors.is_empty() {
        let what = format!(
            "only the target finds no parent for some rows: {}",
            format_name_list(&found.errors)
        );
        let mut drop_key = Remedy::on_target("drop the foreign key on the target");
        if ctx.job.spec.moves_rows() {
            drop_key = drop_key.then(Action::Resume);
        }
        let failure = Failure::new(Code::SchemaDiffers, what)
            .fix("give these source rows exactly the values of their parents, and copy them again")
            .remedy(drop_key);
        return Err(Error::refused(failure));
    }
    Ok(ctx.plan()?.attach_items(result, found.warnings))
}

/// Validates the keys of a cutover's new side, which is the replication job's target.
pub(crate) async fn check(ctx: &TaskContext, side: CheckScope) -> Result<Option<Check>> {
    let Violations { errors, warnings } = find_violations(ctx, true).await?;
    let warnings = Vec::from_iter(warnings.into_iter().map(|warning| warning.note));
    let check = if !errors.is_empty() {
        Check::failed(
            CHECK_NAME,
            side,
            Code::CheckFound,
            format_name_list(&errors),
        )
    } else if !warnings.is_empty() {
        Check::warning(
            CHECK_NAME,
            side,
            Code::CheckFound,
            format_name_list(&warnings),
        )
    } else {
        return Ok(None);
    };
    let check = check
        .means("joins omit a row without its parent, and a dump may not be restorable")
        .fix("-- correct these rows on the active side, or copy the missing parent rows");
    Ok(Some(check))
}

/// Returns whether a violation of an existing key between two tables of the job is an error.
pub(crate) async fn fails_job(
    ctx: &TaskContext,
    key: &ForeignKey,
    (child, parent): (TableNo, TableNo),
) -> Result<bool> {
    let key = TargetKey {
        table: &ctx.plan()?.table(child).target,
        key,
        referenced: Some(&ctx.plan()?.table(parent).target),
        child: Some(child),
        parent: Some(parent),
        is_pending: false,
    };
    Box::pin(key.must_hold(ctx)).await
}

fn may_have_bypassed_keys(plan: &Plan, spec: &JobSpec) -> bool {
    let own = ParentSet::of(plan.tables.iter().map(|table| &table.target));
    let mut keys = plan
        .tables
        .iter()
        .flat_map(|table| &table.target.foreign_keys);
    !spec.is_reload()
        && plan.target.archive.is_none()
        && (!spec.moves_rows()
            || !spec.makes_tables()
            || plan.follow == FollowMode::Live
            || keys.any(|key| !own.has_parent_of(key)))
}

async fn find_violations(ctx: &TaskContext, is_cutover: bool) -> Result<Violations> {
    let (plan, spec, mut found) = (ctx.plan()?, &ctx.job.spec, Violations::default());
    if !may_have_bypassed_keys(plan, spec) {
        return Ok(found);
    }
    let target = ctx.target()?;
    let stored = if spec.moves_rows() {
        TargetTables::read(&*target, spec).await?
    } else {
        // The plan of a verification has the target's own definitions.
        TargetTables::new(
            plan.tables
                .iter()
                .map(|table| table.target.clone())
                .collect(),
            spec,
        )
    };
    let mut keys = target_keys(plan, &stored, is_cutover);
    if keys.is_empty() {
        return Ok(found);
    }
    let checkpoint = schema_check::load_checkpoint(ctx).await?;
    keys.retain(|key| key.needs_scan(plan, spec, &checkpoint));
    let mut pacer = Pacer::new(ctx, is_cutover);
    let open = Box::pin(without_satisfied(&*target, plan, &mut pacer, &keys)).await;
    for key in open {
        let scanning = Box::pin(key.describe_orphans(&*target, plan, spec));
        match pacer.run(WaitOn::Target, scanning).await {
            Ok(None) => {}
            Ok(Some(text)) => {
                if !key.may_lag(plan, &checkpoint)
                    && pacer
                        .run(WaitOn::Source, Box::pin(key.must_hold(ctx)))
                        .await?
                {
                    found.errors.push(text);
                } else {
                    found.warnings.push(key.to_item(text));
                }
            }
            // The account may be unable to read a table outside the job.
            Err(error) if error.class == ErrorClass::Permanent => {
                let (name, table) = (&key.key.name, key.table.full_name());
                let text = format!(
                    "cannot validate foreign key {name} of {table}: {}",
                    error.failure.what
                );
                found.warnings.push(key.to_item(text));
            }
            Err(error) => return Err(error),
        }
    }
    Ok(found)
}

/// Scans small tables together, and returns the keys that need a query of their own.
async fn without_satisfied<'a>(
    target: &dyn Connector,
    plan: &Plan,
    pacer: &mut Pacer<'_>,
    keys: &'a [TargetKey<'a>],
) -> Vec<&'a TargetKey<'a>> {
    let requests = Vec::from_iter(
        keys.iter()
            .map(|key| key.orphans(plan, &pacer.ctx.job.spec)),
    );
    let mut counts = Vec::new();
    for batch in row_count::batches(&requests, |request| &request.table) {
        let counted = match batch {
            [_] => None,
            _ => pacer
                .run(WaitOn::Target, target.queries().count_with_nulls(batch))
                .await
                .ok(),
        };
        let mut rows = counted
            .into_iter()
            .flatten()
            .map(|count| count.map(|counted| counted.rows));
        counts.extend(batch.iter().map(|_| rows.next().flatten()));
    }
    let open = keys
        .iter()
        .zip(counts)
        .filter(|(_, count)| *count != Some(0));
    open.map(|(key, _)| key).collect()
}

/// Returns the keys from and to the job's tables.
fn target_keys<'a>(
    plan: &'a Plan,
    stored: &'a TargetTables,
    is_cutover: bool,
) -> Vec<TargetKey<'a>> {
    let tables = (0u32..).map(TableNo).zip(&plan.tables);
    let numbers = BTreeMap::from_iter(
        tables.filter_map(|(no, table)| Some((stored.find(table)?.place(), no))),
    );
    let pending = if is_cutover {
        plan.tables_with_cutover_keys()
    } else {
        BTreeSet::new()
    };
    let mut keys = Vec::new();
    for table in stored.all() {
        let child = numbers.get(&table.place()).copied();
        let planned = child.filter(|no| pending.contains(no)).into_iter();
        let planned = planned.flat_map(|no| &plan.table(no).target.foreign_keys);
        let planned = planned.filter(|key| {
            table
                .foreign_keys
                .iter()
                .all(|other| other.name != key.name)
        });
        for (at, key) in table.foreign_keys.iter().chain(planned).enumerate() {
            let parent = stored.named(key.references_schema.as_ref(), &key.references_table);
            keys.push(TargetKey {
                table,
                key,
                child,
                referenced: parent,
                parent: parent
                    .and_then(|parent| numbers.get(&parent.place()))
                    .copied(),
                is_pending: at >= table.foreign_keys.len(),
            });
        }
    }
    keys.retain(|key| key.tables().next().is_some() && !key.key.references_columns.is_empty());
    keys
}

impl TargetKey<'_> {
    fn tables(&self) -> impl Iterator<Item = TableNo> {
        self.child.into_iter().chain(self.parent)
    }

    /// Returns false for a key that holds wherever the source's does, or that was created from the
    /// source's after the last change of its tables.
    fn needs_scan(&self, plan: &Plan, spec: &JobSpec, checkpoint: &Checkpoint) -> bool {
        if self
            .tables()
            .any(|no| checkpoint.apart.aside.contains_key(&no))
        {
            return false;
        }
        let is_identical =
            is_same_dialect(plan) && self.tables().all(|no| plan.table(no).rule.is_none());
        if let JobPurpose::Verify(options) = &spec.purpose {
            let is_schema_equal = !options.rows_only && plan.schema_differences.is_empty();
            return !(is_identical && is_schema_equal && self.parent.is_some());
        }
        let is_planned = self.child.is_some_and(|no| {
            let mut planned = plan.table(no).target.foreign_keys.iter();
            (spec.is_reverse() || plan.has_created(spec, no))
                && planned.any(|key| key.columns == self.key.columns)
        });
        if !is_planned {
            return true;
        }
        let is_changed = plan.follow == FollowMode::Live
            && self.tables().any(|no| checkpoint.touched.contains(&no));
        self.key.is_validated()
            && (self.is_pending || self.parent.is_none() || (is_changed && !is_identical))
    }

    fn to_item(&self, note: String) -> Item {
        Item::rejected_foreign_key(&self.key.name, &self.table.full_name(), note).implied_if(true)
    }

    /// Returns the request for the job's rows that violate the key.
    fn orphans(&self, plan: &Plan, spec: &JobSpec) -> ReadRequest {
        let (key, engine) = (self.key, plan.target.engine);
        let mut condition = lacks_parent_sql(key, self.referenced, &spec.target, engine);
        if let Some(rows) = self
            .child
            .and_then(|no| plan.table(no).target_predicate(engine))
        {
            condition = format!("{} AND {condition}", rows.sql(None));
        }
        // The size sets the deadline, and the target may have no statistics yet.
        let mut table = self.table.clone();
        for no in self.tables() {
            table.bytes_estimate += plan.table(no).source.bytes_estimate;
        }
        ReadRequest::all_rows(&table).matching(Some(condition))
    }

    async fn describe_orphans(
        &self,
        target: &dyn Connector,
        plan: &Plan,
        spec: &JobSpec,
    ) -> Result<Option<String>> {
        let (key, request) = (self.key, self.orphans(plan, spec));
        let condition = request.condition.as_deref().unwrap_or_default().to_owned();
        let Some(count @ 1..) = target.queries().count_rows(request).await? else {
            return Ok(None);
        };
        let example = first_value(target, self.table.clone(), key, condition).await;
        let caveat =
            if spec.moves_database_of_server() && spec.is_reverse() && self.referenced.is_none() {
                ", possibly only until the switch brings both databases up to date"
            } else {
                ""
            };
        Ok(Some(format!(
            "rows violate foreign key {}: {count} in {} (parent {}){}{caveat}",
            key.name,
            self.table.full_name(),
            key.parent(),
            example.unwrap_or_default()
        )))
    }

    /// Returns whether the two tables may be at different positions, or lack a cascade that the
    /// comparison of their rows will correct.
    fn may_lag(&self, plan: &Plan, checkpoint: &Checkpoint) -> bool {
        let synced = plan.final_sync_tables();
        let is_inexact = plan.source.engine.dialect().logs_net_changes()
            || (plan.strategy.untraced_children.is_some() && cascading_clause(self.key).is_some());
        self.tables()
            .any(|no| synced.contains(&no) || (is_inexact && checkpoint.touched.contains(&no)))
    }

    /// Returns whether a violation of the key is an error.
    async fn must_hold(&self, ctx: &TaskContext) -> Result<bool> {
        let (plan, spec) = (ctx.plan()?, &ctx.job.spec);
        let Some((child, parent)) = self.child.zip(self.parent) else {
            return Ok(false);
        };
        let is_whole =
            |no: TableNo| !plan.table(no).has_filter() && !plan.is_shared(plan.table(no));
        let may_fail = if spec.moves_rows() || spec.purpose == JobPurpose::Assess {
            !plan.has_created(spec, child)
        } else {
            // A failure would replace the report of the differences.
            plan.schema_differences.is_empty()
        };
        let applies = self.key.is_validated()
            && !self.is_pending
            && may_fail
            && !spec.is_reverse()
            && !spec.allow_changing_source
            && self.tables().all(is_whole);
        let (child, parent) = (plan.table(child), &plan.table(parent).source);
        let original = child.source.foreign_keys.iter().find(|other| {
            let columns = other
                .columns
                .iter()
                .filter_map(|name| child.target_column(name));
            other.parent() == parent.place()
                && columns.map(|column| &column.name).eq(&self.key.columns)
        });
        let Some(original) = original.filter(|_| applies) else {
            return Ok(false);
        };
        let condition = lacks_parent_sql(original, Some(parent), &spec.source, plan.source.engine);
        let request = ReadRequest::all_rows(&child.source).matching(Some(condition));
        Ok(ctx.source()?.queries().count_rows(request).await? == Some(0))
    }
}

/// Describes the key of one row that satisfies `condition`, if it can be read.
async fn first_value(
    target: &dyn Connector,
    mut table: TableSchema,
    key: &ForeignKey,
    condition: String,
) -> Option<String> {
    table.columns = key
        .columns
        .iter()
        .map(|name| table.column(name).cloned())
        .collect::<Option<_>>()?;
    for column in &mut table.columns {
        column.generated = None;
    }
    table.primary_key.clear();
    let request = ReadRequest::all_rows(&table).matching(Some(condition));
    let rows = target.read(request).await.ok()?.next().await.ok()??;
    let values = Vec::from_iter(rows.cells().take(key.columns.len()).map(|cell| {
        let text = String::from_utf8_lossy(cell.unwrap_or_default());
        String::from_iter(text.escape_debug().take(VALUE_CHARS_MAX))
    }));
    Some(format!(
        ", such as ({}) = ({})",
        key.columns.join(", "),
        values.join(", ")
    ))
}

/// Renames the parent's columns, so that the child's need no qualifier.
fn lacks_parent_sql(
    key: &ForeignKey,
    definition: Option<&TableSchema>,
    database: &Endpoint,
    engine: Engine,
) -> String {
    let quoted = |name: &String| engine.facts().lexis.quoted(name);
    let schema = key
        .references_schema
        .clone()
        .or_else(|| naming::default_schema(database));
    let parent = Vec::from_iter(schema.iter().chain([&key.references_table]).map(quoted)).join(".");
    let (mut terms, mut list, mut equal) = (Vec::new(), Vec::new(), Vec::new());
    for (at, (own, referenced)) in key.columns.iter().zip(&key.references_columns).enumerate() {
        // A reading session does not see the operators of a case-insensitive type.
        let (dialect, column) = (
            engine.dialect(),
            definition.and_then(|table| table.column(referenced)),
        );
        let folds = dialect.case_insensitive_type().is_some()
            && column.is_some_and(|column| dialect.folds_case(column));
        let [own, referenced] = [own, referenced].map(quoted);
        terms.push(format!("{own} IS NOT NULL"));
        list.push(format!("{referenced} AS sterna_k{at}"));
        equal.push(if folds {
            format!("lower(sterna_k{at}) = lower({own})")
        } else {
            format!("sterna_k{at} = {own}")
        });
    }
    let matches_full = key.native.iter().any(|sql| sql.contains(") MATCH FULL"));
    format!(
        "({}) AND NOT EXISTS (SELECT 1 FROM (SELECT {} FROM {parent}) AS sterna_parent WHERE {})",
        terms.join(if matches_full { " OR " } else { " AND " }),
        list.join(", "),
        equal.join(" AND ")
    )
}
