//! Detects writes to a SQLite database from its change counter, file metadata and WAL state. Equal
//! markers prove that nothing was committed in between. Different markers do not prove a change,
//! because a WAL checkpoint also alters them.

use std::fs::{File, Metadata};
use std::io;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use common::base::error_code::Code;
use common::schema::WriteCounters;
use connector_base::{Error, Result};

use crate::connection::database_file;

/// Minimum age of a trustworthy modification time. File timestamps advance in steps of several
/// milliseconds, so a second write within one step leaves them unchanged.
const MTIME_GRANULARITY: Duration = Duration::from_millis(50);
/// Maximum number of waits for a stable modification time. After that, the last observation is
/// used.
const STABILIZE_ATTEMPTS: u32 = 10;

/// Returns a marker that changes whenever a transaction commits in the database at `path`.
pub(crate) async fn change_marker(path: &Path) -> Result<WriteCounters> {
    let path = path.to_owned();
    let shown = path.display().to_string();
    let state = tokio::task::spawn_blocking(move || read_stable_state(&path)).await;
    let failed = |error: &dyn std::fmt::Display| {
        Error::transient(
            Code::SourceFailed,
            format!("cannot check {shown} for writes: {error}"),
        )
    };
    match state {
        Ok(Ok(text)) => Ok(WriteCounters(text)),
        Ok(Err(error)) => Err(failed(&error)),
        Err(error) => Err(failed(&error)),
    }
}

fn read_stable_state(path: &Path) -> io::Result<String> {
    // SQLite creates the WAL next to the real file, not next to a symbolic link to it.
    let path = &std::fs::canonicalize(path)?;
    let mut text = String::new();
    for _ in 0..STABILIZE_ATTEMPTS {
        let (seen, newest) = read_file_state(path)?;
        let age = SystemTime::now()
            .duration_since(newest)
            .unwrap_or(MTIME_GRANULARITY);
        if age >= MTIME_GRANULARITY {
            return Ok(seen);
        }
        text = seen;
        std::thread::sleep(MTIME_GRANULARITY - age);
    }
    Ok(text)
}

fn read_file_state(path: &Path) -> io::Result<(String, SystemTime)> {
    let main = std::fs::metadata(path)?;
    let header = read_header(path)?;
    let mut newest = main.modified()?;
    let wal_path = with_suffix(path, "-wal");
    // Treat an empty WAL as absent, because merely reading the database can create one.
    let wal = match std::fs::metadata(&wal_path) {
        Ok(wal) if wal.len() > 0 => {
            newest = newest.max(wal.modified()?);
            // SQLite's WAL locks are on the `-shm` file, so closing this file is safe.
            let mut salts = [0; 32];
            let read = File::open(&wal_path).and_then(|file| file.read_at(&mut salts, 0))?;
            format!(
                "{} {} {}",
                format_metadata(&wal),
                hex::encode(&salts[..read]),
                visible_frames(path)?
            )
        }
        Ok(_) => "none".to_owned(),
        Err(error) if error.kind() == io::ErrorKind::NotFound => "none".to_owned(),
        Err(error) => return Err(error),
    };
    // Bytes 24..28: change counter; 40..44: schema cookie.
    let counters = match header.len() {
        100 => format!(
            "{} {}",
            hex::encode(&header[24..28]),
            hex::encode(&header[40..44])
        ),
        _ => "empty".to_owned(),
    };
    Ok((
        format!("{counters} {} wal {wal}", format_metadata(&main)),
        newest,
    ))
}

fn with_suffix(path: &Path, suffix: &str) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(suffix);
    name.into()
}

/// Returns `mxFrame` from the WAL index. A commit becomes visible when this value changes, which
/// happens after the WAL is written and synced.
fn visible_frames(path: &Path) -> io::Result<String> {
    let index = with_suffix(path, "-shm");
    match read_header(&index) {
        Ok(header) => Ok(hex::encode(header.get(16..20).unwrap_or_default())),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(String::new()),
        Err(error) => Err(error),
    }
}

fn read_header(path: &Path) -> io::Result<Vec<u8>> {
    let file = database_file::open(path)?;
    let mut header = vec![0; 100];
    let read = file.read_at(&mut header, 0)?;
    header.truncate(read);
    Ok(header)
}

fn format_metadata(metadata: &Metadata) -> String {
    format!(
        "ino {} size {} mtime {}.{:09}",
        metadata.ino(),
        metadata.len(),
        metadata.mtime(),
        metadata.mtime_nsec()
    )
}
