//! Converts UUIDs between a native UUID column and a text column, as frameworks use on engines
//! without that type. Hyphens are omitted if the text column is too short for them.

use std::borrow::Cow;

use crate::plan::data_loss::Loss;
use crate::row::canonical_text::canonical_uuid;
use crate::schema::{CanonicalType, Column};

/// Length of a UUID without hyphens.
const COMPACT_CHARS: u32 = 32;
const HYPHENATED_CHARS: u32 = 36;

/// The text format of UUIDs on the target: without hyphens (`Bare`) or with them (`Whole`).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum UuidFormat {
    Bare,
    Whole,
}

impl UuidFormat {
    /// Returns the format to convert to, or `None` if the two columns need no UUID conversion.
    pub(crate) fn new(row: &Column, target: &Column) -> Option<UuidFormat> {
        match (&row.canonical, &target.canonical) {
            (CanonicalType::Uuid, CanonicalType::Text { max_chars }) => {
                let length =
                    max_chars.filter(|length| (COMPACT_CHARS..HYPHENATED_CHARS).contains(length));
                length.map(|_| UuidFormat::Bare)
            }
            (CanonicalType::Text { .. }, CanonicalType::Uuid) => Some(UuidFormat::Whole),
            _ => None,
        }
    }

    /// Returns the losses that this conversion can cause.
    pub(crate) fn losses(self) -> Vec<Loss> {
        match self {
            UuidFormat::Bare => Vec::new(),
            UuidFormat::Whole => vec![Loss::NotAMember],
        }
    }

    /// Reformats a UUID. Any other value is returned unchanged and left to the value checks.
    pub(crate) fn of<'a>(self, cell: Cow<'a, [u8]>) -> Cow<'a, [u8]> {
        let Some(hyphenated) = canonical_uuid(&cell).map(Cow::into_owned) else {
            return cell;
        };
        match self {
            UuidFormat::Whole => Cow::Owned(hyphenated),
            UuidFormat::Bare => {
                let digits = hyphenated.into_iter().filter(|byte| *byte != b'-');
                Cow::Owned(digits.collect())
            }
        }
    }
}
