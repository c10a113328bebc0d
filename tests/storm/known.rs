//! Excludes known, unfixed bugs from randomized runs. Each `known/*.storm` file is a short script
//! that describes and reproduces one bug, and the generator avoids statements that would trigger
//! it. Remove the file when the bug is fixed.

use std::path::Path;

use super::script::{Known, Script, Way, When, name};
use super::writes::Said;
use crate::harness::lab::Kind;

/// Loads the scripts of the known bugs, sorted by file name.
pub fn all() -> Vec<(String, Script)> {
    let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/storm/known");
    let files = std::fs::read_dir(dir).into_iter().flatten().flatten();
    let mut all: Vec<(String, Script)> = files
        .map(|file| {
            let name = file.file_name().display().to_string();
            let name = name.trim_end_matches(".storm").to_owned();
            (name, Script::read(&file.path()))
        })
        .collect();
    all.sort_by(|a, b| a.0.cmp(&b.0));
    all
}

/// The known bugs whose triggering statements a run must not contain.
#[derive(Clone, Debug, Default)]
pub struct Bars(Vec<Known>);

impl Bars {
    /// Selects the known bugs that apply to the given engines and job mode.
    pub fn new(known: &[(String, Script)], from: Kind, to: Kind, way: Way) -> Bars {
        let met = |known: &&Known| {
            let is =
                |list: &[String], kind| list.is_empty() || list.iter().any(|n| n == name(kind));
            is(&known.from, from)
                && is(&known.to, to)
                && (known.way.is_empty() || known.way.contains(&way))
        };
        let all = known.iter().filter_map(|(_, script)| script.known.as_ref());
        Bars(all.filter(met).cloned().collect())
    }

    pub fn allow(&self, when: When, said: &[Said]) -> bool {
        let now = |known: &&Known| known.when.is_empty() || known.when.contains(&when);
        let mut words = self.0.iter().filter(now).flat_map(|known| &known.without);
        let meets = |word: &String| {
            let met = |(what, sql): &Said| what == word || sql.contains(word.as_str());
            said.iter().any(met)
        };
        !words.any(meets)
    }
}
