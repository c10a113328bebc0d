//! The reasons why CDC skips a table's changes, and what resumes the table.

use serde::{Deserialize, Serialize};

/// The reason why replication of a table is suspended.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TableSuspension {
    pub kind: SuspensionKind,
    /// The explanation for the user.
    pub why: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum SuspensionKind {
    /// A sync resumes the table.
    Stale(StaleCause),
    NeedsReload,
    /// A reloaded copy may or may not have replaced the table.
    Swapping,
    /// The source has dropped or renamed the table.
    Dropped,
    /// A schema trace has shown that the source dropped this table, whose rules hide data.
    TracedDrop,
    Excluded,
}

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
    /// Returns the name that JSON output and messages use.
    pub fn name(self) -> String {
        let name = serde_json::json!(self);
        name.as_str().unwrap_or_default().to_owned()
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
            kind: SuspensionKind::Stale(cause),
        }
    }

    /// Returns the suspension of a table that the source has dropped if `is_gone`, or else altered.
    pub fn altered(why: String, is_gone: bool) -> TableSuspension {
        let kind = if is_gone {
            SuspensionKind::Dropped
        } else {
            SuspensionKind::NeedsReload
        };
        TableSuspension { why, kind }
    }

    /// Returns `None` unless a sync resumes the table.
    pub fn stale_cause(&self) -> Option<StaleCause> {
        match self.kind {
            SuspensionKind::Stale(cause) => Some(cause),
            _ => None,
        }
    }

    /// Returns whether the table has left the job. The target table keeps its rows.
    pub fn is_gone(&self) -> bool {
        use SuspensionKind::{Dropped, Excluded, TracedDrop};
        matches!(self.kind, Dropped | TracedDrop | Excluded)
    }

    pub fn into_gone(self) -> TableSuspension {
        if self.is_gone() {
            self
        } else {
            Self::altered(self.why, true)
        }
    }
}
