//! Job groups: moving a server, splitting a database into shards, and merging databases.

mod commands;
pub(crate) mod fixture;
