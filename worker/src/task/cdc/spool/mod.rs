//! The spool: source changes that are stored on the target until they can be applied, so that the
//! source may discard its change log.
//!
//! Invariants:
//!
//! - The spool continues the target's checkpoint without a gap, and ends between two transactions.
//! - A position is confirmed to the source only after the spool or the checkpoint covers it.
//! - The spool holds transformed rows of the tables whose rules hide data, and source rows of all others.
//! - Each frame names the layouts of its rows and the tables that it omits. A reader never delivers
//!   rows in another layout than its plan's, and never passes an omission that it needs.
//! - Only the holder of the spool's fence appends. A spool is opened under the CDC fence, so a CDC
//!   task that finds it closed knows that nothing reads the source on the job's behalf.

pub(crate) mod bypass;
mod frame;
mod reader;
pub(crate) mod retain_log;
mod schema;
mod writer;

use std::convert::Infallible;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use async_trait::async_trait;
use common::base::error_code::ErrorClass;
use common::base::id::TableNo;
use common::base::retry;
use common::cdc::{LogOrder, Position};
use common::plan::Plan;
use common::schema::history::{SchemaHistory, SchemaTrace};
use connector_base::api::change_stream_and_applier::{
    ChangeEvent, SPOOL_HEAD_LANE, StoredCheckpoints,
};
use connector_base::{ChangeStream, Connector, Result, StreamRequest};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::sleep;

use self::bypass::{Bypass, BypassRequest};
use self::reader::SpoolReader;
pub(crate) use self::schema::SpoolSchema;
pub(crate) use self::writer::set_open;
use self::writer::{SpoolHead, SpoolWriter};
use crate::runtime::work_unit_context::TaskContext;
use crate::task::cdc::apply::bypass_progress::BypassProgress;

/// The way in which a replay ends, which is known once its reader has nearly got there.
#[derive(Clone, Default)]
pub(crate) struct SpoolEnd(Arc<OnceLock<ReplayEnd>>);

enum ReplayEnd {
    Replayed(LogOrder),
    SchemaChange(Option<SchemaTrace>),
}

impl SpoolEnd {
    /// Returns the spool's last position, unless a schema change precedes it.
    pub(crate) fn get(&self) -> Option<&LogOrder> {
        match self.0.get()? {
            ReplayEnd::Replayed(end) => Some(end),
            ReplayEnd::SchemaChange(_) => None,
        }
    }

    /// Returns the trace to adopt for the replay's schema change. It is reported again until each of
    /// its tables is suspended or has its history. Without a trace, the spool lacks rows of the
    /// event's tables, which need a sync.
    pub(crate) fn stored_trace(&self) -> Option<&SchemaTrace> {
        match self.0.get()? {
            ReplayEnd::Replayed(_) => None,
            ReplayEnd::SchemaChange(trace) => trace.as_ref(),
        }
    }
}

/// Returns whether the stored `head` shows that the spool may have rows or a writer.
pub(crate) fn is_open(head: Option<&String>) -> Result<bool> {
    Ok(SpoolHead::parse(head)?.is_some_and(|head| head.is_open))
}

fn is_supported(ctx: &TaskContext) -> bool {
    ctx.plan().is_ok_and(|plan| plan.supports_spool())
}

