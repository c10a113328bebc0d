//! Row batches, which store cells in one buffer without per-cell allocation, and the normalization
//! of cells for digests.

/// The way the target stores values that it cannot store exactly, which digests must allow for.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum StoredAs {
    /// Rounded to single precision.
    Single,
    /// Rounded to double precision.
    Double,
    /// Converted by rules that Sterna does not know, so that only NULL and non-NULL can be
    /// compared.
    Otherwise,
}
