//! The rule for one column, and the part of a rule that a table inherits. Catalogs contain these
//! types, so this module must not depend on table definitions.

use serde::{Deserialize, Serialize};

use crate::base::secret_ref::SecretRef;
use crate::schema::stored_form::StoredForm;

/// The transformation rule for one column. Its steps run in this order: encoding, trim, null_if,
/// mask, cast.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ColumnRule {
    /// The name of the source column.
    pub column: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rename: Option<String>,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub drop: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub trim: Option<Trim>,
    /// Values that become NULL, compared as canonical text.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub null_if: Vec<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub mask: Option<Mask>,
    /// The native target type and the conversion, as a [`Cast`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cast: Option<String>,
    /// The form of the source values, such as the unit of a duration.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stored_as: Option<StoredForm>,
    /// The real encoding of the source text. It overrides that of the job.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub encoding: Option<String>,
}

/// The sides of a string from which white space is removed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Trim {
    Both,
    Left,
    Right,
}

/// The method of masking a column's values. NULL stays NULL.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Mask {
    /// Replace each value with the lower-case hexadecimal HMAC-SHA-256 of its canonical text, keyed
    /// with the salt. Equal values stay equal, even across tables.
    Hash { salt: SecretRef },
    /// Replace every value with the same string.
    Redact { with: String },
}

/// The filter and the hidden columns that a table gets from its ancestors and referenced tables.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct InheritedRule {
    /// The full name of the source table.
    pub table: String,
    pub filter: Option<String>,
    pub columns: Vec<ColumnRule>,
}
