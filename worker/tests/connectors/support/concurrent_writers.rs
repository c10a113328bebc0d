//! Simulated applications that write continuously while a test blocks and unblocks writes.

use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::Duration;

use common::base::id::JobUid;
use common::cdc::{ChangeOp, Position};
use common::cutover::WriteBlockMethod;
use common::plan::preflight_result::CheckScope;
use common::schema::TableSchema;
use connector_base::api::change_stream_and_applier::ChangeEvent;
use connector_base::{ChangeStream, LeaseCheck, WriteBlockRequest};
use tokio::time::{sleep, timeout};

const TIMEOUT: Duration = Duration::from_secs(240);

/// The counters and stop flag of one simulated application.
#[derive(Default)]
pub struct WriterState {
    /// The writer's index in its group.
    pub index: usize,
    written: AtomicU64,
    refused: AtomicU64,
    stopped: AtomicBool,
}

impl WriterState {
    pub fn is_running(&self) -> bool {
        !self.stopped.load(SeqCst)
    }

    /// Records whether a write attempt succeeded or was rejected. A writer's attempts must be
    /// sequential.
    pub fn record_attempt(&self, is_written: bool) {
        if is_written {
            self.written.fetch_add(1, SeqCst)
        } else {
            self.refused.fetch_add(1, SeqCst)
        };
    }
}

/// A group of simulated applications.
pub struct WriterGroup(Vec<Arc<WriterState>>);

impl WriterGroup {
    pub fn new(count: usize) -> WriterGroup {
        let writer = |no| WriterState {
            index: no,
            ..WriterState::default()
        };
        WriterGroup((0..count).map(|no| Arc::new(writer(no))).collect())
    }

    pub fn handles(&self) -> impl Iterator<Item = Arc<WriterState>> + '_ {
        self.0.iter().cloned()
    }

    /// Waits until every writer has been rejected twice more, which guarantees that one rejected
    /// attempt started after this call.
    pub async fn wait_for_rejections(&self) {
        self.wait_for_progress(|writer| writer.refused.load(SeqCst))
            .await;
    }

    /// Waits until every writer has committed two more writes.
    pub async fn wait_for_writes(&self) {
        self.wait_for_progress(|writer| writer.written.load(SeqCst))
            .await;
    }

    async fn wait_for_progress(&self, count: impl Fn(&WriterState) -> u64) {
        let before: Vec<u64> = self.0.iter().map(|writer| count(writer)).collect();
        let waiting = async {
            for (writer, before) in self.0.iter().zip(before) {
                while count(writer) < before + 2 {
                    sleep(Duration::from_millis(2)).await;
                }
            }
        };
        timeout(TIMEOUT, waiting)
            .await
            .expect("every writer should make progress");
    }

    pub fn stop(&self) {
        for writer in &self.0 {
            writer.stopped.store(true, SeqCst);
        }
    }
}

pub fn write_block_work(job: &JobUid, token: u64, tables: &[TableSchema]) -> WriteBlockRequest {
    WriteBlockRequest {
        job: job.clone(),
        name: "shop".to_owned(),
        end: CheckScope::Source,
        turn: token,
        tables: tables.to_vec(),
        stop: WriteBlockMethod::Triggers,
        active_rows: Default::default(),
        current: LeaseCheck::always(),
    }
}

/// Counts the inserted rows in a change stream up to `end`.
pub async fn count_inserts(stream: &mut dyn ChangeStream, end: &Position) -> usize {
    let mut rows = 0;
    let reading = async {
        loop {
            let at = match stream.next().await.expect("an event") {
                ChangeEvent::Rows(batch) => {
                    rows += batch
                        .ops
                        .iter()
                        .filter(|op| **op == ChangeOp::Insert)
                        .count();
                    continue;
                }
                ChangeEvent::Commit { position, .. } | ChangeEvent::Idle { position } => position,
                ChangeEvent::Drift(drift) => panic!("{drift:?}"),
                ChangeEvent::Begin(_) => continue,
            };
            if at.order >= end.order {
                return;
            }
        }
    };
    timeout(TIMEOUT, reading)
        .await
        .expect("the stream should reach the end position");
    rows
}
