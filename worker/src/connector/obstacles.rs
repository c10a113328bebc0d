//! What keeps a source's log from being followed, all in one failure: whoever does what it says meets no second one.

use common::code::{Code, Failure};
use common::job::only;
use common::naming::as_typed;
use common::remedy::{Remedy, StepKind};

/// Obstacles that a message names one by one. Its ways out are for all.
const NAMED_MAX: usize = 10;

/// See the module.
#[derive(Debug, Default)]
pub struct Obstacles {
    what: Vec<String>,
    fixes: Vec<String>,
    /// The options that leave out the tables concerned.
    left_out: Vec<String>,
}

impl Obstacles {
    /// `fix`: the statement that mends it, if there is one.
    pub fn add(&mut self, what: String, fix: Option<String>) {
        // A partition is looked at with its table, and by itself.
        if !self.what.contains(&what) {
            self.what.push(what);
            // One statement, such as a GRANT, may fix several tables.
            let new = fix.filter(|fix| !self.fixes.contains(fix));
            self.fixes.extend(new);
        }
    }

    /// One that a job without `table` doesn't meet.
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

    /// None = nothing is in the way.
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
