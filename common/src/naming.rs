//! What a table is called in the target: the job's renames and schema map over the rule that a
//! default schema goes to the default schema. Knows nothing of what a name may look like: that is
//! the mapping's business.

mod onto;

use std::collections::BTreeMap;
use std::fmt;

use crate::code::Failure;
use crate::engine::archive;
use crate::job::{Endpoint, JobSpec};
use crate::schema::{Engine, ForeignKey, Member, TableRef, TableSchema};
pub use crate::shell::as_typed;

pub use self::onto::{missed, onto};

/// What tools that alter a table while it is written to call the tables they make beside it: `_t_gho`,
/// `_t_ghc`, `_t_del` (gh-ost, with a time before the ending if asked), `_t_new`, `_t_old`
/// (pt-online-schema-change, with more `_` in front where there is one already).
const HELPERS: [&str; 5] = ["_gho", "_ghc", "_del", "_new", "_old"];

/// Whether a table is called as such a helper of one that `is_known`. Nobody wants it copied.
pub fn is_helper(name: &str, is_known: impl Fn(&str) -> bool) -> bool {
    let inner = name.strip_prefix('_').unwrap_or_default();
    let mut of = { HELPERS.iter() }.filter_map(|ending| inner.strip_suffix(ending));
    of.any(|of| {
        let is_time = |time: &str| time.len() == 14 && time.bytes().all(|b| b.is_ascii_digit());
        let dated = of.rsplit_once('_').filter(|(_, time)| is_time(time));
        is_known(of)
            || is_known(of.trim_start_matches('_'))
            || dated.is_some_and(|(of, _)| is_known(of))
    })
}

/// Where `table` of the source goes. A schema that must be mapped and isn't keeps its name here;
/// the plan refuses it.
pub fn target(spec: &JobSpec, table: &TableSchema, from: Engine, to: Engine) -> TableRef {
    let renamed = spec.rule_of(table).and_then(|rule| rule.rename.clone());
    let schema = table.schema.as_deref();
    TableRef {
        schema: schema_in_target(spec, schema, from, to)
            .unwrap_or_else(|Unmapped| table.schema.clone()),
        name: renamed.unwrap_or_else(|| table.name.clone()),
    }
}

/// The target has no place for the schema until the job names one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Unmapped;

/// Where a schema of the source goes; None = the default one, on either side.
pub fn schema_in_target(
    spec: &JobSpec,
    schema: Option<&str>,
    from: Engine,
    to: Engine,
) -> Result<Option<String>, Unmapped> {
    let default = default_schema(&spec.source);
    let known = schema.or(default.as_deref());
    let mapped = spec
        .schema_map
        .iter()
        .find(|(of, _)| known == Some(of.as_str()));
    if let Some((_, name)) = mapped {
        let is_default = default_schema(&spec.target).as_ref() == Some(name);
        return Ok((!is_default).then(|| name.clone()));
    }
    match schema {
        None => Ok(None),
        Some(name) if from == to => Ok(Some(name.to_owned())),
        Some(_) => Err(Unmapped),
    }
}

/// What schemas of the source are called at the target, where the job says so.
pub fn moves(spec: &JobSpec) -> BTreeMap<String, String> {
    // The first that is about a schema counts.
    spec.schema_map.iter().rev().cloned().collect()
}

/// See [`crate::engine::Dialect::refuse_moves`]; both ends are of `engine`.
pub fn refuse_moves(spec: &JobSpec, engine: Engine) -> Result<(), Failure> {
    let [from, to] =
        [&spec.source, &spec.target].map(|end| default_schema(end).unwrap_or_default());
    engine
        .dialect()
        .refuse_moves(&spec.schema_map, (&from, &to))
}

/// What the source's default schema is called at the target, if otherwise: the URLs say it.
pub fn default_move(spec: &JobSpec) -> Option<(String, String)> {
    let both = default_schema(&spec.source).zip(default_schema(&spec.target));
    let same = spec.source.engine() == spec.target.engine();
    both.filter(|(from, to)| same && from != to)
}

/// The name of an endpoint's default schema, as far as its URL says it: an archive's once it was looked at.
pub fn default_schema(endpoint: &Endpoint) -> Option<String> {
    if endpoint.is_archive() {
        return archive::planned(&endpoint.url)?.schema;
    }
    endpoint.engine()?.dialect().default_schema(&endpoint.url)
}

