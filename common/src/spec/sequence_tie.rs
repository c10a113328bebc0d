//! Ties between a sequence and the columns in which an application stores its values.

use serde::{Deserialize, Serialize};

/// What to do about a sequence that nothing advances.
pub const ADVICE: &str = "if the application takes keys from such a sequence, tie it to its columns in the job \
     file: sequences = [{ name = \"SEQUENCE\", columns = [\"TABLE.COLUMN\"] }]";

/// States that a sequence must generate no value that a column holds.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SequenceTie {
    /// The name on the side that has the sequence, with its schema unless that is the default one.
    pub sequence: String,
    /// The source name of the column, as `TABLE.COLUMN`.
    pub column: String,
    /// Whether the column holds the sequence's values with the opposite sign.
    pub is_negated: bool,
}
