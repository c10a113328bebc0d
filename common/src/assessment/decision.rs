//! A decision of an assessment: one question for all columns or objects of the same kind.

use serde::Serialize;

use super::finding::{Finding, Severity};
use super::scan_result::Resolution;
use crate::plan::loss_acceptance::LossAcceptance;
use crate::row::conversion::Zone;
use crate::spec::job::JobSpec;
use crate::spec::transform_rules::TypeCast;

/// Number of names that a sentence lists.
const NAMES_MAX: usize = 8;

/// A setting of a job file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum JobSetting {
    /// A resolution for a source table and column, which are empty if it needs none.
    Resolution {
        table: String,
        column: String,
        resolution: Resolution,
    },
    /// A cast of all columns whose source type matches the pattern `from`.
    Cast {
        from: String,
        to: String,
    },
    TimeZone(String),
    /// An entry of `accept`.
    Accept(String),
    SetReplicaIdentity,
}

impl JobSetting {
    pub fn for_finding(finding: &Finding, resolution: &Resolution) -> JobSetting {
        JobSetting::Resolution {
            table: finding.table.clone(),
            column: finding.column.clone(),
            resolution: resolution.clone(),
        }
    }

    pub(super) fn apply(&self, spec: &mut JobSpec) {
        match self.clone() {
            Self::Resolution {
                table,
                column,
                resolution,
            } => resolution.apply(spec, &table, &column),
            Self::Cast { from, to } => spec.casts.push(TypeCast { from, to }),
            Self::TimeZone(name) => {
                if let Ok(zone) = Zone::parse(&name) {
                    spec.set_time_zone(zone);
                }
            }
            Self::SetReplicaIdentity => spec.set_replica_identity = true,
            Self::Accept(text) => spec.accept.extend(text.parse::<LossAcceptance>()),
        }
    }
}

/// What the application or the job would notice, with the settings that change it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Decision {
    /// A stable, hyphenated name.
    pub code: &'static str,
    pub severity: Severity,
    pub description: String,
    /// The affected columns, as `table.column`, or other objects.
    pub subjects: Vec<String>,
    /// The settings, which are chosen together.
    pub settings: Vec<JobSetting>,
    /// Whether the settings lose nothing and rest on no guess, so that the job file enables them.
    pub is_active: bool,
    /// Whether reverse replication cannot undo the settings.
    pub prevents_failback: bool,
    /// The effect of the settings, or else what the user can do.
    pub advice: String,
}

impl Decision {
    /// Returns a warning without settings, or `None` if there are no subjects.
    pub fn new(
        code: &'static str,
        subjects: Vec<String>,
        description: impl Into<String>,
    ) -> Option<Decision> {
        (!subjects.is_empty()).then(|| Decision {
            code,
            severity: Severity::Warning,
            description: description.into(),
            subjects,
            settings: Vec::new(),
            is_active: false,
            prevents_failback: false,
            advice: String::new(),
        })
    }

    /// Returns whether the job cannot run until the user has made a choice or changed a database.
    pub fn is_required(&self) -> bool {
        self.severity == Severity::Blocking && !self.is_active
    }

    /// Summarizes the decision in one line.
    pub fn headline(&self) -> String {
        format!(
            "{}: {}: {}",
            self.code,
            list_names(&self.subjects),
            self.description
        )
    }

    pub(super) fn add_advice(&mut self, text: &str) {
        if !self.advice.is_empty() {
            self.advice += "; ";
        }
        self.advice += text;
    }

    /// Adds settings that only the user may enable. `settings` may be empty.
    pub fn with_choice(self, settings: Vec<JobSetting>, advice: impl Into<String>) -> Decision {
        Decision {
            settings,
            advice: advice.into(),
            is_active: false,
            ..self
        }
    }

    /// Adds settings that the job file enables.
    pub fn with_fix(self, settings: Vec<JobSetting>, advice: impl Into<String>) -> Decision {
        Decision {
            is_active: true,
            ..self.with_choice(settings, advice)
        }
    }
}

pub(super) fn list_names(names: &[String]) -> String {
    match names.split_at(names.len().min(NAMES_MAX)) {
        (all, []) => all.join(", "),
        (first, others) => format!("{} and {} more", first.join(", "), others.len()),
    }
}
