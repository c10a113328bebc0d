//! The script of a randomized run: every statement executed on the source. Apart from timing, a run
//! depends only on its script. Scripts are stored as JSON lines, so that a failed run can be
//! replayed, minimized and read.

use std::path::Path;

use serde::{Deserialize, Serialize};

use super::environment::Environment;
use crate::harness::lab::Kind;

/// The stage of the job during which a statement runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum When {
    Before,
    Copying,
    Following,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Step {
    pub when: When,
    /// The number of the session that runs the statement. Sessions stay open across steps.
    pub session: u8,
    /// A label for the kind of statement, such as `truncate` or `unique-exchanged`.
    pub what: String,
    pub sql: String,
}

/// The mode in which the job runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Way {
    /// `clone`: a consistent copy as of one point in time.
    Copy,
    /// `clone --follow`, then `complete`.
    Follow,
    /// `clone --follow --drift apply`, then `complete`.
    Apply,
    /// A backup of the final state to an archive, followed by a restore.
    Restore,
}

impl Way {
    /// The modes that seeds cycle through.
    pub const ALL: [Way; 3] = [Way::Copy, Way::Follow, Way::Apply];

    pub fn follows(self) -> bool {
        matches!(self, Way::Follow | Way::Apply)
    }

    pub fn name(self) -> &'static str {
        match self {
            Way::Copy => "copy",
            Way::Follow => "follow",
            Way::Apply => "apply",
            Way::Restore => "restore",
        }
    }
}

/// An unfixed bug, described in the script that reproduces it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Known {
    /// A description of the bug.
    pub says: String,
    /// Statement labels or SQL fragments that the generator avoids until the bug is fixed.
    pub without: Vec<String>,
    /// The stages to which the exclusion applies. In this and the following lists, empty means all.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub when: Vec<When>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub from: Vec<String>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub to: Vec<String>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub way: Vec<Way>,
}

#[derive(Clone, Debug)]
pub struct Script {
    pub seed: u64,
    pub from: Kind,
    pub to: Kind,
    pub way: Way,
    /// The fault point that briefly pauses the job, so that writes overlap with the copy.
    pub point: String,
    pub environment: Environment,
    pub known: Option<Known>,
    pub steps: Vec<Step>,
}

#[derive(Serialize, Deserialize)]
struct Head {
    seed: u64,
    from: String,
    to: String,
    way: Way,
    point: String,
    #[serde(default)]
    environment: Environment,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    known: Option<Known>,
}

pub const KINDS: [Kind; 4] = [Kind::Mariadb, Kind::Mysql9, Kind::Postgres, Kind::Sqlite];

pub fn name(kind: Kind) -> &'static str {
    match kind {
        Kind::Mariadb => "mariadb",
        Kind::Mysql9 => "mysql9",
        Kind::Postgres => "postgres",
        Kind::Sqlite => "sqlite",
    }
}

fn kind(text: &str) -> Kind {
    let found = KINDS.into_iter().find(|kind| name(*kind) == text);
    found.unwrap_or_else(|| panic!("unknown engine {text:?}"))
}

impl Script {
    /// Returns a label such as `mariadb-postgres-follow+latency`.
    pub fn pair(&self) -> String {
        let (from, to) = (name(self.from), name(self.to));
        format!(
            "{from}-{to}-{}{}",
            self.way.name(),
            self.environment.label()
        )
    }

    /// Returns whether the script has a statement with the given label.
    pub fn has(&self, what: &str) -> bool {
        self.steps.iter().any(|step| step.what == what)
    }

    pub fn write(&self, path: &Path) {
        let head = Head {
            seed: self.seed,
            from: name(self.from).to_owned(),
            to: name(self.to).to_owned(),
            way: self.way,
            point: self.point.clone(),
            environment: self.environment,
            known: self.known.clone(),
        };
        let mut text = serde_json::to_string(&head).expect("plain data") + "\n";
        for step in &self.steps {
            text += &serde_json::to_string(step).expect("plain data");
            text.push('\n');
        }
        std::fs::write(path, text).expect("writable");
    }

    pub fn read(path: &Path) -> Script {
        let text = std::fs::read_to_string(path);
        let text = text.unwrap_or_else(|error| panic!("{}: {error}", path.display()));
        let mut lines = text.lines().filter(|line| !line.is_empty());
        let head = lines.next().unwrap_or_default();
        let head: Head = serde_json::from_str(head).expect("the first line should be the script header");
        let steps = lines.map(|line| match serde_json::from_str(line) {
            Ok(step) => step,
            Err(error) => panic!("{error}: {line}"),
        });
        Script {
            seed: head.seed,
            from: kind(&head.from),
            to: kind(&head.to),
            way: head.way,
            point: head.point,
            environment: head.environment,
            known: head.known,
            steps: steps.collect(),
        }
    }
}
