//! Appends a change stream to the spool. Each target transaction holds whole source transactions.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use common::base::error_code::Code;
use common::base::id::TableNo;
use common::cdc::Position;
use common::stored;
use connector_base::api::change_stream_and_applier::{
    BYPASS_PROGRESS_LANE, ChangeEvent, DdlEffect, SPOOL_HEAD_LANE, SPOOL_ROWS, SPOOL_SCHEMA_LANE,
    SchemaChangeEvent,
};
use connector_base::{ChangeStream, Error, Result, TargetApplier};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::frame::{Frame, SpooledEvent, SpooledTrace};
use super::schema::{SpoolSchema, TablesAhead};
use crate::runtime::work_unit_context::TaskContext;
use crate::task::cdc::apply::buffer::spool_session;
use crate::task::cdc::apply::bypass_progress::BypassProgress;
use crate::task::cdc::row_transform::{ReplicatedTable, ReplicatedTables};
use crate::task::cdc::stream_reader::BackgroundReader;

const FRAME_BYTES: usize = 1 << 20;
/// The approximate size of an event apart from its cells.
const EVENT_BYTES: usize = 64;
/// The bypass sees a change only once it is committed.
const COMMIT_INTERVAL: Duration = Duration::from_millis(250);
/// Maximum number of traces for one schema change. A trace may omit a table that is being altered.
const TRACES_MAX: u32 = 3;

/// The stored state of a spool. It remains when the spool closes, so that row numbers never repeat.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct SpoolHead {
    /// Whether the spool may have rows or a writer.
    pub is_open: bool,
    next_row: u32,
    pub end: Position,
}

impl SpoolHead {
    pub(super) fn parse(text: Option<&String>) -> Result<Option<SpoolHead>> {
        text.map(|text| stored::from_json(text.as_bytes()))
            .transpose()
            .map_err(invalid_head)
    }

    /// Returns the end of the job's spool, if it has one, without taking a fence.
    pub(crate) async fn read_end(ctx: &TaskContext) -> Result<Option<Position>> {
        let head = Self::read(&mut *spool_session(ctx).await?).await?;
        Ok(head.map(|head| head.end))
    }

    async fn read(session: &mut dyn TargetApplier) -> Result<Option<SpoolHead>> {
        let row = session.read_spool(SPOOL_HEAD_LANE).await?;
        let text = row
            .filter(|(no, _)| *no == SPOOL_HEAD_LANE)
            .map(|(_, text)| text);
        SpoolHead::parse(text.as_ref())
    }

    /// Commits the head, and `ahead` if it has changed.
    async fn commit(
        &self,
        session: &mut dyn TargetApplier,
        ahead: Option<&TablesAhead>,
    ) -> Result<()> {
        let mut lanes = vec![(SPOOL_HEAD_LANE, stored::to_json(self))];
        if let Some(ahead) = ahead {
            let tables = ahead
                .iter()
                .map(|(no, table)| (no, stored::versioned(table)));
            let text = serde_json::to_string(&BTreeMap::from_iter(tables)).map_err(invalid_head)?;
            lanes.push((SPOOL_SCHEMA_LANE, text));
        }
        session.commit(&lanes).await
    }
}

/// Opens the spool through a session that holds the CDC fence, or closes one that has had no writer
/// since. Returns whether that is a change.
pub(crate) async fn set_open(cdc_session: &mut dyn TargetApplier, is_open: bool) -> Result<bool> {
    let mut head = SpoolHead::read(cdc_session).await?.unwrap_or(SpoolHead {
        is_open: false,
        next_row: SPOOL_ROWS.start,
        end: Position::default(),
    });
    let is_change = std::mem::replace(&mut head.is_open, is_open) != is_open;
    if is_change {
        head.commit(cdc_session, None).await?;
    }
    Ok(is_change)
}

