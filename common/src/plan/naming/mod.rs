//! Determines the target schema and name of each table from the job's rename rules, name rule and
//! schema map. By default, the source's default schema maps to the target's. Names are validated
//! separately, during mapping.

mod case_matching;
mod rule_renames;

use std::collections::BTreeMap;
use std::fmt;

pub use self::case_matching::{add_case_renames, case_mismatched_tables};
pub(crate) use self::rule_renames::{
    add_rule_renames, check_name_rule, keep_planned_names, restore_bare_rules,
};
pub use self::rule_renames::{carried_rename, is_rule_rename, with_rule_renames};
use crate::base::error_code::Failure;
pub use crate::base::shell_quoting::shell_word;
use crate::engine::archive;
use crate::schema::{Engine, ForeignKey, PartitionRole, TableRef, TableSchema};
use crate::spec::job::{Endpoint, JobSpec};
use crate::spec::name_rule::NameRule;

/// Suffixes of the shadow tables that online schema change tools create for a table `t`: `_t_gho`,
/// `_t_ghc` and `_t_del` (gh-ost, optionally with a timestamp), and `_t_new` and `_t_old`
/// (pt-online-schema-change, with more leading underscores on a collision).
const SHADOW_TABLE_SUFFIXES: [&str; 5] = ["_gho", "_ghc", "_del", "_new", "_old"];

/// Returns whether `name` looks like an online schema change tool's shadow table for a table that
/// `is_known`. Such tables are not copied.
pub fn is_shadow_table(name: &str, is_known: impl Fn(&str) -> bool) -> bool {
    let inner = name.strip_prefix('_').unwrap_or_default();
    let mut base = { SHADOW_TABLE_SUFFIXES.iter() }.filter_map(|ending| inner.strip_suffix(ending));
    base.any(|base| {
        let is_time = |time: &str| time.len() == 14 && time.bytes().all(|b| b.is_ascii_digit());
        let dated = base.rsplit_once('_').filter(|(_, time)| is_time(time));
        is_known(base)
            || is_known(base.trim_start_matches('_'))
            || dated.is_some_and(|(base, _)| is_known(base))
    })
}

/// Like [`is_shadow_table`] for full names, which have a database if databases are the job's schemas.
pub fn is_shadow_in_job(spec: &JobSpec, name: &str, is_known: impl Fn(&str) -> bool) -> bool {
    match name
        .rsplit_once('.')
        .filter(|_| spec.source.databases().is_some())
    {
        Some((database, name)) => {
            is_shadow_table(name, |base| is_known(&format!("{database}.{base}")))
        }
        None => is_shadow_table(name, is_known),
    }
}

/// Returns the target schema and name of a source table. A schema that needs a mapping but has none
/// keeps its name, and is rejected later.
pub fn target_table_ref(spec: &JobSpec, table: &TableSchema, from: Engine, to: Engine) -> TableRef {
    let renamed = spec.rule_of(table).and_then(|rule| rule.rename.clone());
    let schema = table.schema.as_deref();
    TableRef {
        schema: schema_in_target(spec, schema, from, to)
            .unwrap_or_else(|UnmappedSchema| table.schema.clone()),
        name: renamed.unwrap_or_else(|| NameRule::target_name(spec.name_rule, &table.name)),
    }
}

/// The error for a source schema that needs a `--map-schema` entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct UnmappedSchema;

/// Returns the target schema for a source schema. On both sides, `None` is the default schema.
pub fn schema_in_target(
    spec: &JobSpec,
    schema: Option<&str>,
    from: Engine,
    to: Engine,
) -> Result<Option<String>, UnmappedSchema> {
    let default = default_schema(&spec.source);
    let known = schema.or(default.as_deref());
    let mapped = spec
        .schema_map
        .iter()
        .find(|(source, _)| known == Some(source.as_str()));
    if let Some((_, name)) = mapped {
        let is_default = default_schema(&spec.target).as_ref() == Some(name);
        return Ok((!is_default).then(|| name.clone()));
    }
    match schema {
        None => Ok(None),
        Some(name) if from == to => Ok(Some(name.to_owned())),
        Some(_) => Err(UnmappedSchema),
    }
}

