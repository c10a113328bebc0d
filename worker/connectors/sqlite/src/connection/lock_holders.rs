//! Identifies the processes whose file locks block Sterna. SQLite reports only that a database is
//! locked, so the holders are read from Linux's `/proc/locks`.

use std::collections::BTreeSet;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard, PoisonError};

/// Maximum number of blocking processes listed in a message.
const LISTED_MAX: usize = 3;
/// Offset of the bytes that SQLite locks in a database file. See
/// <https://www.sqlite.org/fileformat.html#the_lock_byte_page>.
pub(super) const LOCK_PAGE_OFFSET: u64 = 1 << 30;
/// Offset of the byte in the `-shm` file that a writer locks in WAL mode. See
/// <https://www.sqlite.org/walformat.html#locks>.
const WAL_WRITE_LOCK_OFFSET: u64 = 120;

/// The database path of each session that is currently waiting for a lock.
static WAITING_PATHS: Mutex<Vec<PathBuf>> = Mutex::new(Vec::new());

fn waiting_paths() -> MutexGuard<'static, Vec<PathBuf>> {
    WAITING_PATHS.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Marks a session as waiting for a database lock until this guard is dropped.
pub(crate) struct LockWaitGuard(PathBuf);

impl LockWaitGuard {
    pub(crate) fn register(path: &Path) -> LockWaitGuard {
        waiting_paths().push(path.to_owned());
        LockWaitGuard(path.to_owned())
    }
}

impl Drop for LockWaitGuard {
    fn drop(&mut self) {
        let mut refused = waiting_paths();
        if let Some(at) = refused.iter().position(|path| *path == self.0) {
            refused.swap_remove(at);
        }
    }
}

/// Describes the processes that block a session waiting on `path`, if any. Sterna processes are
/// omitted, because a job's writers normally wait for each other.
pub(crate) async fn describe_blockers(path: &Path) -> Option<String> {
    if !waiting_paths().iter().any(|waiting| waiting == path) {
        return None;
    }
    let file = path.display();
    let holders = blocking_pids(path).await.unwrap_or_default();
    if holders.is_empty() {
        // The lock holder is not visible, for example because it runs on another system or in
        // another container.
        return Some(format!("an unidentified process that has locked {file}"));
    }
    let (own_name, mut named) = (process_name(std::process::id()).await, Vec::new());
    for pid in holders {
        let name = process_name(pid).await;
        if name != own_name && named.len() < LISTED_MAX {
            named.push(format!("process {pid} ({name}), which has locked {file}"));
        }
    }
    (!named.is_empty()).then(|| named.join("; "))
}

async fn process_name(pid: u32) -> String {
    let name = tokio::fs::read_to_string(format!("/proc/{pid}/comm")).await;
    name.map_or_else(|_| "unknown".to_owned(), |name| name.trim().to_owned())
}

/// Returns the IDs of the processes that block a writer: other writers in WAL mode, and otherwise
/// readers as well.
async fn blocking_pids(path: &Path) -> Option<BTreeSet<u32>> {
    // The WAL files are next to the real file, not next to a symbolic link to it.
    let path = tokio::fs::canonicalize(path).await.ok()?;
    let inode = tokio::fs::metadata(&path).await.ok()?.ino();
    let mut shared = path.into_os_string();
    shared.push("-shm");
    let shared = tokio::fs::metadata(shared).await.ok();
    let listed = tokio::fs::read_to_string("/proc/locks").await.ok()?;
    let is_blocking = |lock: &PosixLock| match &shared {
        Some(shared) if lock.inode == shared.ino() => {
            lock.is_write && lock.offset == WAL_WRITE_LOCK_OFFSET
        }
        _ => {
            lock.inode == inode
                && lock.offset >= LOCK_PAGE_OFFSET
                && (lock.is_write || shared.is_none())
        }
    };
    let locks = listed
        .lines()
        .filter_map(PosixLock::parse)
        .filter(is_blocking);
    Some(locks.map(|lock| lock.pid).collect())
}

/// A granted POSIX file lock. The device is ignored because overlayfs and Btrfs report a different
/// one in `/proc/locks` than in `stat`.
struct PosixLock {
    is_write: bool,
    pid: u32,
    inode: u64,
    offset: u64,
}

impl PosixLock {
    /// Parses a line of `/proc/locks`, such as `3: POSIX  ADVISORY  WRITE 2019 fe:00:10117130 120
    /// 120`.
    fn parse(line: &str) -> Option<PosixLock> {
        let words: Vec<&str> = line.split_whitespace().collect();
        let [_, "POSIX", _, kind, pid, file, from, _] = words[..] else {
            return None;
        };
        Some(PosixLock {
            is_write: kind == "WRITE",
            pid: pid.parse().ok()?,
            inode: file.rsplit(':').next()?.parse().ok()?,
            offset: from.parse().ok()?,
        })
    }
}
