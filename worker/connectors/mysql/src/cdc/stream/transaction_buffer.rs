//! Buffers the events of one binlog transaction until it commits or rolls back.
//!
//! Only rows events and table maps of the job's tables are kept. Events beyond a memory limit are
//! spilled to an anonymous temporary file.

use std::collections::BTreeMap;
use std::io::SeekFrom;

use common::base::error_code::Code;
use common::base::id::TableNo;
use common::base::limits;
use connector_base::{Error, Result};
use tokio::fs::File;
use tokio::io::{AsyncReadExt, AsyncSeekExt, AsyncWriteExt, BufReader};

pub(crate) use crate::cdc::binlog::gtid_set::Gtid;
use crate::cdc::binlog::position::BinlogCoordinates;
use crate::cdc::statement_classifier::AffectedTables;

/// Size of the header of a buffered event: one byte for the type and four for the length.
const FRAME_HEADER_BYTES: usize = 5;

/// The buffered events and metadata of one binlog transaction or standalone statement.
pub(crate) struct EventGroup {
    /// The binlog position of the first event.
    pub start: BinlogCoordinates,
    /// The commit time in Unix milliseconds, if the GTID event provides it.
    pub at_ms: Option<u64>,
    /// The transaction's GTID, if it has one.
    pub gtid: Option<Gtid>,
    /// Whether a transaction has started, by a `BEGIN` statement or implicitly by a MariaDB GTID
    /// event.
    pub begun: bool,
    /// Whether the group ends with `XA PREPARE`.
    pub prepared: bool,
    /// Whether the group marks the start or rollback of a two-phase `ALTER`, whose commit is logged
    /// as a separate group.
    pub is_attempt: bool,
    /// Tables whose table map disagrees with the planned definition, each with a description of the
    /// difference.
    pub misfits: BTreeMap<TableNo, String>,
    pub notices: Vec<DriftNotice>,
    frames: Vec<u8>,
    spool: Option<EventSpillFile>,
    savepoints: Vec<(String, u64)>,
}

struct EventSpillFile {
    file: File,
    bytes: u64,
}

/// A reader that returns the buffered events of a transaction in order.
pub(crate) struct BufferedEvents {
    group: EventGroup,
    spool: Option<(BufReader<File>, u64)>,
    offset: usize,
    buffer: Vec<u8>,
}

fn spill_error(error: &std::io::Error) -> Error {
    let what = format!(
        "cannot buffer a large source transaction in a temporary file in {}: {error}",
        std::env::temp_dir().display()
    );
    Error::transient(Code::SourceFailed, what)
}

