//! The replicated state of a cluster, and every decision that its leader makes.
//!
//! This crate is pure and deterministic, like `common`. The coordinator and workers observe, this
//! crate decides, the Raft log records the result, and the workers act on it. Workers and connectors
//! do not depend on it, so a change here does not recompile them.
//!
//! | Module | Contents |
//! |---|---|
//! | state | the replicated state and its commands |
//! | record | the changes to the state that the Raft log holds |
//! | scheduling | admission, assignment, commit decisions, failure detection |
//! | throttle | the limits of each job, and the workers' shares of them |
//! | status | status reports for users and scripts |

#![warn(unreachable_pub)]

pub mod record;
pub mod scheduling;
pub mod state;
pub mod status;
pub mod throttle;
