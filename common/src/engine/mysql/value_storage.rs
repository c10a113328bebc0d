//! The MySQL types that conversions treat specially, and the limits of text and binary columns.

use super::MysqlDialect;
use crate::engine::value_storage::{SpecialType, StorageLimits, ValueStorage};
use crate::schema::{CanonicalType, Column};

impl ValueStorage for MysqlDialect {
    fn rounds_times(&self, version: &str) -> bool {
        !super::flavor::is_mariadb(version)
    }

    fn special_type(&self, column: &Column) -> Option<SpecialType> {
        let native = column.native_type.to_ascii_lowercase();
        match (native.trim_start_matches("multi"), &column.canonical) {
            (
                "geometry" | "point" | "linestring" | "polygon" | "geometrycollection"
                | "geomcollection",
                _,
            ) => Some(SpecialType::WkbGeometry),
            (_, CanonicalType::Time { .. }) => Some(SpecialType::Duration),
            _ if column.charset.as_deref() != Some("latin1") => None,
            (_, CanonicalType::Text { .. }) => Some(SpecialType::Latin1Text),
            (_, CanonicalType::Enum { .. } | CanonicalType::Set { .. }) => {
                Some(SpecialType::Latin1Labels)
            }
            _ => None,
        }
    }

    fn storage_limits(&self, column: &Column) -> StorageLimits {
        let charset = column.charset.as_deref().unwrap_or("utf8mb4");
        let bytes_max = match column.native_type.to_ascii_lowercase().as_str() {
            _ if !charset.starts_with("utf8") => None,
            "tinytext" | "tinyblob" => Some(0xff),
            "text" | "blob" => Some(0xffff),
            "mediumtext" | "mediumblob" => Some(0xff_ffff),
            _ => None,
        };
        let can_encode: Option<fn(&str) -> bool> = match charset {
            "ascii" => Some(str::is_ascii),
            "latin1" => Some(|text| !encoding_rs::WINDOWS_1252.encode(text).2),
            "utf8" | "utf8mb3" | "ucs2" => Some(|text| text.chars().all(|c| c.len_utf8() < 4)),
            _ => None,
        };
        StorageLimits {
            bytes_max,
            can_encode,
        }
    }
}
