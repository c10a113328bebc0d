//! The script of a randomized run: every statement executed on the source. Apart from timing, a run
//! depends only on its script. Scripts are stored as JSON lines, so that a failed run can be
//! replayed, minimized and read.

use std::path::Path;

use serde::{Deserialize, Serialize};
use test_support::test_env::Kind;

use super::environment::RunEnvironment;

/// The stage of the job during which a statement runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum ScriptStage {
    Before,
    Copying,
    Following,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScriptStep {
    pub when: ScriptStage,
    /// The number of the session that runs the statement. Sessions stay open across steps.
    pub session: u8,
    /// A label for the kind of statement, such as `truncate` or `unique-exchanged`.
    pub what: String,
    pub sql: String,
}

/// The mode in which the job runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum RunMode {
    /// `clone`: a consistent copy as of one point in time.
    Copy,
    /// `clone --follow`, then `complete`.
    Follow,
    /// `clone --follow --drift apply`, then `complete`.
    Apply,
    /// A backup of the final state to an archive, followed by a restore.
    Restore,
}

impl RunMode {
    /// The modes that seeds cycle through.
    pub const ALL: [RunMode; 3] = [RunMode::Copy, RunMode::Follow, RunMode::Apply];

    pub fn uses_cdc(self) -> bool {
        matches!(self, RunMode::Follow | RunMode::Apply)
    }

    pub fn name(self) -> &'static str {
        match self {
            RunMode::Copy => "copy",
            RunMode::Follow => "follow",
            RunMode::Apply => "apply",
            RunMode::Restore => "restore",
        }
    }
}

/// An unfixed bug, described in the script that reproduces it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KnownBug {
    /// A description of the bug.
    pub says: String,
    /// Statement labels or SQL fragments that the generator avoids until the bug is fixed.
    pub without: Vec<String>,
    /// The stages to which the exclusion applies. In this and the following lists, empty means all.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub when: Vec<ScriptStage>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub from: Vec<String>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub to: Vec<String>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub way: Vec<RunMode>,
}

#[derive(Clone, Debug)]
pub struct RunScript {
    pub seed: u64,
    pub from: Kind,
    pub to: Kind,
    pub mode: RunMode,
    /// The fault point that briefly pauses the job, so that writes overlap with the copy.
    pub fault_point: String,
    pub environment: RunEnvironment,
    pub known_bug: Option<KnownBug>,
    pub steps: Vec<ScriptStep>,
}

#[derive(Serialize, Deserialize)]
struct ScriptHeader {
    seed: u64,
    from: String,
    to: String,
    way: RunMode,
    point: String,
    #[serde(default)]
    environment: RunEnvironment,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    known: Option<KnownBug>,
}

pub const KINDS: [Kind; 4] = [Kind::Mariadb, Kind::Mysql9, Kind::Postgres, Kind::Sqlite];

pub fn engine_name(kind: Kind) -> &'static str {
    match kind {
        Kind::Mariadb => "mariadb",
        Kind::Mysql9 => "mysql9",
        Kind::Postgres => "postgres",
        Kind::Sqlite => "sqlite",
    }
}

fn parse_engine(text: &str) -> Kind {
    let found = KINDS.into_iter().find(|kind| engine_name(*kind) == text);
    found.unwrap_or_else(|| panic!("unknown engine {text:?}"))
}

impl RunScript {
    /// Returns a label such as `mariadb-postgres-follow+latency`.
    pub fn label(&self) -> String {
        let (from, to) = (engine_name(self.from), engine_name(self.to));
        format!(
            "{from}-{to}-{}{}",
            self.mode.name(),
            self.environment.label()
        )
    }

    /// Returns whether the script has a statement with the given label.
    pub fn has_statement(&self, what: &str) -> bool {
        self.steps.iter().any(|step| step.what == what)
    }

    pub fn write(&self, path: &Path) {
        let head = ScriptHeader {
            seed: self.seed,
            from: engine_name(self.from).to_owned(),
            to: engine_name(self.to).to_owned(),
            way: self.mode,
            point: self.fault_point.clone(),
            environment: self.environment,
            known: self.known_bug.clone(),
        };
        let mut text = serde_json::to_string(&head).expect("plain data") + "\n";
        for step in &self.steps {
            text += &serde_json::to_string(step).expect("plain data");
            text.push('\n');
        }
        std::fs::write(path, text).expect("writable");
    }

    pub fn read(path: &Path) -> RunScript {
        let text = std::fs::read_to_string(path);
        let text = text.unwrap_or_else(|error| panic!("{}: {error}", path.display()));
        let mut lines = text.lines().filter(|line| !line.is_empty());
        let head = lines.next().unwrap_or_default();
        let head: ScriptHeader =
            serde_json::from_str(head).expect("the first line should be the script header");
        let steps = lines.map(|line| match serde_json::from_str(line) {
            Ok(step) => step,
            Err(error) => panic!("{error}: {line}"),
        });
        RunScript {
            seed: head.seed,
            from: parse_engine(&head.from),
            to: parse_engine(&head.to),
            mode: head.way,
            fault_point: head.point,
            environment: head.environment,
            known_bug: head.known,
            steps: steps.collect(),
        }
    }
}
