//! How a table is cut into partitions, in words: for plans, the status and reports. What the cut
//! is was decided in [`crate::plan`].

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::fidelity::{ColumnVerdict, Loss};
use crate::job::JobSpec;
use crate::partition::Split;
use crate::plan::TablePlan;
use crate::schema::TableSchema;

/// How a table is read, and why so.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", tag = "kind")]
pub enum Cut {
    /// In ranges of these columns.
    ByKey { columns: Vec<String> },
    /// As one partition: it is too small to be worth cutting.
    Small,
    /// As one partition, under one snapshot of the source: no key gives its rows an order.
    NoKey,
    /// Not by this job: it was made later, and copied by one of its own.
    Elsewhere,
}

impl Cut {
    pub fn of(table: &TablePlan, spec: &JobSpec) -> Cut {
        match &table.split {
            Split::Bucketed { columns, .. } => Cut::ByKey {
                columns: columns.clone(),
            },
            Split::Elsewhere => Cut::Elsewhere,
            Split::Whole if !has_key(&table.source) => Cut::NoKey,
            Split::Whole if table.source.bytes_estimate < spec.split_bytes_min => Cut::Small,
            Split::Whole => Cut::NoKey,
        }
    }
}

/// Whether some key tells all rows apart; one that allows NULL doesn't.
fn has_key(table: &TableSchema) -> bool {
    let is_set = |name: &str| table.column(name).is_some_and(|column| !column.nullable);
    let mut unique = table.indexes.iter().filter(|index| index.names_rows());
    !table.primary_key.is_empty()
        || unique.any(|index| index.columns.iter().all(|column| is_set(&column.name)))
}

impl fmt::Display for Cut {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Cut::ByKey { columns } => write!(f, "by key {}", columns.join(", ")),
            Cut::Small => f.write_str("not split: small table"),
            Cut::NoKey => f.write_str("not split: no usable key, read in one snapshot"),
            Cut::Elsewhere => f.write_str("by a separate reload job"),
        }
    }
}

/// A loss that the user accepted for a column of the target.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AcceptedLoss {
    pub column: String,
    pub code: Loss,
}

/// What was accepted for a table's columns.
pub fn accepted(columns: &[ColumnVerdict]) -> Vec<AcceptedLoss> {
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
    use crate::job::Endpoint;
    use crate::schema::{
        CanonicalType, CellForm, Column, Index, IndexColumn, KeyBound, TableSchema,
    };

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
            split: Split::Whole,
            columns: Vec::new(),
            rule: None,
        }
    }

    #[test]
    fn a_unique_key_that_allows_null_is_none() {
        let spec = JobSpec::new("x", Endpoint::new("sqlite:a"), Endpoint::new("sqlite:b"));
        assert_eq!(Cut::of(&table(true), &spec), Cut::NoKey);
        assert_eq!(Cut::of(&table(false), &spec), Cut::Small);
        let mut large = table(false);
        large.source.bytes_estimate = 1 << 40;
        assert_eq!(Cut::of(&large, &spec), Cut::NoKey);
        large.split = Split::Bucketed {
            columns: vec!["a".to_owned(), "b".to_owned()],
            bounds: [KeyBound(vec!["1".to_owned()])].into_iter().collect(),
            n: 2,
            seed: 0,
            dealt: false,
        };
        assert_eq!(Cut::of(&large, &spec).to_string(), "by key a, b");
    }
}
