//! Archive URL schemes and the names of backup folders and metadata files.

use jiff::civil::DateTime;

use super::ArchiveTimestamp;
use crate::base::id::{JobUid, Millis};

/// The URL schemes that denote an archive.
pub const ARCHIVE_SCHEMES: [&str; 4] = ["file", "s3", "gs", "az"];

/// Whether a URL names an archive, not a database.
pub fn is_archive(url: &str) -> bool {
    url.split_once(':')
        .is_some_and(|(scheme, _)| ARCHIVE_SCHEMES.contains(&scheme))
}

/// File name of the manifest. It is written last and never overwritten, and marks the backup as
/// complete.
pub const MANIFEST_FILE: &str = "manifest.json";
/// Name of the file that holds the definitions of the source's tables and other schema objects.
pub const SCHEMA_FILE: &str = "schema.json";

/// Number of trailing job UID digits in a backup name. The trailing digits are random; the leading
/// ones encode the time.
const JOB_DIGITS: usize = 8;
/// Format of the timestamp in a backup name.
const TIME_FORMAT: &str = "%Y-%m-%dT%H%M%S";

/// Builds a backup name, such as `2026-12-18T170000Z-7f3a9c01`, from the job's start time and UID.
/// Names sort by time and need no escaping in URLs, shells or file systems.
pub fn backup_name(at: Millis, job: &JobUid) -> String {
    format!(
        "{}Z-{}",
        ArchiveTimestamp(at).utc().strftime(TIME_FORMAT),
        job_suffix(job)
    )
}

fn job_suffix(job: &JobUid) -> &str {
    let start = job.0.len().saturating_sub(JOB_DIGITS);
    job.0.get(start..).unwrap_or_default()
}

/// Returns whether a folder name has the form of a backup name. Sterna ignores all other folders.
pub fn is_backup_name(text: &str) -> bool {
    let job = text.split_once("Z-").map(|(_, job)| job);
    let hex = |byte: u8| byte.is_ascii_digit() || (b'a'..=b'f').contains(&byte);
    backup_start_time(text).is_some()
        && job.is_some_and(|job| job.len() == JOB_DIGITS && job.bytes().all(hex))
}

/// Returns whether `name` is the name of a backup created by `job`.
pub fn is_backup_of_job(name: &str, job: &JobUid) -> bool {
    is_backup_name(name) && name.ends_with(job_suffix(job))
}

/// Extracts the job's start time from a backup name.
pub fn backup_start_time(name: &str) -> Option<Millis> {
    let (time, _) = name.split_once("Z-")?;
    let at = ArchiveTimestamp::from_utc(DateTime::strptime(TIME_FORMAT, time).ok()?)?;
    // The parser also accepts fields without zero padding, which a backup name never has.
    let written = at.utc().strftime(TIME_FORMAT).to_string();
    (written == time).then_some(at.0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backup_name_contains_time_and_job() {
        let job = JobUid("01a2917590de73e886390d357f3a9c01".to_owned());
        let at = Millis(1_797_613_200_999);
        let name = backup_name(at, &job);
        assert_eq!(name, "2026-12-18T170000Z-7f3a9c01");
        assert!(is_backup_name(&name) && is_backup_of_job(&name, &job));
        assert_eq!(backup_start_time(&name), Some(Millis(1_797_613_200_000)));
        let other = JobUid("01a2917590de73e886390d357f3a9c02".to_owned());
        assert!(!is_backup_of_job(&name, &other));
    }

    #[test]
    fn archive_is_recognized_by_url_scheme() {
        assert!(is_archive("file:///srv/shop") && is_archive("s3://bucket/shop"));
        assert!(!is_archive("sqlite:/srv/s3") && !is_archive("/srv/shop"));
    }

    #[test]
    fn other_folder_names_are_not_backup_names() {
        for name in [
            "",
            "lost+found",
            "2026-12-18",
            "2026-12-18T170000Z-7f3a",
            "2026-12-18T170000Z-7f3a9c0g",
            "2026-02-30T170000Z-7f3a9c01",
            "2026-12-18T250000Z-7f3a9c01",
            "2026-12-8T170000Z-7f3a9c01",
            "2026-12-18T17000äZ-7f3a9c01",
            "copy of 2026-12-18T170000Z-7f3a9c01",
        ] {
            assert!(!is_backup_name(name), "{name}");
        }
    }
}
