//! Reads the spool from a position on, and fails rather than skip a missing or damaged part.
//!
//! The reader reports a schema change at a stored trace that the target still needs, and for tables
//! whose rows the spool omits or has in another layout than the reader's plan.

use std::collections::{BTreeMap, VecDeque};

use common::base::error_code::Code;
use common::base::id::TableNo;
use common::cdc::{LogOrder, Position};
use common::plan::TablePlan;
use common::schema::history::{SchemaHistory, SchemaTrace};
use connector_base::api::change_stream_and_applier::{
    ChangeEvent, DdlEffect, DdlEvidence, SKIP_ALL_CHANGES, SPOOL_HEAD_LANE, SPOOL_ROWS,
    SchemaChangeEvent, is_change_skipped,
};
use connector_base::{Error, Result, StreamRequest, TargetApplier};

use super::frame::{CONTINUED, Frame, FrameSchema, SpooledTrace, layout_hash};
use super::schema::is_superseded;
use super::writer::SpoolHead;
use crate::runtime::work_unit_context::TaskContext;
use crate::task::cdc::apply::buffer::spool_session;

pub(super) struct SpoolReader {
    session: Box<dyn TargetApplier>,
    /// See [`StreamRequest::since`].
    since: BTreeMap<TableNo, LogOrder>,
    history: SchemaHistory,
    /// The name and the [`layout_hash`] of each planned table.
    tables: Vec<(String, u64)>,
    /// Whether to report only the schema changes after which rows cannot be interpreted.
    pub reads_only_rows: bool,
    /// The stored trace behind the reported schema change, if it has one.
    pub trace: Option<SchemaTrace>,
    /// The tables that the current frame omits although they are not suspended.
    omitted: Vec<TableNo>,
    /// The tables that the current frame has in another layout.
    mismatched: Vec<TableNo>,
    /// The position after the last transaction that was delivered or already applied.
    position: Position,
    /// The order of the transaction that is being delivered.
    transaction: Option<LogOrder>,
    /// The position that the rows are known to reach.
    end: LogOrder,
    next_row: u32,
    events: VecDeque<ChangeEvent>,
    /// For each frame that was read: the position that covers it, and the row after it.
    untrimmed: VecDeque<(LogOrder, u32)>,
}

impl SpoolReader {
    pub(super) async fn open(
        ctx: &TaskContext,
        request: &StreamRequest,
        history: &SchemaHistory,
    ) -> Result<SpoolReader> {
        let describe = |table: &TablePlan| (table.source.full_name(), layout_hash(table));
        Ok(SpoolReader {
            session: spool_session(ctx).await?,
            since: request.since.clone(),
            history: history.clone(),
            tables: request.tables.iter().map(describe).collect(),
            reads_only_rows: false,
            trace: None,
            omitted: Vec::new(),
            mismatched: Vec::new(),
            position: request.after.clone(),
            transaction: None,
            end: LogOrder::default(),
            next_row: SPOOL_ROWS.start,
            events: VecDeque::new(),
            untrimmed: VecDeque::new(),
        })
    }

    pub(super) fn position(&self) -> &Position {
        &self.position
    }

    /// Ends any other session's writes to the spool, whose end is then final.
    pub(super) async fn take_fence(&mut self) -> Result<()> {
        let stored = self.session.begin().await?;
        let head = SpoolHead::parse(stored.lanes.get(&SPOOL_HEAD_LANE))?;
        self.end = head.map(|head| head.end.order).unwrap_or_default();
        Ok(())
    }

    /// Returns the next event, or `None` at the present end of the spool. The reader must not be used
    /// after a schema change.
    pub(super) async fn next(&mut self) -> Result<Option<ChangeEvent>> {
        loop {
            while let Some(event) = self.events.pop_front() {
                if let Some(gap) = self.gap_at(&event) {
                    return Ok(Some(gap));
                }
                if self.is_new(&event)? {
                    return Ok(Some(event));
                }
            }
            if !self.read_frame().await? {
                let is_complete = self.transaction.is_none() && self.position.order >= self.end;
                return is_complete.then_some(None).ok_or_else(|| self.damaged());
            }
        }
    }

