//! The archive connector, which stores backups as Parquet files in a local directory or in object
//! storage.
//!
//! Files are immutable. While a backup is in progress, its job records determine which files belong
//! to it; afterwards its manifest does. A full backup stages the changes made during the copy and
//! merges them into its data files. An incremental backup stores the source transactions since its
//! parent backup, and a restore merges them while reading.

mod apply;
mod asked;
mod backup;
mod books;
pub mod bucket;
mod chain;
mod changes;
pub mod check;
mod client;
mod connector;
mod decode;
mod encode;
mod engine_formats;
mod error;
mod exact;
mod fit;
mod fold;
mod gone;
mod journal;
pub mod keepers;
mod kept;
mod later;
mod layout;
mod merge;
mod noted;
pub mod parent;
mod place;
mod profile;
mod resolve;
mod s3;
mod seal;
pub mod shelf;
mod sink;
mod source;
mod threads;
mod typed;
mod upshot;
mod writer;

pub use self::bucket::Bucket;
pub use self::connector::{Archive, name_for};

/// Maximum number of partitions written to an archive concurrently. The limiting factor is memory,
/// not the store.
const WRITERS_MAX: u32 = 256;
