//! Records schema changes in an incremental backup.
//!
//! A table continues with its new definition if its stored rows determine the new ones. Otherwise it is
//! suspended, so the backup holds its changes up to that point and all changes of the other tables.

mod adoption;
mod dating;

use std::collections::{BTreeMap, BTreeSet};

use common::archive::{ArchiveTimestamp, SchemaChange, SchemaChangeEffect};
use common::base::id::{Millis, TableNo};
use common::cdc::{Checkpoint, Position, TableSuspension};
use common::plan::{TablePlan, naming};
use common::schema::history::{SchemaHistory, TableHistory};
use common::schema::table_index::TableIndex;
use common::schema::{TableRef, TableSchema};
use connector_archive::incremental::parent_validation::read_schema_progress;
use connector_archive::store::schema_file::source_definition;
use connector_archive::store::schema_timeline::SchemaTimeline;
use connector_base::api::change_stream_and_applier::{DdlEffect, DdlEvidence, SchemaChangeEvent};
use connector_base::shared::clock::now_ms;
use connector_base::{Result, Role, StreamRequest};

use super::ddl_events::STATEMENT_CHARS_MAX;
use crate::task::cdc::{ApplyBuffer, CdcTask};
use crate::task::inspect::backup_base::{layout_change, require_constraints};

/// Number of schema changes after which a table keeps only its first and its last one.
const CHANGES_MAX: usize = 1_000;

/// What a CDC task knows about the schema of the backup that it writes.
#[derive(Default)]
pub(crate) struct BackupHistory {
    /// The source's tables at the last poll, which precedes the end of the backup.
    pub source_tables: Option<Vec<TableSchema>>,
    /// The archived definitions from which the backup starts, by source name.
    base_tables: BTreeMap<String, TableSchema>,
    base_histories: BTreeMap<String, TableHistory>,
    /// The timeline of the pending checkpoint. Each stream reads it from the archive again.
    timeline: SchemaTimeline,
}