/// Takes over the spool, if `head` shows that it is open. Returns its changes after `request.after`,
/// or closes it if it has none. The caller must hold the CDC fence.
///
/// With `appends`, the spool keeps growing during its replay. The stream ends with a schema change, or
/// with an `Idle` event at the spool's end, after which the caller must commit and open another.
///
/// With `bypass_request`, a bypass that is ahead continues until the replay has caught up with it.
pub(crate) async fn replay(
    ctx: &TaskContext,
    head: Option<&String>,
    plan: &Arc<Plan>,
    request: &StreamRequest,
    history: &SchemaHistory,
    appends: bool,
    bypass_request: Option<BypassRequest>,
) -> Result<Option<Replay>> {
    if !is_open(head)? {
        return Ok(None);
    }
    let mut writer = SpoolWriter::claim(ctx, &request.after).await?;
    if writer.end().order <= request.after.order {
        let end = writer.end().clone();
        return writer.close_at(&end).await.map(|()| None);
    }
    let mut appending = JoinSet::new();
    if appends {
        let mut schema = SpoolSchema::new(Arc::clone(plan), request.clone(), history.clone());
        let changes = writer.open_source(ctx, &mut schema).await?;
        let ctx = ctx.clone();
        appending.spawn(async move {
            // The CDC task meets the same change or error when it reaches the spool's end.
            if let Err(error) = Box::pin(writer.append(&ctx, schema, changes, &|_| {})).await {
                tracing::warn!(lease = %ctx.lease, %error, "stopped spooling during the replay");
            }
        });
    }
    let mut bypass = Bypass::new(ctx);
    let is_ahead = bypass.stop(&request.after).await?;
    if let Some(request) = bypass_request.filter(|_| is_ahead) {
        bypass.start(request);
    }
    Ok(Some(Replay {
        reader: SpoolReader::open(ctx, request, history).await?,
        appending: Some(appending),
        bypass,
        end: SpoolEnd::default(),
    }))
}

/// Appends the source's changes to the open spool and runs a bypass, until the caller drops the future.
/// A permanent error is left to the CDC task, which meets it again.
pub(crate) async fn append_with_bypass(
    ctx: &TaskContext,
    schema: SpoolSchema,
    request: BypassRequest,
) -> Infallible {
    let mut bypass = Bypass::new(ctx);
    bypass.start(request);
    for attempt in 1..u16::MAX {
        let appending = async {
            let mut schema = schema.clone();
            let mut writer = SpoolWriter::claim(ctx, &schema.request.after).await?;
            let changes = writer.open_source(ctx, &mut schema).await?;
            Box::pin(writer.append(ctx, schema, changes, &|_| {})).await
        };
        let cause = match appending.await {
            Err(error) if error.class == ErrorClass::Transient => {
                sleep(Duration::from_millis(retry::backoff_ms(attempt, 0))).await;
                continue;
            }
            ended => ended.unwrap_or_else(|error| error.failure.what),
        };
        tracing::warn!(lease = %ctx.lease, "all tables wait for the one that is being altered, because spooling stopped at {cause}");
        break;
    }
    std::future::pending().await
}

/// Takes the spool's fence and returns its end, if it is open. `stored` was read under the CDC fence.
pub(crate) async fn final_end(
    ctx: &TaskContext,
    stored: &StoredCheckpoints,
) -> Result<Option<Position>> {
    if !is_open(stored.lanes.get(&SPOOL_HEAD_LANE))? {
        return Ok(None);
    }
    let writer = SpoolWriter::claim(ctx, &Position::default()).await?;
    Ok(Some(writer.end().clone()))
}

/// Returns the tables whose spooled definitions may include schema changes after the spool's end.
pub(crate) fn tables_ahead_of_end(stored: &StoredCheckpoints) -> Result<Vec<TableNo>> {
    let head = SpoolHead::parse(stored.lanes.get(&SPOOL_HEAD_LANE))?;
    let end = head.map(|head| head.end.order).unwrap_or_default();
    let mut tables = writer::parse_tables_ahead(&stored.lanes)?;
    tables.retain(|_, table| table.is_ahead_of(end));
    Ok(tables.into_keys().collect())
}

/// Discards the spool, if there is one, because the job continues at `position` instead.
pub(crate) async fn restart_at(
    ctx: &TaskContext,
    stored: &StoredCheckpoints,
    position: &Position,
) -> Result<()> {
    if !stored.lanes.contains_key(&SPOOL_HEAD_LANE) {
        return Ok(());
    }
    SpoolWriter::claim(ctx, position)
        .await?
        .close_at(position)
        .await
}

/// The changes of the spool, as the CDC task reads them.
pub(crate) struct Replay {
    reader: SpoolReader,
    appending: Option<JoinSet<()>>,
    bypass: Bypass,
    end: SpoolEnd,
}

