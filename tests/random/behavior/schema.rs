//! Draws a schema from a seed, and turns its features into SQL for either side.
//!
//! An outline such as `mariadb postgres snake_case varchar/unique set/plain` has the engines, the
//! options, and the column type and rule of each table. The seed also selects the stored values.

use test_support::data::random_values::Random;
use test_support::test_env::Kind::{self, Mariadb, Mysql9, Postgres, Sqlite};

use super::features::{COLUMN_TYPES, COMMON_PROBES, Class, Feature, IGNORES_CASE, RULES};
use crate::known_bugs::KnownBug;
use crate::story::{Labels, Story, label, satisfies};

/// Any this many consecutive seeds have every pair of engines.
pub const PAIRS: u64 = 9;
/// At most 9, so that no table's name contains that of another.
const TABLES: usize = 8;
const NAME_RULES: [&str; 2] = ["lower", "snake_case"];
/// The PostgreSQL databases are not in UTC. The application's sessions still are.
pub const LOCAL_ZONE: &str = "local-zone";
/// The user chooses `--case-insensitive citext` instead of accepting case-sensitive columns.
const CASE_INSENSITIVE: &str = "case-insensitive";

pub struct Schema {
    /// A plain copy between the schema's engines.
    pub story: Story,
    /// The outline without its tables.
    pub setup: String,
    pub tables: Vec<Table>,
}

pub struct Table {
    number: usize,
    column: &'static Feature,
    rule: &'static Feature,
    /// `{a}` to `{d}`.
    values: Vec<&'static str>,
    /// The labels of the engines, options and features.
    pub labels: Labels,
}

/// Returns the engines of a seed. The first seed of each pair needs no MySQL 9 server.
fn engines(seed: u64, random: &mut Random) -> [Kind; 2] {
    [seed / 3 % 3, seed % 3].map(|engine| match engine {
        0 => Postgres,
        1 => Sqlite,
        _ if seed > PAIRS && random.below(4) == 0 => Mysql9,
        _ => Mariadb,
    })
}

impl Schema {
    /// Draws the schema of a seed, whose tables trigger none of the `avoided` bugs.
    pub fn draw(seed: u64, avoided: &[KnownBug]) -> Schema {
        let mut random = Random(seed);
        let [from, to] = engines(seed, &mut random);
        let mut setup = vec![label(from), label(to)];
        if !from.same_engine(to) && random.below(3) == 0 {
            setup.push(random.pick(&NAME_RULES).to_owned());
        }
        if [from, to].contains(&Postgres) && random.below(3) == 0 {
            setup.push(LOCAL_ZONE.to_owned());
        }
        if from != Postgres && to == Postgres && random.below(2) == 0 {
            setup.push(CASE_INSENSITIVE.to_owned());
        }
        let mut schema = Schema::from_outline(seed, &setup.join(" "));
        while schema.tables.len() < TABLES {
            let [column, rule] = [COLUMN_TYPES, RULES]
                .map(|features| &features[random.below(features.len() as u64) as usize]);
            let table = schema.next_table(column, rule);
            let is_avoided = avoided.iter().any(|bug| bug.is_triggered_by(&table.labels));
            if table.is_supported() && !is_avoided {
                schema.tables.push(table);
            }
        }
        schema
    }

    pub fn from_outline(seed: u64, outline: &str) -> Schema {
        let (tables, setup): (Vec<&str>, Vec<&str>) = outline
            .split_whitespace()
            .partition(|word| word.contains('/'));
        let mut story = Story::from_outline(&format!("{} {} copy", setup[0], setup[1]));
        story.seed = seed;
        let mut schema = Schema {
            story,
            setup: setup.join(" "),
            tables: Vec::new(),
        };
        for (column, rule) in tables.iter().filter_map(|word| word.split_once('/')) {
            let table = schema.next_table(find(COLUMN_TYPES, column), find(RULES, rule));
            assert!(table.is_supported(), "{outline}: {column}/{rule}");
            schema.tables.push(table);
        }
        schema
    }

