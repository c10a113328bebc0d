//! Judges a live drill from what its writers observed and what plain queries return. It uses neither
//! the job's status nor Sterna's verification.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use common::cutover::Side;

/// A transaction's id is its writer's number times this, plus a counter.
pub const IDS_PER_WRITER: i64 = 1_000_000_000;

/// Returns the lane of a transaction. Each writer has one lane in each of `members` databases or shards.
pub fn lane(id: i64, members: i64) -> i64 {
    id / IDS_PER_WRITER * members + id % members
}

/// A transaction whose COMMIT was sent. Times count from the start of the write load.
#[derive(Clone, Copy)]
pub struct Commit {
    pub side: Side,
    /// Whether its writer follows the cutover hooks.
    pub is_routed: bool,
    pub sent: Duration,
    /// Without an acknowledgement, the transaction may or may not have committed.
    pub acknowledged: Option<Duration>,
}

#[derive(Default)]
pub struct History {
    pub commits: BTreeMap<i64, Commit>,
    /// The time at which each switch was requested, and its new side.
    pub switches: Vec<(Duration, Side)>,
    /// The number of transactions that failed before their COMMIT, by side.
    pub rejected: [u64; 2],
}

/// The content of one side. Every transaction changes all four tables.
#[derive(Default)]
pub struct Content {
    /// The ids in the table with a primary key.
    pub keyed: Vec<i64>,
    /// The ids in the table without a key, where a repeated change leaves a second row.
    pub keyless: Vec<i64>,
    /// The id of each lane's last transaction, in order.
    pub latest: Vec<i64>,
    /// The number of each lane's transactions, in the order of the lanes.
    pub totals: Vec<i64>,
    /// The ids that are in the wrong database.
    pub misplaced: Vec<i64>,
}

/// The rows with generated keys on one side of a group. Every transaction inserts one.
#[derive(Default)]
pub struct GeneratedRows {
    /// The ids of the rows that are in the right database, in order.
    pub ids: Vec<i64>,
    /// The number of each row's sequence, and its key. All shards share one sequence.
    pub keys: Vec<(i64, i64)>,
}

/// The ids of the transactions that were wrong on either side at any check.
#[derive(Default)]
pub struct Anomalies {
    pub lost: BTreeSet<i64>,
    pub duplicated: BTreeSet<i64>,
    /// Transactions that are present although they were rolled back, or are in the wrong database.
    pub unexpected: BTreeSet<i64>,
}

impl History {
    /// Returns the acknowledged transactions with their ids and acknowledgement times.
    pub fn acknowledged(&self) -> impl Iterator<Item = (i64, Commit, Duration)> {
        let commits = self.commits.iter();
        commits.filter_map(|(id, commit)| Some((*id, *commit, commit.acknowledged?)))
    }

    /// Returns, for each of `members` databases or shards, the id of an acknowledged transaction whose
    /// COMMIT was sent after `time`.
    pub fn commits_after(&self, time: Duration, is_routed: bool, members: i64) -> Option<Vec<i64>> {
        let later = self
            .acknowledged()
            .filter(|(_, commit, _)| commit.sent > time && commit.is_routed == is_routed);
        let ids = BTreeMap::from_iter(later.map(|(id, ..)| (id % members, id)));
        (ids.len() as i64 == members).then(|| ids.into_values().collect())
    }

    /// Counts the commits that the old side of a switch accepted although they were sent after the new
    /// side had acknowledged one. Any such commit shows that both sides were writable.
    pub fn commits_on_inactive_side(&self) -> u64 {
        let ends = self.switches.iter().skip(1).map(|(at, _)| *at);
        let mut count = 0;
        for (&(start, new), end) in self.switches.iter().zip(ends.chain([Duration::MAX])) {
            let on = |side: Side, from: Duration| {
                let all = self.acknowledged();
                all.filter(move |(_, commit, _)| {
                    commit.side == side && (from..end).contains(&commit.sent)
                })
            };
            if let Some(opened) = on(new, start).map(|(_, _, at)| at).min() {
                count += on(new.other(), opened).count() as u64;
            }
        }
        count
    }

    /// Returns the longest time between `start` and `end` in which no routed writer committed.
    pub fn write_downtime(&self, start: Duration, end: Duration) -> Duration {
        let routed = self
            .acknowledged()
            .filter(|(_, commit, _)| commit.is_routed);
        let within = routed
            .map(|(_, _, at)| at)
            .filter(|at| (start..end).contains(at));
        let mut times = Vec::from_iter(within.chain([start, end]));
        times.sort_unstable();
        let gaps = times.windows(2).map(|pair| pair[1] - pair[0]);
        gaps.max().unwrap_or_default()
    }
}

