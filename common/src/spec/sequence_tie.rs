//! Ties between a sequence and the columns in which an application stores its values.
//!
//! [`JobSpec`] is a released type, so each tie travels among its casts, as one that matches no type.

use super::job::JobSpec;
use super::transform_rules::TypeCast;

/// The source type of a cast that carries a tie.
const CAST_SOURCE: &str = "(sequence)";

/// What to do about a sequence that nothing advances.
pub const ADVICE: &str = "if the application takes keys from such a sequence, tie it to its columns in the job \
     file: sequences = [{ name = \"SEQUENCE\", columns = [\"TABLE.COLUMN\"] }]";

/// States that a sequence must generate no value that a column holds.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SequenceTie {
    /// The name on the side that has the sequence, with its schema unless that is the default one.
    pub sequence: String,
    /// The source name of the column, as `TABLE.COLUMN`.
    pub column: String,
    /// Whether the column holds the sequence's values with the opposite sign.
    pub is_negated: bool,
}

impl TypeCast {
    /// Returns whether this is the carrier of a [`SequenceTie`], and not a cast.
    pub fn is_sequence_tie(&self) -> bool {
        self.from == CAST_SOURCE
    }
}

impl JobSpec {
    /// Adds a tie to `column`, which starts with `-` if it is negated.
    pub(crate) fn tie_sequence(&mut self, sequence: &str, column: &str) {
        self.casts.push(TypeCast {
            from: CAST_SOURCE.to_owned(),
            to: serde_json::json!([sequence, column]).to_string(),
        });
    }

    pub fn sequence_ties(&self) -> Vec<SequenceTie> {
        let carriers = self.casts.iter().filter(|cast| cast.is_sequence_tie());
        let ties = carriers.filter_map(|cast| {
            let (sequence, column) = serde_json::from_str::<(String, String)>(&cast.to).ok()?;
            Some(SequenceTie {
                sequence,
                is_negated: column.starts_with('-'),
                column: column.strip_prefix('-').unwrap_or(&column).to_owned(),
            })
        });
        ties.collect()
    }
}
