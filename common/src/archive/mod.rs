//! The backup archive format: manifests, backup names, size limits and retention.
//!
//! An *archive* is the directory or bucket that a URL names. A *backup* is a folder in an archive,
//! and is complete once it has a [`Manifest`]. docs/reference/archive-format.md specifies both.

mod backup_names_and_layout;
mod backup_scope;
pub mod ddl_log;
mod manifest;
pub mod retention;
mod schema_changes;
mod timestamp;

pub use self::backup_names_and_layout::{
    ARCHIVE_SCHEMES, MANIFEST_FILE, SCHEMA_FILE, backup_name, backup_start_time, is_archive,
    is_backup_name, is_backup_of_job,
};
pub use self::backup_scope::{BackupScope, BackupSelection};
pub use self::manifest::{
    AbandonedMarker, BackupKind, BackupSource, DataObject, IN_PLACE_FORMAT, MANIFEST_FORMAT,
    Manifest, ManifestTable, StoredObject, parse_abandoned_marker,
};
pub use self::schema_changes::{
    COPIES_FOLDER, SchemaChange, SchemaChangeEffect, TableChanges, TableCopy,
};
pub use self::timestamp::ArchiveTimestamp;

/// The largest manifest, schema or job record. A manifest of this size lists about 800,000 data files.
pub const METADATA_BYTES_MAX: u64 = 256 << 20;
/// The largest data file, which is the most that S3 accepts in one request.
pub const FILE_BYTES_MAX: u64 = 5 << 30;

/// Shortens text that may quote an archive's content, since error messages are stored in the Raft log.
pub fn excerpt(text: &str) -> String {
    match text.char_indices().nth(400) {
        Some((end, _)) => format!("{}…", &text[..end]),
        None => text.to_owned(),
    }
}

/// Time without writes after which an unfinished backup is considered abandoned.
pub const ABANDONED_MS: u64 = 86_400_000;
/// [`ABANDONED_MS`] formatted for messages.
pub const ABANDONED_TEXT: &str = "24h";

/// Lower-case hexadecimal digits of the SHA-256 of `data`, as `sha256sum` prints it.
pub fn sha256(data: &[u8]) -> String {
    use sha2::{Digest as _, Sha256};
    hex::encode(Sha256::digest(data))
}
