//! Data fidelity. Each column gets a verdict on whether its values fit the target type, and each
//! kind of data loss has a code. Sterna changes a value only if the user has accepted that loss.

use serde::{Deserialize, Serialize};

use crate::base::glob_pattern::Pattern;
use crate::row::conversion::encoding::SourceEncoding;
use crate::row::conversion::{Conversion, Converter};
use crate::schema::inventory::Consequence;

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
    ($( $name:ident = $code:literal, $title:literal; )*) => {
        /// A kind of data loss that can occur when a value is converted. Codes are never reused.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
        pub enum Loss { $( #[doc = $title] #[serde(rename = $code)] $name, )* }
    };
}

losses! {
    ZeroDate = "zero-date", "dates with a zero or impossible day, month or year";
    DateRange = "date-range", "dates before the year 1, after 9999, or infinite";
    NulInText = "nul-in-text", "text with a NUL byte";
    NotANumber = "not-a-number", "NaN and infinite numbers";
    NumberRange = "number-range", "numbers and times outside the range or precision of the target type";
    NegativeZero = "negative-zero", "the floating-point number -0";
    StorageClass = "storage-class", "values whose storage class does not match the column's declared type";
    TextLength = "text-length", "text or binary values longer than the target type allows";
    NotAMember = "not-a-member", "values that are not in the enum, and strings that are not valid UUIDs";
    InvalidText = "invalid-text", "text that is not valid in its character set";
    TypeCast = "type-cast", "a cast that may change values";
    RowIdentity = "row-identity", "distinct rows that a unique key on the target treats as duplicates";
    InvalidValue = "invalid-value", "values that a built-in conversion does not recognize";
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
    /// The conversion of the values, after the column's rule is applied. Read it through
    /// [`ColumnVerdict::converter`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(with = "crate::row::conversion::unpacked")]
    pub conversion: Option<Box<Conversion>>,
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

    /// Returns the conversion of the values. This can load a time zone, so call it once per column.
    pub fn converter(&self) -> Option<Converter> {
        self.conversion.as_deref().map(Converter::unpack)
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

/// The user's acceptance of a loss for some columns, written as `CODE:table.column` in `--accept`
/// or in the job file's `accept` list.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LossAcceptance {
    pub loss: Loss,
    /// A glob over the source's `table.column` or `schema.table.column`. `*` matches every column.
    pub column: String,
}

/// The pattern of an implied acceptance. Like `*`, it matches every column.
const IMPLIED_PATTERN: &str = "**";

/// The consequences of an omission that need acceptance, with their codes.
pub(crate) const OMISSION_CODES: [(&str, Consequence); 2] = [
    ("omitted-rows", Consequence::Rows),
    ("omitted-protection", Consequence::Protection),
];

/// [`Loss`] is released, so an accepted omission is stored as this loss, whose acceptance changes no
/// value, with `CODE:NAME` in place of the column.
const OMISSION_LOSS: Loss = Loss::RowIdentity;

/// The code that exempts a generated column from verification. It is stored like an omission.
const GENERATED_VALUES: &str = "generated-values";

/// The code that accepts [`Loss::NumberRange`] only in reverse replication. It is stored like an omission.
const REVERSE_ROUNDING: &str = "reverse-rounding";

fn split_omission(text: &str) -> Option<(Consequence, &str)> {
    let (code, name) = text.split_once(':').unwrap_or((text, ""));
    let (_, consequence) = OMISSION_CODES.into_iter().find(|it| it.0 == code)?;
    Some((consequence, name))
}

impl LossAcceptance {
    /// Returns the consequence and the name pattern, if an omission is accepted.
    pub fn omission(&self) -> Option<(Consequence, &str)> {
        split_omission(&self.column).filter(|_| self.loss == OMISSION_LOSS)
    }

    /// Returns the pattern of the columns whose generated values may differ, if that is accepted.
    pub fn generated_columns(&self) -> Option<&str> {
        self.pattern_of(GENERATED_VALUES)
    }

    /// Returns the pattern of the columns that reverse replication may round, if that is accepted.
    pub fn reverse_rounded_columns(&self) -> Option<&str> {
        self.pattern_of(REVERSE_ROUNDING)
    }

    fn pattern_of(&self, code: &str) -> Option<&str> {
        let (stored, pattern) = self.column.split_once(':')?;
        (self.loss == OMISSION_LOSS && stored == code).then_some(pattern)
    }

    /// Marks the acceptances of reverse replication, which its verifications inherit.
    pub(crate) fn reverse_marker() -> LossAcceptance {
        LossAcceptance {
            loss: OMISSION_LOSS,
            column: format!("{REVERSE_ROUNDING}:{IMPLIED_PATTERN}"),
        }
    }

    /// Returns whether [`LossAcceptance::loss`] itself is accepted.
    pub(crate) fn is_conversion(&self) -> bool {
        self.omission().is_none()
            && self.generated_columns().is_none()
            && self.reverse_rounded_columns().is_none()
    }

    /// Accepts a loss in every column on Sterna's behalf, as a comparison does. Unlike a user's
    /// acceptance, it does not affect how values are converted.
    pub fn implied(loss: Loss) -> LossAcceptance {
        let column = IMPLIED_PATTERN.to_owned();
        LossAcceptance { loss, column }
    }

    pub fn is_implied(&self) -> bool {
        self.column == IMPLIED_PATTERN
    }

    /// Returns whether `loss` is accepted for the column. `table` is the full source table name.
    pub fn covers(&self, loss: Loss, table: &str, column: &str) -> bool {
        let name = format!("{table}.{column}");
        self.loss == loss && (self.column == "*" || Pattern::stored(&self.column).is_match(&name))
    }
}
