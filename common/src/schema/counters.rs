//! The rule for sequences and auto-increment counters: after a copy, restore or repair, a counter is at
//! least its previous value, the source's value and the next value after its column's maximum.

use serde::{Deserialize, Serialize};

use super::{Column, TableRef, TableSchema};

/// The next values of the target's counters before the job drops or truncates their tables.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct PreviousCounters {
    pub tables: Vec<(TableRef, u64)>,
    /// Each value comes with whether its sequence ascends.
    pub sequences: Vec<(TableRef, i64, bool)>,
}

impl PreviousCounters {
    pub fn is_empty(&self) -> bool {
        self.tables.is_empty() && self.sequences.is_empty()
    }
}

/// A target table, and the lowest next value that its first counter may have.
pub type CounterFloor<'a> = (&'a TableSchema, Option<u64>);

/// A counter of the target that would generate a value which is in use.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LaggingCounter {
    /// The name of the sequence, or of the table with the auto-increment column.
    pub name: String,
    pub next: String,
    pub required: String,
}

impl LaggingCounter {
    /// The kind under which verification lists a lagging counter among the schema differences.
    pub const KIND: &'static str = "counter";

    pub fn new(name: String, next: i128, required: i128) -> LaggingCounter {
        LaggingCounter {
            name,
            next: next.to_string(),
            required: required.to_string(),
        }
    }

    /// Compares the `next` values of auto-increment columns, which no engine lets fall behind their
    /// rows, with their floors.
    pub fn among(floors: &[CounterFloor<'_>], next: Vec<Option<u64>>) -> Vec<LaggingCounter> {
        let lagging = floors
            .iter()
            .zip(next)
            .filter_map(|((table, floor), next)| {
                let (next, floor) = next.zip(*floor).filter(|(next, floor)| next < floor)?;
                Some(LaggingCounter::new(
                    table.full_name(),
                    next.into(),
                    floor.into(),
                ))
            });
        lagging.collect()
    }
}

impl TableSchema {
    /// Returns the column whose next value is [`TableSchema::auto_increment`].
    pub fn counter_column(&self) -> Option<&Column> {
        self.columns.iter().find(|column| column.auto_increment)
    }
}
