//! The kinds of job, each with the state that only it has.
//!
//! The first four kinds move rows through the stages in `pipeline_stages.rs`. The others compare key
//! ranges, in the stages of `verify/comparison_stages.rs`.

use serde::{Deserialize, Serialize};

use crate::record::{Change, MergeError, Record, mismatch};
use crate::state::{Cutover, CutoverAttempt, Findings};
use common::spec::job::{JobPurpose, JobSpec};

/// What a job is for. It is decided at submission and never changes.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Kind {
    /// A user's copy into a database. Only such a job can be cut over.
    Migration(Box<Cutover>),
    /// Replication to the inactive side of a migration that was cut over.
    Reverse,
    /// A new copy of some tables of a migration, or of its reverse replication.
    Reload,
    /// A copy into an archive.
    Backup,
    Comparison(Findings),
    /// A search for the source values that a migration could not store.
    Assessment(Findings),
    Repair(Findings),
}

impl Kind {
    pub(super) fn from_spec(spec: &JobSpec) -> Kind {
        match spec.purpose {
            JobPurpose::Verify(_) => Kind::Comparison(Findings::default()),
            JobPurpose::Assess => Kind::Assessment(Findings::default()),
            JobPurpose::Repair(_) => Kind::Repair(Findings::default()),
            JobPurpose::Reload(_) => Kind::Reload,
            JobPurpose::Reverse(_) => Kind::Reverse,
            JobPurpose::Migrate if spec.target.is_archive() => Kind::Backup,
            JobPurpose::Migrate => Kind::Migration(Box::default()),
        }
    }

    pub fn cutover(&self) -> Option<&Cutover> {
        match self {
            Kind::Migration(cutover) => Some(cutover),
            _ => None,
        }
    }

    pub(crate) fn cutover_mut(&mut self) -> Option<&mut Cutover> {
        match self {
            Kind::Migration(cutover) => Some(cutover),
            _ => None,
        }
    }

    pub(crate) fn attempt_mut(&mut self) -> Option<&mut CutoverAttempt> {
        self.cutover_mut()?.attempt.as_mut()
    }

    pub fn findings(&self) -> Option<&Findings> {
        match self {
            Kind::Comparison(found) | Kind::Assessment(found) | Kind::Repair(found) => Some(found),
            _ => None,
        }
    }

    pub(crate) fn findings_mut(&mut self) -> Option<&mut Findings> {
        match self {
            Kind::Comparison(found) | Kind::Assessment(found) | Kind::Repair(found) => Some(found),
            _ => None,
        }
    }
}

/// Findings grow with the number of ranges, so the log holds only their changes. A variant is
/// serialized like a struct with one field.
impl Record for Kind {
    fn change_from(&self, old: &Kind) -> Option<Change> {
        let (variant, change) = match (self, old) {
            (Kind::Comparison(new), Kind::Comparison(old)) => ("comparison", new.change_from(old)),
            (Kind::Assessment(new), Kind::Assessment(old)) => ("assessment", new.change_from(old)),
            (Kind::Repair(new), Kind::Repair(old)) => ("repair", new.change_from(old)),
            _ => return Change::replace(self, old),
        };
        Some(Change::Fields(vec![(variant.to_owned(), change?)]))
    }

    fn merge_change(&mut self, change: Change) -> Result<(), MergeError> {
        let Change::Fields(fields) = change else {
            return change.into_value().map(|kind| *self = kind);
        };
        let findings = self.findings_mut();
        let findings = findings.ok_or_else(|| mismatch("findings of a job that has none"))?;
        fields
            .into_iter()
            .try_for_each(|(_, change)| findings.merge_change(change))
    }
}
