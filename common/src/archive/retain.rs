//! Backup retention: selects the backups to keep, with the same rules as restic.
//!
//! A rule keeps the newest backup in each of the latest N hours, days, weeks, months or years
//! **that have a backup**. If there are fewer than N such periods, the oldest backup is also kept.
//! The ancestors of a retained incremental backup are always retained.

use std::collections::{BTreeMap, BTreeSet};

use super::Moment;
use crate::id::Millis;

/// The number of backups to keep per period. Zero disables a rule.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Keep {
    pub last: u32,
    pub hourly: u32,
    pub daily: u32,
    pub weekly: u32,
    pub monthly: u32,
    pub yearly: u32,
    /// Keep every backup that is at most this many milliseconds older than the newest backup.
    pub within_ms: u64,
}

impl Keep {
    /// Returns whether no rule is enabled, so that no backup would be kept.
    pub fn is_empty(&self) -> bool {
        *self == Keep::default()
    }
}

/// A complete backup that a retention policy may keep or delete.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Candidate {
    pub name: String,
    pub at: Millis,
    pub parent: Option<String>,
}

/// Returns the names of the backups to keep, each with its reasons. All others may be deleted.
/// Periods are in UTC.
pub fn kept(candidates: &[Candidate], keep: &Keep) -> BTreeMap<String, Vec<String>> {
    let mut newest_first: Vec<&Candidate> = candidates.iter().collect();
    newest_first.sort_by(|a, b| (b.at, &b.name).cmp(&(a.at, &a.name)));
    let mut kept: BTreeMap<String, Vec<String>> = BTreeMap::new();
    let mut stays = |name: &str, why: &str| {
        let reasons = kept.entry(name.to_owned()).or_default();
        reasons.push(why.to_owned());
    };
    for (word, count, period) in rules(keep) {
        let (mut left, mut last) = (count, None);
        for (at, candidate) in newest_first.iter().enumerate() {
            let period = period(candidate.at, at);
            if left == 0 {
                break;
            }
            if last != Some(period) {
                stays(&candidate.name, word);
                (last, left) = (Some(period), left - 1);
            } else if at + 1 == newest_first.len() {
                stays(&candidate.name, &format!("oldest {word}"));
            }
        }
    }
    if let (Some(newest), 1..) = (newest_first.first(), keep.within_ms) {
        let young = |one: &&&Candidate| newest.at.since(one.at) <= keep.within_ms;
        for candidate in newest_first.iter().filter(young) {
            stays(&candidate.name, "within");
        }
    }
    keep_chains(candidates, &mut kept);
    kept
}

/// Maps a backup's time and index (0 is the newest) to the number of its retention period.
type Period = fn(Millis, usize) -> u64;

/// Adds a backup and all its ancestors to `kept`.
pub fn hold(
    candidates: &[Candidate],
    kept: &mut BTreeMap<String, Vec<String>>,
    (name, why): (&str, String),
) {
    kept.entry(name.to_owned()).or_default().push(why);
    keep_chains(candidates, kept);
}

