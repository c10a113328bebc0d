//! Decides how a shard's sequences must change so that no other shard generates their values.
//!
//! Each shard decides alone, whatever the positions of the others, and a repeated decision changes
//! nothing.

use std::collections::BTreeMap;

use super::Side;
use super::group::KeySeries;
use super::sequence_values::column_name_on_side;
use crate::base::id::TableNo;
use crate::plan::Plan;
use crate::schema::TableRef;
use crate::spec::job::JobSpec;

/// The definition and position of a sequence.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ShardSequence {
    pub name: TableRef,
    /// The quoted, qualified name.
    pub sql_name: String,
    /// A column of the job that owns the sequence or takes its default from it.
    pub column: Option<(TableNo, String)>,
    /// Whether any column owns the sequence.
    pub is_owned: bool,
    pub is_identity: bool,
    /// `None` if the account may not read the sequence.
    pub next: Option<i128>,
    pub increment: i128,
    /// The minimum and the maximum, if the sequence cycles.
    pub cycle: Option<(i128, i128)>,
    /// The maximum, or the minimum if the sequence descends.
    pub limit: Option<i128>,
}

/// The settings that confine a sequence to a shard's series.
#[derive(Clone, Debug)]
pub struct SeriesChange {
    pub sequence: ShardSequence,
    pub next: i128,
    pub increment: i128,
    /// The value to which a cycling sequence wraps.
    first: Option<i128>,
}

impl ShardSequence {
    pub fn new(name: TableRef, sql_name: String, increment: i128) -> ShardSequence {
        ShardSequence {
            name,
            sql_name,
            column: None,
            is_owned: false,
            is_identity: false,
            next: None,
            increment,
            cycle: None,
            limit: None,
        }
    }

    /// Returns whether `value` lies beyond the limit of a sequence that does not cycle.
    pub fn ends_before(&self, value: i128) -> bool {
        let is_passed = |limit: i128| {
            if self.increment < 0 {
                value < limit
            } else {
                value > limit
            }
        };
        self.cycle.is_none() && self.limit.is_some_and(is_passed)
    }

    /// Returns the value to which the sequence wraps.
    fn first(&self) -> Option<i128> {
        let (min, max) = self.cycle?;
        Some(if self.increment < 0 { max } else { min })
    }

    /// Returns `value`, or `first` if the sequence wraps before it.
    fn wrapped(&self, value: i128, first: Option<i128>) -> i128 {
        match self.cycle.zip(first) {
            Some(((min, max), first)) if !(min..=max).contains(&value) => first,
            _ => value,
        }
    }

    /// Returns the distance between the values of neighboring shards, if the source does not give it.
    ///
    /// An earlier split may have left each shard another increment. With a step of 1 modulo `shards`,
    /// their values still have different remainders. An ORM may reserve a whole increment for each
    /// value, so the step is no smaller, and a round increment does not count as interleaved.
    fn own_step(&self, shards: i128) -> i128 {
        let is_step = |step: &i128| (step - 1) % shards == 0 && step % 5 != 0;
        let size = self.increment.abs().max(1);
        if self.is_identity {
            1
        } else if size % shards == 0 && is_step(&(size / shards)) {
            size / shards
        } else {
            (size..size + 2 * shards).find(is_step).unwrap_or(1)
        }
    }

    /// Returns `None` for a cycle with fewer than two values per shard. `original` is the increment on
    /// the source.
    pub fn interleave(&self, series: KeySeries, original: Option<i128>) -> Option<SeriesChange> {
        let (offset, shards) = (i128::from(series.offset), i128::from(series.shards));
        let step =
            original.map_or_else(|| self.own_step(shards), |increment| increment.abs().max(1));
        let sign: i128 = if self.increment < 0 { -1 } else { 1 };
        let increment = sign * step * shards;
        let is_short = |(min, max): (i128, i128)| max - min + 1 < 2 * step * shards;
        if self.increment != increment && self.cycle.is_some_and(is_short) {
            return None;
        }
        let align = |value: i128| {
            // The source's sequence keeps its phase, which is the same on all shards.
            let phase = original.map_or(0, |_| (sign * value).rem_euclid(step));
            value + sign * (offset * step + phase - sign * value).rem_euclid(step * shards)
        };
        let first = self.first().map(align);
        let next = self.wrapped(align(self.next.unwrap_or(sign)), first);
        Some(SeriesChange {
            sequence: self.clone(),
            next: first
                .filter(|first| sign * (first - next) > 0)
                .unwrap_or(next),
            increment,
            first,
        })
    }
}

