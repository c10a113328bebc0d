//! Reads the spool from a position on, and fails rather than skip a missing or damaged part.

use std::collections::{BTreeMap, VecDeque};

use common::base::error_code::Code;
use common::base::id::TableNo;
use common::cdc::{LogOrder, Position};
use connector_base::api::change_stream_and_applier::{
    ChangeEvent, SPOOL_HEAD_LANE, SPOOL_ROWS, is_change_skipped,
};
use connector_base::{Error, Result, StreamRequest, TargetApplier};

use super::frame::{CONTINUED, Frame};
use super::writer::SpoolHead;
use crate::runtime::work_unit_context::TaskContext;
use crate::task::cdc::apply::buffer::spool_session;

pub struct SpoolReader {
    session: Box<dyn TargetApplier>,
    /// See [`StreamRequest::since`].
    since: BTreeMap<TableNo, LogOrder>,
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
    pub async fn open(ctx: &TaskContext, request: &StreamRequest) -> Result<SpoolReader> {
        Ok(SpoolReader {
            session: spool_session(ctx).await?,
            since: request.since.clone(),
            position: request.after.clone(),
            transaction: None,
            end: LogOrder::default(),
            next_row: SPOOL_ROWS.start,
            events: VecDeque::new(),
            untrimmed: VecDeque::new(),
        })
    }

    pub fn position(&self) -> &Position {
        &self.position
    }

    /// Ends any other session's writes to the spool, whose end is then final.
    pub async fn take_fence(&mut self) -> Result<()> {
        let stored = self.session.begin().await?;
        let head = SpoolHead::parse(stored.lanes.get(&SPOOL_HEAD_LANE))?;
        self.end = head.map(|head| head.end.order).unwrap_or_default();
        Ok(())
    }

    /// Returns the next event, or `None` at the present end of the spool.
    pub async fn next(&mut self) -> Result<Option<ChangeEvent>> {
        loop {
            while let Some(event) = self.events.pop_front() {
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
    pub async fn trim(&mut self, applied: LogOrder) -> Result<()> {
        let covered = self
            .untrimmed
            .iter()
            .take_while(|(order, _)| *order <= applied);
        let count = covered.count();
        let last = self.untrimmed.drain(..count).next_back();
        match last {
            Some((_, below)) => self.session.trim_spool(below).await,
            None => Ok(()),
        }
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
            ChangeEvent::Drift(_) => return Err(self.damaged()),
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
        let covering = orders
            .max()
            .unwrap_or(self.transaction.unwrap_or(frame.after));
        self.untrimmed.push_back((covering, self.next_row));
        Ok(true)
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
