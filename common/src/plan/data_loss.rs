//! Data fidelity. Each column gets a verdict on whether its values fit the target type, and each
//! kind of data loss has a code. Sterna changes a value only if the user has accepted that loss.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::row::conversion::Converter;
use crate::row::conversion::encoding::SourceEncoding;

/// The degree to which the target type preserves a column's values.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Fidelity {
    /// Every value fits, and the two types are equivalent.
    Exact,
    /// Every value fits, but the target type is wider or less specific, such as text for numbers.
    Widened,
    /// Some values may not fit, so each is checked. A value that does not fit stops the job unless
    /// the loss is accepted.
    Guarded,
    /// The conversion itself changes values. The job is rejected unless the loss is accepted.
    Lossy,
}

macro_rules! losses {
    ($( $name:ident = $code:literal, $title:literal, $accepted:literal; )*) => {
        /// A kind of data loss that can occur when a value is converted. Codes are never reused.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
        pub enum Loss { $( #[doc = $title] #[serde(rename = $code)] $name, )* }

        impl Loss {
            pub const ALL: &'static [Loss] = &[$(Loss::$name),*];

            /// Returns the code used in `--accept CODE:table.column`.
            pub fn code(self) -> &'static str {
                match self { $(Loss::$name => $code),* }
            }
            /// Returns a one-line description of the affected values.
            pub fn title(self) -> &'static str {
                match self { $(Loss::$name => $title),* }
            }
            /// Describes what happens to an affected value if the loss is accepted.
            pub fn accepted(self) -> &'static str {
                match self { $(Loss::$name => $accepted),* }
            }
        }
    };
}

losses! {
    ZeroDate = "zero-date", "dates with a zero or impossible day, month or year", "becomes NULL";
    DateRange = "date-range", "dates before the year 1, after 9999, or infinite", "becomes NULL";
    NulInText = "nul-in-text", "text with a NUL byte", "has its NUL bytes removed";
    NotANumber = "not-a-number", "NaN and infinite numbers", "becomes NULL";
    NumberRange = "number-range", "numbers and times outside the range or precision of the target type", "is rounded (a time is truncated) to the target's precision; an out-of-range value \
         still stops the job";
    NegativeZero = "negative-zero", "the floating-point number -0", "becomes 0";
    StorageClass = "storage-class", "values whose storage class does not match the column's declared type", "is converted with the source's CAST";
    TextLength = "text-length", "text or binary values longer than the target type allows", "is truncated";
    NotAMember = "not-a-member", "values that are not in the enum, and strings that are not valid UUIDs", "becomes NULL";
    InvalidText = "invalid-text", "text that is not valid in its character set", "has its invalid bytes replaced by U+FFFD";
    TypeCast = "type-cast", "a cast that may change values", "is converted by the target server";
    RowIdentity = "row-identity", "distinct rows that a unique key on the target treats as duplicates", "is not changed: such a row still stops the job";
    InvalidValue = "invalid-value", "values that a built-in conversion does not recognize", "becomes NULL";
    Utf8InLatin1 = "utf8-in-latin1", "text that looks like UTF-8 stored in a latin1 column, and would arrive garbled", "is read as latin1, so that the UTF-8 bytes of é become Ã©";
}

impl Loss {
    /// Returns whether accepting this loss replaces the affected values with NULL.
    pub(crate) fn leaves_null(self) -> bool {
        matches!(
            self,
            Loss::ZeroDate
                | Loss::DateRange
                | Loss::NotANumber
                | Loss::NotAMember
                | Loss::InvalidValue
        )
    }
}

impl fmt::Display for Loss {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.code())
    }
}

/// The planned type conversion of one copied column, with its possible losses.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ColumnVerdict {
    /// The column's name in the target.
    pub column: String,
    /// The native source type, or the expression of a computed column.
    pub from: String,
    pub to: String,
    pub verdict: Fidelity,
    /// The losses that can occur. Each is accepted separately.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub losses: Vec<PossibleLoss>,
    /// An explanation of the conversion; empty if none is needed.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub why: String,
    /// Whether the column is generated on the source but an ordinary, copied column on the target.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub generated: bool,
    /// In reverse replication, whether the initial copy changed the column's values, so that it is
    /// excluded from verification.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub unlike: bool,
    /// The encoding from which the source's text is decoded, before the column's rule is applied.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub encoding: Option<Box<SourceEncoding>>,
    /// The conversion of the values, after the column's rule is applied.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub conversion: Option<Box<Converter>>,
}

impl ColumnVerdict {
    /// Creates the verdict of a column whose values are unchanged.
    pub fn exact(column: &str) -> ColumnVerdict {
        ColumnVerdict {
            column: column.to_owned(),
            from: String::new(),
            to: String::new(),
            verdict: Fidelity::Exact,
            losses: Vec::new(),
            why: String::new(),
            generated: false,
            unlike: false,
            encoding: None,
            conversion: None,
        }
    }

    /// Returns the accepted losses that make the target's value differ from the source's.
    pub fn changing_losses(&self) -> impl Iterator<Item = Loss> {
        let accepted = self.losses.iter().filter(|possible| possible.accepted);
        accepted
            .map(|possible| possible.loss)
            .filter(|loss| !matches!(loss, Loss::RowIdentity | Loss::Utf8InLatin1))
    }

    /// Returns whether an accepted loss can change a value.
    pub fn loses_values(&self) -> bool {
        self.changing_losses().next().is_some()
    }

    pub fn converter(&self) -> Option<Converter> {
        self.conversion.as_deref().cloned()
    }

    /// Returns whether Sterna decodes or converts the column's values.
    pub fn is_converted(&self) -> bool {
        self.encoding.is_some() || self.conversion.is_some()
    }
}

/// A loss that can occur in a column, and whether the user accepted it. The worker checks each
/// value before writing it: an affected value is converted if the loss is accepted, and otherwise
/// stops the job.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PossibleLoss {
    pub loss: Loss,
    pub accepted: bool,
}
