//! Backup retention: selects the backups to keep, with the same rules as restic.
//!
//! A rule keeps the newest backup in each of the latest N hours, days, weeks, months or years
//! **that have a backup**. If there are fewer than N such periods, the oldest backup is also kept.
//! The ancestors of a retained incremental backup are always retained.

use std::collections::{BTreeMap, BTreeSet};

use super::ArchiveTimestamp;
use crate::base::id::Millis;

/// The number of backups to keep per period. Zero disables a rule.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RetentionPolicy {
    pub last: u32,
    pub hourly: u32,
    pub daily: u32,
    pub weekly: u32,
    pub monthly: u32,
    pub yearly: u32,
    /// Keep every backup that is at most this many milliseconds older than the newest backup.
    pub within_ms: u64,
}

impl RetentionPolicy {
    /// Returns whether no rule is enabled, so that no backup would be kept.
    pub fn is_empty(&self) -> bool {
        *self == RetentionPolicy::default()
    }
}

/// A complete backup that a retention policy may keep or delete.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RetentionCandidate {
    pub name: String,
    pub at: Millis,
    pub parent: Option<String>,
}

/// Returns the names of the backups to keep, each with its reasons. All others may be deleted.
/// `candidates` are ordered by their data, oldest first. Their times only assign them to periods, in
/// UTC.
pub fn select_retained(
    candidates: &[RetentionCandidate],
    keep: &RetentionPolicy,
) -> BTreeMap<String, Vec<String>> {
    let newest_first = Vec::from_iter(candidates.iter().rev());
    let mut retained: BTreeMap<String, Vec<String>> = BTreeMap::new();
    let mut retain = |name: &str, why: &str| {
        let reasons = retained.entry(name.to_owned()).or_default();
        reasons.push(why.to_owned());
    };
    for (rule, count, period) in retention_rules(keep) {
        let (mut left, mut last) = (count, None);
        for (at, candidate) in newest_first.iter().enumerate() {
            let period = period(candidate.at, at);
            if left == 0 {
                break;
            }
            if last != Some(period) {
                retain(&candidate.name, rule);
                (last, left) = (Some(period), left - 1);
            } else if at + 1 == newest_first.len() {
                retain(&candidate.name, &format!("oldest {rule}"));
            }
        }
    }
    if let (Some(newest), 1..) = (newest_first.first(), keep.within_ms) {
        let young = |one: &&&RetentionCandidate| newest.at.since(one.at) <= keep.within_ms;
        for candidate in newest_first.iter().filter(young) {
            retain(&candidate.name, "within");
        }
    }
    keep_chains(candidates, &mut retained);
    retained
}

/// Maps a backup's time and index (0 is the newest) to the number of its retention period.
type PeriodFn = fn(Millis, usize) -> u64;

/// Adds a backup and all its ancestors to `retained`.
pub fn retain_with_ancestors(
    candidates: &[RetentionCandidate],
    retained: &mut BTreeMap<String, Vec<String>>,
    (name, why): (&str, String),
) {
    retained.entry(name.to_owned()).or_default().push(why);
    keep_chains(candidates, retained);
}

