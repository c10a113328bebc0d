//! Results of the preflight checks that `sterna check` prints. Each has a name, a finding, its
//! consequence and the statements that fix it. The connectors run the checks.

use serde::{Deserialize, Serialize};

use crate::base::error_code::Code;
use crate::schema::inventory::Item;

/// The outcome of a check, ordered from best to worst.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum CheckOutcome {
    Passed,
    /// The job can run, but the user should review the finding.
    Warning,
    /// The job cannot run, or would produce a wrong result.
    Failed,
}

/// The database that a check applies to.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum CheckScope {
    Source,
    Target,
    /// Source and target together, as in the check of their clock difference.
    Both,
}

impl CheckScope {
    /// Returns the lower-case name for display.
    pub fn word(self) -> &'static str {
        match self {
            CheckScope::Source => "source",
            CheckScope::Target => "target",
            CheckScope::Both => "both",
        }
    }
}

/// The result of one preflight check.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Check {
    /// The stable, hyphenated name (such as `binlog-row-image`) that `--include-check` and
    /// `--exclude-check` match.
    pub name: String,
    pub end: CheckScope,
    /// The outcome, called `verdict` in JSON output.
    #[serde(rename = "verdict")]
    pub grade: CheckOutcome,
    /// The finding, with names and values, such as `binlog_row_image is MINIMAL`.
    pub found: String,
    /// The consequence of the finding for the job; empty if the check passed.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub means: String,
    /// Statements that fix the problem, in order, ready to be run by a sufficiently privileged
    /// user. Instructions are given where no statement applies.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub fixes: Vec<String>,
    /// The error code with which a job would fail; `None` if the check passed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub code: Option<Code>,
    /// The findings that join the job's inventory, and thus pass the acceptance gate.
    #[serde(skip)]
    pub items: Vec<Item>,
}

impl Check {
    pub fn passed(name: &str, end: CheckScope, found: impl Into<String>) -> Check {
        Check {
            name: name.to_owned(),
            end,
            grade: CheckOutcome::Passed,
            found: found.into(),
            means: String::new(),
            fixes: Vec::new(),
            code: None,
            items: Vec::new(),
        }
    }

    pub fn warning(name: &str, end: CheckScope, code: Code, found: impl Into<String>) -> Check {
        Check {
            grade: CheckOutcome::Warning,
            code: Some(code),
            ..Check::passed(name, end, found)
        }
    }

    pub fn failed(name: &str, end: CheckScope, code: Code, found: impl Into<String>) -> Check {
        Check {
            grade: CheckOutcome::Failed,
            ..Check::warning(name, end, code, found)
        }
    }

    pub fn means(mut self, impact: impl Into<String>) -> Check {
        self.means = impact.into();
        self
    }

    pub fn with_items(mut self, items: impl IntoIterator<Item = Item>) -> Check {
        self.items.extend(items);
        self
    }

    pub fn fix(mut self, fix: impl Into<String>) -> Check {
        self.fixes.push(fix.into());
        self
    }
}

/// The report line for a check whose subject the server did not show; `None` for any other check.
pub fn visibility_note(check: &Check) -> Option<String> {
    let code = check.code.filter(|code| *code == Code::NotVisible)?;
    Some(format!(
        "{} ({}): {}; {}. Fix: {}",
        code.as_str(),
        check.end.word(),
        check.found,
        check.means,
        check.fixes.join("; ")
    ))
}
