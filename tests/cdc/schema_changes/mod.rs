//! Source schema changes while a job runs, and the table reloads that they cause.

mod after_planning;
mod app_migrations;
mod drift;
mod enum_values;
mod indexes_and_constraints;
mod one_time_copy;
mod reload;
mod reload_handover;
mod target_only;
