//! Rows into a table by COPY FROM STDIN, many batches in one statement: one for each costs the server
//! a sixth more (measured, rows of 190 bytes in batches of 1 MiB). What the server thinks of a row is
//! known at the statement's end, so that none is endless.
//!
//! The server gathers the rows of a statement and inserts 1,000 at once, after we have sent them: where it is
//! to be spared, statements are short ([`Short`]).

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

/// Bytes of one message.
const PIECE_BYTES: usize = 256 << 10;
/// Bytes of one statement, if no single batch is longer: what is sent in vain after a row that the
/// server refuses. With a statement for each MiB the same rows take the server a quarter longer.
const COPY_BYTES: u64 = 32 << 20;

/// Into which table, and how.
#[derive(Clone)]
pub struct Load {
    pub table: String,
    /// Quoted, with its schema.
    pub relation: String,
    pub fields: Vec<Field>,
    /// The statement.
    pub copy: String,
    /// Rows in the binary format.
    pub binary: bool,
}

/// See [`Load::encoder`].
type Fill<'a> = dyn FnMut(&mut Vec<u8>, usize) -> Result<()> + Send + 'a;

impl Load {
    /// Writes the batch's rows: appends until there are so many bytes, fewer are the end.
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

/// The connection back, and the rows that the server says it took.
type Ended = (Connection, std::result::Result<u64, Interrupted>);

/// When a statement ends where the server is to be spared: with each batch, unless the server is so far away
/// that the two answers that a statement waits for would be most of what a batch takes.
#[derive(Default)]
pub struct Short {
    /// The least it took to begin one.
    way: Option<Duration>,
    /// Of the one under way.
    batches: u128,
}

impl Short {
    /// Whether the statement ends with the batch that was just sent. `begun_in`: what that took, if it was its
    /// first.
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

/// One statement under way. It has the session's connection; dropped, it takes that with it.
pub struct CopyIn {
    load: Arc<Load>,
    /// Runs only while it is waited for.
    pump: Pin<Box<dyn Future<Output = Ended> + Send>>,
    batches: mpsc::Sender<RowBatch>,
    /// A word for each batch that was sent on.
    sent: mpsc::Receiver<()>,
    rows: u64,
    bytes: u64,
}

impl CopyIn {
    pub fn begin(session: &mut Session, load: &Arc<Load>) -> Result<CopyIn> {
        let conn = session.lend()?;
        // Each batch is waited for before the next.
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

    /// Sends the rows. Gives itself back as long as there is room for more; an error ends it.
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

    /// Ends the statement: Ok if the server took every row.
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
            // Less than asked for is the batch's end; the next one's rows go on from there.
            if piece.len() < PIECE_BYTES {
                break;
            }
            copy.send(&piece[..]).await.map_err(Interrupted::Driver)?;
            piece.clear();
        }
        if batch.bytes() < PIECE_BYTES && !piece.is_empty() {
            // Small batches are to be felt as that at the server too.
            copy.send(&piece[..]).await.map_err(Interrupted::Driver)?;
            piece.clear();
        }
        // Nobody waits for it if the statement is given up, and with it this future.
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
        // One answer that is late says nothing of the way.
        let seen = [WAY * 10, WAY * 10, WAY / 10, WAY * 10, WAY / 10].map(&mut batches);
        assert_eq!(seen, [1, 11, 2, 1, 1].map(Some));
    }
}
