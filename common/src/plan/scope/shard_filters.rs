//! Derives the row filter of each table from a job's shard map.
//!
//! Every table is sharded or a reference table, and table partitions follow their root. A shard's
//! filter is never an error, and the source can evaluate it in SQL.

use std::collections::{BTreeMap, BTreeSet};

use super::predicate::{RowPredicate, ValueKind, cel_column};
use super::translation::{extends_condition, translate_filter};
use crate::base::error_code::{Code, Failure};
use crate::base::glob_pattern::{Pattern, PatternSet};
use crate::base::id::TableNo;
use crate::engine::predicate_syntax::is_canonical_uuid;
use crate::plan::data_loss::Loss;
use crate::plan::loss_acceptance::LossAcceptance;
use crate::plan::{Plan, TablePlan};
use crate::row::partition_hash::HashedType;
use crate::schema::table_hierarchy::TableHierarchy;
use crate::schema::{CanonicalType, Column, Engine, TableSchema};
use crate::spec::group::{GroupMember, ShardMap, ShardMethod, ShardValue};
use crate::spec::job::JobSpec;
use crate::spec::transform_rules::{DerivedFilter, TableRule};

const PROBLEMS_SHOWN_MAX: usize = 10;

/// The compiled table patterns of a map.
struct KeyPatterns<'a> {
    map: &'a ShardMap,
    keys: Vec<(Pattern<'a>, &'a String)>,
    reference: PatternSet<'a>,
}

impl<'a> KeyPatterns<'a> {
    fn new(map: &'a ShardMap) -> Self {
        KeyPatterns {
            map,
            keys: map
                .keys
                .iter()
                .map(|(pattern, key)| (Pattern::stored(pattern), key))
                .collect(),
            reference: PatternSet::stored(&map.reference),
        }
    }

    /// Returns the shard key of a table whose root is `root`, or `None` for a reference table.
    fn key<'t>(&self, table: &'t TableSchema, root: &str) -> Result<Option<&'t Column>, String> {
        let exact = self.map.keys.get(root);
        match (self.reference.is_match(root), exact) {
            (true, None) => return Ok(None),
            (true, Some(_)) => return Err("is in both `keys` and `reference`".to_owned()),
            (false, _) => {}
        }
        let matching = self
            .keys
            .iter()
            .filter(|(pattern, _)| pattern.is_match(root));
        let matching = BTreeSet::from_iter(matching.map(|(_, key)| *key));
        if exact.is_none() && matching.len() > 1 {
            return Err("matches patterns with different shard keys".to_owned());
        }
        let name = exact
            .or(matching.first().copied())
            .or(self.map.key.as_ref());
        let name = name.ok_or("has no shard key")?;
        match table.column(name) {
            None => Err(format!("has no column {name}")),
            Some(column) if column.generated.is_some() => {
                Err(format!("has the generated column {name} as its shard key"))
            }
            found => Ok(found),
        }
    }
}

/// Returns the name of each table's partitioned root, or else its own name.
fn root_names(engine: Engine, tables: &[&TableSchema]) -> Vec<String> {
    let hierarchy = TableHierarchy::new(engine, tables.iter().copied());
    let root = |at: usize| tables[hierarchy.line(at).last().unwrap_or(at)].full_name();
    (0..tables.len()).map(root).collect()
}