    /// Deletes the frames that the checkpoint `applied` covers.
    pub(super) async fn trim(&mut self, applied: LogOrder) -> Result<()> {
        match self.pass_frames(applied) {
            Some(below) => self.session.require_spool()?.trim(below).await,
            None => Ok(()),
        }
    }

    /// Starts at a row that [`Self::pass_frames`] has returned for the reader's position.
    pub(super) fn skip_rows_before(&mut self, row: u32) {
        self.next_row = self.next_row.max(row);
    }

    /// Returns the row after the frames that `applied` covers, unless an earlier call has returned it.
    pub(super) fn pass_frames(&mut self, applied: LogOrder) -> Option<u32> {
        let covered = self
            .untrimmed
            .iter()
            .take_while(|(order, _)| *order <= applied);
        let count = covered.count();
        let last = self.untrimmed.drain(..count).next_back();
        last.map(|(_, row)| row)
    }

    /// Tracks the position, and returns whether the event lies after the one that was requested.
    fn is_new(&mut self, event: &ChangeEvent) -> Result<bool> {
        Ok(match event {
            ChangeEvent::Begin(origin) => {
                self.transaction = Some(origin.order).filter(|order| *order > self.position.order);
                self.transaction.is_some()
            }
            ChangeEvent::Rows(batch) => { self.transaction }
                .is_some_and(|order| !is_change_skipped(&self.since, batch.table, order)),
            ChangeEvent::Commit { position, .. } | ChangeEvent::Idle { position } => {
                let was_delivered = self.transaction.take().is_some();
                let is_later = position.order > self.position.order;
                if is_later && !was_delivered && matches!(event, ChangeEvent::Commit { .. }) {
                    return Err(self.damaged());
                }
                if is_later {
                    self.position.clone_from(position);
                }
                is_later || was_delivered
            }
            ChangeEvent::Drift(_) => true,
        })
    }

    /// Queues the events of the next frame. Returns false if there is none.
    async fn read_frame(&mut self) -> Result<bool> {
        let mut text = String::new();
        loop {
            let row = self.session.read_spool(self.next_row).await?;
            let is_continuation = !text.is_empty() || self.transaction.is_some();
            let (no, part) = match row {
                None if text.is_empty() => return Ok(false),
                Some((no, part)) if no == self.next_row || !is_continuation => (no, part),
                _ => return Err(self.damaged()),
            };
            self.next_row = no + 1;
            text.push_str(part.trim_end_matches(CONTINUED));
            if !part.ends_with(CONTINUED) {
                break;
            }
        }
        let frame = Frame::parse(&text).filter(|frame| frame.after <= self.position.order);
        let frame = frame.ok_or_else(|| self.damaged())?;
        self.events
            .extend(frame.events.into_iter().map(ChangeEvent::from));
        let orders = self.events.iter().filter_map(|event| match event {
            ChangeEvent::Begin(origin) => Some(origin.order),
            ChangeEvent::Commit { position, .. } | ChangeEvent::Idle { position } => {
                Some(position.order)
            }
            ChangeEvent::Rows(_) | ChangeEvent::Drift(_) => None,
        });
        // A frame in the middle of a transaction is covered together with the frame before it.
        let mut covering = orders
            .max()
            .unwrap_or(self.transaction.unwrap_or(frame.after));
        if let Some(schema) = frame.schema {
            // A checkpoint at the position of a trace may or may not include it.
            covering.1 += u64::from(schema.trace.is_some());
            self.compare_schema(schema, frame.after)?;
        }
        self.untrimmed.push_back((covering, self.next_row));
        Ok(true)
    }