/// Returns the job's schema map, keyed by source schema.
pub fn schema_renames(spec: &JobSpec) -> BTreeMap<String, String> {
    // Iterate in reverse, so that the first entry for a schema wins.
    spec.schema_map.iter().rev().cloned().collect()
}

/// Rejects a schema map that cannot be applied to native DDL. Source and target both use `engine`.
pub fn check_schema_renames(spec: &JobSpec, engine: Engine) -> Result<(), Failure> {
    let [from, to] =
        [&spec.source, &spec.target].map(|end| default_schema(end).unwrap_or_default());
    engine
        .dialect()
        .refuse_moves(&spec.schema_map, (&from, &to))
}

/// Returns the default schemas of source and target if they differ within one engine.
pub fn default_schema_rename(spec: &JobSpec) -> Option<(String, String)> {
    let both = default_schema(&spec.source).zip(default_schema(&spec.target));
    let same = spec.source.engine() == spec.target.engine();
    both.filter(|(from, to)| same && from != to)
}

/// Returns an endpoint's default schema, if its URL determines it. For an archive, it is known only
/// after inspection.
pub fn default_schema(endpoint: &Endpoint) -> Option<String> {
    if endpoint.is_archive() {
        return archive::parse_planned_url(&endpoint.url)?.schema;
    }
    endpoint.engine()?.dialect().default_schema(&endpoint.url)
}

/// An index of tables by lower-case name, for resolving foreign keys among thousands of tables.
pub struct ParentTableIndex<'a>(BTreeMap<String, Vec<&'a TableSchema>>);

impl<'a> ParentTableIndex<'a> {
    pub fn among(tables: &[&'a TableSchema]) -> ParentTableIndex<'a> {
        let mut by_name: BTreeMap<String, Vec<&TableSchema>> = BTreeMap::new();
        for table in tables {
            let name = table.name.to_ascii_lowercase();
            by_name.entry(name).or_default().push(*table);
        }
        ParentTableIndex(by_name)
    }

    /// Returns the table that a foreign key references. Falls back to ignoring case, as some
    /// engines do.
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

/// Returns the tables that a job can select. Across engines, a partitioned table is copied as one
/// table through its root, so its table partitions are removed.
pub fn selectable_tables(tables: Vec<TableSchema>, from: Engine, to: Engine) -> Vec<TableSchema> {
    let selectable = |table: &TableSchema| from == to || table.member != Some(PartitionRole::Leaf);
    tables.into_iter().filter(selectable).collect()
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
    fn shadow_tables_are_recognized_by_name() {
        let is_one = |name: &str| is_shadow_table(name, |name| name == "a_b" || name == "_c");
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
        assert_eq!(shell_word("hr=main"), "hr=main");
        assert_eq!(shell_word("My Shop=it's"), "'My Shop=it'\\''s'");
    }

    #[test]
    fn default_schemas_come_from_urls() {
        let schema = |url: &str| default_schema(&Endpoint::new(url));
        assert_eq!(schema("sqlite:a.db").as_deref(), Some("main"));
        assert_eq!(schema("postgres://u@h/db").as_deref(), Some("public"));
        assert_eq!(
            schema("postgres://u@h/db?schema=a%20b").as_deref(),
            Some("a b")
        );
        assert_eq!(
            schema("mysql://u@h:3306/sh%6Fp?x=y").as_deref(),
            Some("shop")
        );
        assert_eq!(schema("mysql://u@h"), None);
    }

    #[test]
    fn schemas_map_by_default_or_by_schema_map() {
        let (from, to) = (Engine::Postgres, Engine::Mysql);
        let job = spec("mysql://u@h/db2", &[("sales", "crm"), ("hr", "db2")]);
        let at = |schema| schema_in_target(&job, schema, from, to);
        assert_eq!(at(None), Ok(None));
        assert_eq!(at(Some("sales")), Ok(Some("crm".into())));
        assert_eq!(at(Some("hr")), Ok(None));
        assert_eq!(at(Some("other")), Err(UnmappedSchema));
        let job = spec("postgres://u@h/db2", &[("shop", "old")]);
        let at = |schema| schema_in_target(&job, schema, from, from);
        assert_eq!(at(Some("other")), Ok(Some("other".into())));
        assert_eq!(at(None), Ok(Some("old".into())));
    }
}
