//! The directory in which a worker saves the rows that resyncs and repairs delete or overwrite.
//!
//! Only the worker's user can read the files. A file is complete and durable once it has its final
//! name. If the size limit is reached, files older than [`RETENTION`] are removed; if that is not
//! enough, saving fails.

use std::fs::{self, DirBuilder, File};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::io::{self, BufWriter, Write};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;
use std::time::Duration;

use common::base::error_code::Code;
use common::base::id::JobUid;
use common::plan::preflight_result::{Check, CheckScope};
use tempfile::NamedTempFile;
use tokio::sync::{Mutex, MutexGuard};

pub(crate) const DIRECTORY_VARIABLE: &str = "STERNA_SAVED_ROWS_DIR";
pub(crate) const LIMIT_VARIABLE: &str = "STERNA_SAVED_ROWS_MIB";
/// Set by a deployment whose directory does not outlive the worker.
const EPHEMERAL_VARIABLE: &str = "STERNA_SAVED_ROWS_EPHEMERAL";
const DEFAULT_LIMIT_MIB: u64 = 1_024;
const RETENTION: Duration = Duration::from_secs(30 * 24 * 3_600);
/// Files without this prefix are neither counted nor removed.
const FILE_PREFIX: &str = "saved-rows-";
const PROVISIONAL_SUFFIX: &str = "-provisional.jsonl";
/// The age at which a provisional file counts toward the limit, because its task was interrupted.
const PROVISIONAL_AGE: Duration = Duration::from_secs(6 * 3_600);

/// What a file holds, which decides how the size limit applies.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum SavedRowKind {
    /// Rows that are about to change. They must fit within the limit.
    Planned,
    /// All rows of one range, which may change. The directory must not be over the limit already.
    Provisional,
    /// The rows of a provisional file that did change. They replace that file, so no limit applies.
    Confirmed,
}

/// A worker's directory of saved rows. The worker writes one file at a time.
#[derive(Default)]
pub struct SavedRowStore {
    pub default_directory: OnceLock<PathBuf>,
    writing: Mutex<()>,
}

/// A file that is being written. Dropping it removes the file.
pub(crate) struct SavedRowFile<'a> {
    file: BufWriter<NamedTempFile>,
    directory: PathBuf,
    kind: SavedRowKind,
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

    /// Returns a pattern that matches all files of the job.
    pub fn pattern(&self, job: &JobUid) -> PathBuf {
        self.directory().join(format!("{FILE_PREFIX}{job}-*.jsonl"))
    }

    pub(crate) fn has_files_of(&self, job: &JobUid) -> bool {
        let prefix = format!("{FILE_PREFIX}{job}-");
        let mut files = fs::read_dir(self.directory())
            .into_iter()
            .flatten()
            .flatten();
        files.any(|file| file.file_name().to_string_lossy().starts_with(&prefix))
    }

    /// Fails unless the directory is writable or can be created. Leaves nothing behind.
    pub fn probe(&self) -> io::Result<()> {
        limit_mib()?;
        let directory = self.directory();
        let existing = directory.ancestors().find(|path| path.exists());
        tempfile::tempfile_in(existing.unwrap_or(&directory))?.write_all(b"\n")
    }

    /// Returns a warning if rows cannot be saved, or would not outlive the worker.
    pub fn check(&self) -> Option<Check> {
        let (problem, effect) = match self.probe() {
            Err(error) => (
                format!("is unusable: {error}"),
                "a resync or repair that must delete or overwrite rows will stop",
            ),
            Ok(()) if is_ephemeral() => (
                "is lost when its worker is removed".to_owned(),
                "the rows that a resync or repair saves must be copied elsewhere at once",
            ),
            Ok(()) => return None,
        };
        let found = format!(
            "the directory for saved rows, {}, {problem}",
            self.directory().display()
        );
        let check = Check::warning("saved-rows", CheckScope::Both, Code::StateDirFull, found);
        Some(check.means(effect).fix(format!(
            "-- set {DIRECTORY_VARIABLE} to a writable directory on persistent storage"
        )))
    }

    pub(crate) async fn create_file(&self, kind: SavedRowKind) -> io::Result<SavedRowFile<'_>> {
        let limit_mib = limit_mib()?;
        let (writing, directory) = (self.writing.lock().await, self.directory());
        DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(&directory)?;
        let mut file = SavedRowFile {
            kind,
            used_bytes: list_files(&directory)?.map(|(_, file)| file.len()).sum(),
            file: BufWriter::new(NamedTempFile::with_prefix_in(FILE_PREFIX, &directory)?),
            directory,
            content_hash: DefaultHasher::new(),
            limit_mib,
            _writing: writing,
        };
        if kind == SavedRowKind::Provisional {
            // The task removes this file, so no other task may share its name.
            file.file.get_ref().path().hash(&mut file.content_hash);
            if file.exceeds_limit() {
                file.make_room()?;
            }
        }
        Ok(file)
    }
}

impl SavedRowFile<'_> {
    pub(crate) fn append(&mut self, line: &[u8]) -> io::Result<()> {
        self.used_bytes += line.len() as u64;
        if self.kind == SavedRowKind::Planned && self.exceeds_limit() {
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

    /// Makes the file durable, and returns its path. The name depends on the content, so a retry that
    /// saves the same rows adds no file.
    pub(crate) async fn commit(self, job: &JobUid) -> io::Result<PathBuf> {
        let (file, directory) = (self.file.into_inner()?, self.directory);
        let suffix = match self.kind {
            SavedRowKind::Provisional => PROVISIONAL_SUFFIX,
            SavedRowKind::Planned | SavedRowKind::Confirmed => ".jsonl",
        };
        let hash = self.content_hash.finish();
        let path = directory.join(format!("{FILE_PREFIX}{job}-{hash:016x}{suffix}"));
        let persist = move || -> io::Result<PathBuf> {
            file.as_file().sync_all()?;
            file.persist(&path)?;
            // The directory may be new. Its parent need not be readable or support syncing.
            if let Some(Ok(parent)) = directory.parent().map(File::open) {
                let _ = parent.sync_all();
            }
            File::open(directory)?.sync_all()?;
            Ok(path)
        };
        tokio::task::spawn_blocking(persist).await?
    }
}

pub(crate) fn is_ephemeral() -> bool {
    std::env::var_os(EPHEMERAL_VARIABLE).is_some_and(|value| value == "1")
}

fn limit_mib() -> io::Result<u64> {
    let Ok(text) = std::env::var(LIMIT_VARIABLE) else {
        return Ok(DEFAULT_LIMIT_MIB);
    };
    text.parse().map_err(|_| {
        io::Error::other(format!(
            "{LIMIT_VARIABLE} is {text:?}, but must be a number"
        ))
    })
}

fn is_in_use(path: &Path, file: &fs::Metadata) -> bool {
    let age = file.modified().ok().and_then(|time| time.elapsed().ok());
    path.to_string_lossy().ends_with(PROVISIONAL_SUFFIX)
        && age.unwrap_or_default() < PROVISIONAL_AGE
}

/// Returns the files that count toward the limit.
fn list_files(
    directory: &Path,
) -> io::Result<impl Iterator<Item = (PathBuf, fs::Metadata)> + use<>> {
    Ok(fs::read_dir(directory)?
        .flatten()
        .filter(|entry| entry.file_name().to_string_lossy().starts_with(FILE_PREFIX))
        .filter_map(|entry| Some((entry.path(), entry.metadata().ok()?)))
        .filter(|(path, file)| !is_in_use(path, file)))
}
