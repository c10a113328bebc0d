//! Matches the user's accepted losses against the planned columns, and finds acceptances that match
//! nothing.

use crate::fidelity::{Acceptance, Loss};
use crate::job::JobSpec;
use crate::pattern::Pattern;

/// The job's accepted losses, with a record of what each has matched so far.
pub struct Accepted<'a>(Vec<Entry<'a>>);

struct Entry<'a> {
    acceptance: &'a Acceptance,
    pattern: Pattern<'a>,
    met_column: bool,
    met_loss: bool,
}

impl<'a> Accepted<'a> {
    pub fn new(spec: &'a JobSpec) -> Accepted<'a> {
        let entry = |acceptance: &'a Acceptance| Entry {
            acceptance,
            pattern: Pattern::stored(&acceptance.column),
            met_column: false,
            met_loss: false,
        };
        Accepted(spec.accept.iter().map(entry).collect())
    }

    /// Returns whether each of a column's `losses` is accepted, and records the matches. `names`
    /// are all the names by which a pattern may refer to the column.
    pub fn meet(&mut self, names: &[String], losses: &[Loss]) -> Vec<bool> {
        let mut accepted = vec![false; losses.len()];
        for entry in &mut self.0 {
            if !entry.takes(names) {
                continue;
            }
            entry.met_column = true;
            for (loss, accepted) in losses.iter().zip(&mut accepted) {
                if *loss == entry.acceptance.loss {
                    entry.met_loss = true;
                    *accepted = true;
                }
            }
        }
        accepted
    }

    /// Returns an error for each acceptance that matched nothing, except those with the pattern
    /// `*`.
    pub fn unused(&self) -> Vec<String> {
        let named = self.0.iter().filter(|entry| entry.acceptance.column != "*");
        let told = |entry: &Entry<'_>| {
            let Acceptance { loss, column } = entry.acceptance;
            match (entry.met_column, entry.met_loss) {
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
        named.filter_map(told).collect()
    }
}

impl Entry<'_> {
    fn takes(&self, names: &[String]) -> bool {
        // A name that contains brackets may be meant literally rather than as a glob.
        let exact = names.contains(&self.acceptance.column);
        exact || names.iter().any(|name| self.pattern.is_match(name))
    }
}
