//! The inputs from which the leader makes its throttling decisions.
//!
//! They include the statement rates of workers in other processes. The monitoring worker cannot
//! distinguish those statements from application traffic, so the leader subtracts them.

use std::collections::BTreeMap;

use crate::state::State;
use common::base::id::{Millis, WorkerId};
use common::protocol::observations::WorkerObservations;
use common::throttle::ThrottleReport;

/// The latest throttle report of each worker, with its arrival time.
pub(super) type LatestReports = BTreeMap<WorkerId, (Millis, ThrottleReport)>;

/// Statements per second that each worker sends to each database server.
pub(super) type StatementRates = BTreeMap<WorkerId, BTreeMap<String, u64>>;

/// Cluster state and worker reports on which one throttling decision is based.
pub(super) struct ThrottleInputs<'a> {
    pub now: Millis,
    pub term: u64,
    pub state: &'a State,
    pub said: &'a LatestReports,
    pub observations: &'a BTreeMap<WorkerId, WorkerObservations>,
    pub statements: &'a StatementRates,
    /// True for the first decision of this leader's term.
    pub is_first: bool,
    /// True if workers may still hold rate shares from an earlier leader that they have not
    /// reported yet.
    pub unknown: bool,
}

/// Returns the statements per second that workers outside `process` send to a server under any of
/// its `names`. Returns `None` if no such worker has a known rate.
pub(crate) fn other_workers_statement_rate<'a>(
    inputs: &ThrottleInputs<'_>,
    process: u64,
    names: impl Iterator<Item = &'a String> + Clone,
) -> Option<u64> {
    let others = { inputs.said.iter() }.filter(|(_, (_, report))| report.process != process);
    let counted = others.filter_map(|(worker, _)| inputs.statements.get(worker));
    let sent = counted.map(|sent| {
        let by_name = names.clone().filter_map(|name| sent.get(name));
        by_name.sum::<u64>()
    });
    sent.reduce(u64::saturating_add)
}

/// Returns true if the statement rate of any worker outside `process` is still unknown. A new
/// leader needs two reports from each worker.
pub(crate) fn has_unknown_statement_rates(inputs: &ThrottleInputs<'_>, process: u64) -> bool {
    let is_local = |worker: &WorkerId| {
        let latest = inputs.said.get(worker);
        latest.is_some_and(|(_, report)| report.process == process)
    };
    let mut workers = inputs.state.workers().map(|(worker, _)| worker);
    workers.any(|worker| !is_local(&worker) && !inputs.statements.contains_key(&worker))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use super::{LatestReports, StatementRates};
    use crate::state::State;
    use common::base::id::Millis;
    use common::throttle::ThrottleReport;

    #[test]
    fn statements_of_other_processes_are_summed_per_server() {
        let report_of = |process| {
            let report = ThrottleReport {
                process,
                ..ThrottleReport::default()
            };
            (Millis(0), report)
        };
        let mut reports =
            LatestReports::from([(WorkerId(1), report_of(7)), (WorkerId(2), report_of(7))]);
        let rates = [("a", 30), ("b", 20)].map(|(name, rate)| (name.to_owned(), rate));
        let statements = [1, 2, 3, 4].map(|no| (WorkerId(no), BTreeMap::from(rates.clone())));
        let (state, statements) = (State::default(), StatementRates::from(statements));
        let own_rate = |reports: &LatestReports, names: &[&str]| {
            let inputs = ThrottleInputs {
                now: Millis(0),
                term: 1,
                state: &state,
                said: reports,
                observations: &std::collections::BTreeMap::new(),
                statements: &statements,
                is_first: true,
                unknown: false,
            };
            let names: Vec<String> = names.iter().map(|name| (*name).to_owned()).collect();
            other_workers_statement_rate(&inputs, 7, names.iter())
        };
        assert_eq!(own_rate(&reports, &["a"]), None);
        reports.insert(WorkerId(3), report_of(8));
        assert_eq!(own_rate(&reports, &["a"]), Some(30));
        assert_eq!(own_rate(&reports, &["c"]), Some(0));
        assert_eq!(own_rate(&reports, &["a", "b"]), Some(50));
        reports.insert(WorkerId(4), report_of(9));
        assert_eq!(own_rate(&reports, &["a"]), Some(60));
    }
}
