//! What an engine knows about the values of a column beyond its canonical type.

use crate::row::conversion::GeometryConstraint;
use crate::schema::Column;

/// A native type that conversions must tell apart from others of its canonical type.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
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
    /// An enum or set whose labels are such text.
    Latin1Labels,
}

/// Limits that only the server enforces.
#[derive(Clone, Copy, Debug, Default)]
pub struct StorageLimits {
    /// The maximum size of a value as UTF-8.
    pub bytes_max: Option<usize>,
    /// Returns whether the column's character set or syntax admits a value.
    pub can_encode: Option<fn(&str) -> bool>,
}

/// Engine-specific knowledge for converting and assessing values.
pub trait ValueStorage {
    fn special_type(&self, _: &Column) -> Option<SpecialType> {
        None
    }

    fn storage_limits(&self, _: &Column) -> StorageLimits {
        StorageLimits::default()
    }

    /// Returns the cast that stores geometries from another engine, if an extension provides one.
    fn geometry_cast(&self) -> Option<&'static str> {
        None
    }

    /// Returns whether a server of this version rounds excess fractional seconds, or truncates them.
    fn rounds_times(&self, _version: &str) -> bool {
        true
    }

    /// Returns the type of [`SpecialType::DecodedJson`], if the engine has one.
    fn decoded_json_cast(&self) -> Option<&'static str> {
        None
    }

    /// Returns whether the column holds the engine's own form of a full-text index.
    fn is_search_vector(&self, _: &Column) -> bool {
        false
    }

    /// Returns whether the engine stores the date `-infinity`.
    fn has_infinite_dates(&self) -> bool {
        false
    }
}

/// The storage of an engine without special types.
pub(super) struct PlainStorage;

impl ValueStorage for PlainStorage {}
