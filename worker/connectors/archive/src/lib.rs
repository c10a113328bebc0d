//! The archive connector, which stores backups as Parquet files in a local directory or in object
//! storage.
//!
//! Files are immutable. While a backup is in progress, its job records determine which files belong
//! to it; afterwards its manifest does. A full backup stages the changes made during the copy and
//! merges them into its data files. An incremental backup stores the source transactions since its
//! parent backup, and a restore merges them while reading.

#![warn(unreachable_pub)]

mod archive_connector;
pub mod backup;
mod error;
pub mod incremental;
mod parquet_file;
pub mod restore;
mod source_format_lookup;
pub mod store;

pub use self::archive_connector::{ArchiveConnector, new_backup_name};
pub use self::store::object_operations::StoreFolder;

/// Maximum number of partitions written to an archive concurrently. The limiting factor is memory,
/// not the store.
const WRITERS_MAX: u32 = 256;
