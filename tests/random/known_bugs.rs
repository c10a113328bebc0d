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
        self.is_triggered_by(&story.labels()) && self.has_symptom(violation)
    }

    pub fn has_symptom(&self, violation: &Violation) -> bool {
        let mut symptoms = self.symptoms.split('|');
        symptoms.any(|symptom| symptom == violation.symptom)
    }
}

pub const KNOWN_BUGS: &[KnownBug] = &[
    KnownBug {
        summary: "a rebuilt SQLite table loses its constraint names, and its types are respelled",
        trigger: "from-sqlite same-engine rename-rule|mask-rule",
        example: "sqlite sqlite copy rename-rule mask-rule",
        symptoms: "definitions",
    },
    KnownBug {
        summary: "`verify -f FILE -t TABLE` refuses the file's rules for the other tables",
        trigger: "copy counters row-filter|rename-rule|mask-rule",
        example: "mariadb postgres copy row-filter counters",
        symptoms: "rows",
    },
    KnownBug {
        summary: "a restore into another schema of the source's database cannot name an extension's type",
        trigger: "restore-beside extension-operators",
        example: "postgres postgres restore restore-beside extension-operators",
        symptoms: "ST3003 dead end",
    },
];

/// The bugs that the behavior oracle has found. Each example is the outline of a schema, and each
/// symptom a class of probes. A trigger that names a class avoids only those probes, and any other
/// trigger avoids the table.
pub const KNOWN_BEHAVIOR_BUGS: &[KnownBug] = &[
    KnownBug {
        summary: "a row that violates the source's CHECK constraint stops a copy to MySQL",
        trigger: "check-disabled|check-ignored to-mysql9",
        example: "sqlite mysql9 int/check-ignored",
        symptoms: "ST3003 dead end",
    },
    KnownBug {
        summary: "MariaDB stores the current time for NULL in a TIMESTAMP NOT NULL column",
        trigger: "timestamp not-null|primary-key from-mariadb !to-mariadb unique-key|constraint",
        example: "mariadb postgres timestamp/not-null",
        symptoms: "constraint",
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
