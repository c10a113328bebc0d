//! Continues altered and new tables in an incremental backup, without a copy.
//!
//! A table takes its current definition when the stream reaches its first change, so that the values of
//! dropped columns are stored up to there. That happens at most once per backup, and only to a table that
//! is archived without transformation.

use common::archive::{ArchiveTimestamp, SchemaChange, SchemaChangeEffect};
use common::base::id::TableNo;
use common::cdc::foreign_key_cascade::cascading_clause;
use common::cdc::row_projection::RowProjection;
use common::cdc::{CdcAvailability, Position};
use common::plan::{self, TablePlan, naming};
use common::schema::difference::{ChangeAction, ColumnOrigin, TableChange, TableDifference};
use common::schema::history::{SchemaHistory, TableHistory, TableTrace};
use common::schema::table_index::TableIndex;
use common::schema::{
    CanonicalType, Catalog, CellForm, ForeignKey, InspectedTable, KeySample, PartitionRole,
    TableSchema,
};
use connector_archive::incremental::parent_validation::stored_layout_difference;
use connector_archive::store::schema_timeline::EarlierDefinition;
use connector_base::Result;
use connector_base::api::change_stream_and_applier::SchemaChangeEvent;

use super::{noticed, record, source_definition};
use crate::task::cdc::{ApplyBuffer, CdcTask};

