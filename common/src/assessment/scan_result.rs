//! The result of scanning rows, which workers report and the coordinator adds up.

use serde::{Deserialize, Serialize};

use crate::plan::data_loss::Loss;
use crate::schema::StoredForm;

/// Number of examples kept for each problem of a column.
const EXAMPLES_MAX: usize = 3;

/// What is wrong with a value.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ValueProblem {
    Loss(Loss),
    OutOfRange,
    Null,
    StorageLimit,
    RuleFailed,
    LongKey,
    /// The stored form of [`Loss::Utf8InLatin1`].
    Utf8InLatin1,
}

impl From<Loss> for ValueProblem {
    fn from(loss: Loss) -> ValueProblem {
        match loss {
            Loss::Utf8InLatin1 => Self::Utf8InLatin1,
            loss => Self::Loss(loss),
        }
    }
}

impl ValueProblem {
    pub(crate) fn loss(self) -> Option<Loss> {
        match self {
            Self::Loss(loss) => Some(loss),
            Self::Utf8InLatin1 => Some(Loss::Utf8InLatin1),
            _ => None,
        }
    }

    /// Returns the code in reports, and a description of the affected values.
    pub(crate) fn code_and_title(self) -> (&'static str, &'static str) {
        match self {
            Self::Loss(loss) => (loss.code(), loss.title()),
            Self::OutOfRange => (
                "out-of-range",
                "values outside the range of the target type",
            ),
            Self::Null => (
                "not-null",
                "NULL in a column that is NOT NULL on the target",
            ),
            Self::StorageLimit => (
                "storage-limit",
                "values outside the target column's size in bytes, character set or syntax",
            ),
            Self::RuleFailed => ("rule-failed", "rows on which the job's expression fails"),
            Self::LongKey => (
                "long-key",
                "values that fit an index entry only if they compress well",
            ),
            Self::Utf8InLatin1 => Self::Loss(Loss::Utf8InLatin1).code_and_title(),
        }
    }

    /// Returns whether a job may succeed despite such a value.
    pub(crate) fn is_warning(self) -> bool {
        self == Self::LongKey
    }
}

/// A job setting that resolves a problem of a column, a table or the whole job.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Resolution {
    Cast(String),
    StoredAs(StoredForm),
    Encoding(String),
    Drop,
    Computed {
        type_name: String,
        expression: String,
    },
    Accept(Loss),
    ExcludeTable,
    InfiniteZeroDates,
    SourceEncoding(String),
    TruncateTarget,
}

/// A row with a problem.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Example {
    /// The row's key, such as `id = "5"`; empty if it has none or it is masked.
    pub key: String,
    /// The quoted start of the value; `None` if it is NULL or masked.
    pub value: Option<String>,
}

/// The values of a column that have the same problem.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProblemCount {
    pub problem: ValueProblem,
    pub count: u64,
    pub examples: Vec<Example>,
}

/// The problems of one column in the rows scanned so far. An entry without problems means that a
/// value fits the planned type, but not the type that a decision would propose.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ColumnProblems {
    /// The source name; empty for the table's filter.
    pub column: String,
    pub problems: Vec<ProblemCount>,
    /// The settings with which all of these values fit unchanged, best first.
    pub resolutions: Vec<Resolution>,
}

impl ColumnProblems {
    /// Counts values with a problem. `examples` is consumed only as far as needed.
    pub(super) fn add(
        &mut self,
        problem: ValueProblem,
        count: u64,
        examples: impl IntoIterator<Item = Example>,
    ) {
        let known = self
            .problems
            .binary_search_by_key(&problem, |known| known.problem);
        let index = known.unwrap_or_else(|index| {
            self.problems.insert(
                index,
                ProblemCount {
                    problem,
                    count: 0,
                    examples: Vec::new(),
                },
            );
            index
        });
        let entry = &mut self.problems[index];
        entry.count += count;
        let missing = EXAMPLES_MAX.saturating_sub(entry.examples.len());
        entry.examples.extend(examples.into_iter().take(missing));
    }
}

/// Adds the problems of another range of the same table.
pub fn merge_problems(total: &mut Vec<ColumnProblems>, range: Vec<ColumnProblems>) {
    for found in range {
        let Some(known) = total.iter_mut().find(|known| known.column == found.column) else {
            total.push(found);
            continue;
        };
        if known.problems.is_empty() {
            known.resolutions = found.resolutions;
        } else if !found.problems.is_empty() {
            known
                .resolutions
                .retain(|resolution| found.resolutions.contains(resolution));
        }
        for entry in found.problems {
            known.add(entry.problem, entry.count, entry.examples);
        }
    }
}

/// The way in which rows conflict with a constraint.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Violation {
    Duplicate,
    /// A duplicate that arises only through a loss that the job has not accepted.
    DuplicateIfAccepted,
    /// A duplicate of a row that the target keeps.
    Occupied,
    Check,
    /// The server raises an error. The evaluation ends after a few such rows.
    Rejected,
    MissingParent,
    /// A missing parent of a key that holds on the source, which fails the final verification.
    LostParent,
    Unchecked,
}

/// The rows that violate one constraint.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ViolatingRows {
    pub violation: Violation,
    /// The constraint's title.
    pub constraint: String,
    pub count: u64,
    pub examples: Vec<Example>,
}

impl ViolatingRows {
    pub fn unchecked(constraint: String) -> ViolatingRows {
        ViolatingRows {
            violation: Violation::Unchecked,
            constraint,
            count: 0,
            examples: Vec::new(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn resolution_must_fit_every_range() {
        let range = |resolutions: &[Resolution]| {
            let mut found = ColumnProblems {
                resolutions: resolutions.to_vec(),
                ..ColumnProblems::default()
            };
            found.add(
                ValueProblem::Null,
                2,
                vec![
                    Example {
                        key: String::new(),
                        value: None
                    };
                    2
                ],
            );
            vec![found]
        };
        let both = [
            Resolution::InfiniteZeroDates,
            Resolution::Cast("text".to_owned()),
        ];
        let mut total = range(&both);
        merge_problems(&mut total, range(&both[1..]));
        assert_eq!(total[0].resolutions, both[1..]);
        assert_eq!(
            (
                total[0].problems[0].count,
                total[0].problems[0].examples.len()
            ),
            (4, EXAMPLES_MAX)
        );
    }
}
