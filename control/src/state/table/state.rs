//! The state of a table, and every transition between its states.
//!
//! ```text
//!                ┌──────── a sync ends ◀── Syncing ◀─┐ a sync begins
//!                ▼                            ▼      │
//!            Replicated ─ rows may differ ─▶ Stale ──┘
//!             ▲  │                            │
//!             │  └── cannot be altered ──▶ Suspended ──▶ Swapping
//!             └───────────── a reloaded copy is in place ◀──┘
//!
//! any state ─▶ Gone: dropped on the source, or excluded
//! ```
//!
//! The leader and the CDC task both suspend tables. The task stores that in its checkpoint and
//! reports it; only such a report resumes a table that needed a reload.

use serde::{Deserialize, Serialize};

use common::base::id::{JobId, Millis};
use common::cdc::{StaleCause, SuspensionKind, TableSuspension};

/// What a job does with a planned table. Each `why` is the explanation for the user.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum TableState {
    /// The table goes through the stages of its job: it is copied, catches up and streams.
    #[default]
    Replicated,
    /// CDC skips the table until a sync begins.
    Stale(Staleness),
    /// The running sync of chosen tables covers the table. A resync covers all replicated ones.
    Syncing(StaleCause),
    /// CDC skips the table until it is reloaded.
    Suspended { why: String },
    /// A reloaded copy may or may not have replaced the table.
    Swapping { why: String },
    /// The table has left the job.
    Gone { reason: GoneReason, why: String },
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Staleness {
    pub cause: StaleCause,
    pub why: String,
    /// Set if the leader has a cause of its own. A checkpoint that lacks the suspension then does
    /// not end it.
    pub marked: Option<StaleCause>,
    pub next_sync: NextSync,
}

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum NextSync {
    Due,
    /// The running sync has found the table altered, and its replay alters the target first.
    AfterRunningSync,
    /// The target cannot store one of the rows, which the user may have corrected by then.
    At(Millis),
}

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum GoneReason {
    Dropped,
    /// See [`SuspensionKind::TracedDrop`].
    TracedDrop,
    Excluded,
}

/// What a job remembers about a table, whatever its state.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct TableHistory {
    /// Whether the table was suspended when the repairs of a resync ended, until it is reloaded.
    pub is_unrepaired: bool,
    /// Whether the job has changed the target's columns since planning. The checkpoint lists such a
    /// table as altered, unless the target has lost the change.
    pub is_redefined: bool,
    /// Whether a sync has postponed the table, and CDC has not altered it since.
    pub awaits_alteration: bool,
    /// Set until a verification that was submitted after this job finds the table equal.
    pub unverified_after: Option<JobId>,
    /// The number of syncs in a row that have found a value that the target cannot store.
    pub failed_syncs: u32,
    /// Whether the job has dropped its copy of a table that the source dropped. It never does so twice.
    pub is_dropped_on_target: bool,
}

