//! Tests of blocking application writes on PostgreSQL during a cutover.

mod read_only;
mod write_block;
