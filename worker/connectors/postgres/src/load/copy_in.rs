//! Loads rows with COPY FROM STDIN, sending many batches per statement. One statement per batch
//! costs the server a sixth more (measured with 190-byte rows in 1 MiB batches). Row errors surface
//! only when a statement ends, so its size is limited.
//!
//! The server buffers the rows that it receives and inserts them 1,000 at a time. Throttled jobs
//! therefore use short statements ([`ShortCopyPolicy`]), so that this work can be timed.

use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use common::base::error_code::Code;
use common::base::limits;
use common::row::batch::RowBatch;
use connector_base::{Error, Result};
use tokio::sync::mpsc;
use tokio::time::timeout;

use crate::connection::copy_format::binary_copy;
use crate::connection::copy_format::text_copy::{CopyField, TextCopyEncoder};
use crate::connection::session::PgSession;
use crate::connection::startup::DriverConnection;
use crate::error::CopyInError;
use crate::read::reader::LATENCY_STEP;

/// Approximate size of one CopyData message.
const MESSAGE_BYTES: usize = 256 << 10;
/// Size after which a COPY statement ends, at the next batch boundary. It limits the data wasted
/// after a rejected row. With 1 MiB per statement, the server takes a quarter longer.
const STATEMENT_BYTES: u64 = 32 << 20;

/// The target table, columns and format of a COPY FROM STDIN statement.
#[derive(Clone)]
pub(crate) struct CopyInSpec {
    pub table: String,
    /// The quoted, schema-qualified table name.
    pub relation: String,
    pub fields: Vec<CopyField>,
    /// The text of the COPY statement.
    pub statement: String,
    /// True if rows are sent in the binary COPY format.
    pub binary: bool,
}

/// A closure that appends encoded rows to a buffer; see [`CopyInSpec::encoder`].
type EncodeFn<'a> = dyn FnMut(&mut Vec<u8>, usize) -> Result<()> + Send + 'a;

impl CopyInSpec {
    /// Returns a closure that appends encoded rows of `batch` until the buffer reaches the
    /// requested size. A shorter buffer means that the batch is finished.
    fn encoder<'a>(&'a self, batch: &'a RowBatch) -> Box<EncodeFn<'a>> {
        if self.binary {
            let mut encoder = binary_copy::BinaryCopyEncoder::new(batch);
            return Box::new(move |out, enough| {
                encoder.fill(out, enough);
                Ok(())
            });
        }
        let mut encoder = TextCopyEncoder::new(&self.table, &self.fields, batch);
        Box::new(move |out, enough| encoder.fill(out, enough))
    }
}

/// The outcome of a COPY: the returned connection, and the row count reported by the server or the
/// error.
type CopyInOutcome = (DriverConnection, std::result::Result<u64, CopyInError>);

/// The policy for ending COPY statements while a job is throttled. A statement ends after every
/// batch, unless network latency is so high that its two round trips would dominate the time per
/// batch.
#[derive(Default)]
pub(crate) struct ShortCopyPolicy {
    /// The shortest observed time to start a statement, an estimate of network latency.
    min_latency: Option<Duration>,
    /// Number of batches sent in the current statement.
    batches: u128,
}

impl ShortCopyPolicy {
    /// Returns whether the statement should end after the batch just sent. For the first batch of a
    /// statement, `start_latency` is the time that sending it took.
    pub(crate) fn should_end(&mut self, start_latency: Option<Duration>) -> bool {
        let more = self.min_latency.unwrap_or_default().as_micros() / LATENCY_STEP.as_micros();
        if let Some(took) = start_latency {
            self.min_latency = Some(self.min_latency.map_or(took, |lowest| lowest.min(took)));
            self.batches = 0;
        }
        self.batches += 1;
        self.batches > more
    }
}

/// A COPY FROM STDIN in progress. It owns the session's connection, so dropping it closes the
/// connection.
pub(crate) struct CopyIn {
    load: Arc<CopyInSpec>,
    /// The future that sends the data. It makes progress only while it is polled.
    transfer: Pin<Box<dyn Future<Output = CopyInOutcome> + Send>>,
    batches: mpsc::Sender<RowBatch>,
    /// Receives one acknowledgement for each batch that has been sent.
    sent: mpsc::Receiver<()>,
    rows: u64,
    bytes: u64,
}

impl CopyIn {
    pub(crate) fn begin(session: &mut PgSession, load: &Arc<CopyInSpec>) -> Result<CopyIn> {
        let conn = session.take_connection()?;
        // A capacity of one is enough, because each batch is acknowledged before the next is
        // queued.
        let (batches, queue) = mpsc::channel(1);
        let (word, sent) = mpsc::channel(1);
        Ok(CopyIn {
            load: Arc::clone(load),
            transfer: Box::pin(run_transfer(conn, Arc::clone(load), queue, word)),
            batches,
            sent,
            rows: 0,
            bytes: 0,
        })
    }

    pub(crate) fn uses_spec(&self, load: &Arc<CopyInSpec>) -> bool {
        Arc::ptr_eq(&self.load, load)
    }