/// What has happened to a planned table.
#[derive(Clone, Copy, Debug)]
pub(crate) enum TableEvent<'a> {
    /// The rows may differ, but the definition is unchanged.
    BecameStale(StaleCause, &'a str),
    /// The stale table must be altered before it is synced.
    Postponed,
    /// The target cannot store a row of the stale table, so its next sync is at this time.
    Unfit(Millis),
    RetryDue,
    SyncBegan(StaleCause),
    SyncEnded,
    ResyncBegan,
    /// The repairs of a resync have ended without the table, because it is suspended.
    SkippedByResync,
    /// A work unit has failed on the table. An earlier reason for a reload stays.
    Failed(&'a str),
    /// A reload was decided for this reason, also of a table that was dropped and created again.
    ReloadQueued(&'a str),
    Reloaded,
    /// A reload did not find the table on the source.
    NotFound,
    DroppedOnTarget,
    Excluded,
    /// A checkpoint has this suspension of the table. `interrupts_sync` is true until the rows of a
    /// running sync are rewritten.
    Reported {
        suspension: Option<&'a TableSuspension>,
        interrupts_sync: bool,
    },
    /// The checkpoint of reverse replication has this suspension of the table.
    Mirrored(Option<&'a TableSuspension>),
    /// A reload or a replicated statement has changed the target's columns.
    Redefined,
    /// The plan has adopted another definition of the source table.
    Altered,
    /// The table needs a sync that the job cannot do. See [`TableHistory::unverified_after`].
    Unverified(JobId),
    Verified,
}

impl Staleness {
    /// Returns the cause for the table's next sync, which keeps the safeguards of every cause.
    pub(crate) fn sync_cause(&self) -> StaleCause {
        self.cause.added_to(self.marked)
    }
}

impl From<TableSuspension> for TableState {
    fn from(TableSuspension { kind, why }: TableSuspension) -> TableState {
        let reason = match kind {
            SuspensionKind::Stale(cause) => {
                return TableState::Stale(Staleness {
                    cause,
                    why,
                    marked: None,
                    next_sync: NextSync::Due,
                });
            }
            SuspensionKind::NeedsReload => return TableState::Suspended { why },
            SuspensionKind::Swapping => return TableState::Swapping { why },
            SuspensionKind::Dropped => GoneReason::Dropped,
            SuspensionKind::TracedDrop => GoneReason::TracedDrop,
            SuspensionKind::Excluded => GoneReason::Excluded,
        };
        TableState::Gone { reason, why }
    }
}

impl TableState {
    /// Returns why CDC skips the table, or `None` if it does not.
    pub(crate) fn why(&self) -> Option<&str> {
        match self {
            Self::Replicated | Self::Syncing(_) => None,
            Self::Stale(Staleness { why, .. })
            | Self::Suspended { why }
            | Self::Swapping { why }
            | Self::Gone { why, .. } => Some(why),
        }
    }

    pub(crate) fn is_skipped(&self) -> bool {
        self.why().is_some()
    }

    pub(crate) fn is_gone(&self) -> bool {
        matches!(self, Self::Gone { .. })
    }

    pub(crate) fn staleness(&self) -> Option<&Staleness> {
        match self {
            Self::Stale(stale) => Some(stale),
            _ => None,
        }
    }

    /// Returns whether CDC skips the table, and no sync can change that.
    pub(crate) fn is_beyond_sync(&self) -> bool {
        self.is_skipped() && self.staleness().is_none()
    }

    pub(crate) fn is_postponed(&self) -> bool {
        self.staleness().map(|stale| stale.next_sync) == Some(NextSync::AfterRunningSync)
    }

    /// Returns the state as a checkpoint stores it.
    pub(crate) fn suspension(&self) -> Option<TableSuspension> {
        let kind = match self {
            Self::Replicated | Self::Syncing(_) => return None,
            Self::Stale(stale) => SuspensionKind::Stale(stale.cause),
            Self::Suspended { .. } => SuspensionKind::NeedsReload,
            Self::Swapping { .. } => SuspensionKind::Swapping,
            Self::Gone { reason, .. } => match reason {
                GoneReason::Dropped => SuspensionKind::Dropped,
                GoneReason::TracedDrop => SuspensionKind::TracedDrop,
                GoneReason::Excluded => SuspensionKind::Excluded,
            },
        };
        let why = self.why()?.to_owned();
        Some(TableSuspension { kind, why })
    }

    /// Returns the state after `event`.
    pub(super) fn after(self, event: TableEvent<'_>) -> TableState {
        use TableEvent as Event;
        let suspended = |why: &str| Self::Suspended { why: why.into() };
        let gone = |reason, why: &str| Self::Gone {
            reason,
            why: why.into(),
        };
        match (self, event) {
            (Self::Replicated | Self::Syncing(_), Event::BecameStale(cause, detail)) => {
                Self::from(TableSuspension::stale(cause, detail)).after(event)
            }
            (Self::Replicated | Self::Stale(_) | Self::Syncing(_), Event::SyncBegan(cause)) => {
                Self::Syncing(cause)
            }
            (Self::Syncing(_), Event::SyncEnded)
            | (Self::Stale(_) | Self::Syncing(_), Event::ResyncBegan) => Self::Replicated,
            (Self::Replicated | Self::Stale(_) | Self::Syncing(_), Event::Failed(why))
            | (_, Event::ReloadQueued(why)) => suspended(why),
            (
                Self::Stale(Staleness { why, .. })
                | Self::Suspended { why }
                | Self::Swapping { why },
                Event::NotFound,
            ) => gone(GoneReason::Dropped, &why),
            (_, Event::Excluded) => gone(GoneReason::Excluded, "the table was excluded"),
            (_, Event::Mirrored(suspension)) => {
                let gone = suspension.filter(|suspension| suspension.is_gone());
                gone.cloned().map_or(Self::Replicated, Self::from)
            }
            (
                state,
                Event::Reported {
                    suspension,
                    interrupts_sync,
                },
            ) => state.after_report(suspension.cloned(), interrupts_sync),
            (Self::Stale(stale), _) => Self::Stale(stale.after(event)),
            (state, _) => state,
        }
    }

    fn after_report(self, suspension: Option<TableSuspension>, interrupts_sync: bool) -> Self {
        let Some(mut suspension) = suspension else {
            let is_leaders = matches!(self, Self::Syncing(_))
                || self.staleness().is_some_and(|stale| stale.marked.is_some());
            return if is_leaders { self } else { Self::Replicated };
        };
        if self.is_gone() {
            // The task may have started before the leader found out.
            suspension = suspension.into_gone();
        }
        match (self, Self::from(suspension)) {
            (Self::Stale(known), Self::Stale(Staleness { cause, why, .. })) => {
                Self::Stale(Staleness {
                    cause,
                    why,
                    ..known
                })
            }
            (Self::Syncing(cause), Self::Stale(stale)) => Self::Stale(Staleness {
                marked: interrupts_sync.then_some(cause),
                ..stale
            }),
            (_, reported) => reported,
        }
    }
}

impl Staleness {
    fn after(mut self, event: TableEvent<'_>) -> Staleness {
        if let TableEvent::BecameStale(cause, _) = event {
            self.marked = Some(cause.added_to(self.marked));
        }
        self.next_sync = match (self.next_sync, event) {
            (_, TableEvent::Postponed) => NextSync::AfterRunningSync,
            (_, TableEvent::Unfit(retry_at)) => NextSync::At(retry_at),
            (NextSync::AfterRunningSync, TableEvent::SyncEnded)
            | (NextSync::At(_), TableEvent::RetryDue | TableEvent::BecameStale(..)) => {
                NextSync::Due
            }
            (unchanged, _) => unchanged,
        };
        self
    }
}

impl TableHistory {
    /// Records an event that finds the table in `state`.
    pub(super) fn record(&mut self, state: &TableState, event: TableEvent<'_>) {
        match event {
            TableEvent::Postponed => self.awaits_alteration = true,
            TableEvent::Altered => self.awaits_alteration = false,
            TableEvent::Unfit(_) => self.failed_syncs += 1,
            TableEvent::SyncEnded => {
                self.awaits_alteration &= state.is_postponed();
                if state.staleness().is_none_or(|stale| stale.marked.is_none()) {
                    self.failed_syncs = 0;
                }
            }
            TableEvent::SkippedByResync => self.is_unrepaired = true,
            TableEvent::ResyncBegan | TableEvent::Reloaded => self.is_unrepaired = false,
            TableEvent::DroppedOnTarget => self.is_dropped_on_target = true,
            TableEvent::Redefined => self.is_redefined = true,
            TableEvent::Unverified(after) => self.unverified_after = Some(after),
            TableEvent::Verified => self.unverified_after = None,
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const STALE: TableEvent<'_> = TableEvent::BecameStale(StaleCause::MissedCascade, "a parent");

    fn after(events: &[TableEvent<'_>]) -> TableState {
        let events = events.iter().copied();
        events.fold(TableState::Replicated, TableState::after)
    }

    fn reported(suspension: Option<&TableSuspension>, interrupts_sync: bool) -> TableEvent<'_> {
        TableEvent::Reported {
            suspension,
            interrupts_sync,
        }
    }

    #[test]
    fn a_suspension_only_escalates() {
        assert_eq!(after(&[TableEvent::NotFound]), TableState::Replicated);
        let cause = after(&[STALE]).staleness().map(Staleness::sync_cause);
        assert_eq!(cause, Some(StaleCause::MissedCascade));
        let failed = after(&[STALE, TableEvent::Failed("altered"), STALE]);
        assert!(matches!(failed, TableState::Suspended { .. }));
        assert!(after(&[STALE, TableEvent::NotFound, STALE]).is_gone());
        let sync = TableEvent::SyncBegan(StaleCause::Requested);
        assert!(after(&[TableEvent::Failed("altered"), sync, TableEvent::SyncEnded]).is_skipped());
    }

    #[test]
    fn a_checkpoint_ends_only_the_staleness_that_a_checkpoint_has_reported() {
        let suspension = TableSuspension::stale(StaleCause::UnusableEvent, "a statement");
        let [listed, unlisted] = [Some(&suspension), None].map(|entry| reported(entry, false));
        assert_eq!(after(&[listed, unlisted]), TableState::Replicated);
        assert!(after(&[STALE, unlisted]).is_skipped());
        assert!(after(&[STALE, listed, unlisted]).is_skipped());
    }

    #[test]
    fn an_interrupted_sync_passes_its_safeguards_on() {
        let suspension = TableSuspension::stale(StaleCause::SchemaChange, "altered");
        let next_cause = |interrupts_sync| {
            let began = TableEvent::SyncBegan(StaleCause::Requested);
            let state = after(&[began, reported(Some(&suspension), interrupts_sync)]);
            state.staleness().map(Staleness::sync_cause)
        };
        assert_eq!(next_cause(true), Some(StaleCause::Mismatch));
        assert_eq!(next_cause(false), Some(StaleCause::SchemaChange));
    }
}
