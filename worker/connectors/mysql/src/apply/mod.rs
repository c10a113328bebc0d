//! Applies replicated row and schema changes to a MySQL or MariaDB target, and swaps in reloaded
//! tables.

pub(crate) mod alter_table;
pub(crate) mod change_applier;
mod foreign_key_row_lookup;
mod reload_table_swap;
mod row_conditions;
mod table_applier;
