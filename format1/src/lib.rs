//! Replays the Raft logs of format 1, which hold commands instead of records.
//!
//! **This crate is frozen.** It is the state machine of commit `8795778e`, without the code that
//! applying a command never reaches. A command means what this code made of it, including every
//! message that it stored, so a change here would alter the state of existing clusters. The crate
//! depends on no other crate of Sterna. Only the migration in `store` and the Raft layer use it.

mod access;
mod archive;
mod assessment;
mod base;
mod cdc;
mod cutover;
mod engine;
mod plan;
mod protocol;
mod row;
mod schema;
mod spec;
mod sql;
mod state;
mod throttle;
mod transform;
mod verify;

use std::fmt;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

use self::access::AuditedCall;
use self::base::id::Millis;
use self::state::{Command, Entry, ExtendedCommand, State};

const SNAPSHOT_FILE_HEADER: &[u8] = b"sterna cluster snapshot 1\n";

/// The first bytes of zstd data. No MessagePack map starts with them.
const ZSTD_MAGIC: [u8; 4] = [0x28, 0xb5, 0x2f, 0xfd];

/// The content of one Raft log entry of format 1.
#[derive(Clone, Serialize, Deserialize)]
pub struct Proposal {
    at: Millis,
    /// `None` in an entry with `extended` commands.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    commands: Option<Vec<Command>>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    extended: Vec<ExtendedCommand>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    audit: Option<Box<AuditedCall>>,
    /// A snapshot file to be restored.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    snapshot: Option<Bytes>,
}

impl fmt::Debug for Proposal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Proposal")
            .field("at", &self.at.0)
            .finish_non_exhaustive()
    }
}

/// The replicated state of format 1, after some prefix of a log. The default is the empty state.
#[derive(Clone, Default)]
pub struct Replay {
    state: State,
}

impl Replay {
    /// Continues from a snapshot, which must already be decompressed.
    pub fn from_snapshot(message_pack: &[u8]) -> Result<Replay, rmp_serde::decode::Error> {
        let mut state: State = rmp_serde::from_slice(message_pack)?;
        state.reindex();
        Ok(Replay { state })
    }

    /// Applies the next log entry. A rejected command or an unreadable snapshot file changes nothing.
    pub fn apply(&mut self, proposal: Proposal) {
        let at = proposal.at;
        if let Some(call) = proposal.audit {
            self.state.record_call(at, *call);
        } else if let Some(file) = proposal.snapshot {
            if let Some(saved) = Replay::from_snapshot_file(&file) {
                let _ = self.state.restore(saved.state, at);
            }
        } else if let Some(commands) = proposal.commands {
            self.state.apply_entry(Entry { at, commands });
        } else {
            self.state.apply_commands(at, proposal.extended);
        }
    }

    /// Encodes the state as uncompressed MessagePack with named fields.
    pub fn to_snapshot(&self) -> Vec<u8> {
        rmp_serde::to_vec_named(&self.state).expect("the state can always be encoded")
    }

    /// Reads the file of `sterna operator snapshot save`: a header line, a checksum and the state.
    fn from_snapshot_file(file: &[u8]) -> Option<Replay> {
        let record = file.strip_prefix(SNAPSHOT_FILE_HEADER)?;
        let (checksum, body) = record.split_first_chunk::<8>()?;
        if u64::from_le_bytes(*checksum) != xxh3_64(body) {
            return None;
        }
        if body.starts_with(&ZSTD_MAGIC) {
            Replay::from_snapshot(&zstd::decode_all(body).ok()?).ok()
        } else {
            Replay::from_snapshot(body).ok()
        }
    }
}