fn retention_rules(keep: &RetentionPolicy) -> [(&'static str, u32, PeriodFn); 6] {
    [
        ("last", keep.last, |_, index| index as u64),
        ("hourly", keep.hourly, |at, _| at.0 / 3_600_000),
        ("daily", keep.daily, |at, _| unix_day(at)),
        // Weeks begin on Monday; the first day of Unix time was a Thursday.
        ("weekly", keep.weekly, |at, _| (unix_day(at) + 3) / 7),
        ("monthly", keep.monthly, |at, _| {
            let day = ArchiveTimestamp(at).utc();
            day.year() as u64 * 12 + day.month() as u64
        }),
        ("yearly", keep.yearly, |at, _| {
            ArchiveTimestamp(at).utc().year() as u64
        }),
    ]
}

fn unix_day(at: Millis) -> u64 {
    at.0 / 86_400_000
}

/// Adds the ancestors of every backup in `retained`, since an incremental backup cannot be restored
/// without them.
fn keep_chains(candidates: &[RetentionCandidate], retained: &mut BTreeMap<String, Vec<String>>) {
    let parents: BTreeMap<&str, &str> = { candidates.iter() }
        .filter_map(|backup| Some((backup.name.as_str(), backup.parent.as_deref()?)))
        .collect();
    for name in retained.keys().cloned().collect::<Vec<_>>() {
        let (mut at, mut seen) = (name.as_str(), BTreeSet::new());
        while let Some(parent) = parents.get(at).filter(|_| seen.insert(at)) {
            let why = format!("required by incremental backup {name}");
            let reasons = retained.entry((*parent).to_owned()).or_default();
            if reasons.is_empty() {
                reasons.push(why);
            }
            at = parent;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn candidate(at: &str, parent: Option<&str>) -> RetentionCandidate {
        let timestamp: ArchiveTimestamp = at.parse().expect("a time");
        RetentionCandidate {
            name: at.to_owned(),
            at: timestamp.0,
            parent: parent.map(str::to_owned),
        }
    }

    fn retained_names(times: &[&str], keep: &RetentionPolicy) -> Vec<String> {
        let all: Vec<RetentionCandidate> = times.iter().map(|at| candidate(at, None)).collect();
        select_retained(&all, keep).into_keys().collect()
    }

    #[test]
    fn newest_backup_of_each_period_is_kept() {
        let times = [
            "2026-11-30 02:00",
            "2026-12-01 02:00",
            "2026-12-14 02:00",
            "2026-12-15 02:00",
            "2026-12-15 14:00",
            "2026-12-16 02:00",
        ];
        let daily = RetentionPolicy {
            daily: 2,
            ..RetentionPolicy::default()
        };
        assert_eq!(
            retained_names(&times, &daily),
            ["2026-12-15 14:00", "2026-12-16 02:00"]
        );
        let monthly = RetentionPolicy {
            monthly: 2,
            ..RetentionPolicy::default()
        };
        let expected = ["2026-11-30 02:00", "2026-12-16 02:00"];
        assert_eq!(retained_names(&times, &monthly), expected);
        let last = RetentionPolicy {
            last: 3,
            ..RetentionPolicy::default()
        };
        assert_eq!(retained_names(&times, &last), times[3..]);
    }

    #[test]
    fn weeks_begin_on_monday() {
        let weekly = RetentionPolicy {
            weekly: 2,
            ..RetentionPolicy::default()
        };
        // 13 December 2026 is a Sunday.
        let times = ["2026-12-12", "2026-12-13", "2026-12-14", "2026-12-20"];
        assert_eq!(
            retained_names(&times, &weekly),
            ["2026-12-13", "2026-12-20"]
        );
    }

    #[test]
    fn oldest_backup_is_kept_if_a_rule_is_not_exhausted() {
        let yearly = RetentionPolicy {
            yearly: 3,
            ..RetentionPolicy::default()
        };
        let times = ["2026-01-05", "2026-06-05", "2026-12-05"];
        assert_eq!(
            retained_names(&times, &yearly),
            ["2026-01-05", "2026-12-05"]
        );
    }

    #[test]
    fn keep_within_is_relative_to_the_newest_backup() {
        let within = RetentionPolicy {
            within_ms: 2 * 86_400_000,
            ..RetentionPolicy::default()
        };
        let times = ["2020-01-01", "2020-01-04", "2020-01-05", "2020-01-06"];
        assert_eq!(retained_names(&times, &within), times[1..]);
    }

    #[test]
    fn ancestors_of_retained_backups_are_kept() {
        let all = [
            candidate("2026-12-01", None),
            candidate("2026-12-02", Some("2026-12-01")),
            candidate("2026-12-03", Some("2026-12-02")),
            candidate("2026-12-04", Some("2026-12-01")),
        ];
        let keep = RetentionPolicy {
            last: 1,
            ..RetentionPolicy::default()
        };
        let names = |all: &[RetentionCandidate]| {
            select_retained(all, &keep).into_keys().collect::<Vec<_>>()
        };
        assert_eq!(names(&all), ["2026-12-01", "2026-12-04"]);
        assert_eq!(names(&all[..3]), ["2026-12-01", "2026-12-02", "2026-12-03"]);
        let mut held = select_retained(&all[..3], &RetentionPolicy::default());
        retain_with_ancestors(
            &all[..3],
            &mut held,
            ("2026-12-02", "required by incremental backup".to_owned()),
        );
        assert!(held.keys().eq(["2026-12-01", "2026-12-02"]), "{held:?}");
        // The traversal stops at a missing parent or a cycle.
        let odd = [candidate("2026-12-03", Some("2026-12-03"))];
        assert_eq!(names(&odd), ["2026-12-03"]);
    }

    #[test]
    fn empty_policy_keeps_nothing() {
        assert!(RetentionPolicy::default().is_empty());
        assert!(retained_names(&["2026-12-01"], &RetentionPolicy::default()).is_empty());
    }
}
