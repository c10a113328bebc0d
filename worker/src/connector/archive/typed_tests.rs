//! Tests that converted cells round-trip and that all other cells are rejected.

use super::*;

const FIXED: Style = Style {
    bare_decimals: false,
    bare_fractions: false,
};
const BARE: Style = Style {
    bare_decimals: true,
    bare_fractions: true,
};

fn again(shape: &Shape, style: Style, cell: &str) -> Option<String> {
    let mut spare = Vec::new();
    let value = shape.read(style, cell.as_bytes(), &mut spare)?;
    let mut out = Vec::new();
    shape
        .print(style, value, &mut out)
        .expect("the value matches the column type");
    Some(String::from_utf8(out).expect("a text"))
}

fn decimal(precision: u16, scale: u16) -> Shape {
    Shape::Decimal { precision, scale }
}

fn int(bits: u8, unsigned: bool) -> Shape {
    Shape::Int { bits, unsigned }
}

#[test]
fn cells_come_back_letter_by_letter() {
    let moment = |fraction| Shape::Moment {
        fraction,
        zoned: true,
    };
    for (shape, style, cells) in [
        (Shape::Bool, FIXED, vec!["0", "1"]),
        (int(8, false), FIXED, vec!["0", "-128", "127"]),
        (int(32, true), FIXED, vec!["4294967295"]),
        (int(64, true), FIXED, vec!["18446744073709551615", "0"]),
        (int(64, false), FIXED, vec!["-9223372036854775808"]),
        (
            decimal(5, 2),
            FIXED,
            vec!["0.00", "-0.05", "999.99", "12.50"],
        ),
        (decimal(5, 0), FIXED, vec!["0", "-7"]),
        (decimal(5, 5), FIXED, vec!["0.00001"]),
        (decimal(18, 2), BARE, vec!["0", "12.5", "-0.05", "12"]),
        (
            decimal(38, 10),
            FIXED,
            vec!["-1234567890123456789012345678.0123456789"],
        ),
        (
            Shape::Date,
            FIXED,
            vec!["0001-01-01", "1582-10-10", "9999-12-31"],
        ),
        (Shape::Time { fraction: 3 }, FIXED, vec!["23:59:59.120"]),
        (
            Shape::Time { fraction: 6 },
            BARE,
            vec!["00:00:00", "01:02:03.05"],
        ),
        (moment(0), FIXED, vec!["1969-12-31 23:59:59"]),
        (moment(6), FIXED, vec!["0001-01-01 00:00:00.000001"]),
        (
            moment(6),
            BARE,
            vec!["2024-02-29 12:00:00", "2024-02-29 12:00:00.1"],
        ),
        (Shape::Year, FIXED, vec!["0000", "2155"]),
        (
            Shape::Uuid,
            FIXED,
            vec!["a0eebc99-9c0b-4ef8-bb6d-6bb9bd380a11"],
        ),
        (Shape::Bits { width: 4 }, FIXED, vec!["0", "15"]),
        (
            Shape::Float64,
            FIXED,
            vec!["-0.0", "5e-324", "NaN", "-Infinity"],
        ),
        (Shape::Dynamic, BARE, vec!["tabc", "t"]),
    ] {
        for cell in cells {
            assert_eq!(
                again(&shape, style, cell).as_deref(),
                Some(cell),
                "{shape:?}"
            );
        }
    }
}

#[test]
fn what_would_print_otherwise_is_no_value() {
    let moment = Shape::Moment {
        fraction: 6,
        zoned: false,
    };
    for (shape, style, cells) in [
        (Shape::Bool, FIXED, vec!["t", "2", ""]),
        (
            int(8, false),
            FIXED,
            vec!["128", "+1", "007", "-0", "", "-", "1.0"],
        ),
        (int(64, true), FIXED, vec!["18446744073709551616", "-1"]),
        (
            decimal(5, 2),
            FIXED,
            vec!["1", "1.5", "1000.00", "-0.00", ".50", "00.50", "NaN"],
        ),
        (decimal(5, 2), BARE, vec!["1.50", "1.", "1.234"]),
        (
            Shape::Date,
            FIXED,
            vec![
                "0000-00-00",
                "2023-02-29",
                "2026-13-01",
                "2026-01-00",
                "infinity",
                "0044-03-15 BC",
                "10000-01-01",
                "24-01-01",
            ],
        ),
        (
            Shape::Time { fraction: 0 },
            FIXED,
            vec!["24:00:00", "-01:00:00", "1:00:00"],
        ),
        (
            moment,
            BARE,
            vec![
                "2024-01-01",
                "2024-01-01 00:00:00.10",
                "2024-01-01T00:00:00",
            ],
        ),
        (
            Shape::Uuid,
            FIXED,
            vec!["A0EEBC99-9C0B-4EF8-BB6D-6BB9BD380A11"],
        ),
        (Shape::Bits { width: 4 }, FIXED, vec!["16"]),
        (Shape::Dynamic, BARE, vec!["i5", "b"]),
    ] {
        for cell in cells {
            assert_eq!(again(&shape, style, cell), None, "{shape:?} {cell:?}");
        }
    }
    for day in [i32::MIN, i32::MAX] {
        let printed = Shape::Date.print(FIXED, Value::Int32(day), &mut Vec::new());
        assert!(printed.is_err(), "{day}");
    }
    let mut spare = Vec::new();
    assert_eq!(Shape::Text.read(FIXED, b"\xff", &mut spare), None);
    assert_eq!(
        Shape::Bytes.read(FIXED, b"\xff", &mut spare),
        Some(Value::Bytes(b"\xff"))
    );
}

#[test]
fn times_and_uuids_are_texts_and_read_in_parquet_s_own_types_too() {
    let id = "01010101-0101-0101-0101-010101010101";
    for (shape, own, cell) in [
        (
            Shape::Time { fraction: 0 },
            Value::Int64(3_723_000_000),
            "01:02:03",
        ),
        (Shape::Uuid, Value::Fixed([1; 16]), id),
    ] {
        let (mut spare, mut printed) = (Vec::new(), Vec::new());
        let written = shape.read(FIXED, cell.as_bytes(), &mut spare);
        assert_eq!(written, Some(Value::Bytes(cell.as_bytes())));
        shape.print(FIXED, own, &mut printed).expect("the native Parquet type is supported");
        assert_eq!(printed, cell.as_bytes());
    }
}
