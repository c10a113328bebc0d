//! Decides whether a change of a column's type keeps its values, and rewrites decoded cells into the
//! text of the new type.

use common::schema::{CanonicalType, CellForm, Column};

use crate::catalog::type_mapping::{TypeClass, normalize_type, type_class};
use crate::cdc::ddl_parser::column_definition::charset_of;

/// The way in which an unchanged value is written in the new type.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum CellRewrite {
    Unchanged,
    /// Pads the fraction with zeros to this number of digits.
    PadFraction(usize),
    /// Replaces the index of an `ENUM` label. The list has the new index of each old label.
    Renumber(Vec<usize>),
}

impl CellRewrite {
    /// Returns `None` if the server may change a value when it converts `old` to `new`. In strict
    /// mode, it rejects numbers that do not fit instead.
    pub(crate) fn between(
        old: &Column,
        new: &Column,
        form: CellForm,
        is_strict: bool,
    ) -> Option<Self> {
        use CanonicalType as T;
        if has_same_encoding(old, new) {
            return Some(Self::Unchanged);
        }
        let (from, to) = (charset(old), charset(new));
        let extends_utf8 = (from.as_deref(), to.as_deref()) == (Some("utf8mb3"), Some("utf8mb4"));
        let has = |column: &Column, word: &str| column.native_type.contains(word);
        if (from != to && !extends_utf8) || has(old, "zerofill") || has(new, "zerofill") {
            return None;
        }
        let keeps_sign = has(old, "unsigned") || !has(new, "unsigned");
        let keeps_values = match (&old.canonical, &new.canonical) {
            (T::Int { bits: old, .. }, T::Int { bits: new, .. }) => {
                is_strict || (keeps_sign && old < new)
            }
            (T::Int { .. } | T::Decimal { .. }, T::Decimal { .. }) => {
                let (old, new) = (digits(&old.canonical)?, digits(&new.canonical)?);
                let fits = old.1 <= new.1 && (is_strict || (keeps_sign && old.0 <= new.0));
                return fits.then_some(Self::PadFraction(new.1.into()));
            }
            (T::Time { fraction: old }, T::Time { fraction: new })
            | (T::DateTime { fraction: old }, T::DateTime { fraction: new })
            | (T::Timestamp { fraction: old }, T::Timestamp { fraction: new }) => {
                return (old <= new).then_some(Self::PadFraction((*new).into()));
            }
            (T::Float32 | T::Float64, T::Float64) => new.native_type == "double",
            (T::Bit { width: old }, T::Bit { width: new }) => old <= new,
            (T::Set { values: old }, T::Set { values: new }) => new.starts_with(old),
            (T::Enum { values: old }, T::Enum { values: new }) => {
                let index = |label| Some(new.iter().position(|other| other == label)? + 1);
                let indexes = old.iter().map(index).collect::<Option<_>>()?;
                if form == CellForm::Native && !new.starts_with(old) {
                    return Some(Self::Renumber(indexes));
                }
                true
            }
            _ => keeps_strings(old, new)?,
        };
        keeps_values.then_some(Self::Unchanged)
    }

    pub(crate) fn write(&self, cell: &[u8], out: &mut Vec<u8>) {
        match self {
            Self::Unchanged | Self::PadFraction(0) => out.extend_from_slice(cell),
            Self::PadFraction(digits) => {
                out.extend_from_slice(cell);
                let present = cell.iter().rev().position(|byte| *byte == b'.');
                out.extend(present.is_none().then_some(b'.'));
                out.resize(
                    out.len() + digits.saturating_sub(present.unwrap_or(0)),
                    b'0',
                );
            }
            Self::Renumber(indexes) => {
                // Index 0 stands for an invalid value in every `ENUM`.
                let old = btoi::btou::<usize>(cell).ok();
                let new = old.and_then(|old| indexes.get(old.checked_sub(1)?));
                out.extend_from_slice(new.unwrap_or(&0).to_string().as_bytes());
            }
        }
    }
}

/// Returns whether two columns have the same type and character set.
pub(crate) fn has_same_encoding(left: &Column, right: &Column) -> bool {
    normalize_type(&left.native_type) == normalize_type(&right.native_type)
        && charset(left) == charset(right)
}

pub(crate) fn has_charset(column: &Column) -> bool {
    matches!(
        type_class(&column.native_type),
        TypeClass::Text | TypeClass::EnumOrSet
    )
}

fn charset(column: &Column) -> Option<String> {
    charset_of(column.charset.as_deref().filter(|_| has_charset(column))?)
}

/// Returns the number of digits before and after the decimal point.
fn digits(number: &CanonicalType) -> Option<(u16, u16)> {
    match *number {
        CanonicalType::Int { bits, .. } => Some(((1_u128 << bits).ilog10() as u16 + 1, 0)),
        CanonicalType::Decimal { precision, scale } => Some((precision.checked_sub(scale)?, scale)),
        _ => None,
    }
}

/// Compares string types with compatible character sets. Returns `None` for other types.
fn keeps_strings(old: &Column, new: &Column) -> Option<bool> {
    const CHARACTER_BYTES_MAX: u64 = 4;
    let ((from, old_length), (to, new_length)) = (string_type(old)?, string_type(new)?);
    Some(match (from, to) {
        ("char", "char")
        | ("char" | "varchar", "varchar")
        | ("text", "text")
        | ("binary" | "varbinary" | "blob", "varbinary" | "blob") => old_length <= new_length,
        ("char" | "varchar", "text") => old_length * CHARACTER_BYTES_MAX <= new_length,
        _ => false,
    })
}

/// Returns the family and the maximum length of a string type.
fn string_type(column: &Column) -> Option<(&str, u64)> {
    let native = column.native_type.as_str();
    if let Some((family, length)) = native.split_once('(') {
        return Some((family, length.strip_suffix(')')?.parse().ok()?));
    }
    let (size, family) = native.split_at_checked(native.len().checked_sub(4)?)?;
    let rank = ["tiny", "", "medium", "long"]
        .iter()
        .position(|prefix| *prefix == size)?;
    Some((family, (256 << (8 * rank)) - 1))
}
