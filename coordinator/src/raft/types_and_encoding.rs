//! The openraft type configuration, and the MessagePack encoding of Raft data.

use std::fmt;
use std::io::{self, BufWriter};

use bytes::Bytes;
use common::access::AuditedCall;
use common::base::id::Millis;
use common::base::limits::MESSAGE_BYTES_MAX;
use control::state::{Applied, Command, Rejected};
use openraft::storage::RaftStateMachine;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

/// Results of applying one log entry: one for each command, in order.
pub(crate) type CommandResults = Vec<Result<Applied, Rejected>>;

/// The content of one Raft log entry: a `control::state::Entry`, and optional fields that older versions ignore.
/// During a rolling upgrade, old followers can therefore accept the entries of a new leader.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Proposal {
    pub at: Millis,
    /// `None` in an entry with `extended` commands, so that an older version cannot skip them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub commands: Option<Vec<Command>>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub extended: Vec<Command>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub audit: Option<Box<AuditedCall>>,
    /// A snapshot file to be restored.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub snapshot: Option<Bytes>,
}

impl Default for Proposal {
    fn default() -> Proposal {
        Proposal {
            at: Millis::default(),
            commands: Some(Vec::new()),
            extended: Vec::new(),
            audit: None,
            snapshot: None,
        }
    }
}

/// The name and address of a coordinator.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Peer {
    pub name: String,
    /// gRPC address as `host:port`.
    pub address: String,
}

impl fmt::Display for Peer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} ({})", self.name, self.address)
    }
}

openraft::declare_raft_types!(
    /// The entry, response, node and snapshot types that openraft uses.
    pub(crate) TypeConfig:
        D = Proposal,
        R = CommandResults,
        NodeId = u64,
        Node = Peer,
        SnapshotData = Vec<u8>,
);

pub(crate) type Raft = openraft::Raft<TypeConfig>;
pub(crate) type LogId = openraft::LogId<u64>;
pub(crate) type Vote = openraft::Vote<u64>;
pub(crate) type LogEntry = openraft::Entry<TypeConfig>;
pub(crate) type Metrics = openraft::RaftMetrics<u64, Peer>;
pub(crate) type StoredMembership = openraft::StoredMembership<u64, Peer>;
pub(crate) type SnapshotMeta = openraft::SnapshotMeta<u64, Peer>;
pub(crate) type Snapshot = openraft::Snapshot<TypeConfig>;
pub(crate) type StorageError = openraft::StorageError<u64>;
pub(crate) type StorageIoError = openraft::StorageIOError<u64>;
pub(crate) type Result<T, E = StorageError> = std::result::Result<T, E>;

/// Derives a member's Raft node ID from its unique name, so that no leader is needed to assign IDs.
/// Never returns 0, which means "none".
pub(crate) fn node_id_from_name(name: &str) -> u64 {
    xxhash_rust::xxh3::xxh3_64(name.as_bytes()).max(1)
}

/// Encodes a value as MessagePack with named fields, so that newer versions can read data written
/// by older ones.
pub(crate) fn encode<T: Serialize>(value: &T) -> Vec<u8> {
    let mut bytes = Vec::new();
    encode_into(&mut bytes, value);
    bytes
}

/// Encodes into a writer that cannot fail. With `dyn`, the serializers of the whole state are
/// compiled once instead of once for each type of writer.
fn encode_into<T: Serialize>(writer: &mut dyn io::Write, value: &T) {
    rmp_serde::encode::write_named(writer, value)
        .expect("Raft types can always be encoded as MessagePack");
}

pub(crate) fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, rmp_serde::decode::Error> {
    rmp_serde::from_slice(bytes)
}

/// The first bytes of zstd data. No MessagePack map starts with them.
const ZSTD_MAGIC: [u8; 4] = [0x28, 0xb5, 0x2f, 0xfd];

/// Encodes a snapshot. One that exceeds the largest plan of older versions is compressed as it is
/// written, so that it never exists in memory at full size.
pub(crate) fn encode_snapshot<T: Serialize>(state: &T) -> Vec<u8> {
    if encoded_bytes(state) <= MESSAGE_BYTES_MAX {
        return encode(state);
    }
    encode_compressed(state)
}

pub(crate) fn encode_compressed<T: Serialize>(state: &T) -> Vec<u8> {
    let compress = || -> io::Result<Vec<u8>> {
        let mut writer = BufWriter::new(zstd::Encoder::new(Vec::new(), 1)?);
        encode_into(&mut writer, state);
        writer.into_inner()?.finish()
    };
    compress().expect("compressing in memory cannot fail")
}

pub(crate) fn decode_snapshot<T: DeserializeOwned>(bytes: &[u8]) -> io::Result<T> {
    let state = if bytes.starts_with(&ZSTD_MAGIC) {
        decode(&zstd::decode_all(bytes)?)
    } else {
        decode(bytes)
    };
    state.map_err(io::Error::other)
}

/// Returns the length of the output of [`encode`] without allocating it.
pub(crate) fn encoded_bytes<T: Serialize>(value: &T) -> usize {
    struct ByteCounter(usize);
    impl std::io::Write for ByteCounter {
        fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
            self.0 += bytes.len();
            Ok(bytes.len())
        }
        fn flush(&mut self) -> std::io::Result<()> {
            Ok(())
        }
    }
    let mut counter = ByteCounter(0);
    encode_into(&mut counter, value);
    counter.0
}

/// Checks at compile time that the state machine matches the type configuration.
const _: fn() = || {
    fn assert_state_machine<T: RaftStateMachine<TypeConfig>>() {}
    assert_state_machine::<super::storage::state_machine::StateMachine>();
};

impl From<Command> for Proposal {
    fn from(command: Command) -> Proposal {
        Proposal {
            commands: Some(vec![command]),
            ..Proposal::default()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_large_snapshots_are_compressed() {
        for (bytes, is_compressed) in [(1_000, false), (MESSAGE_BYTES_MAX, true)] {
            let state = Peer {
                name: "x".repeat(bytes),
                address: String::new(),
            };
            let snapshot = encode_snapshot(&state);
            assert_eq!(snapshot.len() < bytes, is_compressed);
            assert!(decode_snapshot::<Peer>(&snapshot).is_ok_and(|decoded| decoded == state));
        }
    }
}
