//! The backup archive format: manifests, backup names, size limits and retention.
//!
//! An *archive* is the directory or bucket that a URL names. A *backup* is a folder in an archive,
//! and is complete once it has a [`Manifest`]. docs/reference/archive-format.md specifies both.

mod backup_names_and_layout;
mod schema_changes;
mod timestamp;

pub use self::backup_names_and_layout::is_archive;
pub use self::schema_changes::{SchemaChange, TableCopy};
pub use self::timestamp::ArchiveTimestamp;
