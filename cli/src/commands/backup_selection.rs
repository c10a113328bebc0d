//! Identifies a backup, or a moment in one, from a command's arguments or from its job.

use common::archive::{ArchiveTimestamp, is_archive, is_backup_name, is_backup_of_job};
use common::base::error_code::{Code, Failure};
use common::base::id::JobUid;
use common::engine::archive;
use common::spec::job::Endpoint;
use connector_archive::StoreFolder;
use connector_base::shared::connection::secrets::Secrets;

use crate::config::endpoint_url;
use crate::output::error::Result;

/// Returns a usage error if `url` is given but is not an archive URL.
pub fn require_archive_url(url: Option<&str>) -> Result<()> {
    let Some(url) = url.filter(|url| !is_archive(url)) else {
        return Ok(());
    };
    let what = format!("{} is not an archive URL", endpoint_url::redact(url));
    let fix = "use file:///FOLDER or s3://BUCKET/FOLDER; to copy between databases, use `sterna \
         clone`";
    Err(Failure::new(Code::Usage, what).fix(fix))
}

/// Checks the syntax of a backup name without accessing the archive.
pub fn validate_backup_name(name: &str) -> Result<()> {
    if is_backup_name(name) {
        return Ok(());
    }
    let what = format!(
        "{name:?} is not a valid backup name; expected a name such as \
         2026-12-18T170000Z-7f3a9c01"
    );
    Err(Failure::new(Code::NoSuchBackup, what))
}

/// Returns the URL of the backup `name` within the archive at `url`.
pub fn backup_url(url: &str, name: &str) -> String {
    let (location, options) = url.split_at(url.find('?').unwrap_or(url.len()));
    format!("{}/{name}{options}", location.trim_end_matches('/'))
}

/// Parses the time given to `option`.
pub fn parse_time_option(option: &str, text: &str) -> Result<ArchiveTimestamp> {
    let time = archive::parse_recovery_time(text);
    time.map_err(|why| Failure::new(Code::Usage, format!("{option}: {why}")))
}

/// Returns the name of the backup that job `uid` created, or `None` if it cannot be determined.
pub async fn find_job_backup(target: &Endpoint, secrets: &Secrets, uid: &str) -> Option<String> {
    let archive = StoreFolder::open(target, secrets).ok()?;
    let names = archive.folders().await.ok()?;
    let job = JobUid(uid.to_owned());
    names
        .into_iter()
        .rev()
        .find(|name| is_backup_of_job(name, &job))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backup_url_is_a_subdirectory_of_the_archive() {
        assert_eq!(backup_url("file:///srv/a/", "x"), "file:///srv/a/x");
        assert_eq!(backup_url("s3://b/a?region=r", "x"), "s3://b/a/x?region=r");
    }
}