pub(crate) fn parse_tables_ahead(lanes: &BTreeMap<u32, String>) -> Result<TablesAhead> {
    let text = lanes.get(&SPOOL_SCHEMA_LANE).map_or("{}", String::as_str);
    let tables: BTreeMap<TableNo, serde_json::Value> =
        serde_json::from_str(text).map_err(invalid_head)?;
    let read = |(no, table): (TableNo, serde_json::Value)| {
        Ok((
            no,
            stored::from_json(table.to_string().as_bytes()).map_err(invalid_head)?,
        ))
    };
    tables.into_iter().map(read).collect()
}

/// The reason why the writer has left a change stream.
enum Interruption {
    /// The description of a change that must not be stored.
    Unspoolable(String),
    SchemaChange {
        change: Box<SchemaChangeEvent>,
        is_in_transaction: bool,
    },
}

fn invalid_head(error: serde_json::Error) -> Error {
    let what = format!("the state of the spool on the target is invalid: {error}");
    Error::permanent(Code::Internal, what)
}

/// The holder of the spool's fence.
pub(super) struct SpoolWriter {
    session: Box<dyn TargetApplier>,
    /// The state after the events that were received so far.
    head: SpoolHead,
    committed: SpoolHead,
    /// The entries that an earlier writer has stored, until the source is opened.
    stored_ahead: TablesAhead,
    /// Whether the job has ever had a bypass.
    has_bypass_row: bool,
    frame: Frame,
    frame_bytes: usize,
    /// The tables whose rules hide data.
    hidden: ReplicatedTables,
    /// The tables whose changes CDC ignores.
    deferred: BTreeSet<TableNo>,
    /// The names of the tables whose first change ends the spool.
    unspoolable: BTreeMap<TableNo, String>,
}

impl SpoolWriter {
    /// Takes the spool's fence. The spool continues at its end or at `applied`, whichever is later.
    pub(crate) async fn claim(ctx: &TaskContext, applied: &Position) -> Result<SpoolWriter> {
        let mut session = spool_session(ctx).await?;
        let lanes = session.begin().await?.lanes;
        let stored = SpoolHead::parse(lanes.get(&SPOOL_HEAD_LANE))?;
        let next_row = stored
            .as_ref()
            .map_or(SPOOL_ROWS.start, |head| head.next_row);
        let end = stored
            .map(|head| head.end)
            .filter(|end| end.order > applied.order);
        let end = end.unwrap_or_else(|| applied.clone());
        let head = SpoolHead {
            is_open: true,
            next_row,
            end,
        };
        Ok(SpoolWriter {
            session,
            committed: head.clone(),
            stored_ahead: parse_tables_ahead(&lanes)?,
            has_bypass_row: lanes.contains_key(&BYPASS_PROGRESS_LANE),
            frame: Frame::new(head.end.order),
            frame_bytes: 0,
            hidden: BTreeMap::new(),
            deferred: BTreeSet::new(),
            unspoolable: BTreeMap::new(),
            head,
        })
    }

    pub(super) fn end(&self) -> &Position {
        &self.head.end
    }

    /// Deletes all rows, which a checkpoint at `end` does not need.
    pub(crate) async fn close_at(&mut self, end: &Position) -> Result<()> {
        self.session
            .require_spool()?
            .trim(self.head.next_row)
            .await?;
        if self.has_bypass_row {
            // After a resync, the stored position could lie ahead of the new one.
            let cleared = BypassProgress::default().lane();
            self.session.commit(&[cleared]).await?;
        }
        self.head.end.clone_from(end);
        self.head.is_open = false;
        let cleared = (!self.stored_ahead.is_empty()).then(TablesAhead::new);
        self.head.commit(&mut *self.session, cleared.as_ref()).await
    }