impl Content {
    /// Returns whether the updates and deletes match the inserts. No writer may be running.
    pub fn is_consistent(&self, members: i64) -> bool {
        let of_lane = |no: i64| {
            self.keyed
                .iter()
                .filter(move |id| lane(**id, members) == no)
        };
        let lanes = 0..self.totals.len() as i64;
        let totals = Vec::from_iter(lanes.clone().map(|no| of_lane(no).count() as i64));
        let mut latest = Vec::from_iter(lanes.filter_map(|no| of_lane(no).max().copied()));
        latest.sort_unstable();
        totals == self.totals && latest == self.latest && self.keyed == self.keyless
    }
}

impl GeneratedRows {
    /// Returns whether each of these transactions has exactly one row, in the right database.
    pub fn matches(&self, transactions: &[i64]) -> bool {
        self.ids == transactions && self.keys.len() == transactions.len()
    }

    pub fn repeated_key(&self) -> Option<i64> {
        let mut seen = BTreeSet::new();
        let repeated = self.keys.iter().find(|key| !seen.insert(**key));
        repeated.map(|(_, key)| *key)
    }
}

impl Anomalies {
    /// Checks a side that must have every transaction that was acknowledged before `due`.
    pub fn check(&mut self, history: &History, content: &Content, due: Duration) {
        self.unexpected.extend(&content.misplaced);
        for table in [&content.keyed, &content.keyless] {
            let mut present = BTreeSet::new();
            for id in table {
                if !present.insert(*id) {
                    self.duplicated.insert(*id);
                }
                if !history.commits.contains_key(id) {
                    self.unexpected.insert(*id);
                }
            }
            let missing = history
                .acknowledged()
                .filter(|(id, _, at)| *at < due && !present.contains(id));
            self.lost.extend(missing.map(|(id, ..)| id));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(seconds: u64) -> Duration {
        Duration::from_secs(seconds)
    }

    /// Builds a history with a cutover at 10 s, from each commit's side and times.
    fn history(commits: &[(Side, u64, Option<u64>)]) -> History {
        let commits = commits.iter().map(|&(side, sent, acknowledged)| Commit {
            side,
            is_routed: true,
            sent: at(sent),
            acknowledged: acknowledged.map(at),
        });
        History {
            commits: (1..).zip(commits).collect(),
            switches: vec![(at(10), Side::Target)],
            rejected: [0; 2],
        }
    }

    #[test]
    fn late_commit_is_an_overlap_but_a_late_acknowledgement_is_not() {
        let mut history = history(&[
            (Side::Source, 11, Some(17)),
            (Side::Target, 14, Some(15)),
            (Side::Source, 21, Some(21)),
        ]);
        assert_eq!(history.commits_on_inactive_side(), 1);
        history.switches.push((at(20), Side::Source));
        assert_eq!(history.commits_on_inactive_side(), 0);
        assert_eq!(history.write_downtime(at(10), at(20)), at(5));
    }

    #[test]
    fn generated_keys_collide_only_within_a_sequence() {
        let mut rows = GeneratedRows {
            ids: vec![1, 2],
            keys: vec![(0, 5), (1, 5)],
        };
        assert_eq!((rows.matches(&[1, 2]), rows.repeated_key()), (true, None));
        rows.keys.push((0, 5));
        assert_eq!(
            (rows.matches(&[1, 2]), rows.repeated_key()),
            (false, Some(5))
        );
    }

    #[test]
    fn only_acknowledged_transactions_can_be_lost() {
        let acknowledged = [Some(1), Some(2), None, Some(9)];
        let history = history(&acknowledged.map(|time| (Side::Source, 0, time)));
        let content = Content {
            keyed: vec![1, 2, 7],
            keyless: vec![1, 1],
            latest: vec![7],
            totals: vec![3],
            misplaced: Vec::new(),
        };
        let mut found = Anomalies::default();
        found.check(&history, &content, at(5));
        assert_eq!(
            [found.lost, found.duplicated, found.unexpected],
            [[2], [1], [7]].map(BTreeSet::from)
        );
        assert!(!content.is_consistent(1));
    }
}
