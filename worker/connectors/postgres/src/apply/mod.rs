//! Applies replicated row and schema changes to a PostgreSQL target, and swaps in reloaded tables.

mod alter_table;
pub(crate) mod change_applier;
mod foreign_key_row_lookup;
mod reload_table_swap;
pub(crate) mod row_conditions;
mod table_applier;
mod unvalidated_domains;
