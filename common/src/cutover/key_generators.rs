//! Finds keys that both sides would generate after the cutover of a filtered job.
//!
//! The tenants that stay keep using the old side's sequences. A row that reverse replication brings
//! with the same key either stops that replication, or makes another tenant's insert fail.

use std::collections::BTreeSet;

use super::Side;
use super::block_scope::{BlockScope, table_on_side};
use super::group::KeySeries;
use super::merged_sequences::MergedSequences;
use super::reverse_replication_plan::abbreviate_list;
use super::sequence_values::column_name_on_side;
use super::shard_sequences::ShardSequence;
use crate::base::error_code::Code;
use crate::base::id::TableNo;
use crate::engine::type_name_parser::contains_word;
use crate::plan::Plan;
use crate::plan::preflight_result::{Check, CheckScope};
use crate::schema::{ColumnDefault, TableSchema};
use crate::spec::group::ShardMap;

/// The values that a sequence or auto-increment column may still generate.
#[derive(Clone, Debug)]
pub struct KeyGenerator {
    table: TableNo,
    column: String,
    series: Series,
}

#[derive(Clone, Copy, Debug)]
struct Series {
    first: i128,
    increment: i128,
    last: i128,
}

impl KeyGenerator {
    pub fn new(
        table: TableNo,
        column: &str,
        first: i64,
        increment: i64,
        last: i64,
    ) -> KeyGenerator {
        KeyGenerator {
            table,
            column: column.to_owned(),
            series: Series {
                first: first.into(),
                increment: increment.into(),
                last: last.into(),
            },
        }
    }

    /// Describes the auto-increment columns of `tables`. They follow the highest stored value, so
    /// they stay within no range.
    pub fn for_auto_increment(
        tables: &[TableSchema],
        offset: i64,
        increment: i64,
    ) -> Vec<KeyGenerator> {
        let generators = (0u32..).map(TableNo).zip(tables).filter_map(|(no, table)| {
            let column = table.columns.iter().find(|column| column.auto_increment)?;
            Some(KeyGenerator::new(
                no,
                &column.name,
                offset,
                increment,
                i64::MAX,
            ))
        });
        generators.collect()
    }

    fn overlaps(&self, other: &KeyGenerator) -> bool {
        self.series.overlaps(&other.series)
    }
}

impl Series {
    fn overlaps(&self, other: &Series) -> bool {
        let (mut divisor, mut rest) = (self.increment, other.increment);
        while rest != 0 {
            (divisor, rest) = (rest, divisor % rest);
        }
        let is_below =
            |low: &Series, high: &Series| low.first.max(low.last) < high.first.min(high.last);
        (self.first - other.first)
            .checked_rem(divisor)
            .is_none_or(|rest| rest == 0)
            && !is_below(self, other)
            && !is_below(other, self)
    }
}

/// Returns whether `column` is part of a unique key that does not separate the tenants.
fn is_in_common_key(table: &TableSchema, column: &str, tenant_columns: &[&str]) -> bool {
    let unique = table.indexes.iter().filter(|index| index.names_rows());
    let unique =
        unique.map(|index| Vec::from_iter(index.columns.iter().map(|column| column.name.as_str())));
    let primary = Vec::from_iter(table.primary_key.iter().map(String::as_str));
    unique
        .chain([primary])
        .any(|key| key.contains(&column) && !tenant_columns.iter().all(|name| key.contains(name)))
}

