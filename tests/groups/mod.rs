//! Job groups: moving a server, splitting a database into shards, and merging databases.

pub(crate) mod commands;
mod failback;
pub(crate) mod fixture;
mod job_files;
mod mariadb_server;
mod merge;
mod sequences;
mod shard_maps;
mod whole_server;
