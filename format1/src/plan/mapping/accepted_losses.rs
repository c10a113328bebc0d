//! Matches the user's accepted losses against the planned columns, and finds acceptances that match
//! nothing.

use crate::base::glob_pattern::Pattern;
use crate::plan::data_loss::{Loss, LossAcceptance};
use crate::spec::job::JobSpec;

/// The job's accepted losses, with a record of what each has matched so far.
pub struct AcceptanceMatcher<'a>(Vec<AcceptanceEntry<'a>>);

struct AcceptanceEntry<'a> {
    acceptance: &'a LossAcceptance,
    pattern: Pattern<'a>,
    matched_column: bool,
    matched_loss: bool,
}

impl<'a> AcceptanceMatcher<'a> {
    pub fn new(spec: &'a JobSpec) -> AcceptanceMatcher<'a> {
        let entry = |acceptance: &'a LossAcceptance| AcceptanceEntry {
            acceptance,
            pattern: Pattern::stored(&acceptance.column),
            matched_column: false,
            // A loss of an excluded table is no mistake.
            matched_loss: acceptance
                .column
                .rsplit_once('.')
                .is_some_and(|(table, _)| spec.exclude.iter().any(|it| it == table)),
        };
        let conversions = spec.accept.iter().filter(|it| it.is_conversion());
        AcceptanceMatcher(conversions.map(entry).collect())
    }

    /// Returns whether each of a column's `losses` is accepted, and records the matches. `names`
    /// are all the names by which a pattern may refer to the column.
    pub fn meet(&mut self, names: &[String], losses: &[Loss]) -> Vec<bool> {
        let mut accepted = vec![false; losses.len()];
        for entry in &mut self.0 {
            if !entry.matches(names) {
                continue;
            }
            entry.matched_column = true;
            for (loss, accepted) in losses.iter().zip(&mut accepted) {
                if *loss == entry.acceptance.loss {
                    entry.matched_loss = true;
                    *accepted = true;
                }
            }
        }
        accepted
    }
}

impl AcceptanceEntry<'_> {
    fn matches(&self, names: &[String]) -> bool {
        // A name that contains brackets may be meant literally rather than as a glob.
        let exact = names.contains(&self.acceptance.column);
        exact || names.iter().any(|name| self.pattern.is_match(name))
    }
}