/// Tables to which foreign keys may refer, by their names in lower case: there may be ten thousand.
pub struct Parents<'a>(BTreeMap<String, Vec<&'a TableSchema>>);

impl<'a> Parents<'a> {
    pub fn among(tables: &[&'a TableSchema]) -> Parents<'a> {
        let mut by_name: BTreeMap<String, Vec<&TableSchema>> = BTreeMap::new();
        for table in tables {
            let name = table.name.to_ascii_lowercase();
            by_name.entry(name).or_default().push(*table);
        }
        Parents(by_name)
    }

    /// The table that a foreign key refers to; some engines compare names without case.
    pub fn of(&self, key: &ForeignKey, owner: &TableSchema) -> Option<&'a TableSchema> {
        let named = self.0.get(&key.references_table.to_ascii_lowercase())?;
        let is_in_schema = |table: &&&TableSchema| {
            table.schema == key.references_schema
                || (key.references_schema.is_none() && table.schema == owner.schema)
        };
        let found = named.iter().filter(is_in_schema);
        let exact = |table: &&&TableSchema| table.name == key.references_table;
        let exactly = found.clone().find(exact);
        exactly.or_else(|| found.clone().next()).copied()
    }
}

/// The tables a job may choose from. To another engine a partitioned table is copied as one: its
/// root is read with all rows, its leaves are no tables of their own.
pub fn candidates(tables: Vec<TableSchema>, from: Engine, to: Engine) -> Vec<TableSchema> {
    let apart = |table: &TableSchema| from == to || table.member != Some(Member::Leaf);
    tables.into_iter().filter(apart).collect()
}

impl fmt::Display for TableRef {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.schema {
            Some(schema) => write!(f, "{schema}.{}", self.name),
            None => f.write_str(&self.name),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn spec(target: &str, map: &[(&str, &str)]) -> JobSpec {
        let source = Endpoint::new("postgres://u@h/db?sslmode=off&schema=sh%6Fp");
        let mut spec = JobSpec::new("j", source, Endpoint::new(target));
        let pair = |(from, to): &(&str, &str)| ((*from).to_owned(), (*to).to_owned());
        spec.schema_map = map.iter().map(pair).collect();
        spec
    }

    #[test]
    fn tables_that_tools_make_beside_others_are_known_by_their_names() {
        let is_one = |name: &str| is_helper(name, |name| name == "a_b" || name == "_c");
        for name in [
            "_a_b_gho",
            "_a_b_20260102030405_del",
            "___a_b_new",
            "__c_old",
        ] {
            assert!(is_one(name), "{name}");
        }
        for name in [
            "a_b",
            "a_b_new",
            "_a_new",
            "_a_b_2026_del",
            "_a_b",
            "_a_b_older",
        ] {
            assert!(!is_one(name), "{name}");
        }
    }

    #[test]
    fn words_can_be_pasted_into_a_shell() {
        assert_eq!(as_typed("hr=main"), "hr=main");
        assert_eq!(as_typed("My Shop=it's"), "'My Shop=it'\\''s'");
    }

    #[test]
    fn default_schemas_come_from_urls() {
        let of = |url: &str| default_schema(&Endpoint::new(url));
        assert_eq!(of("sqlite:a.db").as_deref(), Some("main"));
        assert_eq!(of("postgres://u@h/db").as_deref(), Some("public"));
        assert_eq!(of("postgres://u@h/db?schema=a%20b").as_deref(), Some("a b"));
        assert_eq!(of("mysql://u@h:3306/sh%6Fp?x=y").as_deref(), Some("shop"));
        assert_eq!(of("mysql://u@h"), None);
    }

    #[test]
    fn default_goes_to_default_and_others_as_mapped() {
        let (from, to) = (Engine::Postgres, Engine::Mysql);
        let job = spec("mysql://u@h/db2", &[("sales", "crm"), ("hr", "db2")]);
        let at = |schema| schema_in_target(&job, schema, from, to);
        assert_eq!(at(None), Ok(None));
        assert_eq!(at(Some("sales")), Ok(Some("crm".into())));
        assert_eq!(at(Some("hr")), Ok(None));
        assert_eq!(at(Some("other")), Err(Unmapped));
        let job = spec("postgres://u@h/db2", &[("shop", "old")]);
        let at = |schema| schema_in_target(&job, schema, from, from);
        assert_eq!(at(Some("other")), Ok(Some("other".into())));
        assert_eq!(at(None), Ok(Some("old".into())));
    }
}
