//! Collects all problems that prevent CDC on a source into one failure, so that the user can fix
//! them in one pass.

use common::code::{Code, Failure};
use common::job::only;
use common::naming::as_typed;
use common::remedy::{Remedy, StepKind};

/// Maximum number of problems listed in the message. The remedies still cover all of them.
const NAMED_MAX: usize = 10;

/// The problems that prevent CDC on a source, with their remedies.
#[derive(Debug, Default)]
pub struct Obstacles {
    what: Vec<String>,
    fixes: Vec<String>,
    /// The `-x` options that exclude the affected tables.
    left_out: Vec<String>,
}

impl Obstacles {
    /// Records a problem. `fix` is the statement that corrects it, if there is one.
    pub fn add(&mut self, what: String, fix: Option<String>) {
        // A table partition is checked twice: with its parent and on its own.
        if !self.what.contains(&what) {
            self.what.push(what);
            // One statement, such as a GRANT, may fix several tables.
            let new = fix.filter(|fix| !self.fixes.contains(fix));
            self.fixes.extend(new);
        }
    }

    /// Records a problem that can also be avoided by excluding `table`.
    pub fn add_of(&mut self, table: &str, what: String, fix: Option<String>) {
        self.add(what, fix);
        let option = format!("-x {}", as_typed(&only(table)));
        if !self.left_out.contains(&option) {
            self.left_out.push(option);
        }
    }

    pub fn is_empty(&self) -> bool {
        self.what.is_empty()
    }

    /// Combines the recorded problems into one failure, or returns `None` if there are none.
    pub fn failure(mut self) -> Option<Failure> {
        if self.is_empty() {
            return None;
        }
        let more = self.what.len().saturating_sub(NAMED_MAX);
        self.what.truncate(NAMED_MAX);
        let mut what = self.what.join("; ");
        if more > 0 {
            what.push_str(&format!("; and {more} more problems"));
        }
        let mut failure = Failure::new(Code::LogUnusable, what);
        failure.fixes = self.fixes;
        if !self.left_out.is_empty() {
            let or = if failure.fixes.is_empty() {
                ""
            } else {
                "-- or "
            };
            let them = if self.left_out.len() > 1 {
                "these tables"
            } else {
                "this table"
            };
            let options = self.left_out.join(" ");
            let exclude = format!("{or}exclude {them} from the job: {options}");
            failure = failure.remedy(Remedy::new(StepKind::ExcludeTable, exclude));
        }
        Some(failure)
    }
}