/// Checks that the generators of the `old` side, whose write block has the given scope, and those of
/// the `new` side `to` produce different keys.
pub fn check_generated_keys(
    plan: &Plan,
    to: Side,
    scope: &BlockScope,
    old: &[KeyGenerator],
    new: &[KeyGenerator],
) -> Check {
    let colliding = old.iter().filter_map(|old| {
        let planned = plan.tables.get(old.table.0 as usize)?;
        let table = table_on_side(planned, to.other());
        let column = column_name_on_side(planned, to, &old.column);
        let collides = is_in_common_key(table, &old.column, &scope.predicate(table)?.columns())
            && new
                .iter()
                .any(|new| new.table == old.table && new.column == column && new.overlaps(old));
        collides.then(|| format!("{}.{}", table.full_name(), old.column))
    });
    let (name, both) = ("way-back-keys", CheckScope::Both);
    let Some(columns) = abbreviate_list(&Vec::from_iter(colliding)) else {
        return Check::passed(
            name,
            both,
            "no sequence or auto-increment column generates the same keys on both sides",
        );
    };
    let found = format!("both sides would generate the same values for {columns}");
    let impact =
        "a new row of the job would collide with another tenant's row in reverse replication";
    // These counters cannot be interleaved. They skip existing rows, so only failback is at risk.
    if plan.source.engine.facts().is_file && plan.target.engine.facts().is_file {
        return Check::warning(name, both, Code::CheckFound, found).means(impact);
    }
    Check::failed(name, both, Code::CutoverRefused, found)
        .means(impact)
        .fix("-- let one side generate odd and the other even values, as docs/guides/move-a-tenant.md shows")
}

/// Everything that generates keys in one source of a merge.
pub struct ShardGenerators {
    pub columns: Vec<KeyGenerator>,
    pub sequences: Vec<ShardSequence>,
    /// The server's auto-increment offset and increment, or `None` if each column has a sequence.
    pub settings: Option<(u64, u64)>,
}

impl ShardGenerators {
    fn series_of(&self, sequence: &ShardSequence) -> Option<Series> {
        let (next, last) = (sequence.next?, sequence.limit?);
        let (first, increment) = match self.settings {
            // The server ignores an offset above the increment.
            Some((offset, step)) if sequence.increment == 0 && offset <= step => {
                let step = i128::from(step);
                (next + (i128::from(offset) - next).rem_euclid(step), step)
            }
            _ if sequence.increment == 0 => (next, 1),
            _ => (next, sequence.increment),
        };
        // The position includes cached values, so it may be past the limit.
        let first = if sequence.ends_before(first) {
            last
        } else {
            first
        };
        Some(Series {
            first,
            increment,
            last,
        })
    }

    /// Returns whether the namesake of `sequence` may generate a value of `series`.
    fn sequence_overlaps(&self, sequence: &ShardSequence, series: &Series) -> bool {
        let namesake = self
            .sequences
            .iter()
            .find(|other| other.name == sequence.name);
        namesake
            .and_then(|namesake| self.series_of(namesake))
            .is_some_and(|other| other.overlaps(series))
    }
}

/// Fails if a merged shard with the generators `own` could generate the keys of `others` after a
/// failback, which advances all of them to the values of the `target`'s sequences.
pub fn check_merged_series(
    plan: &Plan,
    own: &ShardGenerators,
    others: &[ShardGenerators],
    target: &MergedSequences,
) -> Option<Check> {
    let map = plan.shard_map().filter(|map| !map.ignore_auto_increment)?;
    let mut sequences = Vec::from_iter(target.originals());
    sequences.retain(|sequence| {
        own.series_of(sequence).is_some_and(|series| {
            others
                .iter()
                .any(|other| other.sequence_overlaps(sequence, &series))
        })
    });
    // The application may store the values of an unlinked sequence in any key.
    let unlinked = sequences
        .iter()
        .filter(|sequence| sequence.column.is_none() && sequence.cycle.is_none());
    let mut colliding =
        BTreeSet::from_iter(unlinked.map(|sequence| format!("sequence {}", sequence.name)));
    let keys = plan.shard_keys(map);
    colliding.extend(own.columns.iter().filter_map(|generator| {
        let key = keys.get(&generator.table)?.name.as_str();
        let table = &plan.table(generator.table).source;
        let column = table.column(&generator.column)?;
        let collides = match &column.default {
            // Such a server describes its columns only by its auto-increment settings.
            Some(ColumnDefault::Expression(sql))
                if own.settings.is_some() && !column.auto_increment =>
            {
                sequences
                    .iter()
                    .any(|sequence| contains_word(sql, &sequence.name.name))
            }
            _ => others.iter().flat_map(|other| &other.columns).any(|other| {
                other.table == generator.table
                    && other.column == generator.column
                    && other.overlaps(generator)
            }),
        };
        (collides && is_in_common_key(table, &column.name, &[key]))
            .then(|| format!("{}.{}", table.full_name(), column.name))
    }));
    let found = format!(
        "after a failback, several sources would generate the same values for {}",
        abbreviate_list(&Vec::from_iter(colliding))?
    );
    let check = Check::failed(
        "way-back-keys",
        CheckScope::Source,
        Code::CutoverRefused,
        found,
    )
    .means("different rows would have the same key, and could not be merged again")
    .fix("-- give each source its own series, as docs/guides/move-a-tenant.md shows")
    .fix(
        "-- if the application keeps these keys apart, set `sharding.ignore_auto_increment = true`",
    );
    Some(check)
}

