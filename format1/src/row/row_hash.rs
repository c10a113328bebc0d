//! The hash H that divides a table without a usable key into the classes `H(row) mod N = i`.
//!
//! H is the CRC-32 of the decimal sum of the CRC-32 values of some of a row's cells; NULL adds 0. A
//! server computes it to read one class, and CDC computes it for logged rows. Both must agree, and
//! running jobs depend on the result, so the function can never change.
//!
//! A class travels like a key range: [`RowHash::to_key`] is the key, and class numbers are the bounds.

use serde::{Deserialize, Serialize};

use super::key_range::{KeyBound, KeyRange};

/// Starts the first column name of a hash key. No engine allows NUL in a name.
const KEY_MARKER: &str = "\0hash mod ";

/// The hashed columns of a table and its number of classes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RowHash {
    pub columns: Vec<String>,
    pub classes: u32,
}

impl RowHash {
    /// Returns the key of a read request whose ranges are classes.
    pub fn to_key(&self) -> Vec<String> {
        let mut key = vec![format!("{KEY_MARKER}{}", self.classes)];
        key.extend_from_slice(&self.columns);
        key
    }

    /// Returns the range that selects one class.
    pub fn range(class: u32) -> KeyRange {
        KeyRange {
            from: Some(class_bound(class)),
            until: Some(class_bound(class + 1)),
        }
    }
}

fn class_bound(class: u32) -> KeyBound {
    KeyBound(vec![class.to_string()])
}
