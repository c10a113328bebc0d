//! Methods of blocking writes on the source during a cutover. The target always uses triggers.

use serde::{Deserialize, Serialize};

use super::Hook;

/// The method of blocking writes on the source: `stop` under `[cutover]`. All methods except
/// triggers can be bypassed, so the source's change log is checked for late writes before the
/// commit point.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Stop {
    /// A trigger on every table, installed in advance, rejects writes once a flag is set.
    #[default]
    Triggers,
    /// The database or its whole server is made read-only for all clients except Sterna.
    ReadOnly,
    /// The operator stops the writers and confirms it.
    ByHand,
    /// A user-supplied program or HTTP endpoint blocks the writes.
    Hook(Hook),
}

impl Stop {
    pub fn is_triggers(&self) -> bool {
        *self == Stop::Triggers
    }
}
