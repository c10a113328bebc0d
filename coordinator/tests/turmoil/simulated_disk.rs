//! A simulated redb storage backend that loses unsynced data. A crash keeps a random subset of the
//! writes since the last sync, some torn at a sector boundary. Later writes by the crashed process
//! fail.

use std::collections::BTreeMap;
use std::io::{Error, ErrorKind, Result};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use redb::{Builder, Database, DatabaseError, StorageBackend};

use crate::rng::Rng;

const SECTOR_BYTES: usize = 512;

#[derive(Default)]
pub struct SimDisks {
    files: Mutex<BTreeMap<PathBuf, Arc<Mutex<SimFile>>>>,
}

#[derive(Default, Debug)]
struct SimFile {
    /// The content that is guaranteed to survive a crash.
    durable: Vec<u8>,
    /// The content visible to the process, including unsynced writes.
    visible: Vec<u8>,
    unsynced: Vec<FileOp>,
    /// Incremented on each crash to invalidate open handles.
    generation: u64,
    /// Whether the next sync fails. As with fsync, the durable content is then undefined.
    sync_fails: bool,
}

#[derive(Clone, Debug)]
enum FileOp {
    Write(usize, Vec<u8>),
    Length(usize),
}

impl FileOp {
    fn apply_to(&self, bytes: &mut Vec<u8>) {
        match self {
            FileOp::Length(length) => bytes.resize(*length, 0),
            FileOp::Write(offset, data) => {
                let end = offset + data.len();
                if bytes.len() < end {
                    bytes.resize(end, 0);
                }
                bytes[*offset..end].copy_from_slice(data);
            }
        }
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl SimDisks {
    pub fn open(
        &self,
        path: &Path,
        builder: &Builder,
    ) -> std::result::Result<Database, DatabaseError> {
        let file = lock(&self.files)
            .entry(path.to_owned())
            .or_default()
            .clone();
        let life = lock(&file).generation;
        builder.create_with_backend(SimFileHandle {
            file,
            generation: life,
        })
    }

    fn files_in(&self, dir: &Path) -> Vec<Arc<Mutex<SimFile>>> {
        let files = lock(&self.files);
        let matching = files.iter().filter(|(path, _)| path.starts_with(dir));
        matching.map(|(_, file)| file.clone()).collect()
    }

    /// Simulates a crash of the process that has the files in `dir` open.
    pub fn crash(&self, dir: &Path, rng: &mut Rng) {
        for file in self.files_in(dir) {
            let mut file = lock(&file);
            for op in std::mem::take(&mut file.unsynced) {
                match (rng.below(4), op) {
                    (0, _) => {}
                    (1, FileOp::Write(offset, data)) => {
                        let sectors = rng.below(data.len().div_ceil(SECTOR_BYTES) as u64 + 1);
                        let written = data.len().min(sectors as usize * SECTOR_BYTES);
                        FileOp::Write(offset, data[..written].to_vec()).apply_to(&mut file.durable);
                    }
                    (_, op) => op.apply_to(&mut file.durable),
                }
            }
            file.visible = file.durable.clone();
            file.generation += 1;
            file.sync_fails = false;
        }
    }

    /// Simulates replacing the disk with an empty one.
    pub fn wipe(&self, dir: &Path) {
        lock(&self.files).retain(|path, _| !path.starts_with(dir));
    }

    pub fn fail_next_sync(&self, dir: &Path) {
        for file in self.files_in(dir) {
            lock(&file).sync_fails = true;
        }
    }
}

#[derive(Debug)]
struct SimFileHandle {
    file: Arc<Mutex<SimFile>>,
    generation: u64,
}

impl SimFileHandle {
    fn file(&self) -> Result<MutexGuard<'_, SimFile>> {
        let file = lock(&self.file);
        if file.generation == self.generation {
            Ok(file)
        } else {
            Err(Error::new(ErrorKind::BrokenPipe, "this process is dead"))
        }
    }

    fn record(&self, op: FileOp) -> Result<()> {
        let mut file = self.file()?;
        op.apply_to(&mut file.visible);
        file.unsynced.push(op);
        Ok(())
    }
}

impl StorageBackend for SimFileHandle {
    fn len(&self) -> Result<u64> {
        Ok(self.file()?.visible.len() as u64)
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<()> {
        let file = self.file()?;
        let from = offset as usize;
        let bytes = file.visible.get(from..from + out.len());
        out.copy_from_slice(bytes.ok_or(ErrorKind::UnexpectedEof)?);
        Ok(())
    }

    fn set_len(&self, len: u64) -> Result<()> {
        self.record(FileOp::Length(len as usize))
    }

    fn sync_data(&self) -> Result<()> {
        let mut file = self.file()?;
        if std::mem::take(&mut file.sync_fails) {
            return Err(Error::other("the disk reports an I/O error"));
        }
        for op in std::mem::take(&mut file.unsynced) {
            op.apply_to(&mut file.durable);
        }
        Ok(())
    }

    fn write(&self, offset: u64, data: &[u8]) -> Result<()> {
        self.record(FileOp::Write(offset as usize, data.to_vec()))
    }
}
