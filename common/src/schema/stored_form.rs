//! The forms in which applications store values that a column's type does not describe.

use serde::{Deserialize, Serialize};

/// The form of a source column's values: the `stored_as` key of a column rule.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum StoredForm {
    /// In a dynamically typed column, values of any storage class, read as text.
    Text,
    /// Like `Text`, but read as binary data.
    Bytes,
    /// In a dynamically typed column, integers and fractions of any size.
    Number,
    /// ISO 8601 text that denotes an instant. A value without an offset is in UTC.
    Iso8601,
    /// ISO 8601 text that denotes a timestamp without time zone.
    Iso8601Local,
    /// A duration, or the time since 1970-01-01 UTC, in days. The other units follow.
    Days,
    Hours,
    Minutes,
    Seconds,
    Milliseconds,
    Microseconds,
    Nanoseconds,
}

impl StoredForm {
    pub const ALL: [(&'static str, StoredForm); 12] = [
        ("text", StoredForm::Text),
        ("bytes", StoredForm::Bytes),
        ("number", StoredForm::Number),
        ("iso8601", StoredForm::Iso8601),
        ("iso8601-local", StoredForm::Iso8601Local),
        ("days", StoredForm::Days),
        ("hours", StoredForm::Hours),
        ("minutes", StoredForm::Minutes),
        ("seconds", StoredForm::Seconds),
        ("milliseconds", StoredForm::Milliseconds),
        ("microseconds", StoredForm::Microseconds),
        ("nanoseconds", StoredForm::Nanoseconds),
    ];

    /// Returns the name used in job files.
    pub fn name(self) -> &'static str {
        Self::ALL[self as usize].0
    }

    /// Returns the length of a time unit, or `None` for the other forms.
    pub(crate) fn unit_ns(self) -> Option<u64> {
        const SECOND: u64 = 1_000_000_000;
        match self {
            StoredForm::Days => Some(86_400 * SECOND),
            StoredForm::Hours => Some(3_600 * SECOND),
            StoredForm::Minutes => Some(60 * SECOND),
            StoredForm::Seconds => Some(SECOND),
            StoredForm::Milliseconds => Some(1_000_000),
            StoredForm::Microseconds => Some(1_000),
            StoredForm::Nanoseconds => Some(1),
            _ => None,
        }
    }

    /// Returns whether the values denote timestamps or durations.
    pub(crate) fn is_temporal(self) -> bool {
        !matches!(
            self,
            StoredForm::Text | StoredForm::Bytes | StoredForm::Number
        )
    }
}
