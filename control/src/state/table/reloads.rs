//! The reloads that a job has queued or given up. Their tables may not be planned, so they are known
//! by names and patterns instead of numbers.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use common::base::error_code::Failure;
use common::spec::job::{JobSpec, exact_pattern};

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Reloads {
    /// Patterns of the tables to reload once no other reload is running.
    pub(crate) queued: BTreeSet<String>,
    /// The tables whose last reload failed permanently, with the failure.
    pub failed: BTreeMap<String, Failure>,
    /// The number of reloads that have failed since the last successful one.
    pub(crate) failures_in_a_row: u32,
    /// A hash of the definitions that the last failed reload had planned.
    failed_definitions: u64,
    /// Whether a new table has vanished since the last reload began, which explains its failure.
    pub(crate) has_vanished_table: bool,
}

impl Reloads {
    pub(crate) fn is_unused(&self) -> bool {
        *self == Self::default()
    }

    pub(crate) fn queue(&mut self, patterns: Vec<String>) {
        self.queued.extend(patterns);
    }

    /// Records that a pattern needs no reload after all.
    pub(crate) fn withdraw(&mut self, pattern: &str) {
        self.queued.remove(pattern);
        self.failed.remove(pattern);
    }

    /// Records that a reload with the options `spec` has started.
    pub(crate) fn start(&mut self, spec: &JobSpec) {
        self.has_vanished_table = false;
        for pattern in &spec.include {
            self.queued.remove(pattern);
        }
        let is_chosen = spec.chooser();
        self.failed.retain(|name, _| !is_chosen(name));
    }

    /// Counts a failed reload. With the hash of its `definitions`, the count starts again whenever they
    /// change.
    pub(crate) fn count_failure(&mut self, definitions: Option<u64>) {
        if let Some(hash) = definitions
            && std::mem::replace(&mut self.failed_definitions, hash) != hash
        {
            self.failures_in_a_row = 0;
        }
        self.failures_in_a_row += 1;
    }

    /// Records that the tables with these names could not be reloaded.
    pub(crate) fn give_up(&mut self, names: Vec<String>, failure: &Failure) {
        let failed = names.into_iter().map(|name| (name, failure.clone()));
        self.failed.extend(failed);
    }

    /// Records that the source has dropped or renamed a new table before it was copied.
    pub(crate) fn forget_vanished(&mut self, name: &str) {
        self.queued.remove(&exact_pattern(name));
        self.has_vanished_table = true;
        if let Some(failure) = self.failed.remove(name) {
            self.failed.retain(|_, other| *other != failure);
        }
    }

    /// Lets failed reloads be tried again, because the job resumes.
    pub(crate) fn forget_failures(&mut self) {
        self.failed.clear();
        self.failures_in_a_row = 0;
    }

    /// Returns the tables that have this failure, because they were reloaded together.
    pub(crate) fn sharing<'a>(&'a self, failure: &'a Failure) -> impl Iterator<Item = &'a String> {
        let failed = self.failed.iter();
        failed.filter_map(move |(name, other)| (other == failure).then_some(name))
    }

    /// Returns whether `table` is known to have made its reload fail.
    pub(crate) fn has_caused_failure(&self, table: &str) -> bool {
        self.failed
            .get(table)
            .is_some_and(|failure| match &failure.table {
                Some(cause) => cause == table,
                None => self.sharing(failure).all(|name| name == table),
            })
    }
}
