//! The inputs from which the leader makes its throttling decisions.
//!
//! They include the statement rates of workers in other processes. The monitoring worker cannot
//! distinguish those statements from application traffic, so the leader subtracts them.

use std::collections::BTreeMap;

use super::word::Obeyed;
use crate::id::{Millis, WorkerId};
use crate::state::State;

/// The latest throttle report of each worker, with its arrival time.
pub type Said = BTreeMap<WorkerId, (Millis, Obeyed)>;

/// Statements per second that each worker sends to each database server.
pub type Statements = BTreeMap<WorkerId, BTreeMap<String, u64>>;

/// Cluster state and worker reports on which one throttling decision is based.
pub struct Around<'a> {
    pub now: Millis,
    pub term: u64,
    pub state: &'a State,
    pub said: &'a Said,
    pub statements: &'a Statements,
    /// True for the first decision of this leader's term.
    pub is_first: bool,
    /// True if workers may still hold rate shares from an earlier leader that they have not
    /// reported yet.
    pub unknown: bool,
}
