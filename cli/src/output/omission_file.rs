//! Writes the SQL file of the definitions that a job leaves behind. A file is replaced only if
//! Sterna wrote it and nobody has edited it since.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use common::base::error_code::{Code, Failure};
use common::plan::objects::omission_script::{OmissionScript, is_unedited};

use super::error::{Result, io_failure};
use crate::private_files;

/// Number of names that are tried in a state directory whose earlier files were edited.
const DEFAULT_NAMES_MAX: u32 = 100;

/// Fails unless [`write`] may write to `path`.
pub fn ensure_writable(path: &Path) -> Result<()> {
    let unusable = |error| io_failure(Code::Usage, path.display(), &error);
    let is_replaceable = match path.symlink_metadata() {
        Err(error) if error.kind() == ErrorKind::NotFound => true,
        metadata => {
            metadata.map_err(unusable)?.is_file()
                && std::fs::read_to_string(path)
                    .is_ok_and(|text| text.is_empty() || is_unedited(&text))
        }
    };
    if !is_replaceable {
        let what = format!(
            "{} exists, and Sterna did not write it or it has been edited",
            path.display()
        );
        return Err(
            Failure::new(Code::Usage, what).fix("remove it, or give --not-migrated another path")
        );
    }
    let absolute = std::path::absolute(path).map_err(unusable)?;
    tempfile::tempfile_in(absolute.parent().unwrap_or(&absolute))
        .map(drop)
        .map_err(unusable)
}

/// Writes the file for its owner only, because routines may contain secrets.
pub fn write(path: &Path, script: &OmissionScript) -> Result<()> {
    ensure_writable(path)?;
    let written = private_files::write(path, script.render().as_bytes());
    written.map_err(|error| io_failure(Code::Usage, path.display(), &error))
}

/// Writes the file of an embedded job, and returns its path. Without a usable `chosen` path, the
/// file goes to the state directory, and exists only if something is left behind.
pub fn write_for_job(
    chosen: Option<&Path>,
    state_dir: &Path,
    script: &OmissionScript,
) -> Result<Option<PathBuf>> {
    if let Some(path) = chosen {
        match write(path, script) {
            Ok(()) => return Ok(Some(path.to_owned())),
            Err(failure) => {
                tracing::warn!(%failure, "using the state directory for --not-migrated")
            }
        }
    }
    let first = state_dir.join("not-migrated.sql");
    if script.omissions.is_empty() {
        if first.exists() && ensure_writable(&first).is_ok() {
            std::fs::remove_file(&first)
                .map_err(|error| io_failure(Code::Usage, first.display(), &error))?;
        }
        return Ok(None);
    }
    let numbered =
        (2..=DEFAULT_NAMES_MAX).map(|number| state_dir.join(format!("not-migrated-{number}.sql")));
    let free = [first.clone()]
        .into_iter()
        .chain(numbered)
        .find(|path| ensure_writable(path).is_ok());
    let path = free.unwrap_or(first);
    write(&path, script).map(|()| Some(path))
}

/// Adds a member's definitions to those of its group. Without `job`, which labels them, those that
/// the group already has are skipped.
pub fn append(group: &mut OmissionScript, mut member: OmissionScript, job: Option<&str>) {
    (group.source, group.target) = (member.source, member.target);
    match job {
        Some(job) => member
            .omissions
            .iter_mut()
            .for_each(|omission| omission.reason.insert_str(0, &format!("{job}: "))),
        None => member
            .omissions
            .retain(|omission| !group.omissions.contains(omission)),
    }
    group.omissions.extend(member.omissions);
}

/// Returns the line of a report that points to the file.
pub fn describe(path: &Path) -> String {
    format!(
        "the definitions that are not migrated are in {}",
        path.display()
    )
}
