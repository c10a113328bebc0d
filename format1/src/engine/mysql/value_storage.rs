//! The MySQL types that conversions treat specially, and the limits of text and binary columns.

use super::MysqlDialect;
use crate::engine::value_storage::{SpecialType, ValueStorage};
use crate::schema::{CanonicalType, Column};

impl ValueStorage for MysqlDialect {
    fn special_type(&self, column: &Column) -> Option<SpecialType> {
        let native = column.native_type.to_ascii_lowercase();
        match (native.trim_start_matches("multi"), &column.canonical) {
            (
                "geometry" | "point" | "linestring" | "polygon" | "geometrycollection"
                | "geomcollection",
                _,
            ) => Some(SpecialType::WkbGeometry),
            (_, CanonicalType::Time { .. }) => Some(SpecialType::Duration),
            (_, CanonicalType::Text { .. }) if column.charset.as_deref() == Some("latin1") => {
                Some(SpecialType::Latin1Text)
            }
            _ => None,
        }
    }
}
