//! Excludes known, unfixed bugs from randomized runs. Each `known/*.storm` file is a short script
//! that describes and reproduces one bug, and the generator avoids statements that would trigger
//! it. Remove the file when the bug is fixed.

use std::path::Path;

use test_support::test_env::Kind;

use super::generate::transactions::LabeledSql;
use super::script::{KnownBug, RunMode, RunScript, ScriptStage, engine_name};

/// Loads the scripts of the known bugs, sorted by file name.
pub fn load_known_bugs() -> Vec<(String, RunScript)> {
    let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/random/known");
    let files = std::fs::read_dir(dir).into_iter().flatten().flatten();
    let mut all: Vec<(String, RunScript)> = files
        .map(|file| {
            let name = file.file_name().display().to_string();
            let name = name.trim_end_matches(".storm").to_owned();
            (name, RunScript::read(&file.path()))
        })
        .collect();
    all.sort_by(|a, b| a.0.cmp(&b.0));
    all
}

/// The known bugs whose triggering statements a run must not contain.
#[derive(Clone, Debug, Default)]
pub struct KnownBugFilter(Vec<KnownBug>);

impl KnownBugFilter {
    /// Selects the known bugs that apply to the given engines and job mode.
    pub fn new(
        known: &[(String, RunScript)],
        from: Kind,
        to: Kind,
        mode: RunMode,
    ) -> KnownBugFilter {
        let applies = |known: &&KnownBug| {
            let is = |list: &[String], kind| {
                list.is_empty() || list.iter().any(|n| n == engine_name(kind))
            };
            is(&known.from, from)
                && is(&known.to, to)
                && (known.way.is_empty() || known.way.contains(&mode))
        };
        let all = known
            .iter()
            .filter_map(|(_, script)| script.known_bug.as_ref());
        KnownBugFilter(all.filter(applies).cloned().collect())
    }

    pub fn allows(&self, when: ScriptStage, block: &[LabeledSql]) -> bool {
        let now = |known: &&KnownBug| known.when.is_empty() || known.when.contains(&when);
        let mut words = self.0.iter().filter(now).flat_map(|known| &known.without);
        let meets = |word: &String| {
            let met = |(what, sql): &LabeledSql| what == word || sql.contains(word.as_str());
            block.iter().any(met)
        };
        !words.any(meets)
    }
}