impl ShardMap {
    /// Returns the shard key of a table that is not a table partition.
    pub(crate) fn key_column<'t>(&self, table: &'t TableSchema) -> Option<&'t Column> {
        KeyPatterns::new(self).key(table, &table.full_name()).ok()?
    }

    /// Returns the CEL condition for the rows of one shard of a valid map, or why `key` is unsuitable.
    pub fn row_filter(&self, shard: usize, key: &Column) -> Result<String, String> {
        let (name, count, bounds) = (
            cel_column(&key.name),
            self.shards.len(),
            &self.shards[shard],
        );
        let kind = self.suitable_kind(key)?;
        let test = match self.method {
            Some(ShardMethod::Hash) | None => {
                let hashed = match key.canonical {
                    CanonicalType::Uuid => HashedType::Uuid,
                    _ => HashedType::Text,
                };
                format!("{}({name}, {count}) == {shard}", hashed.function())
            }
            Some(ShardMethod::Modulo) if kind == ValueKind::Unsigned => {
                format!("{name} % {count}u == {shard}u")
            }
            // The remainder has the sign of the key.
            Some(ShardMethod::Modulo) => {
                format!("{name} % {count} in [{shard}, -{}]", count - shard)
            }
            Some(ShardMethod::Range) => {
                let operand = match kind {
                    ValueKind::Text => format!("string({name})"),
                    _ => name.clone(),
                };
                let from = bounds
                    .from
                    .iter()
                    .map(|bound| format!("{operand} >= {}", bound.literal()));
                let to = bounds
                    .to
                    .iter()
                    .map(|bound| format!("{operand} < {}", bound.literal()));
                Vec::from_iter(from.chain(to)).join(" && ")
            }
            Some(ShardMethod::List) => {
                let listed = self
                    .stated_values()
                    .filter(|value| bounds.values.contains(value) != bounds.default);
                let test = format!(
                    "{name} in [{}]",
                    Vec::from_iter(listed.map(ShardValue::literal)).join(", ")
                );
                if bounds.default {
                    format!("!({test})")
                } else {
                    test
                }
            }
        };
        Ok(match self.null_shard() == shard {
            true => format!("({name} == null || {test})"),
            false => format!("({name} != null && {test})"),
        })
    }

    fn suitable_kind(&self, key: &Column) -> Result<ValueKind, String> {
        let is_list = self.method == Some(ShardMethod::List);
        let is_text = |value: &ShardValue| matches!(value, ShardValue::Text(_));
        // A range may end at a prefix of a UUID.
        let is_uuid = |value: &ShardValue| match value {
            ShardValue::Text(text) if is_list => is_canonical_uuid(text),
            ShardValue::Text(text) => *text == text.to_ascii_lowercase(),
            ShardValue::Integer(_) => false,
        };
        let is_suitable = match key.canonical {
            CanonicalType::Int { .. } => !self.stated_values().any(is_text),
            _ if self.method == Some(ShardMethod::Modulo) => false,
            CanonicalType::Text { .. } => self.stated_values().all(is_text),
            CanonicalType::Enum { .. } => is_list && self.stated_values().all(is_text),
            CanonicalType::Uuid => self.stated_values().all(is_uuid),
            _ => false,
        };
        ValueKind::from_column(key)
            .filter(|_| is_suitable)
            .ok_or_else(|| {
                format!(
                    "has the shard key {} of type {}, which does not suit the method or its values",
                    key.name, key.native_type
                )
            })
    }
}

/// Combines the filter of a table's `rule`, which may be an earlier result, with that of its shard.
fn combine(
    table: &TableSchema,
    rule: Option<&TableRule>,
    shard: Option<&str>,
) -> Result<Option<String>, String> {
    let is_combined = rule.and_then(|rule| rule.derived_filter) == Some(DerivedFilter::Shard);
    match (rule.and_then(|rule| rule.filter.as_deref()), shard) {
        (Some(own), shard) if is_combined => shard
            .and_then(|shard| extends_condition(own, shard, table))
            .map(|_| Some(own.to_owned()))
            .ok_or_else(|| "was copied with another shard key or key type".to_owned()),
        (Some(own), Some(shard)) if own.contains("//") => Ok(Some(format!("({own}\n) && {shard}"))),
        (Some(own), Some(shard)) => Ok(Some(format!("({own}) && {shard}"))),
        (own, shard) => Ok(shard.or(own).map(str::to_owned)),
    }
}

/// Adds the shard's filters of `sources` to the job's rules. `others` were planned earlier.
pub(in crate::plan) fn add_shard_filters(
    spec: &mut JobSpec,
    engine: Engine,
    sources: &[&TableSchema],
    others: &[TablePlan],
) -> Result<(), Failure> {
    skip_foreign_reference_rows(spec, engine, sources);
    let member = spec.shard_member()?;
    let Some((map, shard)) = member.as_ref().and_then(map_and_index) else {
        return Ok(());
    };
    let tables = Vec::from_iter(
        sources
            .iter()
            .copied()
            .chain(others.iter().map(|table| &table.source)),
    );
    let (patterns, mut problems) = (KeyPatterns::new(map), BTreeSet::new());
    for (table, root) in sources.iter().zip(root_names(engine, &tables)) {
        let filter = patterns.key(table, &root).and_then(|key| {
            let condition = key.map(|key| map.row_filter(shard, key)).transpose()?;
            let filter = combine(table, spec.rule_of(table), condition.as_deref())?;
            Ok(filter.filter(|_| key.is_some()))
        });
        match filter {
            Ok(None) => {}
            Ok(filter) => {
                let rule = spec.rule_mut(&table.full_name());
                (rule.filter, rule.derived_filter) = (filter, Some(DerivedFilter::Shard));
            }
            Err(problem) => problems.extend([format!("table {root} {problem}")]),
        }
    }
    refuse(
        problems,
        "give each table a key in `sharding.keys`, list it in `sharding.reference`, or exclude it",
    )
}

