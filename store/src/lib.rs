//! The stored form of the replicated state: Raft log entries, snapshots and their migrations.
//!
//! Stored data is a MessagePack document with a format number. The log holds changes to that
//! document, never commands, so reading it needs none of the logic of the release that wrote it. Data
//! of an older format is migrated as a document, and only then decoded into the live types.
//!
//! Format 1 logged commands. The frozen crate `format1` replays them.

#![warn(unreachable_pub)]

mod compression;
pub mod document;
mod entry;
mod migrations;
mod replica;

pub use self::entry::{ChangePart, LogRecord};
pub use self::replica::{Draft, PreparedChange, Replica};

pub use common::stored::FORMAT;

/// The reason why stored state cannot be read.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum StoreError {
    #[error("a newer version of Sterna stored it in format {0}; this version reads up to {FORMAT}")]
    NewerFormat(u32),
    #[error("{0}")]
    Invalid(String),
}

impl StoreError {
    fn invalid(error: impl ToString) -> StoreError {
        StoreError::Invalid(error.to_string())
    }
}

/// Refuses data of a format that this release does not know.
pub fn check_format(format: u32) -> Result<(), StoreError> {
    if format > FORMAT {
        return Err(StoreError::NewerFormat(format));
    }
    Ok(())
}