/// Fails if a shard, whose auto-increment columns have the `actual` offset and increment, could generate
/// the keys of another shard.
pub fn check_shard_counters(plan: &Plan, series: KeySeries, actual: (u64, u64)) -> Option<Check> {
    let KeySeries { offset, shards } = series;
    let map = plan
        .shard_map()
        .filter(|map| !map.ignore_auto_increment && actual != (offset, shards))?;
    let colliding = plan.shard_keys(map).into_iter().filter_map(|(no, key)| {
        let table = &plan.table(no).target;
        let column = table.columns.iter().find(|column| column.auto_increment)?;
        let key = column_name_on_side(plan.table(no), Side::Target, &key.name);
        is_in_common_key(table, &column.name, &[key.as_str()])
            .then(|| format!("{}.{}", table.full_name(), column.name))
    });
    let found = format!(
        "several shards could generate the same values for {}",
        abbreviate_list(&Vec::from_iter(colliding))?
    );
    let mut check = Check::failed(
        "shard-counters",
        CheckScope::Target,
        Code::CheckFound,
        found,
    )
    .means("different rows would have the same key, and could not be merged again");
    if !plan.target.engine.facts().is_file {
        check = check
            .fix(counter_settings(series))
            .fix("-- add both settings to the option file; each shard needs a server of its own");
    }
    Some(check.fix(
        "-- if the application keeps these keys apart, set `sharding.ignore_auto_increment = true`",
    ))
}

/// Returns a warning about the current `tables` of an active shard whose settings do not match `series`.
pub fn describe_shard_counters(
    map: &ShardMap,
    series: KeySeries,
    tables: &[TableSchema],
) -> Option<String> {
    let colliding = tables.iter().filter_map(|table| {
        let column = table.columns.iter().find(|column| column.auto_increment)?;
        is_in_common_key(table, &column.name, &[map.key_column(table)?.name.as_str()])
            .then(|| format!("{}.{}", table.full_name(), column.name))
    });
    Some(format!(
        "other shards can generate the same values for {}; each shard needs its own server, with \
         these settings also in its option file; run on this shard: {};",
        abbreviate_list(&Vec::from_iter(colliding))?,
        counter_settings(series)
    ))
}

fn counter_settings(KeySeries { offset, shards }: KeySeries) -> String {
    format!(
        "SET GLOBAL auto_increment_increment = {shards}, GLOBAL auto_increment_offset = {offset}"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn offsets_and_bounds_separate_generators() {
        let generator =
            |(first, increment, last)| KeyGenerator::new(TableNo(0), "id", first, increment, last);
        for (left, right, overlaps) in [
            ((1, 1, 999), (500, 1, 999), true),
            ((1, 1, 499), (500, 1, 999), false),
            ((1, 2, 999), (8, 2, 999), false),
            ((1, 2, 999), (8, 3, 999), true),
            ((1, 4, 999), (8, 6, 999), false),
            ((1, 1, 999), (-1, -1, -999), false),
        ] {
            assert_eq!(
                generator(left).overlaps(&generator(right)),
                overlaps,
                "{left:?} {right:?}"
            );
        }
    }
}
