//! Helpers shared by the connector tests of all engines.

pub(crate) mod concurrent_writers;
pub(crate) mod ddl_statements_page;
pub(crate) mod interrupt_future;
pub(crate) mod net_changes;
