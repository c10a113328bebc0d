//! Data fidelity. Each column gets a verdict on whether its values fit the target type, and each
//! kind of data loss has a code. Sterna changes a value only if the user has accepted that loss.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use crate::base::did_you_mean::closest_match;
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
}

impl Loss {
    /// Returns whether accepting this loss replaces the affected values with NULL.
    pub fn leaves_null(self) -> bool {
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
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LossAcceptance {
    pub loss: Loss,
    /// A glob over the source's `table.column` or `schema.table.column`. `*` matches every column.
    pub column: String,
}

impl FromStr for Loss {
    type Err = String;

    fn from_str(text: &str) -> Result<Loss, String> {
        let found = Loss::ALL.iter().find(|loss| loss.code() == text);
        found.copied().ok_or_else(|| {
            let mut known: Vec<&str> = Loss::ALL.iter().map(|loss| loss.code()).collect();
            known.extend(OMISSION_CODES.map(|it| it.0));
            known.extend([GENERATED_VALUES, REVERSE_ROUNDING]);
            let hint = match closest_match(text, &known) {
                Some(near) => format!("did you mean {near}? "),
                None => String::new(),
            };
            let known = known.join(", ");
            format!("unknown loss code {text:?}; {hint}valid codes: {known}")
        })
    }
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

impl fmt::Display for LossAcceptance {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.is_conversion() {
            write!(f, "{}:{}", self.loss, self.column)
        } else {
            f.write_str(&self.column)
        }
    }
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

    /// Lets reverse replication round the values of every column as the source's engine would.
    pub fn reverse_rounding() -> LossAcceptance {
        LossAcceptance {
            loss: OMISSION_LOSS,
            column: format!("{REVERSE_ROUNDING}:*"),
        }
    }

    /// Marks the acceptances of reverse replication, which its verifications inherit.
    pub(crate) fn reverse_marker() -> LossAcceptance {
        LossAcceptance {
            loss: OMISSION_LOSS,
            column: format!("{REVERSE_ROUNDING}:{IMPLIED_PATTERN}"),
        }
    }

    pub(crate) fn is_reverse_marker(&self) -> bool {
        self.reverse_rounded_columns() == Some(IMPLIED_PATTERN)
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

impl FromStr for LossAcceptance {
    type Err = String;

    /// Parses `CODE:table.column`, or `CODE:name` for an omission.
    fn from_str(text: &str) -> Result<LossAcceptance, String> {
        let (code, column) = text.split_once(':').unwrap_or((text, ""));
        if split_omission(text).is_some() || [GENERATED_VALUES, REVERSE_ROUNDING].contains(&code) {
            if column.is_empty() {
                return Err(format!("a name is required: use {code}:NAME or {code}:*"));
            }
            Pattern::parse(column).map_err(|error| error.to_string())?;
            return Ok(LossAcceptance {
                loss: OMISSION_LOSS,
                column: text.to_owned(),
            });
        }
        let loss: Loss = code.parse()?;
        if column != "*" && !column.contains('.') {
            return Err(format!(
                "a column is required: use {code}:TABLE.COLUMN (both may be patterns) or \
                 {code}:* for all columns"
            ));
        }
        match Pattern::parse(column) {
            Ok(_) => Ok(LossAcceptance {
                loss,
                column: column.to_owned(),
            }),
            Err(error) => Err(error.to_string()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_acceptance_names_a_loss_and_a_column() {
        let accepted: LossAcceptance = "zero-date:orders.placed".parse().expect("valid");
        assert_eq!(accepted.loss, Loss::ZeroDate);
        assert_eq!(accepted.column, "orders.placed");
        for text in [
            "zero-date",
            "zero-date:",
            "zero-date:orders",
            "zero-date:[.x",
        ] {
            assert!(text.parse::<LossAcceptance>().is_err(), "{text}");
        }
        assert!(accepted.covers(Loss::ZeroDate, "orders", "placed"));
        assert!(!accepted.covers(Loss::ZeroDate, "archive.orders", "placed"));
        assert!(!accepted.covers(Loss::DateRange, "orders", "placed"));
        assert!(!accepted.covers(Loss::ZeroDate, "orders", "changed"));
        let error = "zero-dates:*"
            .parse::<LossAcceptance>()
            .expect_err("unknown");
        assert!(error.contains("did you mean zero-date?"), "{error}");
        assert!(error.contains("nul-in-text"), "{error}");
    }
}
