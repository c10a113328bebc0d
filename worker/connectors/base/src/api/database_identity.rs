//! Markers that identify a database regardless of the host name, socket, port forward, pooler or
//! link used to reach it.
//!
//! One endpoint reports its markers and the other checks whether it has them too. A preflight check
//! uses the result to reject a target that is the source or is linked to it by replication.

use std::ffi::OsString;
use std::hash::{BuildHasher, Hasher};
use std::path::{Path, PathBuf};

/// A marker that two connections share if they reach the same data.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum IdentityMarker {
    /// A temporary advisory lock. A session that sees the lock is on the same server (in
    /// PostgreSQL, in the same database).
    Lock(u64),
    /// An SQLite file, identified by its canonical path and, if it exists, by device and inode.
    File {
        inode: Option<(u64, u64)>,
        path: PathBuf,
    },
    /// A cluster of writable servers with the same data (Galera or Group Replication).
    Cluster(String),
    /// A MySQL server identified by its UUID, or a MariaDB server identified by GTIDs that it
    /// wrote.
    Server(String),
    /// A binlog position and the GTIDs up to it. Identifies a MariaDB server, which has no UUID.
    /// If `file` is empty, only the GTIDs are compared.
    Logged {
        file: String,
        offset: String,
        gtids: Vec<String>,
    },
    /// A PostgreSQL primary, identified by the properties that its standby shares.
    Primary {
        system: String,
        database: String,
        timeline: u32,
    },
}

/// The identity markers of one endpoint and of the servers from which it replicates.
pub struct DatabaseIdentity {
    /// Markers of this database.
    pub own: Vec<IdentityMarker>,
    /// Markers of the servers from which this database currently replicates.
    pub upstream: Vec<IdentityMarker>,
    /// Whether schema names are case-insensitive.
    pub folds_names: bool,
    /// A handle that holds the identifying advisory lock until it is dropped.
    pub held: Option<Box<dyn Send>>,
}

/// Returns a random advisory lock id.
pub fn random_lock_id() -> u64 {
    let random = std::collections::hash_map::RandomState::new();
    // MySQL and PostgreSQL both accept a non-negative 64-bit integer.
    random.build_hasher().finish() >> 1
}

/// Suffixes of the auxiliary files that SQLite keeps next to a database file.
const SIDECAR_SUFFIXES: [&str; 3] = ["-wal", "-shm", "-journal"];

impl IdentityMarker {
    /// Returns the marker of an SQLite file, which need not exist.
    pub fn of_file(path: &Path) -> IdentityMarker {
        use std::os::unix::fs::MetadataExt;
        let found = std::fs::metadata(path).ok();
        let real = path.canonicalize().or_else(|error| {
            // The file does not exist, but its directory may still be reached through a symbolic
            // link.
            let (folder, name) = path.parent().zip(path.file_name()).ok_or(error)?;
            Ok::<PathBuf, std::io::Error>(folder.canonicalize()?.join(name))
        });
        IdentityMarker::File {
            inode: found.map(|found| (found.dev(), found.ino())),
            path: real.unwrap_or_else(|_| path.to_owned()),
        }
    }

    /// Returns whether both markers refer to the same SQLite file, or one refers to a WAL,
    /// shared-memory or journal file of the other.
    pub fn is_file_of(&self, other: &IdentityMarker) -> bool {
        let (
            IdentityMarker::File { inode, path },
            IdentityMarker::File {
                inode: other_inode,
                path: other_path,
            },
        ) = (self, other)
        else {
            return false;
        };
        let is_sidecar = |path: &Path, other: &Path| {
            SIDECAR_SUFFIXES.iter().any(|suffix| {
                let mut name = OsString::from(path);
                name.push(suffix);
                name == other.as_os_str()
            })
        };
        (inode.is_some() && inode == other_inode)
            || path == other_path
            || is_sidecar(path, other_path)
            || is_sidecar(other_path, path)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn links_and_sidecar_files_identify_the_same_database() {
        let dir = tempfile::tempdir().expect("a folder");
        let at = |name: &str| dir.path().join(name);
        std::fs::write(at("a.db"), "").expect("written");
        std::fs::write(at("b.db"), "").expect("written");
        std::fs::hard_link(at("a.db"), at("hard.db")).expect("linked");
        std::os::unix::fs::symlink(at("a.db"), at("soft.db")).expect("linked");
        std::os::unix::fs::symlink(dir.path(), at("folder")).expect("linked");
        let source = IdentityMarker::of_file(&at("a.db"));
        for same in [
            "a.db",
            "hard.db",
            "soft.db",
            "folder/a.db",
            "a.db-wal",
            "folder/a.db-journal",
        ] {
            let other = IdentityMarker::of_file(&at(same));
            assert!(
                source.is_file_of(&other) && other.is_file_of(&source),
                "{same}"
            );
        }
        for other in ["b.db", "new.db", "a.db2", "new/a.db"] {
            assert!(
                !source.is_file_of(&IdentityMarker::of_file(&at(other))),
                "{other}"
            );
        }
    }
}
