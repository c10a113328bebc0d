//! Implements [`ValueFormat`] for SQLite, converting between native cells, which start with a
//! storage class tag, and canonical cells.

use common::schema::{CanonicalType, Column, SchemaObject};
use connector_base::api::native_value_conversion::{FormatStyle, ValueFormat};

use super::type_mapping::Affinity;
use super::value_conversion::{read_canonical, read_tagged, write_canonical, write_tagged};

struct SqliteValueFormat {
    canonical: CanonicalType,
    affinity: Affinity,
}

pub(crate) fn column_value_format(column: &Column, _: &[SchemaObject]) -> Box<dyn ValueFormat> {
    Box::new(SqliteValueFormat {
        canonical: column.canonical.clone(),
        affinity: Affinity::from_declared(&column.native_type),
    })
}

impl ValueFormat for SqliteValueFormat {
    fn is_always_identical(&self, _: bool) -> bool {
        self.canonical == CanonicalType::Any
    }

    fn is_identical(&self, _: &[u8]) -> bool {
        self.canonical == CanonicalType::Any
    }

    fn write_canonical(&self, native: &[u8], out: &mut Vec<u8>) -> Result<(), String> {
        write_canonical(&self.canonical, self.affinity, read_tagged(native)?, out)
    }

    fn write_native(&self, canonical: &[u8], out: &mut Vec<u8>) -> Result<(), String> {
        write_tagged(
            read_canonical(&self.canonical, self.affinity, canonical)?,
            out,
        );
        Ok(())
    }

    fn style(&self) -> FormatStyle {
        FormatStyle {
            trim_decimals: true,
            trim_fractions: true,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cells_round_trip_with_their_storage_class() {
        let cells = |canonical, native: &str| SqliteValueFormat {
            canonical,
            affinity: Affinity::from_declared(native),
        };
        let decimal = CanonicalType::Decimal {
            precision: 10,
            scale: 2,
        };
        let text = CanonicalType::Text { max_chars: None };
        let mut real = b"r".to_vec();
        real.extend_from_slice(&1.25f64.to_bits().to_be_bytes());
        let cases: [(SqliteValueFormat, &[u8], &[u8]); 4] = [
            (cells(decimal.clone(), "DECIMAL(10,2)"), b"i5", b"5"),
            (cells(decimal, "DECIMAL(10,2)"), &real, b"1.25"),
            (cells(text, "TEXT"), b"tabc", b"abc"),
            (cells(CanonicalType::Any, ""), b"bx", b"bx"),
        ];
        for (cells, native, canonical) in cases {
            let (mut converted, mut restored) = (Vec::new(), Vec::new());
            cells
                .write_canonical(native, &mut converted)
                .expect("the cell has a canonical form");
            assert_eq!(converted, canonical);
            cells
                .write_native(&converted, &mut restored)
                .expect("the cell has a native form");
            assert_eq!(restored, native);
        }
    }
}
