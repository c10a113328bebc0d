//! Archives: backups as files in a folder or a bucket. `common::archive` says what they hold.
//!
//! `connector` is an archive as a job sees it. Rows: `typed` and `days` make values of cells, `layout` a table's
//! columns of them, `encode` files, `decode` rows again. `books` says which files count while a job is at
//! work, the manifest afterwards (`shelf`, `resolve`); `bucket` keeps them. What is written to the source
//! meanwhile is kept by `apply` and put into the files by `merge`.
//!
//! An incremental backup goes on from another, its `parent`: `journal` keeps the source's transactions since, and
//! `keepers` says for whom the source keeps its log.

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

/// Partitions that are written to an archive at a time. A store takes more; memory hardly does.
const WRITERS_MAX: u32 = 256;
