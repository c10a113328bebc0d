//! Loads rows with COPY FROM STDIN, sending many batches per statement. One statement per batch
//! costs the server a sixth more (measured with 190-byte rows in 1 MiB batches). Row errors surface
//! only when a statement ends, so its size is limited.
//!
//! The server buffers the rows that it receives and inserts them 1,000 at a time. Throttled jobs
//! therefore use short statements ([`Short`]), so that this work can be timed.

use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use common::code::Code;
use common::limits;
use common::value::RowBatch;
use tokio::sync::mpsc;
use tokio::time::timeout;

use super::connect::Connection;
use super::copybinary;
use super::copytext::{Encoder, Field};
use super::error::Interrupted;
use super::reader::WAY;
use super::session::Session;
use crate::connector::{Error, Result};

/// Approximate size of one CopyData message.
const PIECE_BYTES: usize = 256 << 10;
/// Size after which a COPY statement ends, at the next batch boundary. It limits the data wasted
/// after a rejected row. With 1 MiB per statement, the server takes a quarter longer.
const COPY_BYTES: u64 = 32 << 20;

/// The target table, columns and format of a COPY FROM STDIN statement.
#[derive(Clone)]
pub struct Load {
    pub table: String,
    /// The quoted, schema-qualified table name.
    pub relation: String,
    pub fields: Vec<Field>,
    /// The text of the COPY statement.
    pub copy: String,
    /// True if rows are sent in the binary COPY format.
    pub binary: bool,
}

/// A closure that appends encoded rows to a buffer; see [`Load::encoder`].
type Fill<'a> = dyn FnMut(&mut Vec<u8>, usize) -> Result<()> + Send + 'a;

impl Load {
    /// Returns a closure that appends encoded rows of `batch` until the buffer reaches the
    /// requested size. A shorter buffer means that the batch is finished.
    fn encoder<'a>(&'a self, batch: &'a RowBatch) -> Box<Fill<'a>> {
        if self.binary {
            let mut encoder = copybinary::Encoder::new(batch);
            return Box::new(move |out, enough| {
                encoder.fill(out, enough);
                Ok(())
            });
        }
        let mut encoder = Encoder::new(&self.table, &self.fields, batch);
        Box::new(move |out, enough| encoder.fill(out, enough))
    }
}

/// The outcome of a COPY: the returned connection, and the row count reported by the server or the
/// error.
type Ended = (Connection, std::result::Result<u64, Interrupted>);

/// The policy for ending COPY statements while a job is throttled. A statement ends after every
/// batch, unless network latency is so high that its two round trips would dominate the time per
/// batch.
#[derive(Default)]
pub struct Short {
    /// The shortest observed time to start a statement, an estimate of network latency.
    way: Option<Duration>,
    /// Number of batches sent in the current statement.
    batches: u128,
}

impl Short {
    /// Returns whether the statement should end after the batch just sent. For the first batch of a
    /// statement, `begun_in` is the time that sending it took.
    pub fn ends(&mut self, begun_in: Option<Duration>) -> bool {
        let more = self.way.unwrap_or_default().as_micros() / WAY.as_micros();
        if let Some(took) = begun_in {
            self.way = Some(self.way.map_or(took, |way| way.min(took)));
            self.batches = 0;
        }
        self.batches += 1;
        self.batches > more
    }
}

/// A COPY FROM STDIN in progress. It owns the session's connection, so dropping it closes the
/// connection.
pub struct CopyIn {
    load: Arc<Load>,
    /// The future that sends the data. It makes progress only while it is polled.
    pump: Pin<Box<dyn Future<Output = Ended> + Send>>,
    batches: mpsc::Sender<RowBatch>,
    /// Receives one acknowledgement for each batch that has been sent.
    sent: mpsc::Receiver<()>,
    rows: u64,
    bytes: u64,
}

impl CopyIn {
    pub fn begin(session: &mut Session, load: &Arc<Load>) -> Result<CopyIn> {
        let conn = session.lend()?;
        // A capacity of one is enough, because each batch is acknowledged before the next is
        // queued.
        let (batches, queue) = mpsc::channel(1);
        let (word, sent) = mpsc::channel(1);
        Ok(CopyIn {
            load: Arc::clone(load),
            pump: Box::pin(pump(conn, Arc::clone(load), queue, word)),
            batches,
            sent,
            rows: 0,
            bytes: 0,
        })
    }

    pub fn is_by(&self, load: &Arc<Load>) -> bool {
        Arc::ptr_eq(&self.load, load)
    }

