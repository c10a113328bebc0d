//! What an engine knows about the values of a column beyond its canonical type.

use crate::row::conversion::GeometryConstraint;
use crate::schema::Column;

/// A native type that conversions must tell apart from others of its canonical type.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum SpecialType {
    /// A time span, which may be negative or longer than a day.
    Duration,
    /// A geometry, transferred as an SRID followed by WKB.
    WkbGeometry,
    /// A geometry, transferred as hexadecimal extended WKB.
    ExtendedGeometry(GeometryConstraint),
    /// JSON whose strings are stored as text, so that they cannot contain `\u0000`.
    DecodedJson,
    /// Text that the server decodes as Windows-1252, whatever its bytes are.
    Latin1Text,
}

/// Engine-specific knowledge for converting and assessing values.
pub trait ValueStorage {
    fn special_type(&self, _: &Column) -> Option<SpecialType> {
        None
    }
}

/// The storage of an engine without special types.
pub(super) struct PlainStorage;

impl ValueStorage for PlainStorage {}
