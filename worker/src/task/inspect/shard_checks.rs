//! The preflight checks of a shard map: coverage, keys that cross shards, skew and misplaced rows.
//!
//! Findings that are the same for all members come from the primary.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use common::base::count_formatting::plural;
use common::base::error_code::Code;
use common::base::id::TableNo;
use common::plan::naming::ParentTableIndex;
use common::plan::partitioner::TableSplit;
use common::plan::preflight_result::{Check, CheckScope};
use common::plan::{Plan, TablePlan, build_plan};
use common::schema::{CanonicalType, Column, PartitionRole};
use common::spec::group::{GroupMember, ShardMap};
use common::spec::job::{FollowMode, JobSpec};
use common::transform::Expression;
use connector_base::shared::preflight::check_result_builders::{check_not_run, format_name_list};
use connector_base::{Connector, Error, ReadRequest, Result};

use super::planned_catalog::PlannedCatalog;

const SAMPLED_TABLES_MAX: usize = 8;
const SAMPLED_RANGES_MAX: usize = 32;
/// The largest distance between sampled rows, all of which are read.
const SAMPLE_STRIDE_MAX: usize = 20;
const SAMPLED_ROWS_PER_TABLE: usize = 100_000;
/// The ratio of the largest shard to the average one that gives a warning.
const SKEW_WARNING: f64 = 1.5;

type ShardKeys<'a> = BTreeMap<TableNo, &'a Column>;

/// Runs the checks of a new member of a split, or of a merge of shards.
pub(crate) async fn check(
    source: &dyn Connector,
    spec: &JobSpec,
    planned: &PlannedCatalog<'_>,
) -> Vec<Check> {
    if !spec.is_sharded() || !spec.moves_rows() || spec.is_reverse() {
        return Vec::new();
    }
    let Some(plan) = planned.plan() else {
        return Vec::from_iter(check_refusal(spec, planned));
    };
    let Some((member, map)) = plan.strategy.group.as_ref().zip(plan.shard_map()) else {
        return Vec::new();
    };
    let (keys, mut checks) = (plan.shard_keys(map), Vec::new());
    if !spec.fills_shard() {
        let found = check_placement(source, &plan, (map, member), &keys).await;
        checks.push(
            found.unwrap_or_else(|error| {
                check_not_run("shard-placement", CheckScope::Source, error)
            }),
        );
    }
    if member.is_primary() && !spec.is_reload() {
        let found = format!(
            "every key value belongs to exactly one of {} shards, and NULL to {}; {}, {}",
            map.shards.len(),
            member.members[map.null_shard()],
            plural(keys.len() as u64, "sharded table"),
            plural((plan.tables.len() - keys.len()) as u64, "reference table"),
        );
        checks.push(Check::passed("shard-map", CheckScope::Source, found));
        if spec.fills_shard() {
            checks.extend(check_collations(&plan, &keys));
            checks.extend(check_cycling_sequences(&plan));
            checks.extend([
                check_unique_keys(&plan, &keys),
                check_foreign_keys(&plan, &keys),
            ]);
        }
        checks.extend((plan.follow != FollowMode::Live).then(|| check_consistency(spec)));
    }
    checks
}

fn check_refusal(spec: &JobSpec, planned: &PlannedCatalog<'_>) -> Option<Check> {
    // A reload's table partitions can be planned only together with the job's other tables.
    let failure = build_plan(planned.catalog().clone(), spec, 0, 1).err();
    let failure =
        failure.filter(|failure| failure.code == Code::RuleInvalid && !spec.is_reload())?;
    let check = Check::failed("shard-map", CheckScope::Source, failure.code, failure.what);
    let check = check.means("the job cannot assign every row to a shard");
    Some(
        failure
            .fixes
            .iter()
            .fold(check, |check, fix| check.fix(format!("-- {fix}"))),
    )
}

fn warning(name: &str, found: impl Into<String>) -> Check {
    Check::warning(name, CheckScope::Source, Code::CheckFound, found)
}

fn check_consistency(spec: &JobSpec) -> Check {
    if let Err(failure) = spec.require_placement_check() {
        return Check::failed(
            "shard-consistency",
            CheckScope::Source,
            Code::CheckFailed,
            failure.what,
        )
        .means("the shards could differ from the source although the job succeeds")
        .fix(format!("-- {}", failure.fixes.join("; ")));
    }
    warning(
        "shard-consistency",
        "without --follow, each shard is copied as of a different moment",
    )
    .means("the final verification fails if rows are inserted, deleted or moved meanwhile")
    .fix("-- stop writes during the copy, or use --follow and a cutover")
}

fn check_collations(plan: &Plan, keys: &ShardKeys<'_>) -> Option<Check> {
    let names = Vec::from_iter(keys.iter().filter_map(|(no, key)| {
        let table = &plan.table(*no).source;
        plan.source.engine.dialect().case_folding(table, key)?;
        matches!(key.canonical, CanonicalType::Text { .. })
            .then(|| format!("{}.{}", table.full_name(), key.name))
    }));
    (!names.is_empty()).then(|| {
        warning(
            "shard-collations",
            format!(
                "the source ignores letter case in these shard keys: {}",
                format_name_list(&names)
            ),
        )
        .means("two spellings of one key can belong to different shards")
        .fix("-- store each key in one spelling")
    })
}

