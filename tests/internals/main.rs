//! Tests that need both the binary and the types of product crates. They are compiled again after
//! every edit in product code, so a test belongs here only if the binary's output cannot show its
//! result.

mod admission;
mod explain;
mod formats;
mod hidden_objects;
mod job_files;
mod old_clusters;
mod restored_reloads;
mod version_mismatch;
