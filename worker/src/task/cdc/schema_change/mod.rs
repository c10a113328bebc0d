//! Handling of source schema changes during CDC. The change log (`ddl_events`), the catalog
//! (`catalog_poll`) and errors (`stale_tables`) all lead to `reconcile`. See
//! `docs/internals/schema-history.md`.

pub(super) mod alteration;
pub(super) mod backup_history;
mod catalog_poll;
pub(super) mod ddl_events;
mod decision;
mod halt;
pub(super) mod hidden_data;
pub(super) mod kept_definitions;
mod long_alteration;
mod new_cascades;
pub(super) mod new_tables;
pub(super) mod planning;
pub(super) mod reconcile;
mod resolution;
mod row_effects;
pub(super) mod stale_tables;
pub(super) mod state;
mod target_fit;
pub(super) mod trace;
