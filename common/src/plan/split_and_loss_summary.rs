//! Summarizes a table's plan for plan output, status and reports: how the table is split into
//! partitions, and which data losses were accepted.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::TablePlan;
use super::data_loss::{ColumnVerdict, Loss};
use super::partitioner::TableSplit;
use crate::schema::TableSchema;
use crate::spec::job::JobSpec;

/// The way a table is split into partitions, or the reason why it is not.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", tag = "kind")]
pub enum SplitSummary {
    /// Split into ranges of these key columns.
    ByKey { columns: Vec<String> },
    /// Copied as one partition because the table is small.
    Small,
    /// Copied as one partition, in one source snapshot, because the table has no usable key.
    NoKey,
    /// Copied later by a separate reload job.
    Elsewhere,
    /// Split into ranges of heap pages.
    ByPages,
    /// Split by a hash of the rows.
    ByHash,
}

impl SplitSummary {
    pub fn of(table: &TablePlan, spec: &JobSpec) -> SplitSummary {
        match &table.split {
            TableSplit::Bucketed { columns, .. } => SplitSummary::ByKey {
                columns: columns.clone(),
            },
            TableSplit::Pages(_) => SplitSummary::ByPages,
            TableSplit::Hashed(_) => SplitSummary::ByHash,
            TableSplit::Elsewhere => SplitSummary::Elsewhere,
            TableSplit::Whole if !has_key(&table.source) => SplitSummary::NoKey,
            TableSplit::Whole if table.source.bytes_estimate < spec.split_bytes_min => {
                SplitSummary::Small
            }
            TableSplit::Whole => SplitSummary::NoKey,
        }
    }
}

/// Returns whether the table has a primary key or a unique index on NOT NULL columns.
fn has_key(table: &TableSchema) -> bool {
    let is_set = |name: &str| table.column(name).is_some_and(|column| !column.nullable);
    let mut unique = table.indexes.iter().filter(|index| index.names_rows());
    !table.primary_key.is_empty()
        || unique.any(|index| index.columns.iter().all(|column| is_set(&column.name)))
}

impl fmt::Display for SplitSummary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            SplitSummary::ByKey { columns } => write!(f, "by key {}", columns.join(", ")),
            SplitSummary::ByPages => f.write_str("by page ranges"),
            SplitSummary::ByHash => f.write_str("by row hash"),
            SplitSummary::Small => f.write_str("not split: small table"),
            SplitSummary::NoKey => f.write_str("not split: no usable key, read in one snapshot"),
            SplitSummary::Elsewhere => f.write_str("by a separate reload job"),
        }
    }
}

/// A kind of data loss that the user accepted for a target column.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AcceptedLoss {
    pub column: String,
    pub code: Loss,
}

/// Returns the data losses that the user accepted for a table's columns.
pub fn accepted_losses(columns: &[ColumnVerdict]) -> Vec<AcceptedLoss> {
    let losses = columns
        .iter()
        .flat_map(|column| column.losses.iter().map(move |loss| (column, loss)));
    let accepted = losses.filter(|(_, loss)| loss.accepted);
    accepted
        .map(|(column, loss)| AcceptedLoss {
            column: column.column.clone(),
            code: loss.loss,
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::schema::{
        CanonicalType, CellForm, Column, Index, IndexColumn, KeyBound, TableSchema,
    };
    use crate::spec::job::Endpoint;

    fn table(nullable: bool) -> TablePlan {
        let column = Column {
            nullable,
            ..Column::new("a", "TEXT", CanonicalType::Text { max_chars: None })
        };
        let index = Index {
            partial: None,
            name: "u".to_owned(),
            unique: true,
            columns: vec![IndexColumn {
                name: "a".to_owned(),
                prefix: None,
                descending: false,
            }],
            native: None,
        };
        let source = TableSchema {
            name: "t".to_owned(),
            columns: vec![column],
            indexes: vec![index],
            rows_estimate: 1,
            bytes_estimate: 1,
            ..TableSchema::default()
        };
        TablePlan {
            binary: false,
            target: source.clone(),
            source,
            shaped: None,
            form: CellForm::Native,
            split: TableSplit::Whole,
            columns: Vec::new(),
            rule: None,
        }
    }

    #[test]
    fn nullable_unique_key_is_not_usable() {
        let spec = JobSpec::new("x", Endpoint::new("sqlite:a"), Endpoint::new("sqlite:b"));
        assert_eq!(SplitSummary::of(&table(true), &spec), SplitSummary::NoKey);
        assert_eq!(SplitSummary::of(&table(false), &spec), SplitSummary::Small);
        let mut large = table(false);
        large.source.bytes_estimate = 1 << 40;
        assert_eq!(SplitSummary::of(&large, &spec), SplitSummary::NoKey);
        large.split = TableSplit::Bucketed {
            columns: vec!["a".to_owned(), "b".to_owned()],
            bounds: [KeyBound(vec!["1".to_owned()])].into_iter().collect(),
            n: 2,
            seed: 0,
            dealt: false,
        };
        assert_eq!(SplitSummary::of(&large, &spec).to_string(), "by key a, b");
    }
}
