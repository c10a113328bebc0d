//! Errors returned when a Raft node cannot start or a proposal fails.

use std::path::PathBuf;

use super::RaftConfig;
use super::storage::redb_file::DiskError;
use super::types_and_encoding::Peer;

/// An error from proposing a Raft entry or a membership change.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ProposeError {
    /// This coordinator is not the leader; contains the leader, if known. The entry may still be
    /// applied, so the caller must check the state.
    #[error("this coordinator is not the leader{}", leader_hint(.0))]
    NotLeader(Option<Peer>),
    #[error("the state directory is full: {0}")]
    StorageFull(String),
    #[error("this coordinator has stopped: {0}")]
    Stopped(String),
    /// The request was rejected. Nothing was changed unless the message says otherwise.
    #[error("{0}")]
    Refused(String),
    /// The change panicked, and had no effect.
    #[error("the change failed with an internal error: {0}")]
    Internal(String),
}

fn leader_hint(leader: &Option<Peer>) -> String {
    leader
        .as_ref()
        .map(|leader| format!("; the leader is {leader}"))
        .unwrap_or_default()
}

/// An error in opening the state directory, which prevents the Raft node from starting.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    #[error("state directory {0} is in use by another process")]
    DirBusy(PathBuf),
    /// Acknowledged data is corrupt or missing, so none of the directory's data is used.
    #[error(
        "the state directory is damaged: {0}; if the other coordinators have a quorum, remove \
         the directory and restart this coordinator to resynchronize it; otherwise restore \
         the directory from a backup"
    )]
    Damaged(String),
    /// The directory is intact but belongs to another coordinator, probably because of a wrong name
    /// or path.
    #[error(
        "state directory {dir} belongs to coordinator {owner}, but this coordinator is named \
         {name}"
    )]
    Another {
        dir: PathBuf,
        owner: String,
        name: String,
    },
    #[error("cannot use state directory {0}: {1}")]
    NewerFormat(PathBuf, store::StoreError),
    #[error("the state directory is full: {0}")]
    Full(String),
    #[error("cannot use the state directory: {0}")]
    Io(#[from] std::io::Error),
}

pub(super) fn start_error(config: &RaftConfig, error: DiskError) -> StartError {
    match error {
        DiskError::Busy => StartError::DirBusy(config.data_dir.clone()),
        DiskError::Damaged(what) => StartError::Damaged(what),
        DiskError::WrongOwner(owner) => StartError::Another {
            dir: config.data_dir.clone(),
            owner,
            name: config.name.clone(),
        },
        DiskError::NewerFormat(error) => StartError::NewerFormat(config.data_dir.clone(), error),
        DiskError::Full(what) => StartError::Full(what),
        DiskError::Io(_) | DiskError::Closed => StartError::Io(std::io::Error::other(error)),
    }
}