impl Replay {
    pub(crate) fn end(&self) -> SpoolEnd {
        self.end.clone()
    }

    pub(crate) fn runs_bypass(&self) -> bool {
        self.bypass.is_running()
    }

    /// Returns the progress of the bypass, which is final for every transaction that was delivered.
    pub(crate) fn bypass_progress(&self) -> watch::Receiver<BypassProgress> {
        self.bypass.progress()
    }
}

#[async_trait]
impl ChangeStream for Replay {
    async fn next(&mut self) -> Result<ChangeEvent> {
        while self.end.0.get().is_none() {
            if let Some(event) = self.reader.next().await? {
                match &event {
                    ChangeEvent::Begin(origin) => self.bypass.stop_before(origin.order).await?,
                    ChangeEvent::Idle { position } => {
                        self.bypass.stop_before(position.order).await?
                    }
                    ChangeEvent::Drift(_) => {
                        let trace = self.reader.trace.take();
                        self.end.0.get_or_init(|| ReplayEnd::SchemaChange(trace));
                    }
                    ChangeEvent::Rows(_) | ChangeEvent::Commit { .. } => {}
                }
                return Ok(event);
            }
            let Some(mut appending) = self.appending.take() else {
                let position = self.reader.position().clone();
                self.end
                    .0
                    .get_or_init(|| ReplayEnd::Replayed(position.order));
                return Ok(ChangeEvent::Idle { position });
            };
            // The writer may have a commit in progress, which must end before the last read.
            appending.shutdown().await;
            self.reader.take_fence().await?;
        }
        std::future::pending().await
    }

    async fn confirm(&mut self, position: &Position) -> Result<()> {
        self.reader.trim(position.order).await
    }
}

/// Returns the changes after `request.after` from the spool and then from the source, for a reader
/// that applies none.
pub(crate) async fn read_ahead(
    ctx: &TaskContext,
    request: StreamRequest,
) -> Result<Box<ReadAhead>> {
    let source = ctx.source()?;
    let history = super::load_schema_history(ctx).await?;
    let (spool, changes) = if is_supported(ctx) {
        let mut reader = SpoolReader::open(ctx, &request, &history).await?;
        reader.reads_only_rows = true;
        (Some(reader), None)
    } else {
        (
            None,
            Some(
                source
                    .change_log()?
                    .projected_changes(request.clone(), &history)
                    .await?,
            ),
        )
    };
    Ok(Box::new(ReadAhead {
        spool,
        source,
        request,
        history,
        changes,
        stop: None,
    }))
}

pub(crate) struct ReadAhead {
    spool: Option<SpoolReader>,
    source: Box<dyn Connector>,
    request: StreamRequest,
    history: SchemaHistory,
    changes: Option<Box<dyn ChangeStream>>,
    stop: Option<LogOrder>,
}

impl ReadAhead {
    /// Returns whether the last event came from the spool.
    pub(crate) fn is_spooled(&self) -> bool {
        self.spool.is_some()
    }
}

#[async_trait]
impl ChangeStream for ReadAhead {
    async fn next(&mut self) -> Result<ChangeEvent> {
        if let Some(spool) = &mut self.spool {
            if let Some(event) = spool.next().await? {
                return Ok(event);
            }
            self.request.after = spool.position().clone();
            self.spool = None;
        }
        let changes = match &mut self.changes {
            Some(changes) => changes,
            unopened => {
                let mut changes = self
                    .source
                    .change_log()?
                    .projected_changes(self.request.clone(), &self.history)
                    .await?;
                if let Some(stop) = self.stop {
                    changes.tell_at(stop);
                }
                unopened.insert(changes)
            }
        };
        changes.next().await
    }

    fn tell_at(&mut self, position: LogOrder) {
        self.stop = Some(position);
        if let Some(changes) = &mut self.changes {
            changes.tell_at(position);
        }
    }

    async fn confirm(&mut self, _: &Position) -> Result<()> {
        Ok(())
    }
}
