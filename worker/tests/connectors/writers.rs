//! Simulated applications that write continuously while a test blocks and unblocks writes.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};
use std::time::Duration;

use common::change::{Op, Position};
use common::check::End;
use common::cutover::Stop;
use common::id::JobUid;
use common::schema::TableSchema;
use tokio::time::{sleep, timeout};
use worker::connector::changes::Event;
use worker::connector::{ChangeStream, Current, GuardWork};

const PATIENCE: Duration = Duration::from_secs(240);

/// The counters and stop flag of one simulated application.
#[derive(Default)]
pub struct Writer {
    /// The writer's index in its group.
    pub no: usize,
    written: AtomicU64,
    refused: AtomicU64,
    is_over: AtomicBool,
}

impl Writer {
    pub fn goes_on(&self) -> bool {
        !self.is_over.load(SeqCst)
    }

    /// Records whether a write attempt succeeded or was rejected. A writer's attempts must be
    /// sequential.
    pub fn note(&self, is_written: bool) {
        if is_written {
            self.written.fetch_add(1, SeqCst)
        } else {
            self.refused.fetch_add(1, SeqCst)
        };
    }
}

/// A group of simulated applications.
pub struct Writers(Vec<Arc<Writer>>);

impl Writers {
    pub fn new(count: usize) -> Writers {
        let writer = |no| Writer {
            no,
            ..Writer::default()
        };
        Writers((0..count).map(|no| Arc::new(writer(no))).collect())
    }

    pub fn each(&self) -> impl Iterator<Item = Arc<Writer>> + '_ {
        self.0.iter().cloned()
    }

    /// Waits until every writer has been rejected twice more, which guarantees that one rejected
    /// attempt started after this call.
    pub async fn are_refused(&self) {
        self.moved(|writer| writer.refused.load(SeqCst)).await;
    }

    /// Waits until every writer has committed two more writes.
    pub async fn write(&self) {
        self.moved(|writer| writer.written.load(SeqCst)).await;
    }

    async fn moved(&self, count: impl Fn(&Writer) -> u64) {
        let before: Vec<u64> = self.0.iter().map(|writer| count(writer)).collect();
        let waiting = async {
            for (writer, before) in self.0.iter().zip(before) {
                while count(writer) < before + 2 {
                    sleep(Duration::from_millis(2)).await;
                }
            }
        };
        timeout(PATIENCE, waiting).await.expect("every writer should make progress");
    }

    pub fn end(&self) {
        for writer in &self.0 {
            writer.is_over.store(true, SeqCst);
        }
    }
}

pub fn guard_work(job: &JobUid, turn: u64, tables: &[TableSchema]) -> GuardWork {
    GuardWork {
        job: job.clone(),
        name: "shop".to_owned(),
        end: End::Source,
        turn,
        tables: tables.to_vec(),
        stop: Stop::Triggers,
        current: Current::always(),
    }
}

/// Counts the inserted rows in a change stream up to `end`.
pub async fn inserted(stream: &mut dyn ChangeStream, end: &Position) -> usize {
    let mut rows = 0;
    let reading = async {
        loop {
            let at = match stream.next().await.expect("an event") {
                Event::Rows(batch) => {
                    rows += batch.ops.iter().filter(|op| **op == Op::Insert).count();
                    continue;
                }
                Event::Commit { position, .. } | Event::Idle { position } => position,
                Event::Drift(drift) => panic!("{drift:?}"),
                Event::Begin(_) => continue,
            };
            if at.order >= end.order {
                return;
            }
        }
    };
    timeout(PATIENCE, reading).await.expect("the log's end");
    rows
}