    fn next_table(&self, column: &'static Feature, rule: &'static Feature) -> Table {
        let mut labels = self.story.labels();
        let words = [self.setup.as_str(), column.labels, rule.labels].join(" ");
        labels.extend(words.split(' ').skip(2).map(String::from));
        let (from, to) = (self.story.from, self.story.to);
        labels.extend(from.is_mysql().then(|| "from-mysql".to_owned()));
        labels.extend(to.is_mysql().then(|| "to-mysql".to_owned()));
        labels.extend((!from.same_engine(to)).then(|| "between-engines".to_owned()));
        let ignores_case = satisfies(&labels, IGNORES_CASE);
        labels.extend(ignores_case.then(|| "ignores-case".to_owned()));
        let mut values = column.values.to_vec();
        values.rotate_left((self.story.seed / PAIRS % 4) as usize);
        Table {
            number: self.tables.len() + 1,
            column,
            rule,
            values,
            labels,
        }
    }

    pub fn has(&self, option: &str) -> bool {
        self.setup.split(' ').any(|word| word == option)
    }

    fn name_rule(&self) -> Option<&'static str> {
        NAME_RULES.into_iter().find(|rule| self.has(rule))
    }

    /// Returns the options of the first `sterna clone`.
    pub fn options(&self) -> Vec<String> {
        let mut options =
            Vec::from_iter(self.name_rule().map(|rule| format!("--name-rule={rule}")));
        if self.has(CASE_INSENSITIVE) {
            options.push("--case-insensitive=citext".to_owned());
        }
        options
    }

    /// Returns the command that runs these tables again.
    pub fn replay_command(&self, tables: &[Table]) -> String {
        let (seed, setup) = (self.story.seed, &self.setup);
        let tables = Vec::from_iter(tables.iter().map(Table::outline)).join(" ");
        format!("SEED={seed} SCHEMA='{setup} {tables}' scripts/test random_schemas")
    }

    /// Returns the statements that create and fill a table on the source.
    pub fn definition(&self, table: &Table) -> Vec<String> {
        let (column, rule) = (table.column, table.rule);
        let columns = ["{id}", rule.id, ", {v} {type}", rule.v, ", {n}", rule.n].join(" ");
        let elements = Vec::from_iter([columns.as_str()].into_iter().chain(rule.element));
        let create = ["CREATE TABLE {t} (", elements.join(", ").as_str(), ")"].concat();
        let rows = "{insert} (1, {a}, 1), (2, {b}, 2), (3, {c}, 3)";
        let mut statements = [column.before, rule.before].concat();
        statements.extend([create.as_str(), rows]);
        statements.extend(rule.after.iter().copied());
        let render = |sql: &&str| quote_names(&table.expand(sql), self.story.from, None);
        statements.iter().map(render).collect()
    }

    /// Returns a probe's SQL for the source and for the target.
    pub fn render(&self, probe: &str) -> [String; 2] {
        [
            quote_names(probe, self.story.from, None),
            quote_names(probe, self.story.to, self.name_rule()),
        ]
    }
}

