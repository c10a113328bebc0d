//! Whom sessions of ours wait for. SQLite says only that a file is locked; Linux lists by whom.

use std::collections::BTreeSet;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard, PoisonError};

/// As many are named as anybody reads.
const NAMED_MAX: usize = 3;
/// SQLite locks bytes of a file from here on, <https://www.sqlite.org/fileformat.html#the_lock_byte_page>.
const LOCK_BYTES: u64 = 1 << 30;
/// With a log, a writer locks this byte of the file `-shm`, <https://www.sqlite.org/walformat.html#locks>.
const LOG_WRITER: u64 = 120;

/// A file for each session that was refused a lock and asks for it again.
static REFUSED: Mutex<Vec<PathBuf>> = Mutex::new(Vec::new());

fn refused() -> MutexGuard<'static, Vec<PathBuf>> {
    REFUSED.lock().unwrap_or_else(PoisonError::into_inner)
}

/// A session waits for a lock of the file, until this is dropped.
pub struct Refused(PathBuf);

impl Refused {
    pub fn of(path: &Path) -> Refused {
        refused().push(path.to_owned());
        Refused(path.to_owned())
    }
}

impl Drop for Refused {
    fn drop(&mut self) {
        let mut refused = refused();
        if let Some(at) = refused.iter().position(|path| *path == self.0) {
            refused.swap_remove(at);
        }
    }
}

/// See [`crate::connector::Connector::waits_for`]. Programs like ours aren't named: a job's own writers take turns.
pub async fn waits_for(path: &Path) -> Option<String> {
    if !refused().iter().any(|one| one == path) {
        return None;
    }
    let file = path.display();
    let holders = holders(path).await.unwrap_or_default();
    if holders.is_empty() {
        // Of another system, or of another container.
        return Some(format!("an unidentified process that has locked {file}"));
    }
    let (ours, mut named) = (program(std::process::id()).await, Vec::new());
    for pid in holders {
        let name = program(pid).await;
        if name != ours && named.len() < NAMED_MAX {
            named.push(format!("process {pid} ({name}), which has locked {file}"));
        }
    }
    (!named.is_empty()).then(|| named.join("; "))
}

async fn program(pid: u32) -> String {
    let name = tokio::fs::read_to_string(format!("/proc/{pid}/comm")).await;
    name.map_or_else(|_| "unknown".to_owned(), |name| name.trim().to_owned())
}

/// The processes that keep a writer waiting: with a log another writer, else readers too.
async fn holders(path: &Path) -> Option<BTreeSet<u32>> {
    // The log lies beside the file itself, not beside a link to it.
    let path = tokio::fs::canonicalize(path).await.ok()?;
    let inode = tokio::fs::metadata(&path).await.ok()?.ino();
    let mut shared = path.into_os_string();
    shared.push("-shm");
    let shared = tokio::fs::metadata(shared).await.ok();
    let listed = tokio::fs::read_to_string("/proc/locks").await.ok()?;
    let is_in_the_way = |lock: &Lock| match &shared {
        Some(shared) if lock.inode == shared.ino() => lock.writes && lock.from == LOG_WRITER,
        _ => lock.inode == inode && lock.from >= LOCK_BYTES && (lock.writes || shared.is_none()),
    };
    let locks = listed.lines().filter_map(Lock::read).filter(is_in_the_way);
    Some(locks.map(|lock| lock.pid).collect())
}

/// A lock that is held. Its device isn't asked: overlayfs and Btrfs tell another one than `stat`.
struct Lock {
    writes: bool,
    pid: u32,
    inode: u64,
    from: u64,
}

impl Lock {
    /// Of a line like `3: POSIX  ADVISORY  WRITE 2019 fe:00:10117130 120 120`.
    fn read(line: &str) -> Option<Lock> {
        let words: Vec<&str> = line.split_whitespace().collect();
        let [_, "POSIX", _, kind, pid, file, from, _] = words[..] else {
            return None;
        };
        Some(Lock {
            writes: kind == "WRITE",
            pid: pid.parse().ok()?,
            inode: file.rsplit(':').next()?.parse().ok()?,
            from: from.parse().ok()?,
        })
    }
}
