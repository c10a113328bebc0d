//! The rule for sequences and auto-increment counters: after a copy, restore or repair, a counter is at
//! least its previous value, the source's value and the next value after its column's maximum.

use serde::{Deserialize, Serialize};

use super::{CanonicalType, Column, ColumnDefault, Engine, TableRef, TableSchema};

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

/// A target table, and the lower bounds for its counters.
#[derive(Clone, Copy, Debug)]
pub struct CounterFloor<'a> {
    pub table: &'a TableSchema,
    /// A column, and the lowest next value that its counter may have.
    pub next: Option<(&'a str, u64)>,
    pub scan: UnindexedScan,
    pub users: CounterUsers,
}

/// When to scan a table for the maximum of a column without an index.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum UnindexedScan {
    Always,
    /// Only for a column without a floor, because the floor is the source's current value.
    WithoutFloor,
    /// Writes may be blocked.
    Never,
}

/// Who else may generate keys in a table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CounterUsers {
    Nobody,
    Applications,
    /// Other tenants or shards, each with its own series of keys.
    Tenants,
}

impl<'a> CounterFloor<'a> {
    /// Returns the floor of a table whose writes may be blocked.
    pub fn without_scan(table: &'a TableSchema, next: Option<u64>) -> CounterFloor<'a> {
        let column = table.counter_column().map(|column| column.name.as_str());
        CounterFloor {
            table,
            next: column.zip(next),
            scan: UnindexedScan::Never,
            users: CounterUsers::Nobody,
        }
    }

    /// Returns the lowest next value of the column's counter.
    pub fn of_column(&self, name: &str) -> Option<u64> {
        let (column, next) = self.next?;
        (column == name).then_some(next)
    }

    /// Returns the lowest next value of the table's auto-increment counter.
    pub fn of_table(&self) -> Option<u64> {
        self.of_column(&self.table.counter_column()?.name)
    }

    /// Returns whether to read the maximum of the column although it has no index.
    pub fn scans(&self, column: &str) -> bool {
        match self.scan {
            UnindexedScan::Always => true,
            UnindexedScan::WithoutFloor => self.of_column(column).is_none(),
            UnindexedScan::Never => false,
        }
    }
}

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
        let lagging = floors.iter().zip(next).filter_map(|(floor, next)| {
            let (next, required) = (next?, floor.of_table()?);
            (next < required)
                .then(|| LaggingCounter::new(floor.table.full_name(), next.into(), required.into()))
        });
        lagging.collect()
    }
}

impl Column {
    /// Returns the SQL name of the sequence that is the default of this integer column.
    pub(crate) fn default_sequence(&self, engine: Engine) -> Option<&str> {
        match (&self.default, &self.canonical) {
            (Some(ColumnDefault::Expression(call)), CanonicalType::Int { .. }) => {
                engine.sql_dialect().called_sequence(call)
            }
            _ => None,
        }
    }
}

impl TableSchema {
    /// Returns the SQL name of the sequence that generates the primary key of a table without a counter
    /// of its own. [`TableSchema::auto_increment`] then has that sequence's next value.
    pub fn key_sequence(&self, engine: Engine) -> Option<&str> {
        match (self.primary_key.as_slice(), self.counter_column()) {
            ([key], None) => self.column(key)?.default_sequence(engine),
            _ => None,
        }
    }

    /// Returns the column whose next value is [`TableSchema::auto_increment`].
    pub fn counter_column(&self) -> Option<&Column> {
        self.columns.iter().find(|column| column.auto_increment)
    }

    /// Returns whether the primary key or an index starts with the column.
    pub fn has_index_on(&self, column: &str) -> bool {
        let mut leading = self
            .indexes
            .iter()
            .filter_map(|index| index.columns.first());
        self.primary_key
            .first()
            .is_some_and(|first| first == column)
            || leading.any(|first| first.name == column)
    }
}
