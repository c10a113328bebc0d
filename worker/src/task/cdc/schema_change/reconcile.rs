//! The one path of all schema changes: trace, plan, compare, decide, and store the intent to alter.
//!
//! Invariant: if any table makes CDC wait or stop, no table is changed.

use std::collections::{BTreeMap, BTreeSet};

use common::base::id::TableNo;
use common::cdc::SuspensionKind;
use common::cdc::{DriftMode, UnreplicatedTables};
use common::plan::{Plan, TablePlan};
use common::protocol::task::CdcStopPoint;
use common::schema::difference::{TableChange, TableDifference};
use common::schema::history::{SchemaTrace, TableTrace};
use common::schema::table_hierarchy::{self, TableHierarchy};
use common::schema::{CanonicalType, ObjectStage, SchemaObject, TableRef, TableSchema};
use connector_base::Result;
use connector_base::api::change_stream_and_applier::SchemaChangeEvent;
use futures::future::try_join;

use super::hidden_data::{Presence, ensure_hidden};
use super::planning::{PlannedChange, Planner, old_name};
use super::resolution::{Resolution, Resolver};
use super::row_effects::ChangedTable;
use super::trace::{Observed, Trigger};
use crate::runtime::work_unit_context::TaskContext;
use crate::stored_tables::TargetTables;
use crate::task::cdc::{ApplyBuffer, CdcTask};

const DROPPED_REASON: &str = "the table no longer exists on the source";

pub(crate) type Resolutions = BTreeMap<TableNo, Resolution>;

/// The effect of handling schema changes. Unless nothing changed, the buffer must be opened again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Progress {
    Unchanged,
    /// A table has another plan, or was suspended.
    Changed,
    /// The task has waited for the user to alter the target, and must look again.
    Waited,
}

