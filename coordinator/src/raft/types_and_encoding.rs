//! The openraft type configuration, and the MessagePack encoding of Raft data.

use std::fmt;
use std::io;

use openraft::storage::RaftStateMachine;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use store::LogRecord;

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
    /// The entry, response, node and snapshot types that openraft uses. The response is whether the
    /// entry took effect.
    pub(crate) TypeConfig:
        D = LogRecord,
        R = bool,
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

/// Checks at compile time that the state machine matches the type configuration.
const _: fn() = || {
    fn assert_state_machine<T: RaftStateMachine<TypeConfig>>() {}
    assert_state_machine::<super::storage::state_machine::StateMachine>();
};

pub(super) fn stopped_status(error: impl std::fmt::Display) -> tonic::Status {
    tonic::Status::unavailable(format!("this coordinator has stopped: {error}"))
}
