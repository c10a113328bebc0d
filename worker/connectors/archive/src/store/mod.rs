//! Storage of archive files in local directories and cloud buckets: clients, credentials,
//! encryption and the schema file.

mod aws_profile;
pub mod client_config;
mod client_from_url;
pub(crate) mod encryption;
pub mod object_operations;
mod s3;
pub mod schema_file;
pub mod schema_timeline;
