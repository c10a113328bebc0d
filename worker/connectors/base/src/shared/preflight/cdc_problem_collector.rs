//! Collects all problems that prevent CDC on a source into one failure, so that the user can fix
//! them in one pass.

use common::base::error_code::{Code, Failure};
use common::base::remedy::{Remedy, StepKind};
use common::plan::naming::shell_word;
use common::spec::job::exact_pattern;

/// Maximum number of problems listed in the message. The remedies still cover all of them.
const LISTED_PROBLEMS_MAX: usize = 10;

/// The problems that prevent CDC on a source, with their remedies.
#[derive(Debug, Default)]
pub struct CdcBlockers {
    problems: Vec<String>,
    fixes: Vec<String>,
    /// The `-x` options that exclude the affected tables.
    exclude_options: Vec<String>,
}

impl CdcBlockers {
    /// Records a problem. `fix` is the statement that corrects it, if there is one.
    pub fn add(&mut self, what: String, fix: Option<String>) {
        // A table partition is checked twice: with its parent and on its own.
        if !self.problems.contains(&what) {
            self.problems.push(what);
            // One statement, such as a GRANT, may fix several tables.
            let new = fix.filter(|fix| !self.fixes.contains(fix));
            self.fixes.extend(new);
        }
    }

    /// Records a problem that can also be avoided by excluding `table`.
    pub fn add_for_table(&mut self, table: &str, what: String, fix: Option<String>) {
        self.add(what, fix);
        let option = format!("-x {}", shell_word(&exact_pattern(table)));
        if !self.exclude_options.contains(&option) {
            self.exclude_options.push(option);
        }
    }

    pub fn is_empty(&self) -> bool {
        self.problems.is_empty()
    }

    /// Combines the recorded problems into one failure, or returns `None` if there are none.
    pub fn into_failure(mut self) -> Option<Failure> {
        if self.is_empty() {
            return None;
        }
        let more = self.problems.len().saturating_sub(LISTED_PROBLEMS_MAX);
        self.problems.truncate(LISTED_PROBLEMS_MAX);
        let mut what = self.problems.join("; ");
        if more > 0 {
            what.push_str(&format!("; and {more} more"));
        }
        let mut failure = Failure::new(Code::LogUnusable, what);
        failure.fixes = self.fixes;
        if !self.exclude_options.is_empty() {
            let or = if failure.fixes.is_empty() {
                ""
            } else {
                "-- or "
            };
            let them = if self.exclude_options.len() > 1 {
                "these tables"
            } else {
                "this table"
            };
            let options = self.exclude_options.join(" ");
            let exclude = format!("{or}exclude {them} from the job: {options}");
            failure = failure.remedy(Remedy::new(StepKind::ExcludeTable, exclude));
        }
        Some(failure)
    }
}
