//! What happens at the source, statement by statement: the only thing a run depends on but for time.
//! Kept as lines of JSON, so that a failed run can be repeated, made shorter, and read by people.

use std::path::Path;

use serde::{Deserialize, Serialize};

use super::environment::Environment;
use crate::harness::lab::Kind;

/// While what is a statement run?
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum When {
    Before,
    Copying,
    Following,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Step {
    pub when: When,
    /// Sessions live as long as the run.
    pub session: u8,
    /// A word for the kind of statement: `truncate`, `unique-exchanged`.
    pub what: String,
    pub sql: String,
}

/// How the job is run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Way {
    /// `clone`: one moment of the source.
    Copy,
    /// `clone --follow`, then `complete`.
    Follow,
    /// The same with `--drift apply`.
    Apply,
    /// When all has happened: `clone` into an archive, and from there.
    Restore,
}

impl Way {
    /// Those that go round with the seed.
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

/// A fault of the product that is open, told by the script that shows it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Known {
    /// What is wrong.
    pub says: String,
    /// Kinds of statements that the generator leaves out until it is mended, or parts of their text.
    pub without: Vec<String>,
    /// Where it does so; nothing = everywhere.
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
    /// A fault point that holds the job up a little, so that the copy lasts.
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
    /// `mariadb-postgres-follow+latency`.
    pub fn pair(&self) -> String {
        let (from, to) = (name(self.from), name(self.to));
        format!(
            "{from}-{to}-{}{}",
            self.way.name(),
            self.environment.label()
        )
    }

    /// Whether a statement of that kind is in it.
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
