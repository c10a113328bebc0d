//! Appends a change stream to the spool. Each target transaction holds whole source transactions.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use common::base::error_code::Code;
use common::base::id::TableNo;
use common::cdc::Position;
use common::plan::Plan;
use connector_base::api::change_stream_and_applier::{ChangeEvent, SPOOL_HEAD_LANE, SPOOL_ROWS};
use connector_base::{ChangeStream, Connector, Error, Result, StreamRequest, TargetApplier};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::frame::{Frame, SpooledEvent};
use crate::runtime::work_unit_context::TaskContext;
use crate::task::cdc::apply::buffer::spool_session;
use crate::task::cdc::row_transform::{ReplicatedTable, ReplicatedTables};
use crate::task::cdc::stream_reader::BackgroundReader;

const FRAME_BYTES: usize = 1 << 20;
/// The approximate size of an event apart from its cells.
const EVENT_BYTES: usize = 64;
const COMMIT_INTERVAL: Duration = Duration::from_secs(1);

/// The stored state of a spool. It remains when the spool closes, so that row numbers never repeat.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct SpoolHead {
    /// Whether the spool may have rows or a writer.
    pub is_open: bool,
    next_row: u32,
    pub end: Position,
}

impl SpoolHead {
    pub fn parse(text: Option<&String>) -> Result<Option<SpoolHead>> {
        text.map(|text| serde_json::from_str(text))
            .transpose()
            .map_err(invalid_head)
    }

    /// Returns the end of the job's spool, if it has one, without taking a fence.
    pub async fn read_end(ctx: &TaskContext) -> Result<Option<Position>> {
        let row = spool_session(ctx)
            .await?
            .read_spool(SPOOL_HEAD_LANE)
            .await?;
        let text = row
            .filter(|(no, _)| *no == SPOOL_HEAD_LANE)
            .map(|(_, text)| text);
        Ok(SpoolHead::parse(text.as_ref())?.map(|head| head.end))
    }

    async fn commit(&self, session: &mut dyn TargetApplier) -> Result<()> {
        let text = serde_json::to_string(self).map_err(invalid_head)?;
        session.commit(&[(SPOOL_HEAD_LANE, text)]).await
    }
}

fn invalid_head(error: serde_json::Error) -> Error {
    let what = format!("the state of the spool on the target is invalid: {error}");
    Error::permanent(Code::Internal, what)
}

/// The holder of the spool's fence.
pub struct SpoolWriter {
    session: Box<dyn TargetApplier>,
    /// The state after the events that were received so far.
    head: SpoolHead,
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
    pub async fn claim(ctx: &TaskContext, applied: &Position) -> Result<SpoolWriter> {
        let mut session = spool_session(ctx).await?;
        let stored = SpoolHead::parse(session.begin().await?.lanes.get(&SPOOL_HEAD_LANE))?;
        let next_row = stored
            .as_ref()
            .map_or(SPOOL_ROWS.start, |head| head.next_row);
        let end = stored
            .map(|head| head.end)
            .filter(|end| end.order > applied.order);
        let end = end.unwrap_or_else(|| applied.clone());
        Ok(SpoolWriter {
            session,
            frame: Frame {
                after: end.order,
                events: Vec::new(),
            },
            frame_bytes: 0,
            hidden: BTreeMap::new(),
            deferred: BTreeSet::new(),
            unspoolable: BTreeMap::new(),
            head: SpoolHead {
                is_open: true,
                next_row,
                end,
            },
        })
    }

    pub fn end(&self) -> &Position {
        &self.head.end
    }

    /// Records that the spool is open, through a session that holds the CDC fence.
    pub async fn announce(&mut self, cdc_session: &mut dyn TargetApplier) -> Result<()> {
        self.head.commit(cdc_session).await
    }

    /// Deletes all rows, which a checkpoint at `end` does not need.
    pub async fn close_at(&mut self, end: &Position) -> Result<()> {
        self.session.trim_spool(self.head.next_row).await?;
        self.head.end.clone_from(end);
        self.head.is_open = false;
        self.head.commit(&mut *self.session).await
    }

    /// Opens the source's change log at the spool's end.
    pub async fn open_source(
        &mut self,
        ctx: &TaskContext,
        source: &dyn Connector,
        plan: &Plan,
        request: &StreamRequest,
    ) -> Result<Box<dyn ChangeStream>> {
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
        let request = StreamRequest {
            after: self.head.end.clone(),
            ..request.clone()
        };
        source.followable()?.changes(request).await
    }

    /// Appends `changes` up to one that must not be stored, and describes that one. Calls `on_commit`
    /// with each new end of the spool.
    pub async fn append(
        mut self,
        changes: Box<dyn ChangeStream>,
        on_commit: impl Fn(&Position),
    ) -> Result<String> {
        let mut reading = BackgroundReader::start(changes);
        let (mut committed, mut committed_at) = (self.head.end.order, Instant::now());
        loop {
            let event = match reading.next().await? {
                ChangeEvent::Begin(origin) => SpooledEvent::Begin(origin.xid, origin.order),
                ChangeEvent::Rows(batch) if self.deferred.contains(&batch.table) => continue,
                ChangeEvent::Rows(mut batch) => {
                    if let Some(name) = self.unspoolable.get(&batch.table) {
                        return Ok(format!("a change of {name}, which cannot be spooled"));
                    }
                    if let Some(table) = self.hidden.get_mut(&batch.table) {
                        if table.needs_source_keys(&batch) {
                            let name = table.plan.source.full_name();
                            return Ok(format!(
                                "a partial row of {name}, whose source key is hidden"
                            ));
                        }
                        batch = table.pretransform(&batch)?;
                    }
                    self.frame_bytes += batch.rows.bytes();
                    SpooledEvent::Rows(Box::new(batch.into()))
                }
                ChangeEvent::Commit { position, at } => SpooledEvent::Commit(position, at),
                ChangeEvent::Idle { position } => SpooledEvent::Idle(position),
                // The source still has everything after the last commit.
                ChangeEvent::Drift(change) => {
                    return Ok(format!("a schema change of {}", change.name));
                }
            };
            let is_between_transactions = self.push(event);
            let is_due = is_between_transactions
                && self.head.end.order > committed
                && committed_at.elapsed() >= COMMIT_INTERVAL;
            if is_due || self.frame_bytes >= FRAME_BYTES {
                self.write_frame().await?;
            }
            if is_due {
                self.head.commit(&mut *self.session).await?;
                reading.confirm(&self.head.end);
                on_commit(&self.head.end);
                (committed, committed_at) = (self.head.end.order, Instant::now());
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
        self.frame_bytes += EVENT_BYTES + position.as_ref().map_or(0, |it| it.text.len());
        position.map(|position| self.head.end = position).is_some()
    }

    async fn write_frame(&mut self) -> Result<()> {
        let next = Frame {
            after: self.head.end.order,
            events: Vec::new(),
        };
        let frame = std::mem::replace(&mut self.frame, next);
        self.frame_bytes = 0;
        if frame.events.is_empty() {
            return Ok(());
        }
        for text in frame.to_rows()? {
            self.session.append_spool(self.head.next_row, &text).await?;
            self.head.next_row += 1;
        }
        Ok(())
    }
}
