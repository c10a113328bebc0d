//! Implements [`Spelling`] for SQLite, converting between native cells, which start with a storage
//! class tag, and canonical cells.

use common::schema::{CanonicalType, Column, SchemaObject};

use super::cells::{read_any, read_canonical, write_any, write_canonical};
use super::types::Affinity;
use crate::connector::spelling::{Spelling, Style};

struct Cells {
    canonical: CanonicalType,
    affinity: Affinity,
}

pub fn spelling(column: &Column, _: &[SchemaObject]) -> Box<dyn Spelling> {
    Box::new(Cells {
        canonical: column.canonical.clone(),
        affinity: Affinity::of(&column.native_type),
    })
}

impl Spelling for Cells {
    fn is_plain(&self, _: bool) -> bool {
        self.canonical == CanonicalType::Any
    }

    fn is_same(&self, _: &[u8]) -> bool {
        self.canonical == CanonicalType::Any
    }

    fn canonical(&self, native: &[u8], out: &mut Vec<u8>) -> Result<(), String> {
        write_canonical(&self.canonical, self.affinity, read_any(native)?, out)
    }

    fn native(&self, canonical: &[u8], out: &mut Vec<u8>) -> Result<(), String> {
        write_any(
            read_canonical(&self.canonical, self.affinity, canonical)?,
            out,
        );
        Ok(())
    }

    fn style(&self) -> Style {
        Style {
            bare_decimals: true,
            bare_fractions: true,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cells_come_back_with_their_storage_class() {
        let cells = |canonical, native: &str| Cells {
            canonical,
            affinity: Affinity::of(native),
        };
        let decimal = CanonicalType::Decimal {
            precision: 10,
            scale: 2,
        };
        let text = CanonicalType::Text { max_chars: None };
        let mut real = b"r".to_vec();
        real.extend_from_slice(&1.25f64.to_bits().to_be_bytes());
        let cases: [(Cells, &[u8], &[u8]); 4] = [
            (cells(decimal.clone(), "DECIMAL(10,2)"), b"i5", b"5"),
            (cells(decimal, "DECIMAL(10,2)"), &real, b"1.25"),
            (cells(text, "TEXT"), b"tabc", b"abc"),
            (cells(CanonicalType::Any, ""), b"bx", b"bx"),
        ];
        for (cells, native, canonical) in cases {
            let (mut there, mut back) = (Vec::new(), Vec::new());
            cells.canonical(native, &mut there).expect("the cell has a canonical form");
            assert_eq!(there, canonical);
            cells.native(&there, &mut back).expect("the cell has a native form");
            assert_eq!(back, native);
        }
    }
}
