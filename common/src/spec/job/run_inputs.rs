//! The inputs of one run of a job, and the relations between jobs that they depend on.
//!
//! A [`JobSpec`] holds the user's options, and inputs that only its own run may use, such as
//! disabled safeguards. Amending a job never changes those inputs, and no other job inherits them,
//! except for the group.

use std::ops::Not;

use serde::{Deserialize, Serialize};

use super::{Endpoint, JobSpec};
use crate::base::remedy::{Remedy, StepKind};
use crate::engine::server_url::{ServerUrl, names_same_database, shares_host};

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
    /// Returns the specification without the inputs of its run.
    pub fn options(&self) -> JobSpec {
        let blank = JobSpec::new("", Endpoint::new(""), Endpoint::new(""));
        self.clone().with_inputs_of(&blank)
    }

    /// Returns the specification from which a reload, verification or reverse replication derives.
    pub fn inherited(&self) -> JobSpec {
        JobSpec {
            group: self.group.clone(),
            ..self.options()
        }
    }

    /// Returns these options with the inputs of `run`.
    pub fn with_inputs_of(self, run: &JobSpec) -> JobSpec {
        JobSpec {
            overrides: run.overrides,
            opposite_job: run.opposite_job.clone(),
            group: run.group.clone(),
            merged_sources: run.merged_sources.clone(),
            ..self
        }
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
        self.moves_rows()
            && self.source.is_same_database(&other.target)
            && self.target.is_same_database(&other.source)
    }

    /// Returns whether this job migrates from the source of `other` to the target of `other`.
    pub fn migrates_databases_of(&self, other: &JobSpec) -> bool {
        self.moves_rows()
            && self.source.is_same_database(&other.source)
            && self.target.is_same_database(&other.target)
    }

    /// Returns the advice to repeat this job's resync or repair with `flag` in order to reach `goal`.
    pub fn override_advice(&self, goal: &str, flag: &str) -> Vec<Remedy> {
        let advice = |step: String| Remedy::new(StepKind::Override, step);
        if !self.moves_rows() {
            return vec![advice(format!("{goal}, add {flag}"))];
        }
        let parent = self.name.split_once('/').filter(|_| self.is_reload());
        let name = parent.map_or(self.name.as_str(), |(name, _)| name);
        let request = format!("sterna resync -j {name} {flag}");
        if self.is_reverse() {
            return vec![advice(format!("{goal}: {request}"))];
        }
        vec![
            advice(format!(
                "{goal}, run `sterna clone` again with --resync {flag}"
            )),
            advice(format!("or, on a cluster: {request}")),
        ]
    }
}
