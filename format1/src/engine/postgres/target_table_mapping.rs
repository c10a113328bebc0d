//! Maps tables from other engines to PostgreSQL. Unsigned integers get the next larger type, and
//! types without an equivalent become text, which can store all their values.

use crate::schema::{CanonicalType, Column};

/// PostgreSQL's limit for `varchar(n)`.
const VARCHAR_MAX: u32 = 10_485_760;

/// Chooses the canonical and PostgreSQL type for a column, or returns `None` if no type fits.
pub fn map_column_type(column: &Column) -> Option<(CanonicalType, String)> {
    let int = |bits| CanonicalType::Int {
        bits,
        unsigned: false,
    };
    let fraction = |name: &str, fraction: u8| match fraction {
        6.. => name.to_owned(),
        fraction => format!("{name}({fraction})"),
    };
    let same = column.canonical.clone();
    Some(match &column.canonical {
        CanonicalType::Bool => (same, "boolean".into()),
        CanonicalType::Int { bits, unsigned } => match (bits, unsigned) {
            (..=8, _) | (9..=16, false) => (int(16), "smallint".into()),
            (9..=16, true) | (17..=24, _) | (25..=32, false) => (int(32), "integer".into()),
            (25..=32, true) | (33.., false) => (int(64), "bigint".into()),
            // Only integer types can auto-increment, and in practice a counter never reaches 2^63.
            (33.., true) if column.auto_increment => (int(64), "bigint".into()),
            (33.., true) => {
                let canonical = CanonicalType::Decimal {
                    precision: 20,
                    scale: 0,
                };
                (canonical, "numeric(20,0)".into())
            }
        },
        CanonicalType::Decimal { precision, scale } => {
            if (1..=1000).contains(precision) {
                (same, format!("numeric({precision},{scale})"))
            } else {
                (CanonicalType::Numeric, "numeric".into())
            }
        }
        CanonicalType::Numeric => (same, "numeric".into()),
        CanonicalType::Float32 => (same, "real".into()),
        CanonicalType::Float64 => (same, "double precision".into()),
        CanonicalType::Text { max_chars } => match max_chars {
            Some(max) if (1..=VARCHAR_MAX).contains(max) => (same, format!("varchar({max})")),
            _ => (CanonicalType::Text { max_chars: None }, "text".into()),
        },
        CanonicalType::Bytes { .. } => (CanonicalType::Bytes { max_len: None }, "bytea".into()),
        CanonicalType::Date => (same, "date".into()),
        CanonicalType::Time { fraction: f } => (same, fraction("interval", *f)),
        CanonicalType::DateTime { fraction: f } => (same, fraction("timestamp", *f)),
        CanonicalType::Timestamp { fraction: f } => (same, fraction("timestamptz", *f)),
        CanonicalType::Year => (int(16), "smallint".into()),
        // jsonb is avoided because it reorders keys and drops white space.
        CanonicalType::Json => (same, "json".into()),
        CanonicalType::Uuid => (same, "uuid".into()),
        CanonicalType::Inet => (same, "inet".into()),
        // The canonical type keeps the value list, from which the DDL generates a CHECK constraint.
        CanonicalType::Enum { .. } | CanonicalType::Set { .. } => (same, "text".into()),
        CanonicalType::Bit { width } => (same, format!("bit({width})")),
        CanonicalType::Any => return None,
    })
}