    /// Compares the plans with the tables of the frame that follows position `after`.
    fn compare_schema(&mut self, schema: FrameSchema, after: LogOrder) -> Result<()> {
        self.omitted = schema.omitted;
        self.omitted
            .extend((schema.table_count..self.tables.len() as u32).map(TableNo));
        self.omitted.retain(|no| {
            (no.0 as usize) < self.tables.len() && self.since.get(no) != Some(&SKIP_ALL_CHANGES)
        });
        self.mismatched = self.with_other_layouts(&schema.layouts);
        let Some(text) = schema.trace.filter(|_| after == self.position.order) else {
            return Ok(());
        };
        let SpooledTrace {
            mut trace,
            mut layouts,
            reshaped,
        } = common::stored::from_json(text.as_bytes()).map_err(|_| self.damaged())?;
        trace.changed.retain(|no, table| {
            let is_known = match table.definition {
                Some(_) => is_superseded(&self.since, &self.history, *no, table.history.traced_to),
                // A dropped table has no history.
                None => is_change_skipped(&self.since, *no, after),
            };
            !is_known && (!self.reads_only_rows || reshaped.contains(no))
        });
        layouts.retain(|no, _| trace.changed.contains_key(no));
        if let Some(gap) = self.gap(self.with_other_layouts(&layouts)) {
            self.events.push_front(gap);
        } else if let Some(first) = trace.changed.values().next() {
            let (tables, why) = (
                layouts.into_keys().collect(),
                "the target table has the earlier definition",
            );
            let change = self.schema_change(tables, DdlEffect::Columns, &first.statement, why);
            self.events.push_front(change);
            self.trace = Some(trace);
        }
        Ok(())
    }

    fn with_other_layouts(&self, layouts: &BTreeMap<TableNo, u64>) -> Vec<TableNo> {
        let differing = layouts.iter().filter(|(no, layout)| {
            self.tables
                .get(no.0 as usize)
                .is_some_and(|(_, own)| own != *layout)
        });
        differing.map(|(no, _)| *no).collect()
    }

    /// Reports the tables whose changes would be lost or misread if `event` were delivered.
    fn gap_at(&self, event: &ChangeEvent) -> Option<ChangeEvent> {
        let (tables, order) = match event {
            ChangeEvent::Begin(origin) => (self.omitted.as_slice(), origin.order),
            ChangeEvent::Idle { position } => (self.omitted.as_slice(), position.order),
            ChangeEvent::Rows(batch) if self.mismatched.contains(&batch.table) => {
                (std::slice::from_ref(&batch.table), self.transaction?)
            }
            _ => return None,
        };
        let is_needed = |no: &TableNo| {
            order > self.position.order && !is_change_skipped(&self.since, *no, order)
        };
        self.gap(tables.iter().copied().filter(is_needed).collect())
    }

    fn gap(&self, tables: Vec<TableNo>) -> Option<ChangeEvent> {
        let (what, why) = (
            "a change that could not be spooled",
            "the spool lacks the table's later rows",
        );
        (!tables.is_empty()).then(|| self.schema_change(tables, DdlEffect::Rows, what, why))
    }

    fn schema_change(
        &self,
        tables: Vec<TableNo>,
        effect: DdlEffect,
        statement: &str,
        why: &str,
    ) -> ChangeEvent {
        let planned = tables
            .iter()
            .filter_map(|no| self.tables.get(no.0 as usize));
        let name = Vec::from_iter(planned.map(|(name, _)| name.as_str())).join(", ");
        ChangeEvent::Drift(SchemaChangeEvent {
            position: self.position.clone(),
            tables,
            new: Vec::new(),
            effect,
            added: None,
            name,
            statement: statement.to_owned(),
            why: why.to_owned(),
            evidence: DdlEvidence::Catalog,
        })
    }

    fn damaged(&self) -> Error {
        let what = format!(
            "the changes after {} that the job spooled in its metadata on the target are missing \
             or damaged",
            self.position
        );
        Error::permanent(Code::LogLost, what)
    }
}
