//! Reads the SQL in the text files of this folder, and generates more from the rules in `grammar.txt`.

use std::collections::BTreeMap;

use fastrand::Rng;
use test_support::test_env::Kind;

/// Returns the lines of a file that apply to the source, without their list of sources.
pub fn lines_for(source: Kind, file: &str) -> Vec<String> {
    let letter = match source {
        Kind::Postgres => 'p',
        Kind::Mariadb | Kind::Mysql9 => 'm',
        Kind::Sqlite => 's',
    };
    let path = test_support::project_file(&format!("tests/schema/sql_translation/{file}"));
    let text = std::fs::read_to_string(path).expect("the file exists");
    let lines = text.lines().filter_map(|line| line.split_once(' '));
    lines
        .filter(|(sources, _)| sources.contains(letter))
        .map(|(_, rest)| rest.trim().to_owned())
        .collect()
}

pub struct QueryGenerator {
    alternatives: BTreeMap<char, Vec<String>>,
    random: Rng,
}

impl QueryGenerator {
    /// Also returns the number of inputs to generate.
    pub fn from_env(source: Kind, default_count: usize) -> (QueryGenerator, usize) {
        let setting = |name, default| {
            std::env::var(name).map_or(default, |text| text.parse().expect("a number"))
        };
        let (seed, count) = (
            setting("STERNA_TEST_SEED", 1),
            setting("STERNA_FUZZ_RUNS", default_count),
        );
        println!("to replay: STERNA_TEST_SEED={seed} STERNA_FUZZ_RUNS={count}");
        let mut alternatives: BTreeMap<char, Vec<String>> = BTreeMap::new();
        for rule in lines_for(source, "grammar.txt") {
            let (symbol, list) = rule.split_once(' ').expect("a symbol and its alternatives");
            let entry = alternatives.entry(symbol.parse().expect("one letter"));
            entry
                .or_default()
                .extend(list.split(" ; ").map(str::to_owned));
        }
        let random = Rng::with_seed(seed as u64);
        (
            QueryGenerator {
                alternatives,
                random,
            },
            count,
        )
    }

    pub fn generate(&mut self, symbol: char) -> String {
        let depth = self.random.usize(2..=4);
        self.expand(symbol, depth)
    }

    fn expand(&mut self, symbol: char, depth: usize) -> String {
        let is_leaf = depth == 0 || (symbol != 'Q' && self.random.u8(..5) == 0);
        let candidates = Vec::from_iter(
            self.alternatives[&symbol]
                .iter()
                .filter(|text| text.contains('$') != is_leaf),
        );
        let template = self
            .random
            .choice(candidates)
            .expect("an alternative")
            .clone();
        let (mut sql, mut chars) = (String::new(), template.chars());
        while let Some(c) = chars.next() {
            match c {
                '$' => sql += &self.expand(chars.next().expect("a symbol"), depth - 1),
                _ => sql.push(c),
            }
        }
        sql
    }
}
