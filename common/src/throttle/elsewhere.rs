//! Counts the statements that workers in other processes send to the source server.
//!
//! The monitoring worker cannot distinguish them from application traffic, so the leader subtracts
//! them.

use super::around::Around;
use crate::id::WorkerId;

/// Returns the statements per second that workers outside `process` send to a server under any of
/// its `names`. Returns `None` if no such worker has a known rate.
pub fn elsewhere<'a>(
    around: &Around<'_>,
    process: u64,
    names: impl Iterator<Item = &'a String> + Clone,
) -> Option<u64> {
    let others = { around.said.iter() }.filter(|(_, (_, obeyed))| obeyed.process != process);
    let counted = others.filter_map(|(worker, _)| around.statements.get(worker));
    let sent = counted.map(|sent| {
        let by_name = names.clone().filter_map(|name| sent.get(name));
        by_name.sum::<u64>()
    });
    sent.reduce(u64::saturating_add)
}

/// Returns true if the statement rate of any worker outside `process` is still unknown. A new
/// leader needs two reports from each worker.
pub fn are_uncounted(around: &Around<'_>, process: u64) -> bool {
    let is_here = |worker: &WorkerId| {
        let said = around.said.get(worker);
        said.is_some_and(|(_, obeyed)| obeyed.process == process)
    };
    let mut workers = around.state.workers().map(|(worker, _)| worker);
    workers.any(|worker| !is_here(&worker) && !around.statements.contains_key(&worker))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::id::Millis;
    use crate::state::State;
    use crate::throttle::around::{Said, Statements};
    use crate::throttle::word::Obeyed;

    #[test]
    fn workers_elsewhere_are_counted_at_the_server_that_is_asked() {
        let of = |process| {
            let obeyed = Obeyed {
                process,
                ..Obeyed::default()
            };
            (Millis(0), obeyed)
        };
        let mut said = Said::from([(WorkerId(1), of(7)), (WorkerId(2), of(7))]);
        let rates = [("a", 30), ("b", 20)].map(|(name, rate)| (name.to_owned(), rate));
        let statements = [1, 2, 3, 4].map(|no| (WorkerId(no), BTreeMap::from(rates.clone())));
        let (state, statements) = (State::default(), Statements::from(statements));
        let ours = |said: &Said, names: &[&str]| {
            let around = Around {
                now: Millis(0),
                term: 1,
                state: &state,
                said,
                statements: &statements,
                is_first: true,
                unknown: false,
            };
            let names: Vec<String> = names.iter().map(|name| (*name).to_owned()).collect();
            elsewhere(&around, 7, names.iter())
        };
        assert_eq!(ours(&said, &["a"]), None);
        said.insert(WorkerId(3), of(8));
        assert_eq!(ours(&said, &["a"]), Some(30));
        assert_eq!(ours(&said, &["c"]), Some(0));
        assert_eq!(ours(&said, &["a", "b"]), Some(50));
        said.insert(WorkerId(4), of(9));
        assert_eq!(ours(&said, &["a"]), Some(60));
    }
}