    /// Sends a batch. Returns `Some(self)` if the statement can take more rows, or `None` if it
    /// reached its size limit and was completed. An error ends the statement.
    pub(crate) async fn send_batch(
        mut self,
        session: &mut PgSession,
        batch: RowBatch,
    ) -> Result<Option<CopyIn>> {
        self.rows += batch.rows() as u64;
        self.bytes += batch.bytes() as u64;
        if self.batches.send(batch).await.is_err() {
            return Err(self.with_table_name(Error::transient(
                Code::Internal,
                "cannot send rows: the COPY statement has already ended",
            )));
        }
        let sending = async {
            tokio::select! {
                biased;
                ended = &mut self.transfer => Some(ended),
                _ = self.sent.recv() => None,
            }
        };
        match timeout(transfer_timeout(), sending).await {
            Err(_) => Err(self.with_table_name(session.timeout_error("COPY FROM STDIN"))),
            Ok(Some(ended)) => Err(match session.restore_connection(ended) {
                Err(error) => self.with_table_name(error),
                Ok(_) => self.with_table_name(Error::transient(
                    Code::Internal,
                    "the COPY statement ended before all rows were sent",
                )),
            }),
            Ok(None) if self.bytes < STATEMENT_BYTES => Ok(Some(self)),
            Ok(None) => self.finish(session).await.map(|()| None),
        }
    }

    /// Completes the statement. Fails unless the server inserted every row.
    pub(crate) async fn finish(self, session: &mut PgSession) -> Result<()> {
        let CopyIn { load, batches, .. } = self;
        drop(batches);
        let ended = match timeout(transfer_timeout(), self.transfer).await {
            Ok(ended) => session.restore_connection(ended),
            Err(_) => Err(session.timeout_error("COPY FROM STDIN")),
        };
        let taken = ended.map_err(|error| with_table_name(&load, error))?;
        if taken != self.rows {
            let (table, rows) = (&load.table, self.rows);
            let what = format!("table {table}: the target inserted {taken} of {rows} rows");
            return Err(Error::permanent(Code::TargetRejected, what));
        }
        Ok(())
    }

    fn with_table_name(&self, error: Error) -> Error {
        with_table_name(&self.load, error)
    }
}

fn with_table_name(load: &CopyInSpec, mut error: Error) -> Error {
    error.failure.what = format!("table {}: {}", load.table, error.failure.what);
    error
}

fn transfer_timeout() -> Duration {
    Duration::from_millis(limits::TRANSFER_DEADLINE_MS)
}

async fn run_transfer(
    mut conn: DriverConnection,
    load: Arc<CopyInSpec>,
    batches: mpsc::Receiver<RowBatch>,
    sent: mpsc::Sender<()>,
) -> CopyInOutcome {
    let copied = send_batches(&mut conn, &load, batches, sent).await;
    (conn, copied)
}

async fn send_batches(
    conn: &mut DriverConnection,
    load: &CopyInSpec,
    mut batches: mpsc::Receiver<RowBatch>,
    sent: mpsc::Sender<()>,
) -> std::result::Result<u64, CopyInError> {
    let copy = conn.copy_in_raw(&load.statement).await;
    let mut copy = copy.map_err(CopyInError::Driver)?;
    let mut chunk = Vec::with_capacity(MESSAGE_BYTES * 2);
    if load.binary {
        binary_copy::write_header(&mut chunk);
    }
    while let Some(batch) = batches.recv().await {
        let mut rows = load.encoder(&batch);
        loop {
            rows(&mut chunk, MESSAGE_BYTES).map_err(CopyInError::Encoding)?;
            // A partial buffer marks the end of the batch. The next batch continues to fill it.
            if chunk.len() < MESSAGE_BYTES {
                break;
            }
            copy.send(&chunk[..]).await.map_err(CopyInError::Driver)?;
            chunk.clear();
        }
        if batch.bytes() < MESSAGE_BYTES && !chunk.is_empty() {
            // Flush small batches immediately, so that the server also receives the load in small
            // steps.
            copy.send(&chunk[..]).await.map_err(CopyInError::Driver)?;
            chunk.clear();
        }
        // The receiver is gone only if the statement was abandoned, which also drops this future.
        let _ = sent.send(()).await;
    }
    if load.binary {
        binary_copy::write_trailer(&mut chunk);
    }
    copy.send(&chunk[..]).await.map_err(CopyInError::Driver)?;
    copy.finish().await.map_err(CopyInError::Driver)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn throttled_copy_spans_batches_only_at_high_latency() {
        let mut short = ShortCopyPolicy::default();
        let mut batches = |latency: Duration| {
            let mut start_latency = Some(latency);
            (1..100).find(|_| short.should_end(start_latency.take()))
        };
        // A single slow response does not raise the latency estimate.
        let seen = [
            LATENCY_STEP * 10,
            LATENCY_STEP * 10,
            LATENCY_STEP / 10,
            LATENCY_STEP * 10,
            LATENCY_STEP / 10,
        ]
        .map(&mut batches);
        assert_eq!(seen, [1, 11, 2, 1, 1].map(Some));
    }
}
