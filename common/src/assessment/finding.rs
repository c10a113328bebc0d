//! One finding of an assessment, and the effect of its resolution on a job.

use serde::Serialize;

use super::scan_result::{Example, Resolution};
use crate::plan::loss_acceptance::LossAcceptance;
use crate::spec::job::{JobSpec, TargetMode, exact_pattern};
use crate::spec::transform_rules::ComputedColumn;

/// The effect of a finding on the job as it was given.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Severity {
    /// The job would be refused or would stop.
    Blocking,
    Warning,
    /// The job changes these values, as the user has accepted.
    Accepted,
    /// A difference between the schemas that needs no change to the job.
    Difference,
}

/// Values that do not fit, or a difference between the source's schema and the target's.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Finding {
    /// A loss code, or another stable, hyphenated name.
    pub code: &'static str,
    pub severity: Severity,
    /// The full name of the table; empty if the finding concerns the whole job.
    pub table: String,
    /// Empty if the finding concerns the whole table.
    pub column: String,
    pub description: String,
    /// The number of affected rows, if they were counted.
    pub count: Option<u64>,
    pub examples: Vec<Example>,
    /// The setting that resolves the finding and loses nothing.
    pub resolution: Option<Resolution>,
    /// A setting that loses data or rests on a guess, which only the user may choose.
    pub choice: Option<Resolution>,
    /// The effect of `choice`, or else what the user can do.
    pub advice: String,
}

impl Finding {
    pub fn new(
        code: &'static str,
        severity: Severity,
        (table, column): (&str, &str),
        description: impl Into<String>,
    ) -> Finding {
        Finding {
            code,
            severity,
            table: table.to_owned(),
            column: column.to_owned(),
            description: description.into(),
            count: None,
            examples: Vec::new(),
            resolution: None,
            choice: None,
            advice: String::new(),
        }
    }

    pub fn with_choice(
        self,
        choice: impl Into<Option<Resolution>>,
        advice: impl Into<String>,
    ) -> Finding {
        Finding {
            choice: choice.into(),
            advice: advice.into(),
            ..self
        }
    }

    /// Returns `table.column`, or the table's name.
    pub fn subject(&self) -> String {
        match (self.table.as_str(), self.column.as_str()) {
            ("", _) => "the job".to_owned(),
            (table, "") => table.to_owned(),
            (table, column) => format!("{table}.{column}"),
        }
    }

    /// Returns whether the job cannot run until the user has made a choice or changed a database.
    pub(crate) fn needs_decision(&self) -> bool {
        self.severity == Severity::Blocking && self.resolution.is_none()
    }
}

impl Resolution {
    /// Adds the setting for a source table and column to a job.
    pub fn apply(&self, spec: &mut JobSpec, table: &str, column: &str) {
        match self.clone() {
            Self::Cast(to) => spec.rule_mut(table).column_mut(column).set_cast_type(&to),
            Self::StoredAs(form) => spec.rule_mut(table).column_mut(column).stored_as = Some(form),
            Self::Encoding(names) => spec.rule_mut(table).column_mut(column).encoding = Some(names),
            Self::Drop => {
                let rule = spec.rule_mut(table);
                rule.columns.retain(|rule| rule.column != column);
                rule.column_mut(column).drop = true;
            }
            Self::Computed {
                type_name,
                expression,
            } => spec.rule_mut(table).computed.push(ComputedColumn {
                column: column.to_owned(),
                ty: type_name,
                expression,
            }),
            Self::Accept(loss) => spec.accept.push(LossAcceptance::conversion(
                loss,
                exact_pattern(&format!("{table}.{column}")),
            )),
            Self::ExcludeTable => spec.exclude.push(exact_pattern(table)),
            Self::InfiniteZeroDates => spec.infinite_zero_dates = true,
            Self::SourceEncoding(names) => spec.source_encoding = Some(names),
            Self::TruncateTarget => spec.target_mode = TargetMode::Truncate,
        }
    }
}
