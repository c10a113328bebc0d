//! The content of one Raft log entry.

use std::fmt;

use bytes::Bytes;
use serde::de::value::{MapAccessDeserializer, SeqAccessDeserializer};
use serde::de::{MapAccess, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// The content of one Raft log entry. Format 1 is stored as a map, and later formats as an array.
#[derive(Clone, Debug)]
pub enum LogRecord {
    Change(ChangePart),
    Format1(Box<format1::Proposal>),
}

/// A piece of an encoded change. A large change takes several consecutive entries, and has no effect
/// until the last one is applied.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ChangePart {
    pub(crate) format: u32,
    /// The index of the entry that the leader had applied last. The part is ignored unless it directly
    /// follows that entry, because the change may not fit any other state.
    pub(crate) after: u64,
    pub(crate) is_first: bool,
    pub(crate) is_last: bool,
    pub(crate) data: Bytes,
}

impl Serialize for LogRecord {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self {
            LogRecord::Format1(proposal) => proposal.serialize(serializer),
            LogRecord::Change(part) => (
                part.format,
                part.after,
                part.is_first,
                part.is_last,
                &part.data,
            )
                .serialize(serializer),
        }
    }
}

impl<'de> Deserialize<'de> for LogRecord {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<LogRecord, D::Error> {
        deserializer.deserialize_any(RecordVisitor)
    }
}

/// An untagged enum would buffer the entry, which fails on integer map keys and binary digests.
struct RecordVisitor;

impl<'de> Visitor<'de> for RecordVisitor {
    type Value = LogRecord;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a Raft log entry")
    }

    fn visit_map<A: MapAccess<'de>>(self, map: A) -> Result<LogRecord, A::Error> {
        Deserialize::deserialize(MapAccessDeserializer::new(map)).map(LogRecord::Format1)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, array: A) -> Result<LogRecord, A::Error> {
        let (format, after, is_first, is_last, data) =
            Deserialize::deserialize(SeqAccessDeserializer::new(array))?;
        Ok(LogRecord::Change(ChangePart {
            format,
            after,
            is_first,
            is_last,
            data,
        }))
    }
}
