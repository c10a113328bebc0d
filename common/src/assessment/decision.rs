//! A decision of an assessment: one question for all columns or objects of the same kind.

use serde::Serialize;

use super::finding::Severity;
use super::scan_result::Resolution;

/// A setting of a job file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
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
    CaseInsensitive(String),
    /// An entry of `accept`.
    Accept(String),
}

/// What the application or the job would notice, with the settings that change it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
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
            advice: String::new(),
        })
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
