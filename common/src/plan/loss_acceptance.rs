//! The user's acceptance of a data loss or an omission, by its code and a pattern of names.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use super::data_loss::Loss;
use crate::base::did_you_mean::closest_match;
use crate::base::glob_pattern::Pattern;
use crate::schema::inventory::Consequence;

/// The pattern of an implied acceptance. Like `*`, it matches every column.
const IMPLIED_PATTERN: &str = "**";

/// An acceptance, written as `CODE:table.column` in `--accept` or in the job file's `accept` list.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LossAcceptance {
    pub loss: Accepted,
    /// A glob over the source's `table.column` or `schema.table.column`, or over the names of omitted
    /// items. `*` matches everything.
    pub column: String,
}

/// What a [`LossAcceptance`] accepts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Accepted {
    OmittedRows,
    OmittedProtection,
    OmittedIntegrity,
    ChangedResults,
    UnknownEffect,
    /// A generated column is exempt from verification.
    GeneratedValues,
    /// [`Loss::NumberRange`], but only in reverse replication.
    ReverseRounding,
    #[serde(untagged)]
    Conversion(Loss),
}

impl Accepted {
    fn all() -> impl Iterator<Item = Accepted> {
        Loss::ALL.iter().copied().map(Self::Conversion).chain([
            Self::OmittedRows,
            Self::OmittedProtection,
            Self::OmittedIntegrity,
            Self::ChangedResults,
            Self::UnknownEffect,
            Self::GeneratedValues,
            Self::ReverseRounding,
        ])
    }

    pub fn code(self) -> &'static str {
        match self {
            Self::OmittedRows => "omitted-rows",
            Self::OmittedProtection => "omitted-protection",
            Self::OmittedIntegrity => "omitted-integrity",
            Self::ChangedResults => "changed-results",
            Self::UnknownEffect => "unknown-effect",
            Self::GeneratedValues => "generated-values",
            Self::ReverseRounding => "reverse-rounding",
            Self::Conversion(loss) => loss.code(),
        }
    }

    /// Returns whether the code accepts items of the inventory rather than columns.
    pub fn is_omission(self) -> bool {
        !matches!(
            self,
            Self::GeneratedValues | Self::ReverseRounding | Self::Conversion(_)
        )
    }

    /// Returns the acceptance that an omission with this consequence needs, if any.
    pub(crate) fn for_omission(consequence: Consequence) -> Option<Accepted> {
        match consequence {
            Consequence::Rows => Some(Self::OmittedRows),
            Consequence::Protection => Some(Self::OmittedProtection),
            Consequence::Integrity => Some(Self::OmittedIntegrity),
            Consequence::Results => Some(Self::ChangedResults),
            Consequence::Unknown => Some(Self::UnknownEffect),
            Consequence::Behavior | Consequence::Performance | Consequence::Metadata => None,
        }
    }
}

impl PartialEq<Loss> for Accepted {
    fn eq(&self, loss: &Loss) -> bool {
        *self == Self::Conversion(*loss)
    }
}

impl FromStr for Accepted {
    type Err = String;

    fn from_str(text: &str) -> Result<Accepted, String> {
        Self::all()
            .find(|known| known.code() == text)
            .ok_or_else(|| {
                let known = Vec::from_iter(Self::all().map(Self::code));
                let hint = match closest_match(text, &known) {
                    Some(near) => format!("did you mean {near}? "),
                    None => String::new(),
                };
                let known = known.join(", ");
                format!("unknown loss code {text:?}; {hint}valid codes: {known}")
            })
    }
}

impl LossAcceptance {
    pub fn conversion(loss: Loss, column: String) -> LossAcceptance {
        let loss = Accepted::Conversion(loss);
        LossAcceptance { loss, column }
    }

    /// Accepts a loss in every column on Sterna's behalf, as a comparison does. Unlike a user's
    /// acceptance, it does not affect how values are converted.
    pub(crate) fn implied(loss: Loss) -> LossAcceptance {
        Self::conversion(loss, IMPLIED_PATTERN.to_owned())
    }

    /// Lets reverse replication round the values of every column as the source's engine would.
    pub(crate) fn reverse_rounding() -> LossAcceptance {
        LossAcceptance {
            loss: Accepted::ReverseRounding,
            column: "*".to_owned(),
        }
    }

    /// Marks the acceptances of reverse replication, which its verifications inherit.
    pub(crate) fn reverse_marker() -> LossAcceptance {
        LossAcceptance {
            loss: Accepted::ReverseRounding,
            column: IMPLIED_PATTERN.to_owned(),
        }
    }

    pub fn is_omission(&self) -> bool {
        self.loss.is_omission()
    }

    pub fn is_conversion(&self) -> bool {
        matches!(self.loss, Accepted::Conversion(_))
    }

    pub fn is_implied(&self) -> bool {
        self.is_conversion() && self.column == IMPLIED_PATTERN
    }

    /// Returns the pattern, if this accepts `loss`.
    pub(crate) fn pattern_for(&self, loss: Accepted) -> Option<&str> {
        (self.loss == loss).then_some(&self.column)
    }

    /// Returns whether `loss` is accepted for the column. `table` is the full source table name.
    pub fn covers(&self, loss: Loss, table: &str, column: &str) -> bool {
        let name = format!("{table}.{column}");
        self.loss == loss && (self.column == "*" || Pattern::stored(&self.column).is_match(&name))
    }
}

impl fmt::Display for LossAcceptance {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.loss.code(), self.column)
    }
}

impl FromStr for LossAcceptance {
    type Err = String;

    /// Parses `CODE:table.column`, or `CODE:name` for an omission.
    fn from_str(text: &str) -> Result<LossAcceptance, String> {
        let (code, column) = text.split_once(':').unwrap_or((text, ""));
        let acceptance = LossAcceptance {
            loss: code.parse()?,
            column: column.to_owned(),
        };
        if acceptance.is_conversion() && column != "*" && !column.contains('.') {
            return Err(format!(
                "a column is required: use {code}:TABLE.COLUMN (both may be patterns) or \
                 {code}:* for all columns"
            ));
        }
        if column.is_empty() {
            return Err(format!("a name is required: use {code}:NAME or {code}:*"));
        }
        Pattern::parse(column).map_err(|error| error.to_string())?;
        Ok(acceptance)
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