impl CdcTask<'_> {
    /// Gives those of `tables` their current definitions that need no copy, without moving the position.
    /// Returns whether there were any.
    pub(super) async fn adopt_altered(
        &mut self,
        buffer: &mut ApplyBuffer<'_>,
        tables: &[TableNo],
        entry: &SchemaChange,
    ) -> Result<bool> {
        let pending = buffer.pending();
        let is_candidate = |no: &TableNo| {
            !pending.altered.contains_key(no)
                && !pending.apart.aside.contains_key(no)
                && buffer
                    .plan(*no)
                    .is_some_and(|plan| self.is_archived_as_logged(plan))
        };
        let tables = Vec::from_iter(tables.iter().copied().filter(is_candidate));
        if tables.is_empty() {
            return Ok(false);
        }
        let (request, history) = (self.backup_request(buffer), self.archived_history(buffer));
        let log = self.source.change_log()?;
        let Some((mut traced, _)) = log
            .schema_tracing()
            .trace_schema(&request, &history, &self.ctx.job.spec)
            .await?
        else {
            return Ok(false);
        };
        // The trace of a copied table may include changes that precede its copy.
        traced
            .changed
            .retain(|no, _| !request.since.contains_key(no));
        let logs_cascades = log.logs_cascades().await?;
        let mut has_adopted = false;
        for no in tables {
            let Some(trace) = traced.changed.remove(&no) else {
                continue;
            };
            let old_name = buffer.plans()[no.0 as usize].source.full_name();
            let plan = self.plan_in_place(buffer, no, &trace, logs_cascades);
            let (Some(plan), Some(base)) = (plan, self.backup.base_tables.get(&old_name)) else {
                continue;
            };
            let name = plan.source.full_name();
            let names = [old_name.clone(), name.clone()];
            for entry in traced_entries(buffer, &trace, entry) {
                record(
                    &mut buffer.checkpoints.pending,
                    &entry,
                    names.clone(),
                    SchemaChangeEffect::None,
                );
            }
            let timeline = &mut self.backup.timeline;
            timeline.altered.insert(
                name.clone(),
                EarlierDefinition::new(base.clone(), trace.origins),
            );
            timeline.histories.remove(&old_name);
            self.adopt_plan(buffer, no, plan, trace.history);
            has_adopted = true;
        }
        if has_adopted {
            self.commit_timeline(buffer).await?;
        }
        Ok(has_adopted)
    }

    /// Plans the traced definition of a table, if a restore can derive its rows from the stored ones.
    fn plan_in_place(
        &self,
        buffer: &ApplyBuffer<'_>,
        no: TableNo,
        trace: &TableTrace,
        logs_cascades: bool,
    ) -> Option<TablePlan> {
        let (engine, before) = (self.ctx.plan().ok()?.source.engine, buffer.plan(no)?);
        let after = self.plan_for_archive(buffer, trace.definition.as_ref()?)?;
        RowProjection::between(engine, &before.source, &after.source, &trace.origins)?;
        let difference =
            TableDifference::between(engine, &before.target, &after.target, &trace.origins);
        let is_in_cascade = buffer.plans().iter().any(|plan| {
            let mut keys = plan.source.foreign_keys.iter().filter(|key| cascades(key));
            keys.any(|key| {
                [&plan.source.name, &key.references_table].contains(&&before.source.name)
            })
        });
        let is_supported = |change: &TableChange| match change {
            // Rows with a re-added column can look like rows of the earlier layout.
            TableChange::AddColumn { name, .. } => {
                before.source.column(name).is_none()
                    && after
                        .target
                        .column(name)
                        .is_some_and(|column| column.generated.is_none())
            }
            TableChange::WidenType(name) => keeps_numbers(&before.source, trace, name),
            TableChange::AddForeignKey(key) => logs_cascades || !cascades(key),
            TableChange::RenameColumn { .. } => logs_cascades || !is_in_cascade,
            TableChange::RenameTable => {
                (logs_cascades || !is_in_cascade)
                    && self.is_new_name(buffer, &after.source.full_name())
            }
            _ => true,
        };
        let old_key = before
            .change_key()
            .into_iter()
            .map(|name| Some(ColumnOrigin::Kept(name)));
        let is_derivable = trace.unlogged_rows.is_none()
            && trace.dropped_partitions.is_empty()
            && difference.action() <= ChangeAction::Alter
            && difference.changes.iter().all(is_supported)
            && before.source.member == after.source.member
            && old_key.eq(after
                .change_key()
                .iter()
                .map(|name| trace.origins.get(name).cloned()))
            && self.is_archived_as_logged(&after);
        is_derivable.then_some(after)
    }

    /// Adds the table that a logged CREATE TABLE statement made. Returns whether it did so.
    pub(super) async fn adopt_created(
        &mut self,
        buffer: &mut ApplyBuffer<'_>,
        event: &SchemaChangeEvent,
        entry: &SchemaChange,
        tables: &[TableSchema],
    ) -> Result<bool> {
        // A table may have earlier rows if it was renamed, or with IF NOT EXISTS.
        let statement = event.statement.trim_start().to_ascii_uppercase();
        let creates = statement.starts_with("CREATE") && !statement.contains(" EXISTS");
        let ([name], true) = (
            &event.new[..],
            creates && entry.is_exact && event.tables.is_empty(),
        ) else {
            return Ok(false);
        };
        let logs_cascades = self.source.change_log()?.logs_cascades().await?;
        let table = tables.iter().find(|table| table.full_name() == *name);
        let table = table.filter(|table| logs_cascades || !table.foreign_keys.iter().any(cascades));
        let Some(plan) = table.and_then(|table| self.plan_new_table(buffer, table)) else {
            return Ok(false);
        };
        let history = TableHistory {
            traced_to: event.position.order,
            ..TableHistory::default()
        };
        self.add_created(buffer, plan, history, entry);
        self.commit_timeline(buffer).await.map(|()| true)
    }

    /// Adds the new table partitions whose rows are logged through their parents, before the first change
    /// is read. Returns whether there were any.
    pub(super) async fn adopt_new_partitions(
        &mut self,
        buffer: &mut ApplyBuffer<'_>,
    ) -> Result<bool> {
        let pending = buffer.pending();
        if pending.position.order != self.from.position.order {
            return Ok(false);
        }
        let is_new = |table: &&TableSchema| {
            table.member == Some(PartitionRole::Leaf)
                && !table.primary_key.is_empty()
                && pending.apart.newcomers.contains(&table.full_name())
        };
        let tables = self.backup.source_tables.iter().flatten().filter(is_new);
        let plans = Vec::from_iter(tables.filter_map(|table| self.plan_new_table(buffer, table)));
        if plans.is_empty() {
            return Ok(false);
        }
        let (job, source) = (&self.ctx.job, std::sync::Arc::clone(&self.source));
        let log = source.change_log()?;
        let mut request = self.backup_request(buffer);
        (request.after, request.tables) = (log.log_end().await?, plans);
        request.since.clear();
        let mut histories = log
            .schema_tracing()
            .identify_tables(&request, &SchemaHistory::new())
            .await?;
        let logged = log
            .schema_tracing()
            .find_logged_new_tables(&self.from)
            .await?;
        let mut has_adopted = false;
        for (no, plan) in (0u32..).map(TableNo).zip(request.tables) {
            let Some(history) = histories
                .remove(&no)
                .filter(|history| history.table_id.is_some_and(|id| logged.contains(&id)))
            else {
                continue;
            };
            log.publications()
                .publish(
                    job.keeper(),
                    std::slice::from_ref(&plan),
                    job.spec.set_replica_identity,
                )
                .await?;
            let entry = noticed(buffer.pending(), "the table was created");
            self.add_created(buffer, plan, history, &entry);
            has_adopted = true;
        }
        if has_adopted {
            self.commit_timeline(buffer).await?;
        }
        Ok(has_adopted)
    }

    fn plan_new_table(&self, buffer: &ApplyBuffer<'_>, table: &TableSchema) -> Option<TablePlan> {
        let plan = self.plan_for_archive(buffer, table)?;
        (self.is_archived_as_logged(&plan) && self.is_new_name(buffer, &table.full_name()))
            .then_some(plan)
    }

    fn add_created(
        &mut self,
        buffer: &mut ApplyBuffer<'_>,
        plan: TablePlan,
        history: TableHistory,
        entry: &SchemaChange,
    ) {
        let after_altered = buffer
            .pending()
            .altered
            .keys()
            .next_back()
            .map_or(0, |no| no.0 + 1);
        let (no, name) = (
            TableNo(after_altered.max(buffer.plans().len() as u32)),
            plan.source.full_name(),
        );
        record(
            &mut buffer.checkpoints.pending,
            entry,
            [name.clone()],
            SchemaChangeEffect::None,
        );
        self.backup.timeline.created.insert(name);
        self.adopt_plan(buffer, no, plan, history);
    }

    fn adopt_plan(
        &mut self,
        buffer: &mut ApplyBuffer<'_>,
        no: TableNo,
        plan: TablePlan,
        history: TableHistory,
    ) {
        let (checkpoint, name) = (&mut buffer.checkpoints.pending, plan.source.full_name());
        checkpoint.apart.newcomers.remove(&name);
        checkpoint.altered.insert(no, plan);
        self.backup.timeline.histories.insert(name, history);
        // The backup must end after the last change that the plan includes.
        self.stop = None;
    }

    /// Gives the continued tables the indexes, keys and defaults that they have among `tables`.
    pub(super) fn refresh_definitions(
        &self,
        buffer: &mut ApplyBuffer<'_>,
        tables: &[TableSchema],
    ) -> Result<()> {
        let (engine, present) = (self.ctx.plan()?.source.engine, TableIndex::new(tables));
        let refreshed = |(no, before): (TableNo, &TablePlan)| {
            let now = present.get(&before.source.schema, &before.source.name)?;
            if buffer.pending().apart.aside.contains_key(&no)
                || TableDifference::by_name(engine, &source_definition(before), now).is_empty()
            {
                return None;
            }
            let after = self.plan_for_archive(buffer, now)?;
            let has_same_rows = (before.form, before.target.place())
                == (after.form, after.target.place())
                && stored_layout_difference(engine, &before.target, &after.target).is_none();
            (has_same_rows
                && !TableDifference::by_name(engine, &before.target, &after.target).is_empty())
            .then_some((no, after))
        };
        let refreshed = Vec::from_iter(
            (0u32..)
                .map(TableNo)
                .zip(buffer.plans())
                .filter_map(refreshed),
        );
        buffer.checkpoints.pending.altered.extend(refreshed);
        Ok(())
    }

    /// Returns `None` if the table cannot be planned. The job that copies it then reports the reason.
    fn plan_for_archive(&self, buffer: &ApplyBuffer<'_>, table: &TableSchema) -> Option<TablePlan> {
        let (plan, spec) = (self.ctx.plan().ok()?, &self.ctx.job.spec);
        let catalog = Catalog {
            source: plan.source.clone(),
            target: plan.target.clone(),
            tables: vec![InspectedTable {
                schema: table.clone(),
                key: KeySample::default(),
            }],
            objects: Vec::new(),
            mark: None,
            log: Some(CdcAvailability::Usable),
            there: None,
            notes: Vec::new(),
            servers: None,
            findings: Default::default(),
        };
        plan::build_plan_among(catalog, spec, 0, 1, buffer.plans())
            .ok()?
            .tables
            .pop()
    }

    fn is_archived_as_logged(&self, table: &TablePlan) -> bool {
        table.form == CellForm::Native
            && table.rule.is_none()
            && table.source.place() == table.target.place()
            && self
                .ctx
                .plan()
                .is_ok_and(|plan| plan.log_gap(table).is_none())
    }

    /// Returns whether the job selects `name`, and no other table had it during this backup.
    fn is_new_name(&self, buffer: &ApplyBuffer<'_>, name: &str) -> bool {
        let is_known = |name: &str| {
            self.backup.base_tables.contains_key(name)
                || buffer
                    .pending()
                    .schema_changes
                    .iter()
                    .any(|change| change.tables.contains(name))
        };
        !self.ctx.job.spec.select(&[name]).0.is_empty()
            && !is_known(name)
            && !naming::is_shadow_table(name, is_known)
    }
}

