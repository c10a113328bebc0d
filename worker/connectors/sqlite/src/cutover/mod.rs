//! Cutover on SQLite: the write block, readiness checks and `AUTOINCREMENT` values.

pub(crate) mod write_block_and_sequences;
