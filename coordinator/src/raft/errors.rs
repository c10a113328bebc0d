//! What can't be done, as others are told it.

use std::path::PathBuf;

use super::RaftConfig;
use super::disk::DiskError;
use super::types::Peer;

/// Why a proposal has no answer.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ProposeError {
    /// Another one leads, if any is known. The entry may still be applied: look at the state.
    #[error("this coordinator is not the leader{}", known(.0))]
    NotLeader(Option<Peer>),
    #[error("the state directory is full: {0}")]
    StorageFull(String),
    #[error("this coordinator has stopped: {0}")]
    Stopped(String),
    /// It can't be done as asked; nothing was changed unless the text says so.
    #[error("{0}")]
    Refused(String),
}

fn known(leader: &Option<Peer>) -> String {
    leader
        .as_ref()
        .map(|leader| format!("; the leader is {leader}"))
        .unwrap_or_default()
}

/// Why a coordinator can't start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    #[error("state directory {0} is in use by another process")]
    DirBusy(PathBuf),
    /// What it was acknowledged is not all here; nothing of it is served.
    #[error(
        "the state directory is damaged: {0}; if the other coordinators have a quorum, remove \
         the directory and restart this coordinator to resynchronize it; otherwise restore \
         the directory from a backup"
    )]
    Damaged(String),
    /// A slip in the name or in the path: it is a healthy member's.
    #[error(
        "state directory {dir} belongs to coordinator {owner}, but this coordinator is named \
         {name}"
    )]
    Another {
        dir: PathBuf,
        owner: String,
        name: String,
    },
    #[error("the state directory is full: {0}")]
    Full(String),
    #[error("cannot use the state directory: {0}")]
    Io(#[from] std::io::Error),
}

pub(super) fn start_error(config: &RaftConfig, error: DiskError) -> StartError {
    match error {
        DiskError::Busy => StartError::DirBusy(config.data_dir.clone()),
        DiskError::Damaged(what) => StartError::Damaged(what),
        DiskError::Another(owner) => StartError::Another {
            dir: config.data_dir.clone(),
            owner,
            name: config.name.clone(),
        },
        DiskError::Full(what) => StartError::Full(what),
        DiskError::Io(_) | DiskError::Closed => StartError::Io(std::io::Error::other(error)),
    }
}
