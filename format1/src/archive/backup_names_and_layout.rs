//! Archive URL schemes and the names of backup folders and metadata files.

/// The URL schemes that denote an archive.
pub const ARCHIVE_SCHEMES: [&str; 4] = ["file", "s3", "gs", "az"];

/// Whether a URL names an archive, not a database.
pub fn is_archive(url: &str) -> bool {
    url.split_once(':')
        .is_some_and(|(scheme, _)| ARCHIVE_SCHEMES.contains(&scheme))
}
