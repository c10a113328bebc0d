//! Direct access to a database file, which must never close a descriptor: that would release all
//! POSIX locks that this process holds on the file, and let another process write during a Sterna
//! transaction.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::fs::File;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::{Arc, Mutex, PoisonError};

/// One descriptor per device and inode.
static FILES: Mutex<BTreeMap<(u64, u64), Arc<File>>> = Mutex::new(BTreeMap::new());

/// Returns a read-only descriptor that stays open until the file is deleted.
pub(crate) fn open(path: &Path) -> io::Result<Arc<File>> {
    let known = std::fs::metadata(path)?;
    let mut files = FILES.lock().unwrap_or_else(PoisonError::into_inner);
    files.retain(|_, file| !file.metadata().is_ok_and(|file| file.nlink() == 0));
    Ok(Arc::clone(match files.entry((known.dev(), known.ino())) {
        Entry::Occupied(entry) => entry.into_mut(),
        Entry::Vacant(entry) => entry.insert(Arc::new(File::open(path)?)),
    }))
}
