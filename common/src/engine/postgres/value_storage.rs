//! The PostgreSQL and PostGIS types that conversions treat specially.

use serde::de::IgnoredAny;

use super::PostgresDialect;
use crate::engine::value_storage::{SpecialType, StorageLimits, ValueStorage};
use crate::row::conversion::GeometryConstraint;
use crate::schema::{CanonicalType, Column, TableSchema};

/// The geometry types of a type modifier, in the order of their WKB numbers.
const GEOMETRY_TYPES: [&str; 8] = [
    "geometry",
    "point",
    "linestring",
    "polygon",
    "multipoint",
    "multilinestring",
    "multipolygon",
    "geometrycollection",
];
/// The SRID of a `geography` column without a type modifier.
const WGS_84: u32 = 4_326;

impl ValueStorage for PostgresDialect {
    fn special_type(&self, column: &Column) -> Option<SpecialType> {
        let native = column.native_type.to_ascii_lowercase();
        match native.split('(').next()?.trim() {
            _ if native.ends_with(']') => None,
            "interval" => Some(SpecialType::Duration),
            "jsonb" => Some(SpecialType::DecodedJson),
            _ => parse_geometry_type(&native).map(SpecialType::ExtendedGeometry),
        }
    }

    fn storage_limits(&self, column: &Column) -> StorageLimits {
        // MariaDB gives existing rows an empty string when it adds a JSON column that is NOT NULL.
        let is_json: fn(&str) -> bool = |text| serde_json::from_str::<IgnoredAny>(text).is_ok();
        StorageLimits {
            bytes_max: None,
            can_encode: (column.canonical == CanonicalType::Json).then_some(is_json),
        }
    }

    fn geometry_cast(&self) -> Option<&'static str> {
        Some("geometry")
    }

    fn decoded_json_cast(&self) -> Option<&'static str> {
        Some("jsonb")
    }

    fn is_search_vector(&self, column: &Column) -> bool {
        column.native_type == "tsvector"
    }

    fn has_infinite_dates(&self) -> bool {
        true
    }
}

/// Returns whether a JSON column is part of a key or index, for which only `jsonb` has an order.
pub(super) fn is_indexed_json(table: &TableSchema, column: &Column) -> bool {
    let mut keys = table.indexes.iter().flat_map(|index| {
        index
            .columns
            .iter()
            .chain(index.partial.iter().flat_map(|partial| &partial.columns))
    });
    column.canonical == CanonicalType::Json
        && (table.primary_key.contains(&column.name) || keys.any(|key| key.name == column.name))
}

/// Parses a lower-case type name such as `public.geometry(point,4326)`.
fn parse_geometry_type(native: &str) -> Option<GeometryConstraint> {
    let mut words = native
        .trim_end_matches(')')
        .split(['(', ','])
        .map(str::trim);
    let default_srid = match words.next()?.rsplit('.').next()? {
        "geometry" => 0,
        "geography" => WGS_84,
        _ => return None,
    };
    let name = words.next().unwrap_or("geometry");
    Some(GeometryConstraint {
        wkb_type: GEOMETRY_TYPES.iter().position(|known| *known == name)? as u32,
        srid: words.next().map_or(Ok(default_srid), str::parse).ok()?,
    })
}