fn rules(keep: &Keep) -> [(&'static str, u32, Period); 6] {
    [
        ("last", keep.last, |_, place| place as u64),
        ("hourly", keep.hourly, |at, _| at.0 / 3_600_000),
        ("daily", keep.daily, |at, _| day_of(at)),
        // Weeks begin on Monday; the first day of Unix time was a Thursday.
        ("weekly", keep.weekly, |at, _| (day_of(at) + 3) / 7),
        ("monthly", keep.monthly, |at, _| {
            let day = Moment(at).utc();
            day.year() as u64 * 12 + day.month() as u64
        }),
        ("yearly", keep.yearly, |at, _| {
            Moment(at).utc().year() as u64
        }),
    ]
}

fn day_of(at: Millis) -> u64 {
    at.0 / 86_400_000
}

/// Adds the ancestors of every backup in `kept`, since an incremental backup cannot be restored
/// without them.
fn keep_chains(candidates: &[Candidate], kept: &mut BTreeMap<String, Vec<String>>) {
    let parents: BTreeMap<&str, &str> = { candidates.iter() }
        .filter_map(|one| Some((one.name.as_str(), one.parent.as_deref()?)))
        .collect();
    for name in kept.keys().cloned().collect::<Vec<_>>() {
        let (mut at, mut seen) = (name.as_str(), BTreeSet::new());
        while let Some(parent) = parents.get(at).filter(|_| seen.insert(at)) {
            let why = format!("required by incremental backup {name}");
            let reasons = kept.entry((*parent).to_owned()).or_default();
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

    fn candidate(at: &str, parent: Option<&str>) -> Candidate {
        let moment: Moment = at.parse().expect("a time");
        Candidate {
            name: at.to_owned(),
            at: moment.0,
            parent: parent.map(str::to_owned),
        }
    }

    fn of(times: &[&str], keep: &Keep) -> Vec<String> {
        let all: Vec<Candidate> = times.iter().map(|at| candidate(at, None)).collect();
        kept(&all, keep).into_keys().collect()
    }

    #[test]
    fn the_newest_of_each_period_stays() {
        let times = [
            "2026-11-30 02:00",
            "2026-12-01 02:00",
            "2026-12-14 02:00",
            "2026-12-15 02:00",
            "2026-12-15 14:00",
            "2026-12-16 02:00",
        ];
        let daily = Keep {
            daily: 2,
            ..Keep::default()
        };
        assert_eq!(of(&times, &daily), ["2026-12-15 14:00", "2026-12-16 02:00"]);
        let monthly = Keep {
            monthly: 2,
            ..Keep::default()
        };
        let wanted = ["2026-11-30 02:00", "2026-12-16 02:00"];
        assert_eq!(of(&times, &monthly), wanted);
        let last = Keep {
            last: 3,
            ..Keep::default()
        };
        assert_eq!(of(&times, &last), times[3..]);
    }

    #[test]
    fn weeks_begin_on_monday() {
        let weekly = Keep {
            weekly: 2,
            ..Keep::default()
        };
        // 13 December 2026 is a Sunday.
        let times = ["2026-12-12", "2026-12-13", "2026-12-14", "2026-12-20"];
        assert_eq!(of(&times, &weekly), ["2026-12-13", "2026-12-20"]);
    }

    #[test]
    fn while_a_rule_has_some_left_the_oldest_stays() {
        let yearly = Keep {
            yearly: 3,
            ..Keep::default()
        };
        let times = ["2026-01-05", "2026-06-05", "2026-12-05"];
        assert_eq!(of(&times, &yearly), ["2026-01-05", "2026-12-05"]);
    }

    #[test]
    fn days_count_from_the_newest_one() {
        let within = Keep {
            within_ms: 2 * 86_400_000,
            ..Keep::default()
        };
        let times = ["2020-01-01", "2020-01-04", "2020-01-05", "2020-01-06"];
        assert_eq!(of(&times, &within), times[1..]);
    }

    #[test]
    fn a_chain_is_never_broken() {
        let all = [
            candidate("2026-12-01", None),
            candidate("2026-12-02", Some("2026-12-01")),
            candidate("2026-12-03", Some("2026-12-02")),
            candidate("2026-12-04", Some("2026-12-01")),
        ];
        let keep = Keep {
            last: 1,
            ..Keep::default()
        };
        let names = |all: &[Candidate]| kept(all, &keep).into_keys().collect::<Vec<_>>();
        assert_eq!(names(&all), ["2026-12-01", "2026-12-04"]);
        assert_eq!(names(&all[..3]), ["2026-12-01", "2026-12-02", "2026-12-03"]);
        let mut held = kept(&all[..3], &Keep::default());
        hold(
            &all[..3],
            &mut held,
            ("2026-12-02", "one is made from it".to_owned()),
        );
        assert!(held.keys().eq(["2026-12-01", "2026-12-02"]), "{held:?}");
        // The traversal stops at a missing parent or a cycle.
        let odd = [candidate("2026-12-03", Some("2026-12-03"))];
        assert_eq!(names(&odd), ["2026-12-03"]);
    }

    #[test]
    fn nothing_asked_for_keeps_nothing() {
        assert!(Keep::default().is_empty());
        assert!(of(&["2026-12-01"], &Keep::default()).is_empty());
    }
}
