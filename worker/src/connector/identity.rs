//! By what a database is recognized, whatever host name, socket, port forward, pooler or link leads
//! to it. One end tells its signs, the other says whether it has them too; what follows from that is
//! decided in [`crate::checks::kin`].

use std::ffi::OsString;
use std::hash::{BuildHasher, Hasher};
use std::path::{Path, PathBuf};

/// What two connections can have in common.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Sign {
    /// A lock that is held for the moment: whoever sees it is at the same server (PostgreSQL: in
    /// the same database).
    Lock(u64),
    /// An SQLite file: device and number, None while there is none, and its path without links.
    File {
        inode: Option<(u64, u64)>,
        path: PathBuf,
    },
    /// Servers that hold the same data, each writable: Galera, group replication.
    Cluster(String),
    /// MySQL: a server by its uuid. MariaDB: by GTIDs that it wrote.
    Server(String),
    /// MariaDB, which has none: a place in the server's log, and the transactions up to it.
    Logged {
        file: String,
        offset: String,
        gtids: Vec<String>,
    },
    /// PostgreSQL: a primary by what its standby has of it.
    Primary {
        system: String,
        database: String,
        timeline: u32,
    },
}

/// What one end tells of itself.
pub struct Signs {
    /// Of its data.
    pub own: Vec<Sign>,
    /// Of the servers whose changes it takes over now.
    pub upstream: Vec<Sign>,
    /// Schemas whose names differ in case alone are one.
    pub folds_names: bool,
    /// Keeps the lock until it is dropped.
    pub held: Option<Box<dyn Send>>,
}

/// The name of a lock that nobody else takes at the same time.
pub fn lock_name() -> u64 {
    let random = std::collections::hash_map::RandomState::new();
    // Both servers' locks take a positive number of 64 bits.
    random.build_hasher().finish() >> 1
}

/// What SQLite keeps beside a file, under its name.
const BESIDE: [&str; 3] = ["-wal", "-shm", "-journal"];

impl Sign {
    /// The sign of an SQLite file, be it there or not.
    pub fn of_file(path: &Path) -> Sign {
        use std::os::unix::fs::MetadataExt;
        let found = std::fs::metadata(path).ok();
        let real = path.canonicalize().or_else(|error| {
            // Its folder may be reached by a link all the same.
            let (folder, name) = path.parent().zip(path.file_name()).ok_or(error)?;
            Ok::<PathBuf, std::io::Error>(folder.canonicalize()?.join(name))
        });
        Sign::File {
            inode: found.map(|found| (found.dev(), found.ino())),
            path: real.unwrap_or_else(|_| path.to_owned()),
        }
    }

    /// Whether two files are one, or one is a part of the other.
    pub fn is_file_of(&self, other: &Sign) -> bool {
        let (
            Sign::File { inode, path },
            Sign::File {
                inode: other_inode,
                path: other_path,
            },
        ) = (self, other)
        else {
            return false;
        };
        let beside = |path: &Path, other: &Path| {
            BESIDE.iter().any(|suffix| {
                let mut name = OsString::from(path);
                name.push(suffix);
                name == other.as_os_str()
            })
        };
        (inode.is_some() && inode == other_inode)
            || path == other_path
            || beside(path, other_path)
            || beside(other_path, path)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_is_known_by_links_and_by_what_is_beside_it() {
        let dir = tempfile::tempdir().expect("a folder");
        let at = |name: &str| dir.path().join(name);
        std::fs::write(at("a.db"), "").expect("written");
        std::fs::write(at("b.db"), "").expect("written");
        std::fs::hard_link(at("a.db"), at("hard.db")).expect("linked");
        std::os::unix::fs::symlink(at("a.db"), at("soft.db")).expect("linked");
        std::os::unix::fs::symlink(dir.path(), at("folder")).expect("linked");
        let source = Sign::of_file(&at("a.db"));
        for same in [
            "a.db",
            "hard.db",
            "soft.db",
            "folder/a.db",
            "a.db-wal",
            "folder/a.db-journal",
        ] {
            let other = Sign::of_file(&at(same));
            assert!(
                source.is_file_of(&other) && other.is_file_of(&source),
                "{same}"
            );
        }
        for other in ["b.db", "new.db", "a.db2", "new/a.db"] {
            assert!(!source.is_file_of(&Sign::of_file(&at(other))), "{other}");
        }
    }
}