impl CdcTask<'_> {
    pub(super) fn applies_drift(&self) -> bool {
        let spec = &self.ctx.job.spec;
        spec.drift == DriftMode::Apply && !spec.is_reload() && !spec.target.is_archive()
    }

    /// Brings the target's tables up to the source's current definitions, as far as the job allows.
    /// No change may be buffered. The position stays.
    pub(super) async fn reconcile(
        &mut self,
        buffer: &mut ApplyBuffer<'_>,
        trigger: Trigger<'_>,
    ) -> Result<(Progress, Observed)> {
        // All tables wait for both catalogs, and a blocking event nearly always needs the target's.
        let is_blocked = matches!(trigger, Trigger::Event(event) if event.tables.iter().any(|no| trigger.blocks(*no)));
        let reading = Box::pin(read_target_if(self.ctx, is_blocked));
        let (observed, stored) = try_join(Box::pin(self.observe(buffer, trigger)), reading).await?;
        Box::pin(self.reconcile_observed(buffer, trigger, observed, stored)).await
    }

    /// Continues [`Self::reconcile`] once the source's catalog, and possibly the target's, has been read.
    pub(super) async fn reconcile_observed(
        &mut self,
        buffer: &mut ApplyBuffer<'_>,
        trigger: Trigger<'_>,
        mut observed: Observed,
        stored: Option<TargetTables>,
    ) -> Result<(Progress, Observed)> {
        let widened = with_altered_relatives(trigger, buffer.job_plan(), &observed.trace)
            .filter(|_| !self.applies_drift());
        let trigger = widened.as_ref().map_or(trigger, Trigger::Event);
        if !self.applies_drift() && matches!(trigger, Trigger::Event(_) | Trigger::Unexplained(_)) {
            keep_reported_tables(&mut observed.trace, buffer.job_plan(), trigger);
        }
        buffer
            .checkpoints
            .record_unchanged(std::mem::take(&mut observed.trace.unchanged));
        if observed.trace.changed.is_empty() {
            return Ok((Progress::Unchanged, observed));
        }
        self.ensure_rules_follow(buffer, &observed.trace)?;
        let (resolutions, objects) =
            Box::pin(self.resolve(buffer, trigger, &observed, stored)).await?;
        for table in vanished_tables(buffer.job_plan(), trigger, &observed, &resolutions) {
            self.source.privileges().confirm_gone(&table).await?;
        }
        let halting = self.halt_if_needed(buffer, trigger, &observed.trace, &resolutions, &objects);
        if Box::pin(halting).await? {
            return Ok((Progress::Waited, observed));
        }
        let (mut intent, mut suspended) = (BTreeMap::new(), UnreplicatedTables::default());
        for (no, resolution) in resolutions {
            let traced = &observed.trace.changed[&no];
            match resolution {
                Resolution::Adopt(adoption) => _ = intent.insert(no, *adoption),
                Resolution::Suspend(suspension) => {
                    self.log_suspension(buffer, no, &suspension);
                    suspended.aside.insert(no, suspension);
                }
                // The spool repeats a trace until its histories are stored. The rows are unchanged.
                _ if matches!(trigger, Trigger::Spooled(_)) => {
                    buffer
                        .checkpoints
                        .schema_mut()
                        .history
                        .insert(no, traced.history.clone());
                }
                _ => {}
            }
        }
        let progress = Box::pin(self.adopt(buffer, intent, objects, &suspended)).await?;
        // A table that could not follow its rename is copied under the new name.
        for (no, traced) in &observed.trace.changed {
            if let Some(now) = &traced.definition
                && buffer
                    .pending()
                    .apart
                    .aside
                    .get(no)
                    .is_some_and(|suspension| suspension.is_gone())
            {
                observed.new_names.remove(&now.full_name());
            }
        }
        Ok((progress, observed))
    }

    /// Checks the tables that are matched by name, because they were replaced or have no history.
    fn ensure_rules_follow(&self, buffer: &ApplyBuffer<'_>, trace: &SchemaTrace) -> Result<()> {
        let (plan, suspended) = (buffer.job_plan(), &buffer.pending().apart.aside);
        let read = trace.changed.iter().filter_map(|(no, traced)| {
            let (now, origins) = (traced.definition.as_ref()?, &traced.origins);
            let keeps_names = now.place() == plan.table(*no).source.place()
                && origins
                    .keys()
                    .all(|name| old_name(origins, name).is_none_or(|old| old == name.as_str()));
            let is_unknown = traced.unlogged_rows.is_some() || suspended.contains_key(no);
            (keeps_names && is_unknown).then_some(now)
        });
        ensure_hidden(
            &self.ctx.job.spec,
            &plan.tables,
            &Vec::from_iter(read),
            |no| match trace.changed.get(&no) {
                Some(traced) if traced.definition.is_some() => Some(Presence::Listed),
                Some(_) => Some(Presence::Gone),
                None => suspended
                    .get(&no)
                    .filter(|suspension| suspension.kind != SuspensionKind::TracedDrop)?
                    .is_gone()
                    .then_some(Presence::Gone),
            },
        )
    }

    /// Returns what happens to each changed table, and the objects that new definitions may need.
    async fn resolve(
        &mut self,
        buffer: &mut ApplyBuffer<'_>,
        trigger: Trigger<'_>,
        observed: &Observed,
        stored: Option<TargetTables>,
    ) -> Result<(Resolutions, Vec<SchemaObject>)> {
        let (ctx, trace, log) = (self.ctx, &observed.trace, self.source.change_log()?);
        let (plan, unreplicated, state) = (
            buffer.job_plan(),
            &buffer.pending().apart,
            buffer.checkpoints.schema(),
        );
        let dropped = BTreeSet::from_iter(
            unreplicated
                .aside
                .iter()
                .filter_map(|(no, suspension)| suspension.is_gone().then_some(*no)),
        );
        let mut planner = Planner::new(ctx, &plan.tables, &dropped, trace)?;
        let changes = planner.plan_changes(state)?;
        let depends_on_target = changes.iter().any(|(no, change)| {
            let is_own = self.applies_drift() && plan.may_rebuild(&ctx.job.spec, *no);
            change
                .as_ref()
                .is_ok_and(|change| change.target.changes_layout() || !is_own)
        });
        let stored = match stored {
            Some(stored) => depends_on_target.then_some(stored),
            None => read_target_if(ctx, depends_on_target).await?,
        };
        let replayed = (!self.strict()).then_some(buffer.keyless.pinned_tables());
        let resolver = Resolver {
            ctx,
            source: &*self.source,
            plan,
            planner: &planner,
            trigger,
            state,
            unreplicated,
            stored,
            types: &self.types,
            replayed,
            applies_drift: self.applies_drift(),
            cuts_over: self.to == CdcStopPoint::BeforeCutover,
            logs_cascades: log.logs_cascades().await?,
            log_end: log.log_end().await?.order,
        };
        let resolutions = resolve_tables(&resolver, observed, changes).await?;
        let needed = planner
            .objects
            .iter()
            .filter(|object| object.stage == ObjectStage::BeforeTables);
        Ok((resolutions, needed.cloned().collect()))
    }
}

async fn read_target_if(ctx: &TaskContext, is_needed: bool) -> Result<Option<TargetTables>> {
    if !is_needed || ctx.job.spec.target.is_archive() {
        return Ok(None);
    }
    Ok(Some(
        TargetTables::read(&*ctx.target()?, &ctx.job.spec).await?,
    ))
}

