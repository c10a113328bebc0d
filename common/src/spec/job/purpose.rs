//! The kinds of job, each with the options that only it has.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::JobSpec;
use crate::base::id::{JobId, JobUid};
use crate::cutover::{ReverseReplication, Side};
use crate::verify::{RepairOptions, RewritePreview, VerifyOptions};

/// What a job is for. The first three kinds move rows, and the others compare them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum JobPurpose {
    /// A user's copy, with or without CDC. It is a backup if the target is an archive.
    #[default]
    Migrate,
    /// Copy some tables of a CDC job again. Only the leader creates such a job.
    Reload(ReloadSpec),
    /// Replicate from the active side after a cutover. Only the leader creates such a job.
    Reverse(ReverseReplication),
    /// Compare source and target row by row, without changing either.
    Verify(VerifyOptions),
    /// Make the target's rows in selected key ranges equal to the source's. Only the target is
    /// changed.
    Repair(RepairOptions),
    /// Find the source values that a migration could not store, without changing either database.
    Assess,
}

impl JobPurpose {
    pub(super) fn is_default(&self) -> bool {
        *self == JobPurpose::Migrate
    }
}

/// The settings of a reload job, which copies some tables of a running CDC job again.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReloadSpec {
    pub of: JobId,
    /// The UID of the parent CDC job.
    pub uid: JobUid,
    /// The name prefix of the staging schemas (in SQLite, staging tables) that hold the new copies
    /// until the table swap.
    pub place: String,
    /// The [`JobSpec::include`] patterns of the parent job.
    #[serde(default)]
    pub within: Vec<String>,
    /// Tables of the parent job that had been dropped on the source when the reload started.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub gone: BTreeSet<String>,
    /// Maps each table partition of the parent job to its partitioned table on the target.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub wholes: BTreeMap<String, String>,
}

impl ReloadSpec {
    /// Returns the staging schema for tables of `schema`, where `None` is the default schema.
    pub fn schema(&self, schema: Option<&str>) -> String {
        match schema {
            None => self.place.clone(),
            Some(schema) => {
                let hash = xxhash_rust::xxh3::xxh3_64(schema.as_bytes());
                format!("{}_{:08x}", self.place, hash as u32)
            }
        }
    }
}

impl JobSpec {
    /// Returns whether the job is a migration, backup or restore that a user has submitted.
    pub fn is_users_copy(&self) -> bool {
        self.purpose == JobPurpose::Migrate
    }

    /// Returns whether the job is a user's migration or restore into a database.
    pub fn loads_live_database(&self) -> bool {
        self.is_users_copy() && !self.target.is_archive()
    }

    /// Returns whether the job is a user's copy whose target does not have the rows yet.
    pub fn is_initial_copy(&self) -> bool {
        self.is_users_copy() && !self.has_rows()
    }

    /// Returns whether the job copies or replicates rows, rather than comparing them.
    pub fn moves_rows(&self) -> bool {
        self.is_users_copy() || self.has_parent()
    }

    /// Returns whether the job never writes to its target.
    pub fn only_reads(&self) -> bool {
        self.repair()
            .map_or(!self.moves_rows(), |repair| repair.dry_run)
    }

    /// Returns the purpose for a plan of the same tables, in which a comparison counts as a migration.
    pub(crate) fn copying_purpose(&self) -> JobPurpose {
        if self.moves_rows() {
            self.purpose.clone()
        } else {
            JobPurpose::Migrate
        }
    }

    /// Returns the job for which this one reloads tables or replicates in reverse.
    pub fn parent(&self) -> Option<JobId> {
        self.reloaded_job().or(self.reversed_job())
    }

    pub fn has_parent(&self) -> bool {
        self.parent().is_some()
    }

    pub fn reload(&self) -> Option<&ReloadSpec> {
        match &self.purpose {
            JobPurpose::Reload(reload) => Some(reload),
            _ => None,
        }
    }

    pub fn is_reload(&self) -> bool {
        self.reload().is_some()
    }

    /// Returns the job whose tables this one reloads.
    pub fn reloaded_job(&self) -> Option<JobId> {
        self.reload().map(|reload| reload.of)
    }

    pub fn reverse(&self) -> Option<&ReverseReplication> {
        match &self.purpose {
            JobPurpose::Reverse(reverse) => Some(reverse),
            _ => None,
        }
    }

    pub(crate) fn reverse_mut(&mut self) -> Option<&mut ReverseReplication> {
        match &mut self.purpose {
            JobPurpose::Reverse(reverse) => Some(reverse),
            _ => None,
        }
    }

    pub fn is_reverse(&self) -> bool {
        self.reverse().is_some()
    }

    /// Returns the migration to whose inactive side this job replicates.
    pub fn reversed_job(&self) -> Option<JobId> {
        self.reverse().map(|reverse| reverse.of)
    }

    /// Returns the side of the migration that is this job's target.
    pub fn fed_side(&self) -> Side {
        self.reverse().map_or(Side::Target, |reverse| reverse.feeds)
    }

    /// See [`ReverseReplication::unlike`].
    pub fn unlike_columns(&self) -> &[(String, String)] {
        self.reverse().map_or(&[], |reverse| &reverse.unlike)
    }

    pub fn repair(&self) -> Option<&RepairOptions> {
        match &self.purpose {
            JobPurpose::Repair(repair) => Some(repair),
            _ => None,
        }
    }

    /// See [`RepairOptions::streaming_job`].
    pub fn streaming_job(&self) -> Option<&JobUid> {
        self.repair()?.streaming_job.as_ref()
    }

    /// See [`VerifyOptions::preview`].
    pub fn preview(&self) -> Option<&RewritePreview> {
        match &self.purpose {
            JobPurpose::Verify(options) => options.preview.as_ref(),
            _ => None,
        }
    }
}
