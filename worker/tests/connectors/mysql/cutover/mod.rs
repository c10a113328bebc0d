//! Tests of blocking application writes on MySQL and MariaDB during a cutover.

mod open_transactions;
mod read_only;
mod write_block;