/// Leaves the rows of a merge's reference tables to its primary.
fn skip_foreign_reference_rows(spec: &mut JobSpec, engine: Engine, sources: &[&TableSchema]) {
    let patterns = spec.foreign_reference_tables();
    if patterns.is_empty() {
        return;
    }
    let patterns = PatternSet::stored(&patterns);
    for (table, root) in sources.iter().zip(root_names(engine, sources)) {
        if patterns.is_match(&root) {
            let rule = spec.rule_mut(&table.full_name());
            rule.filter = Some("false".to_owned());
            rule.derived_filter = Some(DerivedFilter::ReferenceTable);
        }
    }
}

fn map_and_index(member: &GroupMember) -> Option<(&ShardMap, usize)> {
    Some((member.shard_map()?, member.index))
}

fn refuse(problems: BTreeSet<String>, fix: &str) -> Result<(), Failure> {
    let hidden = problems.len().saturating_sub(PROBLEMS_SHOWN_MAX);
    let mut shown = Vec::from_iter(problems.into_iter().take(PROBLEMS_SHOWN_MAX));
    shown.extend((hidden > 0).then(|| format!("and {hidden} more")));
    match shown.is_empty() {
        true => Ok(()),
        false => Err(Failure::new(Code::RuleInvalid, shown.join("; ")).fix(fix)),
    }
}

impl JobSpec {
    /// Returns the row filter that planning gives a table that is no table partition.
    pub fn expected_filter(&self, table: &TableSchema) -> Option<String> {
        let shard = self.shard_member().ok().flatten().and_then(|member| {
            let map = member.shard_map()?;
            let key = KeyPatterns::new(map)
                .key(table, &table.full_name())
                .ok()??;
            map.row_filter(member.index, key).ok()
        });
        let rule = self.rule_of(table);
        combine(table, rule, shard.as_deref()).unwrap_or_else(|_| rule?.filter.clone())
    }

    /// Returns [`JobSpec::expected_filter`] as a predicate, if it has an exact SQL form.
    pub fn expected_predicate(&self, table: &TableSchema, engine: Engine) -> Option<RowPredicate> {
        let filter = translate_filter(&self.expected_filter(table)?, table)?;
        RowPredicate::bind(&filter, engine, &|test| Some(test.column.clone()))
    }
}

impl TablePlan {
    fn has_derived_filter(&self, kind: DerivedFilter) -> bool {
        self.rule.as_ref().and_then(|rule| rule.derived_filter) == Some(kind)
    }

    /// Inverts `combine`. Returns the shard's condition, and whether the user has added a filter.
    /// Unlike [`Plan::shard_keys`], this needs no other table, even for a table partition.
    pub(crate) fn shard_condition(&self, member: &GroupMember) -> Option<(String, bool)> {
        let filter = self.rule.as_ref()?.filter.as_ref()?;
        let map = member
            .shard_map()
            .filter(|_| self.has_derived_filter(DerivedFilter::Shard))?;
        let found = map.key.iter().chain(map.keys.values()).find_map(|key| {
            let condition = map
                .row_filter(member.index, self.source.column(key)?)
                .ok()?;
            let has_own = extends_condition(filter, &condition, &self.source)?;
            Some((condition, has_own))
        });
        // The whole filter is at least as strict.
        Some(found.unwrap_or_else(|| (filter.to_owned(), true)))
    }

    /// Like [`TablePlan::hides_data`], but ignores the rows that other members of `group` copy.
    pub fn hides_data_from_group(&self, group: Option<&GroupMember>) -> bool {
        let has_own_filter = match group.and_then(|member| self.shard_condition(member)) {
            Some((_, has_own)) => has_own,
            None => self.has_filter() && !self.has_derived_filter(DerivedFilter::ReferenceTable),
        };
        has_own_filter || self.hides_values()
    }
}

impl Plan {
    /// Records the job's group, unless the job's shard rule has named it.
    pub fn in_group(mut self, group: Option<GroupMember>) -> Plan {
        self.strategy.group = self.strategy.group.take().or(group);
        self
    }