impl EventGroup {
    pub(crate) fn new(start: BinlogCoordinates) -> EventGroup {
        EventGroup {
            start,
            at_ms: None,
            gtid: None,
            begun: false,
            prepared: false,
            is_attempt: false,
            misfits: BTreeMap::new(),
            notices: Vec::new(),
            frames: Vec::new(),
            spool: None,
            savepoints: Vec::new(),
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.frames.is_empty() && self.spool.is_none()
    }

    /// Returns the number of bytes buffered in memory.
    pub(crate) fn in_memory(&self) -> usize {
        self.frames.len()
    }

    pub(crate) fn push(&mut self, kind: u8, data: &[u8]) {
        self.frames.push(kind);
        self.frames
            .extend_from_slice(&(data.len() as u32).to_le_bytes());
        self.frames.extend_from_slice(data);
    }

    /// Moves the events buffered in memory to the temporary file.
    pub(crate) async fn spill(&mut self) -> Result<()> {
        let spool = match self.spool.take() {
            Some(spool) => spool,
            None => {
                let created = tokio::task::spawn_blocking(tempfile::tempfile).await;
                let created =
                    created.map_err(|error| spill_error(&std::io::Error::other(error)))?;
                let file = File::from_std(created.map_err(|error| spill_error(&error))?);
                EventSpillFile { file, bytes: 0 }
            }
        };
        let spool = self.spool.insert(spool);
        spool.bytes += self.frames.len() as u64;
        if spool.bytes > limits::SPOOL_BYTES_MAX {
            let what = format!(
                "the transaction at binlog position {} exceeds the limit of {} bytes of row \
                 changes",
                self.start,
                limits::SPOOL_BYTES_MAX
            );
            return Err(Error::permanent(Code::SourceFailed, what));
        }
        let written = spool.file.write_all(&self.frames).await;
        written.map_err(|error| spill_error(&error))?;
        self.frames = Vec::new();
        Ok(())
    }

    fn total_bytes(&self) -> u64 {
        self.spool.as_ref().map_or(0, |spool| spool.bytes) + self.frames.len() as u64
    }

    pub(crate) fn savepoint(&mut self, name: String) {
        self.savepoints.retain(|(known, _)| *known != name);
        self.savepoints.push((name, self.total_bytes()));
    }

    /// Discards the events after the named savepoint. Fails if some of them were already spilled to
    /// disk.
    pub(crate) fn rollback_to(&mut self, name: &str) -> Result<()> {
        let Some(index) = self.savepoints.iter().position(|(known, _)| known == name) else {
            let what = format!(
                "the transaction at binlog position {} rolls back to an unknown savepoint",
                self.start
            );
            return Err(Error::permanent(Code::SourceFailed, what));
        };
        let length = self.savepoints[index].1;
        self.savepoints.truncate(index + 1);
        let spooled = self.spool.as_ref().map_or(0, |spool| spool.bytes);
        if length < spooled {
            let what = format!(
                "the transaction at binlog position {} rolls back to a savepoint in changes \
                 that were already spilled to disk (memory limit: {} bytes), which is not \
                 supported",
                self.start,
                limits::SPOOL_MEMORY_BYTES
            );
            return Err(Error::permanent(Code::NotBuilt, what));
        }
        self.frames.truncate((length - spooled) as usize);
        Ok(())
    }

    pub(crate) async fn into_frames(mut self) -> Result<BufferedEvents> {
        let spool = match self.spool.take() {
            None => None,
            Some(mut spool) => {
                let flushed = spool.file.flush().await;
                flushed.map_err(|error| spill_error(&error))?;
                let sought = spool.file.seek(SeekFrom::Start(0)).await;
                sought.map_err(|error| spill_error(&error))?;
                let reader = BufReader::with_capacity(1 << 18, spool.file);
                Some((reader, spool.bytes))
            }
        };
        Ok(BufferedEvents {
            group: self,
            spool,
            offset: 0,
            buffer: Vec::new(),
        })
    }
}

impl BufferedEvents {
    /// Returns the type and payload of the next event.
    pub(crate) async fn next(&mut self) -> Result<Option<(u8, &[u8])>> {
        if let Some((reader, left)) = &mut self.spool
            && *left > 0
        {
            let mut head = [0; FRAME_HEADER_BYTES];
            let read = reader.read_exact(&mut head).await;
            read.map_err(|error| spill_error(&error))?;
            let length = frame_length(&head);
            self.buffer.resize(length, 0);
            let read = reader.read_exact(&mut self.buffer).await;
            read.map_err(|error| spill_error(&error))?;
            *left = left.saturating_sub((FRAME_HEADER_BYTES + length) as u64);
            return Ok(Some((head[0], &self.buffer)));
        }
        let rest = self.group.frames.get(self.offset..).unwrap_or_default();
        let Some((head, rest)) = rest.split_first_chunk::<FRAME_HEADER_BYTES>() else {
            return Ok(None);
        };
        let length = frame_length(head);
        self.offset += FRAME_HEADER_BYTES + length;
        Ok(Some((head[0], rest.get(..length).unwrap_or_default())))
    }
}

fn frame_length(head: &[u8; FRAME_HEADER_BYTES]) -> usize {
    u32::from_le_bytes([head[1], head[2], head[3], head[4]]) as usize
}

/// Maximum number of characters of a statement that are included in a report.
pub(crate) const MAX_STATEMENT_CHARS: usize = 400;

/// A statement whose effect is not described by row events and must be reported as schema drift.
#[derive(Clone, Debug)]
pub(crate) struct DriftNotice {
    pub touched: AffectedTables,
    pub statement: String,
    /// Whether the effect survives a rollback of the transaction.
    pub stays: bool,
}

impl DriftNotice {
    pub(crate) fn new(touched: AffectedTables, sql: &str, stays: bool) -> DriftNotice {
        DriftNotice {
            touched,
            statement: sql.chars().take(MAX_STATEMENT_CHARS).collect(),
            stays,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn collect_events(group: EventGroup) -> Vec<(u8, Vec<u8>)> {
        let mut frames = group.into_frames().await.expect("read");
        let mut found = Vec::new();
        while let Some((kind, data)) = frames.next().await.expect("read") {
            found.push((kind, data.to_vec()));
        }
        found
    }

    #[tokio::test]
    async fn returns_spilled_and_buffered_events_in_order() {
        let mut group = EventGroup::new(BinlogCoordinates::default());
        group.push(19, b"map");
        group.push(30, b"");
        group.spill().await.expect("written");
        group.push(31, b"rows");
        group.spill().await.expect("written");
        group.push(32, &[7; 100_000]);
        let expected = [
            (19, &b"map"[..]),
            (30, b""),
            (31, b"rows"),
            (32, &[7; 100_000]),
        ];
        let expected: Vec<_> = expected.map(|(k, d)| (k, d.to_vec())).into();
        assert_eq!(collect_events(group).await, expected);
    }

    #[tokio::test]
    async fn rollback_discards_events_after_savepoint() {
        let mut group = EventGroup::new(BinlogCoordinates::default());
        group.push(30, b"a");
        group.savepoint("one".to_owned());
        group.push(30, b"b");
        group.savepoint("two".to_owned());
        group.rollback_to("one").expect("in memory");
        group.push(30, b"c");
        assert_eq!(
            collect_events(group).await,
            [(30, b"a".to_vec()), (30, b"c".to_vec())]
        );
    }
}
