//! Models of worker processes and their work units.

pub(crate) mod cdc_task;
mod copy_unit;
mod lifecycle;
pub(crate) mod process;
mod recovery_task;
mod spool_task;
mod task_unit;
