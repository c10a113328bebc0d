//! The directory in which a worker saves the rows that resyncs and repairs delete or overwrite.
//!
//! Only the worker's user can read the files. A file is complete and durable once it has its final
//! name. If the size limit is reached, files older than [`RETENTION`] are removed; if that is not
//! enough, saving fails.

use std::fs::{self, DirBuilder, File};
use std::hash::{DefaultHasher, Hasher};
use std::io::{self, BufWriter, Write};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;
use std::time::Duration;

use common::base::id::JobUid;
use tempfile::NamedTempFile;
use tokio::sync::{Mutex, MutexGuard};

pub const DIRECTORY_VARIABLE: &str = "STERNA_SAVED_ROWS_DIR";
pub const LIMIT_VARIABLE: &str = "STERNA_SAVED_ROWS_MIB";
const DEFAULT_LIMIT_MIB: u64 = 1_024;
const RETENTION: Duration = Duration::from_secs(30 * 24 * 3_600);
/// Files without this prefix are neither counted nor removed.
const FILE_PREFIX: &str = "saved-rows-";

/// A worker's directory of saved rows. The worker writes one file at a time.
#[derive(Default)]
pub struct SavedRowStore {
    pub default_directory: OnceLock<PathBuf>,
    writing: Mutex<()>,
}

/// A file that is being written. Dropping it removes the file.
pub struct SavedRowFile<'a> {
    file: BufWriter<NamedTempFile>,
    directory: PathBuf,
    content_hash: DefaultHasher,
    used_bytes: u64,
    limit_mib: u64,
    _writing: MutexGuard<'a, ()>,
}

impl SavedRowStore {
    pub fn directory(&self) -> PathBuf {
        let configured = std::env::var_os(DIRECTORY_VARIABLE).filter(|value| !value.is_empty());
        let directory = configured
            .map(PathBuf::from)
            .or_else(|| self.default_directory.get().cloned())
            .unwrap_or_else(|| PathBuf::from("saved-rows"));
        std::path::absolute(&directory).unwrap_or(directory)
    }

    pub async fn create_file(&self) -> io::Result<SavedRowFile<'_>> {
        let limit_mib = match std::env::var(LIMIT_VARIABLE) {
            Ok(text) => text.parse().map_err(|_| {
                io::Error::other(format!(
                    "{LIMIT_VARIABLE} is {text:?}, but must be a number"
                ))
            })?,
            Err(_) => DEFAULT_LIMIT_MIB,
        };
        let (writing, directory) = (self.writing.lock().await, self.directory());
        DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(&directory)?;
        Ok(SavedRowFile {
            used_bytes: list_files(&directory)?.map(|(_, file)| file.len()).sum(),
            file: BufWriter::new(NamedTempFile::with_prefix_in(FILE_PREFIX, &directory)?),
            directory,
            content_hash: DefaultHasher::new(),
            limit_mib,
            _writing: writing,
        })
    }
}

impl SavedRowFile<'_> {
    pub fn append(&mut self, line: &[u8]) -> io::Result<()> {
        self.used_bytes += line.len() as u64;
        if self.exceeds_limit() {
            self.make_room()?;
        }
        self.content_hash.write(line);
        self.file.write_all(line)
    }

    fn exceeds_limit(&self) -> bool {
        self.used_bytes > self.limit_mib.saturating_mul(1 << 20)
    }

    fn make_room(&mut self) -> io::Result<()> {
        for (path, file) in list_files(&self.directory)? {
            let is_expired = file.modified()?.elapsed().is_ok_and(|age| age > RETENTION);
            if is_expired && fs::remove_file(path).is_ok() {
                self.used_bytes = self.used_bytes.saturating_sub(file.len());
            }
        }
        if self.exceeds_limit() {
            return Err(io::Error::other(format!(
                "the files would exceed {} MiB",
                self.limit_mib
            )));
        }
        Ok(())
    }

    /// Makes the file durable, and returns a pattern that matches all files of the job. The name
    /// depends on the content, so a retry that saves the same rows adds no file.
    pub async fn commit(self, job: &JobUid) -> io::Result<PathBuf> {
        let (file, directory) = (self.file.into_inner()?, self.directory);
        let path = |part: &str| directory.join(format!("{FILE_PREFIX}{job}-{part}.jsonl"));
        let (path, pattern) = (
            path(&format!("{:016x}", self.content_hash.finish())),
            path("*"),
        );
        let persist = move || -> io::Result<()> {
            file.as_file().sync_all()?;
            file.persist(path)?;
            // The directory may be new. Its parent need not be readable or support syncing.
            if let Some(Ok(parent)) = directory.parent().map(File::open) {
                let _ = parent.sync_all();
            }
            File::open(directory)?.sync_all()
        };
        tokio::task::spawn_blocking(persist).await??;
        Ok(pattern)
    }
}

fn list_files(
    directory: &Path,
) -> io::Result<impl Iterator<Item = (PathBuf, fs::Metadata)> + use<>> {
    Ok(fs::read_dir(directory)?
        .flatten()
        .filter(|entry| entry.file_name().to_string_lossy().starts_with(FILE_PREFIX))
        .filter_map(|entry| Some((entry.path(), entry.metadata().ok()?))))
}
