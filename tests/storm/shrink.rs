//! Minimizes a failing script by removing statements for as long as the same failure occurs. It
//! first removes all statements of a table, then ever smaller chunks, down to single statements.

use std::collections::BTreeSet;

use super::run::Verdict;
use super::script::Script;

/// Indexes of steps to remove together.
type Cut = BTreeSet<usize>;

pub struct Reducer {
    pub script: Script,
    /// The number of steps to remove at once, or 0 to remove all steps that mention one table.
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

    /// Returns up to `most` shorter scripts to try, or none when shrinking is finished.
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

    /// Records the result of running the candidates in `tried`. `same` is the index of the first
    /// one that reproduced the failure.
    pub fn came(&mut self, tried: Vec<Script>, same: Option<usize>) {
        match same {
            // Earlier chunks are required. The following chunk now takes the index of the removed
            // one.
            Some(first) => {
                self.at += first;
                self.script = tried.into_iter().nth(first).expect("the index should refer to a candidate");
            }
            None => self.at += tried.len(),
        }
    }
}

/// Returns whether two runs failed with the same category of failure.
pub fn is_same(a: &Verdict, b: &Verdict) -> bool {
    matches!((a, b), (Verdict::Wrong(a, _), Verdict::Wrong(b, _)) if a == b)
}
