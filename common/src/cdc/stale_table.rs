//! The reasons why a table needs a sync, and how a checkpoint records them.
//!
//! A stale table is a suspended table whose reason starts with its cause. An older version therefore
//! sees an ordinary suspension, which a reload resolves.

use serde::{Deserialize, Serialize};

use super::TableSuspension;

/// The reason why a table's rows must be compared with the source and rewritten.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum StaleCause {
    /// The user asked for a repair.
    Requested,
    /// A change did not match the target's rows.
    Mismatch,
    MissedCascade,
    /// A foreign key with an unlogged cascade was added, dropped or changed.
    ChangedCascade,
    /// Further cascades may be missed, so the table is also synced when writes stop.
    UntracedCascade,
    /// A change conflicts with the rows of an untraced table, which is deferred after its sync.
    CascadeConflict,
    /// The change log has an event from which the changed rows cannot be derived.
    UnusableEvent,
    /// A value that the change log omits could not be read from the source.
    FailedReread,
    /// A unique value moved to another row while the table was copied.
    UniqueConflict,
    /// The change log does not cover the table.
    Unlogged,
    LostPosition,
    /// A schema change may have changed rows without logging them.
    SchemaChange,
    /// After a cutover, one side cannot store a value of the other, or has stored it rounded.
    UnfitValue,
}

impl StaleCause {
    /// Checkpoints store these names.
    const NAMES: [(StaleCause, &'static str); 13] = [
        (StaleCause::Requested, "requested"),
        (StaleCause::Mismatch, "mismatch"),
        (StaleCause::MissedCascade, "missed_cascade"),
        (StaleCause::ChangedCascade, "changed_cascade"),
        (StaleCause::UntracedCascade, "untraced_cascade"),
        (StaleCause::CascadeConflict, "cascade_conflict"),
        (StaleCause::UnusableEvent, "unusable_event"),
        (StaleCause::FailedReread, "failed_reread"),
        (StaleCause::UniqueConflict, "unique_conflict"),
        (StaleCause::Unlogged, "unlogged"),
        (StaleCause::LostPosition, "lost_position"),
        (StaleCause::SchemaChange, "schema_change"),
        (StaleCause::UnfitValue, "unfit_value"),
    ];

    pub fn name(self) -> &'static str {
        let found = Self::NAMES.into_iter().find(|(cause, _)| *cause == self);
        found.expect("every cause has a name").1
    }

    /// Returns the cause of a stale table that may already need a sync for the reason `earlier`. The
    /// sync then covers the whole table, and keeps its safeguards.
    pub fn added_to(self, earlier: Option<StaleCause>) -> StaleCause {
        if self == Self::Requested || earlier.is_some_and(Self::needs_safeguards) {
            Self::Mismatch
        } else {
            self
        }
    }

    /// Returns whether the target may have the only copy of some rows, so that the deletion limit
    /// applies. Otherwise the source's own deletions, of any size, explain the difference.
    pub fn needs_safeguards(self) -> bool {
        matches!(
            self,
            Self::Requested | Self::Mismatch | Self::UniqueConflict | Self::LostPosition
        )
    }
}

impl TableSuspension {
    /// Returns a suspension that lasts until the table is synced.
    pub fn stale(cause: StaleCause, detail: &str) -> TableSuspension {
        TableSuspension {
            why: format!("stale ({}): {detail}", cause.name()),
            gone: false,
        }
    }

    /// Returns `None` if the table was dropped or needs a reload.
    pub fn stale_cause(&self) -> Option<StaleCause> {
        let (stored, _) = self.why.strip_prefix("stale (")?.split_once("): ")?;
        let (cause, _) = StaleCause::NAMES
            .into_iter()
            .find(|(_, name)| *name == stored)?;
        (!self.gone).then_some(cause)
    }
}