    /// Sends a batch. Returns `Some(self)` if the statement can take more rows, or `None` if it
    /// reached its size limit and was completed. An error ends the statement.
    pub async fn add(mut self, session: &mut Session, batch: RowBatch) -> Result<Option<CopyIn>> {
        self.rows += batch.rows() as u64;
        self.bytes += batch.bytes() as u64;
        if self.batches.send(batch).await.is_err() {
            return Err(self.named(Error::transient(Code::Internal, "cannot send rows: the COPY statement has already ended")));
        }
        let sending = async {
            tokio::select! {
                biased;
                ended = &mut self.pump => Some(ended),
                _ = self.sent.recv() => None,
            }
        };
        match timeout(deadline(), sending).await {
            Err(_) => Err(self.named(session.late("COPY FROM STDIN"))),
            Ok(Some(ended)) => Err(match session.regain(ended) {
                Err(error) => self.named(error),
                Ok(_) => self.named(Error::transient(Code::Internal, "the COPY statement ended before all rows were sent")),
            }),
            Ok(None) if self.bytes < COPY_BYTES => Ok(Some(self)),
            Ok(None) => self.end(session).await.map(|()| None),
        }
    }

    /// Completes the statement. Fails unless the server inserted every row.
    pub async fn end(self, session: &mut Session) -> Result<()> {
        let CopyIn { load, batches, .. } = self;
        drop(batches);
        let ended = match timeout(deadline(), self.pump).await {
            Ok(ended) => session.regain(ended),
            Err(_) => Err(session.late("COPY FROM STDIN")),
        };
        let taken = ended.map_err(|error| named(&load, error))?;
        if taken != self.rows {
            let (table, rows) = (&load.table, self.rows);
            let what = format!("table {table}: the target inserted {taken} of {rows} rows");
            return Err(Error::permanent(Code::TargetRejected, what));
        }
        Ok(())
    }

    fn named(&self, error: Error) -> Error {
        named(&self.load, error)
    }
}

fn named(load: &Load, mut error: Error) -> Error {
    error.failure.what = format!("table {}: {}", load.table, error.failure.what);
    error
}

fn deadline() -> Duration {
    Duration::from_millis(limits::TRANSFER_DEADLINE_MS)
}

async fn pump(
    mut conn: Connection,
    load: Arc<Load>,
    batches: mpsc::Receiver<RowBatch>,
    sent: mpsc::Sender<()>,
) -> Ended {
    let copied = copy(&mut conn, &load, batches, sent).await;
    (conn, copied)
}

async fn copy(
    conn: &mut Connection,
    load: &Load,
    mut batches: mpsc::Receiver<RowBatch>,
    sent: mpsc::Sender<()>,
) -> std::result::Result<u64, Interrupted> {
    let copy = conn.copy_in_raw(&load.copy).await;
    let mut copy = copy.map_err(Interrupted::Driver)?;
    let mut piece = Vec::with_capacity(PIECE_BYTES * 2);
    if load.binary {
        copybinary::begin(&mut piece);
    }
    while let Some(batch) = batches.recv().await {
        let mut rows = load.encoder(&batch);
        loop {
            rows(&mut piece, PIECE_BYTES).map_err(Interrupted::Cell)?;
            // A partial buffer marks the end of the batch. The next batch continues to fill it.
            if piece.len() < PIECE_BYTES {
                break;
            }
            copy.send(&piece[..]).await.map_err(Interrupted::Driver)?;
            piece.clear();
        }
        if batch.bytes() < PIECE_BYTES && !piece.is_empty() {
            // Flush small batches immediately, so that the server also receives the load in small
            // steps.
            copy.send(&piece[..]).await.map_err(Interrupted::Driver)?;
            piece.clear();
        }
        // The receiver is gone only if the statement was abandoned, which also drops this future.
        let _ = sent.send(()).await;
    }
    if load.binary {
        copybinary::end(&mut piece);
    }
    copy.send(&piece[..]).await.map_err(Interrupted::Driver)?;
    copy.finish().await.map_err(Interrupted::Driver)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn short_statements_are_longer_only_where_the_server_is_far() {
        let mut short = Short::default();
        let mut batches = |way: Duration| {
            let mut begun_in = Some(way);
            (1..100).find(|_| short.ends(begun_in.take()))
        };
        // A single slow response does not raise the latency estimate.
        let seen = [WAY * 10, WAY * 10, WAY / 10, WAY * 10, WAY / 10].map(&mut batches);
        assert_eq!(seen, [1, 11, 2, 1, 1].map(Some));
    }
}
