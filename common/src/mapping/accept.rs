//! Which losses the user accepted, and which acceptances fit nothing.

use crate::fidelity::{Acceptance, Loss};
use crate::job::JobSpec;
use crate::pattern::Pattern;

/// The job's acceptances, and what each has met so far.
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

    /// A column of the plan, by every name it may be called, and what it may lose.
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

    /// Acceptances that concern nothing. A bare `*` may.
    pub fn unused(&self) -> Vec<String> {
        let named = self.0.iter().filter(|entry| entry.acceptance.column != "*");
        let told = |entry: &Entry<'_>| {
            let Acceptance { loss, column } = entry.acceptance;
            match (entry.met_column, entry.met_loss) {
                (_, true) => None,
                // A cast that an earlier version didn't know may change nothing.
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
        // A name with brackets in it may be meant as it stands.
        let exact = names.contains(&self.acceptance.column);
        exact || names.iter().any(|name| self.pattern.is_match(name))
    }
}
