//! Makes a failed run shorter: leaves statements out as long as the same thing still goes wrong. Whole tables
//! first, then pieces, down to single statements.

use std::collections::BTreeSet;

use super::run::Verdict;
use super::script::Script;

/// What could be left out at once.
type Cut = BTreeSet<usize>;

pub struct Reducer {
    pub script: Script,
    /// The size of a piece; 0 = what names one table.
    size: usize,
    at: usize,
}

impl Reducer {
    pub fn new(script: Script) -> Reducer {
        Reducer {
            script,
            size: 0,
            at: 0,
        }
    }

    fn cuts(&self) -> Vec<Cut> {
        let steps = &self.script.steps;
        if self.size > 0 {
            let pieces = (0..steps.len()).step_by(self.size);
            let piece =
                |from: usize| -> Cut { (from..(from + self.size).min(steps.len())).collect() };
            return pieces.map(piece).collect();
        }
        let created = { steps.iter() }.filter_map(|step| step.sql.strip_prefix("CREATE TABLE "));
        let names: BTreeSet<&str> = created.filter_map(|rest| rest.split(" (").next()).collect();
        let naming = |name: &str| -> Cut {
            let all = steps.iter().enumerate();
            let these = all.filter(|(_, step)| step.sql.contains(name));
            these.map(|(i, _)| i).collect()
        };
        names.into_iter().map(naming).collect()
    }

    /// The next ones to try, at most so many; none when nothing more can go.
    pub fn next(&mut self, most: usize) -> Vec<Script> {
        loop {
            let cuts = self.cuts();
            if let Some(next) = cuts.get(self.at..).filter(|rest| !rest.is_empty()) {
                let next = next.iter().take(most);
                return next.map(|cut| self.without(cut)).collect();
            }
            self.at = 0;
            self.size = match self.size {
                0 => (self.script.steps.len() / 3).max(1),
                1 => return Vec::new(),
                size => size / 2,
            };
        }
    }

    fn without(&self, cut: &Cut) -> Script {
        let mut shorter = self.script.clone();
        let steps = shorter.steps.into_iter().enumerate();
        let left = steps.filter(|(i, _)| !cut.contains(i));
        shorter.steps = left.map(|(_, step)| step).collect();
        shorter
    }

    /// The place of the first that went wrong in the same way, among `tried` that were given.
    pub fn came(&mut self, tried: Vec<Script>, same: Option<usize>) {
        match same {
            // What stands before it can't go; its place is taken by what came behind it.
            Some(first) => {
                self.at += first;
                self.script = tried.into_iter().nth(first).expect("the index should refer to a candidate");
            }
            None => self.at += tried.len(),
        }
    }
}

/// Whether two runs went wrong in the same way.
pub fn is_same(a: &Verdict, b: &Verdict) -> bool {
    matches!((a, b), (Verdict::Wrong(a, _), Verdict::Wrong(b, _)) if a == b)
}