fn check_cycling_sequences(plan: &Plan) -> Option<Check> {
    let cycles = |sql: &String| {
        sql.split([' ', ')'])
            .any(|word| word.eq_ignore_ascii_case("cycle"))
    };
    let sequences = plan
        .objects
        .iter()
        .filter(|object| object.kind == "sequence" && object.statements.iter().any(cycles));
    let tables = plan.tables.iter().filter(|table| {
        table
            .target
            .native_ddl
            .iter()
            .any(|sql| sql.contains(" CYCLE)"))
    });
    let identities = tables.map(|table| format!("the identity of {}", table.source.full_name()));
    let names = Vec::from_iter(
        sequences
            .map(|sequence| sequence.name.clone())
            .chain(identities),
    );
    let found = format!(
        "the shards divide the ranges of these cycling sequences: {}",
        format_name_list(&names)
    );
    let check = warning("shard-sequences", found)
        .means("a busy shard repeats its values sooner; a range with fewer than two values per shard is not divided")
        .fix("-- if these values must be unique, make the ranges wide enough for the busiest shard");
    (!names.is_empty()).then_some(check)
}

fn check_unique_keys(plan: &Plan, keys: &ShardKeys<'_>) -> Check {
    const NAME: &str = "shard-unique-keys";
    let mut crossing = Vec::new();
    for (no, key) in keys {
        let table = &plan.table(*no).source;
        let name = table.full_name();
        if !table.primary_key.is_empty() && !table.primary_key.contains(&key.name) {
            crossing.push(format!("{name} (primary key)"));
        }
        for index in &table.indexes {
            if !index.unique
                && !index
                    .native
                    .iter()
                    .any(|sql| sql.contains("EXCLUDE USING "))
            {
                continue;
            }
            let columns = index
                .partial
                .as_ref()
                .map_or(&index.columns, |partial| &partial.columns);
            if !columns
                .iter()
                .any(|column| column.prefix.is_none() && column.name == key.name)
            {
                crossing.push(format!("{name} ({})", index.name));
            }
        }
    }
    if crossing.is_empty() {
        return Check::passed(
            NAME,
            CheckScope::Source,
            "every unique key has the shard key",
        );
    }
    warning(
        NAME,
        format!(
            "these unique keys lack the shard key: {}",
            format_name_list(&crossing)
        ),
    )
    .means("each shard enforces them only for its own rows, and a duplicate prevents a failback")
    .fix("-- add the shard key to these keys, unless sequences or the application keep the values apart")
}

fn check_foreign_keys(plan: &Plan, keys: &ShardKeys<'_>) -> Check {
    const NAME: &str = "shard-foreign-keys";
    let tables = Vec::from_iter(plan.tables.iter().map(|table| &table.source));
    let keys = BTreeMap::from_iter(
        keys.iter()
            .map(|(no, key)| (plan.table(*no).source.full_name(), &key.name)),
    );
    let (parents, mut crossing) = (ParentTableIndex::among(&tables), Vec::new());
    for child in &tables {
        let name = child.full_name();
        for foreign in &child.foreign_keys {
            let Some(parent_key) = parents
                .of(foreign, child)
                .and_then(|parent| keys.get(&parent.full_name()))
            else {
                continue;
            };
            let mut pairs = foreign.columns.iter().zip(&foreign.references_columns);
            if !pairs.any(|(own, other)| keys.get(&name) == Some(&own) && other == *parent_key) {
                crossing.push(format!(
                    "{name} ({}, to {})",
                    foreign.name, foreign.references_table
                ));
            }
        }
    }
    if crossing.is_empty() {
        return Check::passed(NAME, CheckScope::Source, "no foreign key crosses shards");
    }
    warning(
        NAME,
        format!(
            "these foreign keys can cross shards: {}",
            format_name_list(&crossing)
        ),
    )
    .means("a shard rejects writes of a row whose parent is on another shard")
    .fix("-- keep related rows on one shard, make the parent a reference table, or drop the key")
}