impl SeriesChange {
    /// Returns whether the sequence is not yet confined to the series.
    pub fn is_needed(&self) -> bool {
        let old = &self.sequence;
        let moves = |next| old.wrapped(next, old.first()) != self.next;
        (old.increment, old.first()) != (self.increment, self.first) || old.next.is_some_and(moves)
    }

    fn cycle_clauses(&self) -> Option<String> {
        let limit = if self.increment < 0 { "MAX" } else { "MIN" };
        let first = self.first?;
        Some(format!("{limit}VALUE {first} START WITH {first}"))
    }

    /// Returns the statement that an idle sequence needs before it is moved to `next`, if any.
    pub fn alter_sql(&self) -> Option<String> {
        let (name, increment) = (&self.sequence.sql_name, self.increment);
        let alter = format!("ALTER SEQUENCE {name} INCREMENT BY {increment}");
        match self.cycle_clauses() {
            Some(clauses) => Some(format!("{alter} {clauses} RESTART WITH {}", self.next)),
            None => (increment != self.sequence.increment).then_some(alter),
        }
    }

    /// Returns the statements for a sequence in use. `advance` moves it forward into the series.
    pub fn script(&self, advance: &str) -> String {
        let alter = format!("ALTER SEQUENCE {}", self.sequence.sql_name);
        let mut sql = format!("{alter} INCREMENT BY {}; {advance};", self.increment);
        sql.extend(
            self.cycle_clauses()
                .map(|clause| format!(" {alter} {clause};")),
        );
        sql
    }

    /// Returns an SQL expression for a value of the series that follows the expression `value`.
    pub fn successor_sql(&self, value: &str) -> String {
        let (increment, sign) = (self.increment, self.increment.signum());
        let distance = increment + sign * (sign * self.next).rem_euclid(increment);
        format!("{value} - {value} % {increment} + {distance}")
    }
}

/// The sequences of the database that is split.
pub struct OriginalSequences<'a> {
    is_same_engine: bool,
    by_name: BTreeMap<String, &'a ShardSequence>,
    by_column: BTreeMap<(TableNo, String), &'a ShardSequence>,
}

impl<'a> OriginalSequences<'a> {
    /// `shard` is the side of `plan` that is a shard; the other side has the `sequences`.
    pub fn new(plan: &Plan, shard: Side, sequences: &'a [ShardSequence]) -> Self {
        let mut originals = Self {
            is_same_engine: plan.source.engine == plan.target.engine,
            by_name: BTreeMap::new(),
            by_column: BTreeMap::new(),
        };
        for sequence in sequences {
            let name = originals.comparable_name(sequence);
            originals.by_name.insert(name, sequence);
            if let Some((no, column)) = &sequence.column {
                let column = column_name_on_side(plan.table(*no), shard, column);
                originals.by_column.insert((*no, column), sequence);
            }
        }
        originals
    }

    /// Engines fold names differently.
    fn comparable_name(&self, sequence: &ShardSequence) -> String {
        match self.is_same_engine {
            true => sequence.name.to_string(),
            false => sequence.name.to_string().to_lowercase(),
        }
    }

