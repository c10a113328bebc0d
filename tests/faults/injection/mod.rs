//! The faults that the bulk-copy matrix injects, and the registry that lists them.

mod embedded_clone;
mod external;
mod network;
pub(super) mod processes;
pub(super) mod registry;
mod resources;
mod rogue;
mod servers;
pub(crate) mod statements;