/// Fails if a merged source has rows of another shard, which the job would leave out.
async fn check_placement(
    source: &dyn Connector,
    plan: &Plan,
    (map, member): (&ShardMap, &GroupMember),
    keys: &ShardKeys<'_>,
) -> Result<Check> {
    const NAME: &str = "shard-placement";
    let mut misplaced = Vec::new();
    for (no, key) in keys {
        let mut table = plan.table(*no).without_bounds();
        // The user's own filter omits rows on purpose.
        table.rule.get_or_insert_default().filter = map.row_filter(member.index, key).ok();
        let others = table
            .source_predicate(plan.source.engine)
            .map(|own| format!("NOT {}", own.sql(None)));
        let request = ReadRequest::whole_source(&table).matching(others);
        if let Some(rows @ 1..) = source.queries().count_rows(request).await? {
            misplaced.push(format!(
                "{} ({})",
                table.source.full_name(),
                plural(rows, "row")
            ));
        }
    }
    if misplaced.is_empty() {
        return Ok(Check::passed(
            NAME,
            CheckScope::Source,
            "every row is on its shard",
        ));
    }
    let found = format!(
        "the source has rows of other shards in {}",
        format_name_list(&misplaced)
    );
    Ok(
        Check::failed(NAME, CheckScope::Source, Code::CheckFailed, found)
            .means("the merge would leave these rows out")
            .fix("-- move the rows, correct the shard map, or merge without `sharding.method`"),
    )
}

/// Estimates each shard's share of the rows from a sample of the largest tables.
pub(crate) async fn check_skew(
    source: &dyn Connector,
    spec: &JobSpec,
    plan: &Plan,
) -> Option<Check> {
    const NAME: &str = "shard-skew";
    let member = plan
        .strategy
        .group
        .as_ref()
        .filter(|group| group.is_primary() && spec.fills_shard())?;
    let map = member.shard_map()?;
    let mut tables = Vec::from_iter(
        plan.shard_keys(map)
            .into_iter()
            .map(|(no, key)| (plan.table(no), key)),
    );
    tables.retain(|(table, _)| {
        table.source.member != Some(PartitionRole::Root) || plan.source.engine != plan.target.engine
    });
    tables.sort_by_key(|(table, _)| Reverse(table.source.bytes_estimate));
    let (mut rows, mut sampled) = (vec![0.0; map.shards.len()], 0);
    for (table, key) in tables.into_iter().take(SAMPLED_TABLES_MAX) {
        let counts = match sample_shards(source, table, key, map).await {
            Ok(counts) => counts,
            Err(error) => return Some(check_not_run(NAME, CheckScope::Source, error)),
        };
        let read: u64 = counts.iter().sum();
        let weight = table.source.rows_estimate.max(read) as f64 / read.max(1) as f64;
        for (total, count) in rows.iter_mut().zip(counts) {
            *total += count as f64 * weight;
        }
        sampled += read;
    }
    let total = rows.iter().sum::<f64>().max(1.0);
    let shares = member
        .members
        .iter()
        .zip(&rows)
        .map(|(name, rows)| format!("{name} {:.0}%", 100.0 * rows / total));
    let found = format!(
        "{} (from {} of the largest tables)",
        Vec::from_iter(shares).join(", "),
        plural(sampled, "row")
    );
    if rows
        .iter()
        .all(|own| *own <= SKEW_WARNING * total / rows.len() as f64)
    {
        return Some(Check::passed(NAME, CheckScope::Source, found));
    }
    Some(
        warning(NAME, found)
            .means("the shards would have unequal sizes")
            .fix("-- choose another key, method or bounds"),
    )
}

/// Counts the rows of each shard in a sample from the start of evenly spaced key ranges.
async fn sample_shards(
    source: &dyn Connector,
    table: &TablePlan,
    key: &Column,
    map: &ShardMap,
) -> Result<Vec<u64>> {
    let mut request = ReadRequest::all_rows(&table.source);
    let mut parts = vec![Vec::new()];
    if let TableSplit::Bucketed {
        columns, bounds, ..
    } = &table.split
    {
        let spaced = (0..=bounds.len()).step_by(bounds.len() / SAMPLED_RANGES_MAX + 1);
        parts = spaced.map(|at| vec![bounds.range(at)]).collect();
        request.key.columns.clone_from(columns);
    }
    request.table.columns.retain(|column| {
        column.name == key.name
            || request.key.columns.contains(&column.name)
            || table.source.primary_key.contains(&column.name)
    });
    let compile = |shard| Expression::compile(&map.row_filter(shard, key)?, &request.table);
    let filters: std::result::Result<Vec<_>, String> = (0..map.shards.len()).map(compile).collect();
    let filters = filters.map_err(|what| Error::permanent(Code::RuleInvalid, what))?;
    let (mut counts, quota) = (vec![0; filters.len()], SAMPLED_ROWS_PER_TABLE / parts.len());
    let stride =
        (table.source.rows_estimate as usize / SAMPLED_ROWS_PER_TABLE + 1).min(SAMPLE_STRIDE_MAX);
    for ranges in parts {
        let part = ReadRequest {
            key: request.key.clone(),
            ranges,
            ..ReadRequest::all_rows(&request.table)
        };
        let (mut reader, mut left) = (source.read(part).await?, quota);
        while left > 0
            && let Some(batch) = reader.next().await?
        {
            for row in Vec::from_iter(batch.cells())
                .chunks(batch.columns().max(1))
                .step_by(stride)
                .take(left)
            {
                left -= 1;
                if let Some(shard) = filters.iter().position(|filter| filter.is_true(row)) {
                    counts[shard] += 1;
                }
            }
        }
    }
    Ok(counts)
}
