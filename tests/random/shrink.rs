//! Minimizes a failing script by removing statements for as long as the same failure occurs. It
//! first removes all statements of a table, then ever smaller chunks, down to single statements.

use std::collections::BTreeSet;

use super::run::RunOutcome;
use super::script::RunScript;

/// Indexes of steps to remove together.
type Removal = BTreeSet<usize>;

pub struct ScriptShrinker {
    pub script: RunScript,
    /// The number of steps to remove at once, or 0 to remove all steps that mention one table.
    chunk_size: usize,
    next_removal: usize,
}

impl ScriptShrinker {
    pub fn new(script: RunScript) -> ScriptShrinker {
        ScriptShrinker {
            script,
            chunk_size: 0,
            next_removal: 0,
        }
    }

    fn removals(&self) -> Vec<Removal> {
        let steps = &self.script.steps;
        if self.chunk_size > 0 {
            let starts = (0..steps.len()).step_by(self.chunk_size);
            let chunk = |from: usize| -> Removal {
                (from..(from + self.chunk_size).min(steps.len())).collect()
            };
            return starts.map(chunk).collect();
        }
        let created = { steps.iter() }.filter_map(|step| step.sql.strip_prefix("CREATE TABLE "));
        let names: BTreeSet<&str> = created.filter_map(|rest| rest.split(" (").next()).collect();
        let naming = |name: &str| -> Removal {
            let all = steps.iter().enumerate();
            let these = all.filter(|(_, step)| step.sql.contains(name));
            these.map(|(i, _)| i).collect()
        };
        names.into_iter().map(naming).collect()
    }

    /// Returns up to `limit` shorter scripts to try, or none when shrinking is finished.
    pub fn next_candidates(&mut self, limit: usize) -> Vec<RunScript> {
        loop {
            let removals = self.removals();
            if let Some(next) = removals
                .get(self.next_removal..)
                .filter(|rest| !rest.is_empty())
            {
                let next = next.iter().take(limit);
                return next.map(|removal| self.without(removal)).collect();
            }
            self.next_removal = 0;
            self.chunk_size = match self.chunk_size {
                0 => (self.script.steps.len() / 3).max(1),
                1 => return Vec::new(),
                size => size / 2,
            };
        }
    }

    fn without(&self, cut: &Removal) -> RunScript {
        let mut shorter = self.script.clone();
        let steps = shorter.steps.into_iter().enumerate();
        let left = steps.filter(|(i, _)| !cut.contains(i));
        shorter.steps = left.map(|(_, step)| step).collect();
        shorter
    }

    /// Records the result of running the candidates in `tried`. `same` is the index of the first
    /// one that reproduced the failure.
    pub fn record_result(&mut self, tried: Vec<RunScript>, same: Option<usize>) {
        match same {
            // Earlier chunks are required. The following chunk now takes the index of the removed
            // one.
            Some(first) => {
                self.next_removal += first;
                self.script = tried
                    .into_iter()
                    .nth(first)
                    .expect("the index should refer to a candidate");
            }
            None => self.next_removal += tried.len(),
        }
    }
}

/// Returns whether two runs failed with the same category of failure.
pub fn is_same_failure(a: &RunOutcome, b: &RunOutcome) -> bool {
    matches!((a, b), (RunOutcome::Wrong(a, _), RunOutcome::Wrong(b, _)) if a == b)
}
