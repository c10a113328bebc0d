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

pub const KNOWN_BUGS: &[KnownBug] = &[
    KnownBug {
        summary: "a reload erases the columns that only the target has",
        trigger: "target-column reload|alter-table",
        example: "sqlite postgres follow truncate target-column reload",
        symptoms: "target-column changed",
    },
    KnownBug {
        summary: "a reload drops the indexes that only the target has",
        trigger: "target-index reload|alter-table",
        example: "sqlite sqlite apply target-index reload",
        symptoms: "target-index changed",
    },
    KnownBug {
        summary: "a rule gives a serial column a second sequence",
        trigger: "from-postgres same-engine serial-key rename-rule|mask-rule",
        example: "postgres postgres copy rename-rule serial-key",
        symptoms: "definitions",
    },
    KnownBug {
        summary: "a reload removes its table from the user's publications",
        trigger: "target-publication reload|alter-table",
        example: "postgres postgres follow target-publication reload",
        symptoms: "target-publication changed",
    },
    KnownBug {
        summary: "a restore to a moment omits a table that was created or renamed before it",
        trigger: "from-postgres restore-point add-table|rename-table|random-ddl",
        example: "postgres postgres restore backup rename-table restore-point",
        symptoms: "read rejected|restored rows",
    },
    KnownBug {
        summary: "an index that is added to a table with rules is neither created nor reported",
        trigger: "same-engine rename-rule|mask-rule add-index",
        example: "postgres postgres follow rename-rule add-index",
        symptoms: "definitions",
    },
    KnownBug {
        summary: "a reload after a cutover removes its table from the source's publications",
        trigger: "source-publication cutover reload|alter-table",
        example: "postgres postgres follow source-publication cutover reload",
        symptoms: "source-publication changed",
    },
    KnownBug {
        summary: "a rule changes the types and constraint names of a SQLite table",
        trigger: "from-sqlite same-engine rename-rule|mask-rule",
        example: "sqlite sqlite copy rename-rule mask-rule",
        symptoms: "definitions",
    },
];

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