impl CdcTask<'_> {
    /// Prepares the stream of an incremental backup. Returns whether the buffer must be reopened.
    pub(crate) async fn prepare_backup(&mut self, buffer: &mut ApplyBuffer<'_>) -> Result<bool> {
        let (ctx, spec) = (self.ctx, &self.ctx.job.spec);
        let (Some(base), Some(name)) = (spec.since(), &ctx.plan()?.target.archive) else {
            return Ok(false);
        };
        let (schema, inherited, timeline) = Box::pin(read_schema_progress(
            &spec.target,
            &ctx.shared.secrets,
            base,
            name,
        ))
        .await?;
        let tables = schema.tables.into_iter();
        self.backup.base_tables = tables
            .map(|table| (table.source().full_name(), table.schema))
            .collect();
        (self.backup.base_histories, self.backup.timeline) = (inherited.histories, timeline);
        buffer.checkpoints.schema_mut().history = self.archived_history(buffer);
        Box::pin(self.adopt_new_partitions(buffer)).await
    }

    /// Handles a schema change in an incremental backup. Returns false for any other job.
    pub(crate) async fn record_backup_change(
        &mut self,
        buffer: &mut ApplyBuffer<'_>,
        event: &SchemaChangeEvent,
    ) -> Result<bool> {
        let spec = &self.ctx.job.spec;
        if spec.since().is_none() {
            return Ok(false);
        }
        if event.tables.is_empty() && event.new.is_empty() {
            return Box::pin(self.ignore_unplanned(buffer, event)).await;
        }
        self.last_progress = tokio::time::Instant::now();
        let tables = self.source.inspect(Role::Source, spec).await?.tables;
        let changed = self.find_changed_tables(buffer, &tables)?;
        // Without a primary key, a change of the unique indexes can change how rows are identified.
        let mut altered = event.tables.clone();
        altered.retain(|no| {
            let has_no_key = buffer.plans()[no.0 as usize].source.primary_key.is_empty();
            (event.effect != DdlEffect::Beside || (has_no_key && changed.contains_key(no)))
                && (changed.contains_key(no) || !self.stays_empty(buffer, *no, event))
        });
        let entry = reported(buffer, event);
        if Box::pin(self.adopt_altered(buffer, &altered, &entry)).await?
            || Box::pin(self.adopt_created(buffer, event, &entry, &tables)).await?
        {
            // The reopened stream reports the event again if it concerns further tables.
            return Ok(true);
        }
        let may_drop = matches!(
            event.evidence,
            DdlEvidence::Catalog
                | DdlEvidence::Statement {
                    removes_tables: true,
                    ..
                }
        );
        let mut has_absent_table = false;
        for no in &event.tables {
            let table = &buffer.plans()[no.0 as usize].source;
            let (name, place) = (table.full_name(), table.place());
            let is_absent = changed.get(no).is_some_and(|change| change.is_gone());
            if is_absent {
                self.source.privileges().confirm_gone(&place).await?;
            }
            has_absent_table |= is_absent;
            let checkpoint = &mut buffer.checkpoints.pending;
            let effect = match altered.contains(no) {
                true => suspend(
                    checkpoint,
                    *no,
                    entry.statement.clone(),
                    may_drop && is_absent,
                ),
                false => SchemaChangeEffect::None,
            };
            record(checkpoint, &entry, [name], effect);
        }
        self.record_created(buffer, (&event.new, &entry), &tables, has_absent_table)
            .await?;
        Box::pin(buffer.commit_ddl(&event.position)).await?;
        self.progress.record_applied(buffer.checkpoint());
        Ok(true)
    }

    /// Returns whether `event` alters a new table before its first row. Such a table already has its final
    /// definition. A partition or tablespace can bring rows, and a foreign key can cascade.
    fn stays_empty(
        &self,
        buffer: &ApplyBuffer<'_>,
        no: TableNo,
        event: &SchemaChangeEvent,
    ) -> bool {
        let name = buffer.plans()[no.0 as usize].source.full_name();
        let statement = event.statement.trim_start().to_ascii_uppercase();
        self.backup.timeline.created.contains(&name)
            && !buffer.pending().touched.contains(&no)
            && matches!(
                event.evidence,
                DdlEvidence::Statement {
                    removes_tables: false,
                    ..
                }
            )
            && statement.starts_with("ALTER")
            && statement.len() < STATEMENT_CHARS_MAX
            && !["PARTITION", "TABLESPACE", "REFERENCES"]
                .iter()
                .any(|word| {
                    statement
                        .split(|c: char| !c.is_alphabetic())
                        .any(|token| token == *word)
                })
    }

    /// Skips the logged rows of an unplanned table, and returns whether that is new. If the catalog does not
    /// list the table either, this event is the only evidence that transactions are incomplete.
    async fn ignore_unplanned(
        &mut self,
        buffer: &mut ApplyBuffer<'_>,
        event: &SchemaChangeEvent,
    ) -> Result<bool> {
        let schema = naming::default_schema(&self.ctx.job.spec.source).unwrap_or_default();
        let name = event
            .name
            .strip_prefix(&format!("{schema}."))
            .unwrap_or(&event.name);
        let is_listed = self
            .backup
            .source_tables
            .iter()
            .flatten()
            .any(|table| table.full_name() == name);
        if !is_listed {
            let entry = reported(buffer, event);
            record(
                &mut buffer.checkpoints.pending,
                &entry,
                [name.to_owned()],
                SchemaChangeEffect::Outdated,
            );
            self.commit_timeline(buffer).await?;
        }
        Ok(self.ignored_tables.insert(event.name.clone()))
    }

    /// Records new tables whose rows the backup lacks. Those that no longer exist are never copied.
    async fn record_created(
        &self,
        buffer: &mut ApplyBuffer<'_>,
        (names, entry): (&[String], &SchemaChange),
        tables: &[TableSchema],
        is_rename: bool,
    ) -> Result<()> {
        let planned =
            BTreeSet::from_iter(buffer.plans().iter().map(|plan| plan.source.full_name()));
        for name in names {
            if planned.contains(name) {
                continue;
            }
            let exists = tables.iter().any(|table| table.full_name() == *name);
            if is_rename && !exists {
                // The account may be unable to see the table under its new name.
                self.source
                    .privileges()
                    .confirm_gone(&TableRef {
                        schema: None,
                        name: name.clone(),
                    })
                    .await?;
            }
            let checkpoint = &mut buffer.checkpoints.pending;
            checkpoint
                .apart
                .newcomers
                .extend(exists.then(|| name.clone()));
            let is_shadow = naming::is_shadow_table(name, |name| planned.contains(name));
            if !is_shadow && (exists || checkpoint.schema_changes.len() < CHANGES_MAX) {
                record(
                    checkpoint,
                    entry,
                    [name.clone()],
                    SchemaChangeEffect::Outdated,
                );
            }
        }
        Ok(())
    }

    /// Completes the timeline of a full or incremental backup, whose stream has ended. Returns whether the
    /// backup must read further changes first.
    pub(crate) async fn finish_backup(&mut self, buffer: &mut ApplyBuffer<'_>) -> Result<bool> {
        let spec = &self.ctx.job.spec;
        if !spec.target.is_archive() {
            return Ok(false);
        }
        if let Some(tables) = self.backup.source_tables.take() {
            let changed = self.find_changed_tables(buffer, &tables)?;
            let entry = noticed(buffer.pending(), "the table was altered");
            if Box::pin(self.adopt_altered(
                buffer,
                &Vec::from_iter(changed.keys().copied()),
                &entry,
            ))
            .await?
            {
                return Ok(true);
            }
            record_unreported(buffer, changed);
            self.refresh_definitions(buffer, &tables)?;
        }
        if spec.since().is_some() {
            self.distrust_altered_new_tables(&mut buffer.checkpoints.pending);
            Box::pin(self.date_changes(buffer)).await?;
        } else {
            let tables = self.source.inspect(Role::Source, spec).await?.tables;
            // The buffer's plans follow the keys of the source, but the archive has those of the job.
            let plan = self.ctx.plan()?;
            require_constraints(plan.source.engine, &plan.tables, &tables)?;
        }
        let (request, mut history) = (self.backup_request(buffer), self.archived_history(buffer));
        history.retain(|_, history| !history.column_ids.is_empty());
        history.extend(
            self.source
                .change_log()?
                .schema_tracing()
                .identify_tables(&request, &SchemaHistory::new())
                .await?,
        );
        history.retain(|no, _| !buffer.pending().apart.aside.contains_key(no));
        let named = history
            .into_iter()
            .filter_map(|(no, history)| Some((buffer.plan(no)?.source.full_name(), history)));
        self.backup.timeline.histories = named.collect();
        self.commit_timeline(buffer).await.map(|()| false)
    }

    /// A new table is decoded with its final definition. If it was altered meanwhile, all of its stored
    /// rows are in doubt.
    fn distrust_altered_new_tables(&self, checkpoint: &mut Checkpoint) {
        let plans = checkpoint
            .apart
            .aside
            .keys()
            .filter_map(|no| checkpoint.altered.get(no));
        let suspended = BTreeSet::from_iter(plans.map(|plan| plan.source.full_name()));
        let doubted = &suspended & &self.backup.timeline.created;
        for change in &mut checkpoint.schema_changes {
            if change.effect == SchemaChangeEffect::None && !change.tables.is_disjoint(&doubted) {
                change.effect = SchemaChangeEffect::Outdated;
            }
        }
    }

    /// Commits the pending checkpoint together with the timeline.
    async fn commit_timeline(&self, buffer: &mut ApplyBuffer<'_>) -> Result<()> {
        buffer.checkpoints.route = Some(self.backup.timeline.to_lane()?);
        let position = buffer.pending().position.clone();
        Box::pin(buffer.commit_ddl(&position)).await
    }

    fn backup_request(&self, buffer: &ApplyBuffer<'_>) -> StreamRequest {
        buffer
            .checkpoints
            .stream_request(self.ctx, &self.from.identity, buffer.plans())
    }

    fn archived_history(&self, buffer: &ApplyBuffer<'_>) -> SchemaHistory {
        let histories = &self.backup.timeline.histories;
        let plans = (0u32..).map(TableNo).zip(buffer.plans());
        plans
            .filter_map(|(no, plan)| Some((no, histories.get(&plan.source.full_name())?.clone())))
            .collect()
    }

    /// Returns the planned tables that are not among the source's `tables` with the same layout.
    fn find_changed_tables(
        &self,
        buffer: &ApplyBuffer<'_>,
        tables: &[TableSchema],
    ) -> Result<BTreeMap<TableNo, TableSuspension>> {
        let (engine, present) = (self.ctx.plan()?.source.engine, TableIndex::new(tables));
        let change = |(no, planned): (TableNo, &TablePlan)| {
            let now = present.get(&planned.source.schema, &planned.source.name);
            let why = match now {
                Some(now) => format!(
                    "the table has {}",
                    layout_change(&self.ctx.job.spec, engine, &source_definition(planned), now)?
                ),
                None => "the table was dropped or renamed".to_owned(),
            };
            Some((no, TableSuspension::altered(why, now.is_none())))
        };
        Ok((0u32..)
            .map(TableNo)
            .zip(buffer.plans())
            .filter_map(change)
            .collect())
    }
}

