//! The file of `sterna operator snapshot`: a header line, a checksum, and the compressed replicated state. It has no
//! Raft membership, so any new cluster can load it.

use std::ops::Bound;
use std::path::Path;

use common::base::error_code::{Code, Failure};
use control::state::State;
use store::Replica;

use super::injectable_io::IoHooks;
use super::storage::redb_file::{DiskError, add_checksum, verify_checksum};
use super::{LOG_FILE, open_files};

/// The body states its own format. The number here makes the releases that wrote format 1 refuse the file.
const HEADER: &[u8] = b"sterna cluster snapshot 2\n";
const FORMAT1_HEADER: &[u8] = b"sterna cluster snapshot 1\n";

pub fn encode(state: &State) -> Vec<u8> {
    let snapshot = Replica::from(state.clone()).to_snapshot();
    [HEADER, &add_checksum(&snapshot)].concat()
}

pub fn decode(file: &[u8]) -> Result<State, Failure> {
    let invalid = |why: String| {
        Failure::new(Code::Usage, format!("cannot read the snapshot: {why}"))
            .fix("use an intact file from `sterna operator snapshot save`, with the same or a newer version of Sterna")
    };
    let record = file
        .strip_prefix(HEADER)
        .or(file.strip_prefix(FORMAT1_HEADER))
        .ok_or_else(|| invalid("it is not a cluster snapshot".to_owned()))?;
    let body = verify_checksum("the file", record).map_err(|error| invalid(error.to_string()))?;
    let state = Replica::from_snapshot(body).and_then(|replica| replica.state().cloned());
    state.map_err(|error| invalid(error.to_string()))
}

/// Builds a snapshot from the state directory of a stopped coordinator. It includes the entries that are not known to
/// be committed, because a lost leader may have acknowledged them. Blocks the thread.
pub fn from_state_directory(dir: &Path) -> Result<Vec<u8>, Failure> {
    if !dir.join(LOG_FILE).exists() {
        return Err(Failure::new(
            Code::Usage,
            format!("{} is not a coordinator's data directory", dir.display()),
        ));
    }
    let read = || {
        let (log, machine, _) = open_files(dir, &IoHooks::default())?;
        let first = machine
            .last_applied()
            .map_or(Bound::Unbounded, |id| Bound::Excluded(id.index));
        machine.apply_all(log.entries_in((first, Bound::Unbounded), usize::MAX)?)?;
        Ok(encode(&machine.draft()?.0.state))
    };
    read().map_err(|error| match error {
        DiskError::Busy => Failure::new(Code::StateDirBusy, format!("{}: {error}", dir.display()))
            .fix("stop the coordinator first, or omit --data-dir to save through the running cluster"),
        error => Failure::new(Code::StateDirDamaged, error.to_string()),
    })
}