    /// Opens the source's change log at the spool's end.
    pub(crate) async fn open_source(
        &mut self,
        ctx: &TaskContext,
        schema: &mut SpoolSchema,
    ) -> Result<Box<dyn ChangeStream>> {
        schema.resume(std::mem::take(&mut self.stored_ahead));
        (self.hidden, self.deferred, self.unspoolable) = Default::default();
        let plan = &schema.plan;
        for (no, capabilities) in (0..).map(TableNo).zip(plan.capabilities(&ctx.job.spec)) {
            let table = plan.table(no);
            if plan.is_deferred(no) {
                self.deferred.insert(no);
            } else if !capabilities.spool {
                self.unspoolable.insert(no, table.source.full_name());
            } else if table.hides_data() {
                let table = ReplicatedTable::new(ctx, table.without_bounds(), no)?;
                self.hidden.insert(no, table);
            }
        }
        let source = ctx.source()?;
        schema.changes(source.change_log()?, &self.head.end).await
    }

    /// Appends `changes` up to one that must not be stored, and describes that one. Calls `on_commit`
    /// with each new end of the spool.
    pub(super) async fn append(
        mut self,
        ctx: &TaskContext,
        mut schema: SpoolSchema,
        mut changes: Box<dyn ChangeStream>,
        on_commit: &(dyn Fn(&Position) + Sync),
    ) -> Result<String> {
        let source = ctx.source()?;
        let (mut previous, mut traces_left) = (None, 0);
        loop {
            let mut reading = BackgroundReader::start(changes);
            let interruption = self.append_events(&schema, &mut reading, on_commit).await;
            reading.close().await;
            let (change, is_in_transaction) = match interruption? {
                Interruption::Unspoolable(what) => return Ok(what),
                Interruption::SchemaChange {
                    change,
                    is_in_transaction,
                } => (change, is_in_transaction),
            };
            if is_in_transaction {
                self.discard_open_transaction().await?;
            }
            self.write_frame(&schema, None).await?;
            self.commit(None).await?;
            on_commit(&self.head.end);
            let place = Some((change.position.order, change.name.clone()));
            if place != previous {
                (previous, traces_left) = (place, TRACES_MAX);
            }
            let may_continue = !ctx.job.spec.is_reload();
            let mut spooled = None;
            if may_continue && traces_left > 0 {
                spooled = Box::pin(schema.trace(ctx, source.change_log()?, &self.head.end)).await?;
                traces_left = if change.tables.is_empty() {
                    0
                } else {
                    traces_left - 1
                };
            }
            if !may_continue
                || (spooled.is_none() && !self.skip(ctx, &mut schema, &change, is_in_transaction))
            {
                return Ok(format!("a schema change of {}", change.name));
            }
            let spooled = spooled.filter(|spooled| !spooled.trace.changed.is_empty());
            self.write_frame(&schema, spooled.as_ref()).await?;
            self.commit(Some(&schema.ahead)).await?;
            changes = self.open_source(ctx, &mut schema).await?;
        }
    }

    /// Gets past a schema change that no trace explains. Returns false if that is impossible.
    fn skip(
        &mut self,
        ctx: &TaskContext,
        schema: &mut SpoolSchema,
        change: &SchemaChangeEvent,
        is_in_transaction: bool,
    ) -> bool {
        let end = self.head.end.order;
        let can_advance = !is_in_transaction && change.position.order > end;
        let mut has_changed = schema.ignore_unplanned(change);
        if change.effect != DdlEffect::Beside || !can_advance {
            let (plan, spec) = (&schema.plan, &ctx.job.spec);
            let is_recoverable = |no: &TableNo| {
                plan.syncs_when_stale(spec, plan.table(*no)) || plan.may_rebuild(spec, *no)
            };
            if !change.tables.iter().all(is_recoverable) {
                return false;
            }
            has_changed |= schema.omit(&change.tables, end);
        }
        if can_advance {
            self.push(SpooledEvent::Idle(change.position.clone()));
        }
        has_changed || can_advance
    }

    /// Removes the events of the open source transaction. If some of them are already written, the
    /// spool returns to its last commit, after which the source still has everything.
    async fn discard_open_transaction(&mut self) -> Result<()> {
        let events = &mut self.frame.events;
        if let Some(begin) = events
            .iter()
            .rposition(|event| matches!(event, SpooledEvent::Begin(..)))
        {
            events.truncate(begin);
            return Ok(());
        }
        self.head.clone_from(&self.committed);
        self.frame = Frame::new(self.head.end.order);
        self.session.rollback().await
    }