fn find(features: &'static [Feature], name: &str) -> &'static Feature {
    let found = features.iter().find(|feature| feature.name() == name);
    found.unwrap_or_else(|| panic!("no feature is named {name}"))
}

impl Table {
    fn is_supported(&self) -> bool {
        satisfies(&self.labels, self.column.requirement)
            && satisfies(&self.labels, self.rule.requirement)
    }

    fn outline(&self) -> String {
        format!("{}/{}", self.column.name(), self.rule.name())
    }

    /// Returns whether an accepted item names this table or one of its objects.
    pub fn is_named_by(&self, item: &str) -> bool {
        let name = format!("orderline{}", self.number);
        without_name_rule(item).contains(&name)
    }

    /// Returns whether an accepted item names the rule's object or column, rather than `{v}`.
    pub fn is_rule_named_by(&self, item: &str) -> bool {
        let names = ["rule", ".shelfcode", ".computedcode"];
        let words = without_name_rule(item);
        self.is_named_by(item) && names.iter().any(|name| words.contains(name))
    }

    /// Returns the probes, with names in backticks. Those of the rule come first, because an insert
    /// with an explicit key can advance a counter even if it is rolled back.
    pub fn probes(&self) -> Vec<(Class, String)> {
        let lists = [
            ("{value}", self.column.values),
            ("{variant}", self.column.variants),
            ("{edge}", self.column.edges),
        ];
        let mut probes = Vec::new();
        for (class, sql) in [self.rule.probes, self.column.probes, COMMON_PROBES].concat() {
            match lists.iter().find(|list| sql.contains(list.0)) {
                Some(&(placeholder, literals)) => {
                    let fill = |literal: &&str| self.expand(&sql.replace(placeholder, literal));
                    probes.extend(literals.iter().map(|literal| (class, fill(literal))));
                }
                None => probes.push((class, self.expand(sql))),
            }
        }
        probes
    }

    /// Replaces the placeholders. Each replacement may contain later ones.
    fn expand(&self, sql: &str) -> String {
        let (number, long) = (self.number.to_string(), "x".repeat(1_000));
        let replacements = [
            ("{insert}", "INSERT INTO {t} ({id}, {v}, {n}) VALUES"),
            ("{type}", self.column.v),
            ("{t}", "`OrderLine#`"),
            ("{peer}", "`PeerOrderLine#`"),
            ("{name}", "orderline#"),
            ("#", number.as_str()),
            ("{id}", "`Id`"),
            ("{v}", "`ItemValue`"),
            ("{n}", "`ShelfCode`"),
            ("{g}", "`ComputedCode`"),
            ("{a}", self.values[0]),
            ("{b}", self.values[1]),
            ("{c}", self.values[2]),
            ("{d}", self.values[3]),
            ("{long}", long.as_str()),
        ];
        replacements
            .into_iter()
            .fold(sql.to_owned(), |sql, (from, to)| sql.replace(from, to))
    }
}

/// Converts the names in backticks with a name rule, and quotes them for an engine.
fn quote_names(sql: &str, kind: Kind, name_rule: Option<&str>) -> String {
    let mut parts = Vec::from_iter(sql.split('`').map(String::from));
    for name in parts.iter_mut().skip(1).step_by(2) {
        *name = match name_rule {
            None => continue,
            Some("lower") => name.to_lowercase(),
            Some(_) => snake_case(name),
        };
    }
    parts.join(if kind.is_mysql() { "`" } else { "\"" })
}

/// Removes what a name rule changes, because an item may have the target's names.
fn without_name_rule(item: &str) -> String {
    item.to_lowercase().replace('_', "")
}

fn snake_case(name: &str) -> String {
    let mut converted = String::new();
    for letter in name.chars() {
        if letter.is_ascii_uppercase() && !converted.is_empty() {
            converted.push('_');
        }
        converted.push(letter.to_ascii_lowercase());
    }
    converted
}

#[test]
fn seeds_draw_every_pair_and_feature() {
    let schemas = Vec::from_iter((1..=1_000).map(|seed| Schema::draw(seed, &[])));
    let sample = schemas.iter().take(PAIRS as usize);
    let pairs = sample.map(|schema| (schema.story.from, schema.story.to));
    let pairs = std::collections::BTreeSet::from_iter(pairs);
    assert_eq!(pairs.len(), PAIRS as usize);
    for name in COLUMN_TYPES.iter().chain(RULES).map(Feature::name) {
        let mut tables = schemas.iter().flat_map(|schema| &schema.tables);
        assert!(tables.any(|table| table.labels.contains(name)), "{name}");
    }
}