/// Records the new and `changed` tables that the stream has not reported.
fn record_unreported(buffer: &mut ApplyBuffer<'_>, changed: BTreeMap<TableNo, TableSuspension>) {
    for (no, change) in changed {
        let name = buffer.plans()[no.0 as usize].source.full_name();
        let checkpoint = &mut buffer.checkpoints.pending;
        if checkpoint
            .apart
            .aside
            .get(&no)
            .is_none_or(|known| change.is_gone() && !known.is_gone())
        {
            let entry = noticed(checkpoint, &change.why);
            let effect = suspend(checkpoint, no, change.why.clone(), change.is_gone());
            record(checkpoint, &entry, [name], effect);
        }
    }
    let checkpoint = &mut buffer.checkpoints.pending;
    let entry = noticed(checkpoint, "the table was created");
    let outdating = checkpoint
        .schema_changes
        .iter()
        .filter(|change| change.effect == SchemaChangeEffect::Outdated);
    let recorded = BTreeSet::from_iter(outdating.flat_map(|change| change.tables.clone()));
    for name in &checkpoint.apart.newcomers - &recorded {
        record(checkpoint, &entry, [name], SchemaChangeEffect::Outdated);
    }
}

fn suspend(
    checkpoint: &mut Checkpoint,
    no: TableNo,
    why: String,
    gone: bool,
) -> SchemaChangeEffect {
    checkpoint
        .apart
        .aside
        .insert(no, TableSuspension::altered(why, gone));
    if gone {
        SchemaChangeEffect::Dropped
    } else {
        SchemaChangeEffect::Outdated
    }
}

