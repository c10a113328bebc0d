//! Reports which pairs of features took effect together in a story that passed.

use std::collections::{BTreeMap, BTreeSet};

use crate::generate;
use crate::known_bugs::{KNOWN_BUGS, KnownBug};
use crate::story::{Labels, satisfies};

/// The number of stories that are drawn, but not run, to find the possible pairs.
const SURVEYED_SEEDS: u64 = 1_000;

/// Set-ups that have an effect only together with an event.
const DEPENDENT: [(&str, &str); 2] = [
    ("lagging-replica", "source-failover|target-failover"),
    ("scheduled-backup", "backup"),
];

/// For each feature, the features that occurred with it.
#[derive(Default)]
pub struct Pairs(BTreeMap<String, Labels>);

impl Pairs {
    pub fn add(&mut self, mut features: Labels) {
        for (setup, events) in DEPENDENT {
            if !satisfies(&features, events) {
                features.remove(setup);
            }
        }
        for feature in &features {
            let others = features.iter().filter(|other| *other != feature);
            self.0
                .entry(feature.clone())
                .or_default()
                .extend(others.cloned());
        }
    }

    fn drawn(avoided: &[KnownBug]) -> Pairs {
        let mut pairs = Pairs::default();
        for story in (1..=SURVEYED_SEEDS).map(|seed| generate::outline(seed, avoided)) {
            pairs.add(story.features(story.events()));
        }
        pairs
    }

    fn count(&self) -> usize {
        self.0.values().map(BTreeSet::len).sum::<usize>() / 2
    }

    fn contains(&self, feature: &str, other: &str) -> bool {
        self.0.get(feature).is_some_and(|all| all.contains(other))
    }

    /// Returns a one-line summary, and a table with the state of each pair.
    pub fn report(&self) -> (String, String) {
        let (mut possible, allowed) = (Pairs::drawn(&[]), Pairs::drawn(KNOWN_BUGS));
        for (feature, others) in self.0.iter().chain(&allowed.0) {
            possible
                .0
                .entry(feature.clone())
                .or_default()
                .extend(others.clone());
        }
        let mut table = String::new();
        for (feature, others) in &possible.0 {
            for other in others.iter().filter(|other| *other > feature) {
                let state = if self.contains(feature, other) {
                    "covered"
                } else if allowed.contains(feature, other) {
                    "missing"
                } else {
                    "avoided"
                };
                table += &format!("{state}\t{feature}\t{other}\n");
            }
        }
        let summary = format!(
            "covered {} of {} features and {} of {} pairs; {} pairs are avoided for known bugs",
            self.0.len(),
            possible.0.len(),
            self.count(),
            possible.count(),
            table.matches("avoided\t").count()
        );
        (summary, table)
    }
}
