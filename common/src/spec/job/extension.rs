//! The options of a job that [`JobSpec`] cannot hold, because its fields are released.

use std::ops::{Not, Range};

use serde::{Deserialize, Serialize};

use super::{Endpoint, JobSpec};
use crate::base::id::JobUid;
use crate::cdc::lineage::SourceOrigin;
use crate::engine::server_url::{ServerUrl, names_same_database, shares_host};
use crate::spec::group::GroupMember;

/// Further options of a job. The default is not serialized.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct JobSpecExtension {
    #[serde(skip_serializing_if = "RewriteOverrides::is_default")]
    pub overrides: RewriteOverrides,
    /// An unfinished job of another cluster that has this job's source and target swapped.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub opposite_job: Option<JobUid>,
    /// Makes a verification job the dry run of a resync.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub preview: Option<RewritePreview>,
    /// For a repair, the source names of the tables whose target rows are of unknown ownership.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub shared_tables: Vec<String>,
    /// For a repair, whether the client has found the CDC job of these databases.
    #[serde(skip_serializing_if = "Not::not")]
    pub knows_cdc_job: bool,
    /// For a repair, that job if it is applying changes. Only a difference that remains after the
    /// job has caught up counts.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub streaming_job: Option<JobUid>,
    /// For a repair, whether it also creates the keys and indexes that the target lacks.
    #[serde(skip_serializing_if = "Not::not")]
    pub repairs_schema: bool,
    /// The group of this job, or of the job that it serves.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub group: Option<GroupMember>,
    /// The sources of all members of a merge. An assessment states them; the coordinator gives a
    /// member their current addresses.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub merged_sources: Vec<Endpoint>,
    /// For a restored job, the numbers that its reloads and reverse replication may have had in the
    /// lost cluster. None of those jobs continues. The list is cleared once their remains are removed.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub abandoned_children: Vec<Range<u64>>,
}

/// The safeguards that the user has disabled for one resync, adoption or repair.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RewriteOverrides {
    #[serde(skip_serializing_if = "Not::not")]
    pub allow_mass_delete: bool,
    #[serde(skip_serializing_if = "Not::not")]
    pub no_save_rows: bool,
    #[serde(skip_serializing_if = "Not::not")]
    pub trust_source: bool,
}

/// The operation whose checks a dry run performs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RewritePreview {
    Adoption,
    Resync(Box<SourceOrigin>),
}

impl JobSpecExtension {
    pub fn is_default(&self) -> bool {
        *self == JobSpecExtension::default()
    }
}

impl RewriteOverrides {
    pub fn is_default(&self) -> bool {
        *self == RewriteOverrides::default()
    }

    pub fn merge(&mut self, other: RewriteOverrides) {
        self.allow_mass_delete |= other.allow_mass_delete;
        self.no_save_rows |= other.no_save_rows;
        self.trust_source |= other.trust_source;
    }
}

impl Endpoint {
    /// Returns whether both URLs name one database on one host. Host aliases are not resolved.
    pub fn is_same_database(&self, other: &Endpoint) -> bool {
        let numeric = |end: &Endpoint| {
            end.url
                .replace("localhost", "127.0.0.1")
                .replace("[::1]", "127.0.0.1")
        };
        names_same_database(&self.url, &other.url) && shares_host(&numeric(self), &numeric(other))
    }
}

impl JobSpec {
    /// Returns whether the job is a user's migration or restore into a database, and not a backup, a
    /// reload or reverse replication.
    pub fn loads_live_database(&self) -> bool {
        self.purpose.is_migration()
            && self.reverse.is_none()
            && self.reload.is_none()
            && !self.target.is_archive()
    }

    /// Returns whether the target URL requests the source's storage engines. Tables with other writers
    /// are never converted.
    pub fn keeps_storage_engines(&self) -> bool {
        let option =
            ServerUrl::parse(&self.target.url).and_then(|url| url.option("storage-engine"));
        option.as_deref() == Some("keep") && !self.shares_tables()
    }

    /// Returns whether this job migrates from the target of `other` to the source of `other`.
    pub fn is_opposite_of(&self, other: &JobSpec) -> bool {
        self.purpose.is_migration()
            && self.source.is_same_database(&other.target)
            && self.target.is_same_database(&other.source)
    }

    /// Returns whether this job migrates from the source of `other` to the target of `other`.
    pub fn migrates_databases_of(&self, other: &JobSpec) -> bool {
        self.purpose.is_migration()
            && self.source.is_same_database(&other.source)
            && self.target.is_same_database(&other.target)
    }

    /// Returns the advice to repeat this job's resync or repair with `flag` in order to reach `goal`.
    pub fn override_advice(&self, goal: &str, flag: &str) -> Vec<String> {
        if !self.purpose.is_migration() {
            return vec![format!("{goal}, add {flag}")];
        }
        let parent = self.name.split_once('/').filter(|_| self.reload.is_some());
        let name = parent.map_or(self.name.as_str(), |(name, _)| name);
        let request = format!("sterna resync -j {name} {flag}");
        if self.reverse.is_some() {
            return vec![format!("{goal}: {request}")];
        }
        vec![
            format!("{goal}, run `sterna clone` again with --resync {flag}"),
            format!("or, on a cluster: {request}"),
        ]
    }
}
