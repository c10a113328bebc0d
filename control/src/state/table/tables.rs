//! The states of all tables of a job. They change only through [`Tables::record`].

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::state::{NextSync, Staleness, TableEvent, TableHistory, TableState};
use crate::record::{Record, record_fields};
use common::base::id::{Millis, TableNo};
use common::cdc::{StaleCause, UnreplicatedTables};

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Tables {
    /// The planned tables, except the replicated ones without a history, which are usually all.
    planned: BTreeMap<TableNo, Table>,
    /// The names of the tables that the source created after planning, until they are copied.
    pub(crate) new: BTreeSet<String>,
}

record_fields!(Tables {
    whole: new;
    nested: planned;
});

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
struct Table {
    state: TableState,
    history: TableHistory,
}

impl Record for Table {}

impl Tables {
    pub(crate) fn is_unused(&self) -> bool {
        self.planned.is_empty() && self.new.is_empty()
    }

    pub(crate) fn record(&mut self, no: TableNo, event: TableEvent<'_>) {
        let Table { state, mut history } = self.planned.remove(&no).unwrap_or_default();
        history.record(&state, event);
        let state = state.after(event);
        let table = Table { state, history };
        if table != Table::default() {
            self.planned.insert(no, table);
        }
    }

    /// Records an event that leaves a replicated table without a history unchanged.
    pub(crate) fn record_for_all(&mut self, event: TableEvent<'_>) {
        for no in Vec::from_iter(self.planned.keys().copied()) {
            self.record(no, event);
        }
    }

    /// Records the tables of a checkpoint. See [`TableEvent::Reported`].
    pub(crate) fn record_report(&mut self, reported: &UnreplicatedTables, interrupts_sync: bool) {
        let numbers = self.planned.keys().chain(reported.aside.keys());
        for no in BTreeSet::from_iter(numbers.copied()) {
            let event = TableEvent::Reported {
                suspension: reported.aside.get(&no),
                interrupts_sync,
            };
            self.record(no, event);
        }
        self.new.clone_from(&reported.newcomers);
    }

    /// Returns the tables that a CDC task must skip or need not report.
    pub fn unreplicated(&self) -> UnreplicatedTables {
        let suspensions = self
            .states()
            .map(|(no, state)| Some((no, state.suspension()?)));
        UnreplicatedTables {
            aside: suspensions.flatten().collect(),
            newcomers: self.new.clone(),
        }
    }

    pub(crate) fn state(&self, no: TableNo) -> &TableState {
        const REPLICATED: &TableState = &TableState::Replicated;
        self.planned
            .get(&no)
            .map_or(REPLICATED, |table| &table.state)
    }

    pub(crate) fn history(&self, no: TableNo) -> TableHistory {
        let table = self.planned.get(&no);
        table.map(|table| table.history).unwrap_or_default()
    }

    fn states(&self) -> impl Iterator<Item = (TableNo, &TableState)> {
        self.planned.iter().map(|(no, table)| (*no, &table.state))
    }

    fn in_state(&self, matches: fn(&TableState) -> bool) -> impl Iterator<Item = TableNo> + '_ {
        self.states()
            .filter_map(move |(no, state)| matches(state).then_some(no))
    }

    /// Returns the tables whose history satisfies `matches`.
    pub(crate) fn with_history(
        &self,
        matches: fn(&TableHistory) -> bool,
    ) -> impl Iterator<Item = TableNo> + '_ {
        let tables = self.planned.iter();
        tables.filter_map(move |(no, table)| matches(&table.history).then_some(*no))
    }

    /// Returns whether the job's work omits the table, because it is stale, suspended or gone.
    pub(crate) fn is_skipped(&self, no: TableNo) -> bool {
        self.state(no).is_skipped()
    }

    pub fn skipped(&self) -> impl Iterator<Item = TableNo> + '_ {
        self.in_state(TableState::is_skipped)
    }

    pub(crate) fn has_skipped(&self) -> bool {
        self.skipped().next().is_some()
    }

    pub fn gone(&self) -> impl Iterator<Item = TableNo> + '_ {
        self.in_state(TableState::is_gone)
    }

    pub fn is_dropped_on_target(&self, no: TableNo) -> bool {
        self.history(no).is_dropped_on_target
    }

    /// Returns whether CDC skips no selected table that still exists on the source.
    pub(crate) fn are_all_replicated(&self) -> bool {
        self.new.is_empty() && self.skipped().all(|no| self.state(no).is_gone())
    }

    pub(crate) fn stale(&self) -> impl Iterator<Item = (TableNo, &Staleness)> {
        self.states()
            .filter_map(|(no, state)| Some((no, state.staleness()?)))
    }

    /// Returns the stale tables whose next sync was delayed until `now` or earlier.
    pub(crate) fn due_retries(&self, now: Millis) -> impl Iterator<Item = TableNo> + '_ {
        let is_due =
            move |stale: &Staleness| matches!(stale.next_sync, NextSync::At(at) if at <= now);
        self.stale()
            .filter_map(move |(no, stale)| is_due(stale).then_some(no))
    }

    pub(crate) fn syncing(&self) -> impl Iterator<Item = (TableNo, StaleCause)> + '_ {
        self.states().filter_map(|(no, state)| match state {
            TableState::Syncing(cause) => Some((no, *cause)),
            _ => None,
        })
    }

    pub(crate) fn unrepaired(&self) -> impl Iterator<Item = TableNo> + '_ {
        self.with_history(|history| history.is_unrepaired)
    }

    /// Returns the tables that await a verification, unless they are skipped anyway.
    pub(crate) fn unverified(&self) -> impl Iterator<Item = TableNo> + '_ {
        self.with_history(|history| history.unverified_after.is_some())
            .filter(|no| !self.is_skipped(*no))
    }
}