    /// Returns the map of the job's group, if that is a split or merge.
    pub fn shard_map(&self) -> Option<&ShardMap> {
        self.strategy.group.as_ref()?.shard_map()
    }

    /// Returns whether `table` is a reference table whose rows the primary of the merge provides.
    pub fn skips_reference_rows(&self, table: &TablePlan) -> bool {
        table.has_derived_filter(DerivedFilter::ReferenceTable)
    }

    /// Returns the number of shards among which a split divides the source's rows of `table`, or 1.
    pub fn shards_of(&self, spec: &JobSpec, table: &TablePlan) -> u64 {
        let is_split = spec.fills_shard()
            && !spec.is_reverse()
            && table.has_derived_filter(DerivedFilter::Shard);
        let group = self.strategy.group.as_ref().filter(|_| is_split);
        group.map_or(1, |group| group.members.len().max(1) as u64)
    }

    fn source_roots(&self) -> Vec<String> {
        root_names(
            self.source.engine,
            &Vec::from_iter(self.tables.iter().map(|table| &table.source)),
        )
    }

    /// Returns the tables that every member of a split or merge holds in full.
    pub fn reference_tables(&self) -> BTreeSet<TableNo> {
        self.shard_map()
            .map(|map| self.reference_tables_in(map))
            .unwrap_or_default()
    }

    fn reference_tables_in(&self, map: &ShardMap) -> BTreeSet<TableNo> {
        let patterns = PatternSet::stored(&map.reference);
        let roots = (0u32..).map(TableNo).zip(self.source_roots());
        roots
            .filter(|(_, root)| patterns.is_match(root))
            .map(|(no, _)| no)
            .collect()
    }

    /// Returns the source's key column of each table that `map` shards.
    pub fn shard_keys(&self, map: &ShardMap) -> BTreeMap<TableNo, &Column> {
        let patterns = KeyPatterns::new(map);
        let roots = (0u32..).map(TableNo).zip(self.source_roots());
        roots
            .filter_map(|(no, root)| Some((no, patterns.key(&self.table(no).source, &root).ok()??)))
            .collect()
    }

    /// Returns whether the rules of `new` differ only in the shard map's patterns, and these assign
    /// the planned tables as before.
    pub fn keeps_shards(&self, old: &JobSpec, new: &JobSpec) -> bool {
        let placement = |spec: &JobSpec| {
            let member = spec.placement()?;
            let map = member.shard_map()?;
            Some((
                spec.fills_shard(),
                member.index,
                map.method,
                map.shards.clone(),
                self.shard_keys(map),
                self.reference_tables_in(map),
                map.method.is_none() && map.keeps_target_rows,
            ))
        };
        placement(old).is_some_and(|before| Some(before) == placement(new))
            && old.rules[1..] == new.rules[1..]
    }

    /// Records the group of a sharded job. Fails if a server cannot select a shard's rows itself, or
    /// a row would arrive with the key of another shard.
    pub(in crate::plan) fn adopt_shard_map(&mut self, spec: &JobSpec) -> Result<(), Failure> {
        self.strategy.group = spec.shard_member()?;
        let Some(map) = self.shard_map().filter(|_| spec.moves_rows()) else {
            return Ok(());
        };
        let mut problems = BTreeSet::new();
        for end in [&self.source, &self.target] {
            if map.method == Some(ShardMethod::Hash)
                && end.engine.predicate_syntax().predates_hash(&end.version)
            {
                problems.insert(format!(
                    "{} {} has no partition hash",
                    end.engine.title(),
                    end.version
                ));
            }
        }
        // A verification is planned as if every value were coerced, which no SQL condition allows for.
        let is_lenient = self.source.engine.facts().takes_any_value
            && spec
                .accept
                .contains(&LossAcceptance::implied(Loss::StorageClass));
        for (no, key) in self.shard_keys(map) {
            let table = self.table(no);
            let name = format!(
                "{}.{} ({})",
                table.source.full_name(),
                key.name,
                key.native_type
            );
            if table
                .rule
                .iter()
                .filter_map(|rule| rule.of(&key.name))
                .any(|rule| rule.changes_values())
            {
                problems.insert(format!("a rule changes the values of the shard key {name}"));
            } else if !is_lenient && table.source_predicate(self.source.engine).is_none() {
                problems.insert(format!(
                    "the source cannot select the rows of a shard by {name} in SQL"
                ));
            }
        }
        refuse(
            problems,
            "choose another method or key, and use only row filters with an SQL form (docs/guides/shards.md)",
        )
    }
}
