//! Tests of row batches and of cell normalization.

use super::*;

fn canonical(ty: CanonicalType, cell: &str) -> String {
    let column = DigestColumn::new(&ty, CellForm::Canonical);
    String::from_utf8_lossy(&column.canonical(cell.as_bytes())).into_owned()
}

#[test]
fn equal_decimals_have_one_text() {
    let ty = CanonicalType::Decimal {
        precision: 10,
        scale: 2,
    };
    for (given, expected) in [
        ("0.99", "0.99"),
        ("1.50", "1.5"),
        ("1.00", "1"),
        ("100", "100"),
        ("-0.00", "0"),
        ("007.10", "7.1"),
        (".5", "0.5"),
        ("-.5", "-0.5"),
        ("+3", "3"),
        ("0", "0"),
    ] {
        assert_eq!(canonical(ty.clone(), given), expected, "{given}");
    }
}

#[test]
fn numbers_without_a_bound_are_decimals_and_a_few_words() {
    for (given, expected) in [
        ("1.500000", "1.5"),
        ("0", "0"),
        ("-0.000", "0"),
        ("NaN", "NaN"),
        ("-Infinity", "-Infinity"),
    ] {
        assert_eq!(
            canonical(CanonicalType::Numeric, given),
            expected,
            "{given}"
        );
    }
    let int = CanonicalType::Int {
        bits: 32,
        unsigned: true,
    };
    assert_eq!(canonical(int, "00042"), "42");
    assert_eq!(canonical(CanonicalType::Bool, "t"), "1");
    assert_eq!(canonical(CanonicalType::Bool, "0"), "0");
}

#[test]
fn addresses_and_uuids_have_one_spelling() {
    let uuid = "a0eebc99-9c0b-4ef8-bb6d-6bb9bd380a11";
    for given in [
        uuid,
        "A0EEBC99-9C0B-4EF8-BB6D-6BB9BD380A11",
        "{a0eebc999c0b4ef8bb6d6bb9bd380a11}",
    ] {
        assert_eq!(canonical(CanonicalType::Uuid, given), uuid, "{given}");
    }
    assert_eq!(canonical(CanonicalType::Uuid, "no uuid"), "no uuid");
    for (given, expected) in [
        ("10.0.0.1", "10.0.0.1"),
        ("10.0.0.1/32", "10.0.0.1"),
        ("10.0.0.0/8", "10.0.0.0/8"),
        ("2001:DB8:0:0::1", "2001:db8::1"),
        ("::/0", "::/0"),
        ("::1/128", "::1"),
        ("10.0.0.1/33", "10.0.0.1/33"),
        ("host", "host"),
    ] {
        assert_eq!(canonical(CanonicalType::Inet, given), expected, "{given}");
    }
}

/// Source and target return the same value in different notations.
#[test]
fn numbers_are_compared_as_the_target_holds_them() {
    let (double, numeric) = (CanonicalType::Float64, CanonicalType::Numeric);
    for (canonical, held, one, same, other) in [
        (&double, Held::Single, "0.10000000149011612", "0.1", "0.2"),
        (&numeric, Held::Single, "0.1", "0.10000000149011612", "1"),
        (&numeric, Held::Double, "1200", "1.2e3", "1.2"),
    ] {
        let column = DigestColumn::new(canonical, CellForm::Canonical).held(held);
        let [one, same, other] = [one, same, other].map(|cell| column.canonical(cell.as_bytes()));
        assert!(one == same && one != other);
    }
}

#[test]
fn documents_are_compared_as_documents() {
    let column = DigestColumn::new(&CanonicalType::Json, CellForm::Canonical);
    let same = column.canonical(b"{\"b\": 1.0, \"a\": 2}").into_owned();
    assert_eq!(column.canonical(b"{\"a\":2,\"b\":1}"), same);
    let native = DigestColumn::new(&CanonicalType::Json, CellForm::Native);
    assert_eq!(&*native.canonical(b"{ }"), b"{ }");
}

#[test]
fn fractions_of_seconds_lose_only_trailing_zeros() {
    let ty = CanonicalType::DateTime { fraction: 6 };
    assert_eq!(
        canonical(ty.clone(), "2024-01-02 03:04:05.120000"),
        "2024-01-02 03:04:05.12"
    );
    assert_eq!(
        canonical(ty.clone(), "2024-01-02 03:04:00.000000"),
        "2024-01-02 03:04:00"
    );
    assert_eq!(canonical(ty, "2024-01-02 03:04:00"), "2024-01-02 03:04:00");
}

#[test]
fn floats_are_compared_by_their_bits() {
    let double = DigestColumn::new(&CanonicalType::Float64, CellForm::Native);
    assert_eq!(double.canonical(b"1e2"), double.canonical(b"100.0"));
    assert_ne!(double.canonical(b"-0"), double.canonical(b"0"));
    assert_eq!(double.canonical(b"NaN"), double.canonical(b"-nan"));
    let single = DigestColumn::new(&CanonicalType::Float32, CellForm::Native);
    assert_eq!(
        single.canonical(b"0.1"),
        single.canonical(b"0.10000000149011612")
    );
}

#[test]
fn rows_without_columns_are_counted() {
    let mut batch = RowBatch::new(0);
    assert!(batch.is_empty());
    batch.push_bare_row();
    batch.push_bare_row();
    assert_eq!((batch.rows(), batch.is_empty()), (2, false));
    let mut digest = Digest::default();
    batch.digest_into(&[], &mut RowHasher::default(), &mut digest);
    assert_eq!(digest.rows, 2);
}

#[test]
fn a_batch_gives_back_its_cells() {
    let mut batch = RowBatch::new(2);
    batch.push(b"a");
    batch.push_null();
    batch.push(b"");
    batch.push(b"bc");
    assert_eq!((batch.rows(), batch.bytes()), (2, 3));
    let cells: Vec<_> = batch.cells().collect();
    assert_eq!(cells, [Some(&b"a"[..]), None, Some(b""), Some(b"bc")]);
    let mut cursor = CellCursor::default();
    let walked: Vec<_> = std::iter::from_fn(|| batch.next_cell(&mut cursor)).collect();
    assert_eq!(walked, cells);
}