    pub(super) fn find(&self, sequence: &ShardSequence) -> Option<&'a ShardSequence> {
        let namesake = self.by_name.get(&self.comparable_name(sequence));
        let found = namesake.or_else(|| self.by_column.get(sequence.column.as_ref()?));
        found.copied()
    }

    /// Returns whether a shard's `sequence` belongs to the job, and not to another application.
    pub fn is_migrated(&self, spec: &JobSpec, sequence: &ShardSequence) -> bool {
        let (name, ties) = (sequence.name.to_string(), &spec.sequences);
        let has_original = self
            .find(sequence)
            .is_some_and(|original| original.next.is_some());
        sequence.column.is_some()
            || (has_original && !sequence.is_owned && sequence.next.is_some())
            || ties
                .iter()
                .any(|tie| name.eq_ignore_ascii_case(&tie.sequence))
    }

    /// Interleaves a shard's `sequence`. Another engine's schema may have increments of its own.
    pub fn interleave(&self, sequence: &ShardSequence, series: KeySeries) -> Option<SeriesChange> {
        let original = self.find(sequence).filter(|_| self.is_same_engine);
        sequence.interleave(series, original.map(|original| original.increment))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    fn sequence(next: i128, increment: i128, cycle: Option<(i128, i128)>) -> ShardSequence {
        let name = TableRef {
            schema: None,
            name: "s".to_owned(),
        };
        ShardSequence {
            next: Some(next),
            cycle,
            ..ShardSequence::new(name, "s".to_owned(), increment)
        }
    }

    /// Returns the values that the shards generate, which must be disjoint and need no further change.
    fn generate(sequences: &[ShardSequence], original: Option<i128>) -> Vec<i128> {
        let (mut all, shards) = (BTreeSet::new(), sequences.len() as u64);
        for (offset, old) in (1..).zip(sequences) {
            let series = KeySeries { offset, shards };
            let change = old.interleave(series, original).unwrap();
            let (mut next, increment) = (change.next, change.increment);
            assert!(old.cycle.is_some() || (next - old.next.unwrap()) * increment >= 0);
            let cycle = old.cycle.zip(change.first);
            let cycle = cycle.map(|((min, max), first)| match increment < 0 {
                true => (min, first),
                false => (first, max),
            });
            let mut own = BTreeSet::new();
            for _ in 0..50 {
                let now = sequence(next, increment, cycle);
                assert!(!now.interleave(series, original).unwrap().is_needed());
                next = now.wrapped(next, now.first());
                own.insert(next);
                next += increment;
            }
            assert!(all.is_disjoint(&own), "{sequences:?}");
            all.extend(own);
        }
        Vec::from_iter(all)
    }

    #[test]
    fn interleaved_sequences_are_disjoint_parts_of_the_original() {
        for (start, step) in [(1, 1), (5003, 1), (51, 50), (8, 4), (-7, -3), (-7, 2)] {
            let shards = [3, 6, 9, 12].map(|ahead| sequence(start + ahead * step, step, None));
            let values = generate(&shards, Some(step));
            assert!(values.iter().all(|value| (value - start) % step == 0));
        }
    }

    #[test]
    fn cycles_stay_disjoint_after_wrapping() {
        for (next, step) in [(1, 1), (20, 1), (21, 1), (2, -1), (3, 3), (7, -2)] {
            let shards = [(); 3].map(|()| sequence(next, step, Some((1, 20))));
            let values = generate(&shards, Some(step));
            assert!(values.iter().all(|value| (1..=20).contains(value)));
        }
    }

    #[test]
    fn increments_of_an_earlier_split_do_not_collide() {
        for increments in [&[2, 2, 1][..], &[2, 2, 1, 1], &[4, 3], &[6, 50, 5, 1, 30]] {
            let shards = Vec::from_iter(
                increments
                    .iter()
                    .map(|increment| sequence(9, *increment, None)),
            );
            generate(&shards, None);
        }
    }

    #[test]
    fn reserved_blocks_do_not_overlap() {
        for (size, count) in [(50, 2), (50, 5), (20, 4), (100, 4), (32, 2)] {
            let values = generate(&vec![sequence(1, size, None); count], None);
            assert!(values.windows(2).all(|pair| pair[1] - pair[0] >= size));
        }
    }
}