/// Returns false if the widened column `name` has renumbered values. Where the column's type lists the
/// values of an enum or set, a native cell holds their numbers.
fn keeps_numbers(before: &TableSchema, trace: &TableTrace, name: &str) -> bool {
    use CanonicalType::{Enum, Set};
    let Some(ColumnOrigin::Kept(old_name)) = trace.origins.get(name) else {
        return false;
    };
    let new = trace
        .definition
        .as_ref()
        .and_then(|table| table.column(name));
    before.column(old_name).zip(new).is_some_and(|(old, new)| {
        match (&old.canonical, &new.canonical) {
            (Enum { values: from } | Set { values: from }, Enum { values } | Set { values }) => {
                old.native_type == new.native_type || values.starts_with(from)
            }
            _ => true,
        }
    })
}

fn cascades(key: &ForeignKey) -> bool {
    cascading_clause(key).is_some()
}

/// Returns the entries for the `reported` change of a table and for its later ones in `trace`.
fn traced_entries(
    buffer: &ApplyBuffer<'_>,
    trace: &TableTrace,
    reported: &SchemaChange,
) -> Vec<SchemaChange> {
    let later = trace
        .changed_at
        .iter()
        .filter(|(order, _)| *order > reported.position.order);
    let later = later.map(|&(order, at)| SchemaChange {
        position: Position {
            order,
            text: String::new(),
        },
        at: ArchiveTimestamp(buffer.checkpoints.commit_time(at)),
        is_exact: true,
        ..noticed(buffer.pending(), "the table was altered again")
    });
    let first = SchemaChange {
        is_exact: reported.is_exact && !trace.changed_at.is_empty(),
        ..reported.clone()
    };
    Vec::from_iter(std::iter::once(first).chain(later))
}
