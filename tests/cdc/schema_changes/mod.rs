//! Source schema changes while a job runs, and the alterations, syncs and reloads that they cause.

mod after_planning;
mod app_migrations;
mod drift;
mod enum_values;
mod in_place;
mod indexes_and_constraints;
mod one_time_copy;
mod reload;
mod reload_handover;
mod target_only;