async fn resolve_tables(
    resolver: &Resolver<'_>,
    observed: &Observed,
    mut changes: BTreeMap<TableNo, Result<PlannedChange>>,
) -> Result<Resolutions> {
    let plan = resolver.plan;
    let (mut resolutions, adopted) = (Resolutions::new(), children_of_new_tables(plan, observed));
    for (&no, traced) in &observed.trace.changed {
        let resolution = match changes.remove(&no) {
            Some(_) if filters_by_renamed_label(plan.table(no), traced) => Resolution::Stop(
                "the table's filter names an enum value that is gone".to_owned(),
                None,
            ),
            Some(Ok(change))
                if change.target.changes.contains(&TableChange::Partitioning)
                    && adopted.contains(&change.after.source.full_name()) =>
            {
                resolver.resolve_unplanned(no, traced, "it is copied with its new parent")
            }
            Some(Ok(change)) => {
                let table = ChangedTable {
                    no,
                    before: plan.table(no),
                    traced,
                    change,
                };
                Box::pin(resolver.resolve(table)).await?
            }
            Some(Err(error)) => resolver.resolve_unplanned(no, traced, &error.failure.what),
            None => resolver.resolve_unplanned(no, traced, DROPPED_REASON),
        };
        resolutions.insert(no, resolution);
    }
    Ok(resolutions)
}

/// Returns whether a filter would select other rows, because a value that it names was renamed.
fn filters_by_renamed_label(table: &TablePlan, traced: &TableTrace) -> bool {
    let filter = table.rule.as_ref().and_then(|rule| rule.filter.as_deref());
    let mut literals = filter.unwrap_or_default().split(['\'', '"']).skip(1);
    let has_label = |schema: &TableSchema, label: &str| {
        schema.columns.iter().any(|column| {
matches!(&column.canonical, CanonicalType::Enum { values } if values.iter().any(|value| value == label))
})
    };
    literals.any(|literal| {
        traced
            .renamed_labels
            .iter()
            .any(|label| label.from == literal)
            || (has_label(&table.source, literal)
                && traced.definition.iter().any(|now| !has_label(now, literal)))
    })
}

/// Returns a blocking event together with the tables of the same hierarchy whose columns have changed.
/// One statement alters them all, but the stream reports each at its next row.
fn with_altered_relatives(
    trigger: Trigger<'_>,
    plan: &Plan,
    trace: &SchemaTrace,
) -> Option<SchemaChangeEvent> {
    let Trigger::Event(event) = trigger else {
        return None;
    };
    let engine = plan.source.engine;
    let hierarchy = TableHierarchy::new(engine, plan.tables.iter().map(|table| &table.source));
    let lineage = |no: TableNo| {
        hierarchy
            .line(no.0 as usize)
            .chain(hierarchy.ancestors(no.0 as usize))
    };
    let blocked = event
        .tables
        .iter()
        .copied()
        .filter(|no| trigger.blocks(*no));
    let (above, mut event) = (
        BTreeSet::from_iter(blocked.flat_map(lineage)),
        event.clone(),
    );
    for (&no, traced) in &trace.changed {
        let is_altered = |now: &TableSchema| {
            TableDifference::by_name(engine, &plan.table(no).source, now).changes_layout()
        };
        if !trigger.blocks(no)
            && lineage(no).any(|ancestor| above.contains(&ancestor))
            && traced.definition.as_ref().is_some_and(is_altered)
        {
            event.tables.push(no);
        }
    }
    Some(event)
}

/// Limits a trace to the tables of the event, and to those whose foreign keys follow their renames.
fn keep_reported_tables(trace: &mut SchemaTrace, plan: &Plan, trigger: Trigger<'_>) {
    let blocked = trace.changed.keys().filter(|no| trigger.blocks(**no));
    let parents = BTreeSet::from_iter(blocked.map(|no| &plan.table(*no).source.name));
    trace.changed.retain(|no, _| {
        let mut keys = plan.table(*no).source.foreign_keys.iter();
        trigger.event_of(*no).is_some() || keys.any(|key| parents.contains(&key.references_table))
    });
}

/// Returns the names of the table partitions and child tables whose parent is not in the job yet.
fn children_of_new_tables(plan: &Plan, observed: &Observed) -> BTreeSet<String> {
    let mut known = observed.new_names.clone();
    known.extend(plan.tables.iter().map(|table| table.source.full_name()));
    let tables = observed.catalog.iter().flat_map(|catalog| &catalog.tables);
    let mut parents = table_hierarchy::direct_parent_names(plan.source.engine, tables);
    parents.retain(|_, parents| !parents.is_subset(&known));
    parents.into_keys().collect()
}

/// Returns the old and new names of the tables that are about to count as dropped. A renamed table
/// must not do so merely because the account cannot see it.
fn vanished_tables(
    plan: &Plan,
    trigger: Trigger<'_>,
    observed: &Observed,
    resolutions: &Resolutions,
) -> Vec<TableRef> {
    let (Some(catalog), mut names) = (&observed.catalog, Vec::new()) else {
        return Vec::new();
    };
    for (no, traced) in &observed.trace.changed {
        if traced.definition.is_none() && !matches!(resolutions[no], Resolution::Postpone) {
            names.push(plan.table(*no).source.place());
            let given = trigger
                .event_of(*no)
                .into_iter()
                .flat_map(|event| event.new.clone());
            names.extend(given.map(|name| TableRef { schema: None, name }));
        }
    }
    names.retain(|name| {
        catalog
            .tables
            .iter()
            .all(|table| table.full_name() != name.to_string())
    });
    names
}
