//! Models of the coordinator cluster: the Raft log, membership and the leader loop.

mod leader;
mod membership;
pub(crate) mod raft_model;