    async fn commit(&mut self, ahead: Option<&TablesAhead>) -> Result<()> {
        self.head.commit(&mut *self.session, ahead).await?;
        self.committed.clone_from(&self.head);
        Ok(())
    }

    async fn append_events(
        &mut self,
        schema: &SpoolSchema,
        reading: &mut BackgroundReader,
        on_commit: &(dyn Fn(&Position) + Sync),
    ) -> Result<Interruption> {
        let (mut is_in_transaction, mut committed_at) = (false, Instant::now());
        reading.confirm(&self.committed.end);
        loop {
            let event = match reading.next().await? {
                ChangeEvent::Begin(origin) => SpooledEvent::Begin(origin.xid, origin.order),
                ChangeEvent::Rows(batch) if self.deferred.contains(&batch.table) => continue,
                ChangeEvent::Rows(mut batch) => {
                    if let Some(name) = self.unspoolable.get(&batch.table) {
                        let what = format!("a change of {name}, which cannot be spooled");
                        return Ok(Interruption::Unspoolable(what));
                    }
                    if let Some(table) = self.hidden.get_mut(&batch.table) {
                        if table.needs_source_keys(&batch) {
                            let name = table.plan.source.full_name();
                            let what =
                                format!("a partial row of {name}, whose source key is hidden");
                            return Ok(Interruption::Unspoolable(what));
                        }
                        batch = table.pretransform(&batch)?;
                    }
                    self.frame_bytes += batch.rows.bytes();
                    SpooledEvent::Rows(Box::new(batch.into()))
                }
                ChangeEvent::Commit { position, at } => SpooledEvent::Commit(position, at),
                ChangeEvent::Idle { position } => SpooledEvent::Idle(position),
                ChangeEvent::Drift(change) => {
                    return Ok(Interruption::SchemaChange {
                        change: Box::new(change),
                        is_in_transaction,
                    });
                }
            };
            is_in_transaction = !self.push(event);
            let is_due = !is_in_transaction
                && self.head.end.order > self.committed.end.order
                && committed_at.elapsed() >= COMMIT_INTERVAL;
            if is_due || self.frame_bytes >= FRAME_BYTES {
                self.write_frame(schema, None).await?;
            }
            if is_due {
                self.commit(None).await?;
                reading.confirm(&self.head.end);
                on_commit(&self.head.end);
                committed_at = Instant::now();
            }
        }
    }

    /// Adds an event to the frame, and returns whether no source transaction is open after it.
    fn push(&mut self, event: SpooledEvent) -> bool {
        let position = match &event {
            SpooledEvent::Idle(position) if position.order <= self.head.end.order => return true,
            SpooledEvent::Commit(position, _) | SpooledEvent::Idle(position) => {
                Some(position.clone())
            }
            SpooledEvent::Begin(..) | SpooledEvent::Rows(_) => None,
        };
        self.frame.events.push(event);
        self.frame_bytes +=
            EVENT_BYTES + position.as_ref().map_or(0, |position| position.text.len());
        position.map(|position| self.head.end = position).is_some()
    }

    async fn write_frame(
        &mut self,
        schema: &SpoolSchema,
        trace: Option<&SpooledTrace>,
    ) -> Result<()> {
        let mut frame = std::mem::replace(&mut self.frame, Frame::new(self.head.end.order));
        self.frame_bytes = 0;
        if frame.events.is_empty() && trace.is_none() {
            return Ok(());
        }
        let mut described = schema.describe(frame.tables());
        described.trace = trace.map(stored::to_json);
        frame.schema = Some(described);
        for text in frame.to_rows()? {
            self.session
                .require_spool()?
                .append(self.head.next_row, &text)
                .await?;
            self.head.next_row += 1;
        }
        Ok(())
    }
}
