//! Applies a column rule to one value: trim, then null_if, then mask.

use std::borrow::Cow;

use hmac::{Hmac, KeyInit, Mac};
use sha2::Sha256;

use crate::row::batch::DigestColumn;
use crate::schema::{CanonicalType, CellForm};
use crate::spec::transform_rules::{ColumnRule, Mask, Trim};

/// The compiled trim, null_if and mask steps of one column.
pub(super) struct ValueRule {
    trim: Option<Trim>,
    /// Whether cells are dynamically typed SQLite values, which start with a storage class byte.
    dynamic: bool,
    null_if: Vec<Vec<u8>>,
    mask: Option<CompiledMask>,
}

enum CompiledMask {
    Hash {
        key: Box<Hmac<Sha256>>,
        column: DigestColumn,
    },
    Redact(Vec<u8>),
}

impl std::fmt::Debug for ValueRule {
    /// Omits the mask, which contains the salt.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ValueRule")
            .field("trim", &self.trim)
            .finish_non_exhaustive()
    }
}

impl ValueRule {
    /// Compiles a column rule. Returns `None` if it changes no values, and an error if a required
    /// salt is missing or empty.
    pub(super) fn new(
        rule: &ColumnRule,
        canonical: &CanonicalType,
        salt: Option<&[u8]>,
    ) -> Result<Option<ValueRule>, String> {
        if !rule.changes_values() {
            return Ok(None);
        }
        let mask = match &rule.mask {
            None => None,
            Some(Mask::Redact { with }) => Some(CompiledMask::Redact(with.clone().into_bytes())),
            Some(Mask::Hash { .. }) => {
                let salt = salt.filter(|salt| !salt.is_empty());
                let salt = salt.ok_or("the salt of its mask is missing or empty")?;
                let key = Hmac::new_from_slice(salt).map_err(|error| error.to_string())?;
                Some(CompiledMask::Hash {
                    key: Box::new(key),
                    column: DigestColumn::new(canonical, CellForm::Canonical),
                })
            }
        };
        Ok(Some(ValueRule {
            trim: rule.trim,
            dynamic: *canonical == CanonicalType::Any,
            null_if: rule
                .null_if
                .iter()
                .map(|text| text.clone().into_bytes())
                .collect(),
            mask,
        }))
    }

    pub(super) fn hides(&self) -> bool {
        self.mask.is_some()
    }

    /// Applies the rule to a value. `None` means NULL.
    pub(super) fn of<'a>(&self, cell: &'a [u8]) -> Option<Cow<'a, [u8]>> {
        let class = if self.dynamic {
            cell.first().copied()
        } else {
            None
        };
        let mut cell = cell;
        if let Some(trim) = self.trim {
            cell = match class {
                None => trim_cell(cell, trim),
                // The storage class byte must stay in front of the trimmed text, which requires a
                // copy.
                Some(b't') => return self.null_if_and_mask(trim_dynamic_cell(cell, trim), class),
                Some(_) => cell,
            };
        }
        self.null_if_and_mask(Cow::Borrowed(cell), class)
    }

    fn null_if_and_mask<'a>(
        &self,
        cell: Cow<'a, [u8]>,
        class: Option<u8>,
    ) -> Option<Cow<'a, [u8]>> {
        let plain = match class {
            Some(_) => cell.get(1..).unwrap_or_default(),
            None => &cell[..],
        };
        if self.null_if.iter().any(|text| text == plain) {
            return None;
        }
        match &self.mask {
            None => Some(cell),
            Some(CompiledMask::Redact(with)) => Some(Cow::Owned(with.clone())),
            Some(CompiledMask::Hash { key, column }) => {
                let mut key = key.as_ref().clone();
                key.update(&column.canonical(&cell));
                let hash = key.finalize().into_bytes();
                Some(Cow::Owned(hex::encode(hash).into_bytes()))
            }
        }
    }
}

fn trim_dynamic_cell(cell: &[u8], trim: Trim) -> Cow<'_, [u8]> {
    let text = trim_cell(&cell[1..], trim);
    let mut trimmed = Vec::with_capacity(text.len() + 1);
    trimmed.push(b't');
    trimmed.extend_from_slice(text);
    Cow::Owned(trimmed)
}

/// Trims Unicode white space. A cell that is not valid UTF-8 is returned unchanged.
fn trim_cell(cell: &[u8], trim: Trim) -> &[u8] {
    let Ok(text) = std::str::from_utf8(cell) else {
        return cell;
    };
    let text = match trim {
        Trim::Both => text.trim(),
        Trim::Left => text.trim_start(),
        Trim::Right => text.trim_end(),
    };
    text.as_bytes()
}
