//! Applies replicated row and schema changes to a SQLite target, and swaps in reloaded tables.

mod alter_table;
pub(crate) mod change_applier;
mod foreign_key_row_lookup;
mod reload_table_swap;
mod table_applier;
mod update_target;
