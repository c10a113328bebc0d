//! Models of the source and target databases and of the connections to the target.

pub(crate) mod faulty_connection;
pub(crate) mod source_change_log;
pub(crate) mod source_rows;
pub(crate) mod source_servers;
pub(crate) mod target_cdc;
pub(crate) mod target_dialects;
pub(crate) mod target_model;
