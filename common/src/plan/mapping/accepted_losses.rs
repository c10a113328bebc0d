//! Matches the user's accepted losses against the planned columns, and finds acceptances that match
//! nothing.

use crate::base::glob_pattern::Pattern;
use crate::plan::data_loss::Loss;
use crate::plan::loss_acceptance::{Accepted, LossAcceptance};
use crate::spec::job::JobSpec;

/// The job's accepted losses, with a record of what each has matched so far.
pub(super) struct AcceptanceMatcher<'a>(Vec<AcceptanceEntry<'a>>);

struct AcceptanceEntry<'a> {
    acceptance: &'a LossAcceptance,
    pattern: Pattern<'a>,
    matched_column: bool,
    matched_loss: bool,
}

impl<'a> AcceptanceMatcher<'a> {
    pub(super) fn new(spec: &'a JobSpec) -> AcceptanceMatcher<'a> {
        let entry = |acceptance: &'a LossAcceptance| AcceptanceEntry {
            acceptance,
            pattern: Pattern::stored(&acceptance.column),
            matched_column: false,
            // A loss of an excluded table is no mistake.
            matched_loss: acceptance
                .column
                .rsplit_once('.')
                .is_some_and(|(table, _)| spec.exclude.iter().any(|pattern| pattern == table)),
        };
        let conversions = spec
            .accept
            .iter()
            .filter(|acceptance| acceptance.is_conversion());
        AcceptanceMatcher(conversions.map(entry).collect())
    }

    /// Returns whether each of a column's `losses` is accepted, and records the matches. `names`
    /// are all the names by which a pattern may refer to the column.
    pub(crate) fn meet(&mut self, names: &[String], losses: &[Loss]) -> Vec<bool> {
        let mut accepted = vec![false; losses.len()];
        for entry in &mut self.0 {
            if !entry.matches(names) {
                continue;
            }
            entry.matched_column = true;
            for (loss, accepted) in losses.iter().zip(&mut accepted) {
                if entry.acceptance.loss == *loss {
                    entry.matched_loss = true;
                    *accepted = true;
                }
            }
        }
        accepted
    }

    /// Returns whether the user leaves the column's conversion to the target server.
    pub(crate) fn accepts_cast(&self, names: &[String]) -> bool {
        self.0.iter().any(|entry| {
            entry.acceptance.loss == Loss::TypeCast
                && !entry.acceptance.is_implied()
                && entry.matches(names)
        })
    }

    /// Records that the column's rule chooses its type. The rule may avoid an accepted loss, which
    /// is then no mistake.
    pub(crate) fn excuse(&mut self, names: &[String]) {
        for entry in &mut self.0 {
            entry.matched_loss |= entry.matches(names);
        }
    }

    /// Returns an error for each acceptance that matched nothing, except those with the pattern
    /// `*`.
    pub(super) fn unused(&self) -> Vec<String> {
        let named = self.0.iter().filter(|entry| entry.acceptance.column != "*");
        let describe = |entry: &AcceptanceEntry<'_>| {
            let LossAcceptance {
                loss: Accepted::Conversion(loss),
                column,
            } = entry.acceptance
            else {
                return None;
            };
            match (entry.matched_column, entry.matched_loss) {
                (_, true) => None,
                // A cast that needed acceptance in an earlier version may now be known to be
                // lossless.
                (true, false) if *loss == Loss::TypeCast => None,
                (false, _) => Some(format!(
                    "the accepted loss {loss}:{column} matches no column of the job (use \
                     TABLE.COLUMN)"
                )),
                (true, false) => Some(format!(
                    "the accepted loss {loss}:{column} is unnecessary: this loss ({}) cannot \
                     occur in the matching columns",
                    loss.title()
                )),
            }
        };
        named.filter_map(describe).collect()
    }
}

impl AcceptanceEntry<'_> {
    fn matches(&self, names: &[String]) -> bool {
        // A name that contains brackets may be meant literally rather than as a glob.
        let exact = names.contains(&self.acceptance.column);
        exact || names.iter().any(|name| self.pattern.is_match(name))
    }
}