/// Adds `entry` for the table with these `names`, unless the checkpoint has it.
fn record(
    checkpoint: &mut Checkpoint,
    entry: &SchemaChange,
    names: impl IntoIterator<Item = String>,
    effect: SchemaChangeEffect,
) {
    let (changes, tables) = (&mut checkpoint.schema_changes, BTreeSet::from_iter(names));
    let is_alike = |at: &usize| changes[*at].tables == tables && changes[*at].effect == effect;
    let alike = Vec::from_iter((0..changes.len()).filter(is_alike));
    let key = |change: &SchemaChange| (change.position.order, change.is_exact);
    if alike.iter().any(|at| key(&changes[*at]) == key(entry)) {
        return;
    }
    if let [_, .., last] = alike[..]
        && changes.len() >= CHANGES_MAX
    {
        changes.remove(last);
    }
    changes.push(SchemaChange {
        tables,
        effect,
        ..entry.clone()
    });
}

/// Builds the entry, without tables, for a change that is only known to precede the end of the backup.
fn noticed(checkpoint: &Checkpoint, statement: &str) -> SchemaChange {
    SchemaChange {
        tables: BTreeSet::new(),
        effect: SchemaChangeEffect::None,
        statement: statement.chars().take(STATEMENT_CHARS_MAX).collect(),
        position: shown(&checkpoint.position),
        at: ArchiveTimestamp(checkpoint.clock.unwrap_or_else(|| Millis(now_ms()))),
        is_exact: false,
    }
}

/// Builds the entry, without tables, for a change that the stream reported.
fn reported(buffer: &ApplyBuffer<'_>, event: &SchemaChangeEvent) -> SchemaChange {
    let mut entry = noticed(buffer.pending(), &event.statement);
    entry.position = shown(&event.position);
    // A source reports no time for missing rows that only its catalog reveals.
    if let DdlEvidence::Statement { at, .. } | DdlEvidence::Transaction { at } = event.evidence
        && at != Millis::default()
    {
        entry.is_exact = matches!(event.evidence, DdlEvidence::Statement { .. });
        entry.at = ArchiveTimestamp(buffer.checkpoints.commit_time(at));
    }
    entry
}

fn shown(position: &Position) -> Position {
    Position {
        order: position.order,
        text: position.shown().to_owned(),
    }
}
