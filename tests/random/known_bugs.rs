//! Unfixed bugs that stories have found. The generator avoids their triggers, so that any failure
//! is a new bug. The change that fixes a bug removes its entry.

use crate::oracle::Violation;
use crate::story::{Labels, Story, satisfies};

pub struct KnownBug {
    pub summary: &'static str,
    /// A condition on a story's labels, under which the bug may occur.
    trigger: &'static str,
    /// The outline of a story that shows the bug.
    pub example: &'static str,
    /// The symptoms with which an oracle rejects such a story, separated by `|`.
    pub symptoms: &'static str,
}

impl KnownBug {
    pub fn is_triggered_by(&self, labels: &Labels) -> bool {
        satisfies(labels, self.trigger)
    }

    pub fn explains(&self, story: &Story, violation: &Violation) -> bool {
        self.is_triggered_by(&story.labels())
            && self
                .symptoms
                .split('|')
                .any(|symptom| symptom == violation.symptom)
    }
}

pub const KNOWN_BUGS: &[KnownBug] = &[KnownBug {
    summary: "a rebuilt SQLite table loses its constraint names, and its types are respelled",
    trigger: "from-sqlite same-engine rename-rule|mask-rule",
    example: "sqlite sqlite copy rename-rule mask-rule",
    symptoms: "definitions",
}];

#[test]
fn every_example_is_supported_and_has_its_trigger() {
    for bug in KNOWN_BUGS {
        let story = Story::from_outline(bug.example);
        let labels = story.labels();
        assert!(
            crate::generate::features::are_supported(&story, &labels),
            "{}",
            bug.summary
        );
        assert!(bug.is_triggered_by(&labels), "{}", bug.summary);
    }
}
