//! Tests of the built-in conversions: notations, rejected values and inverses.

use proptest::prelude::*;

use super::encoding::{SourceEncoding, TextDecoder, looks_like_utf8_in_latin1, parse_encodings};
use super::*;

const TIMESTAMP: CanonicalType = CanonicalType::Timestamp { fraction: 6 };
const SECOND: u64 = 1_000_000_000;

/// Asserts the result for each value. An empty result means that the value is rejected.
fn assert_converts(conversion: Conversion, cases: &[(&str, &str)]) {
    for (value, expected) in cases {
        let found = conversion.apply(value.as_bytes()).unwrap_or_default();
        assert_eq!(String::from_utf8_lossy(&found), *expected, "{value}");
    }
}

#[test]
fn iso_notations_become_utc() {
    assert_converts(
        Conversion::Iso8601(TIMESTAMP),
        &[
            ("2024-03-01T10:00:00Z", "2024-03-01 10:00:00"),
            ("2024-03-01 00:30:00.250 +02:00", "2024-02-29 22:30:00.25"),
            ("2024-03-01T10:00-0130", "2024-03-01 11:30:00"),
            ("20240301100059", "2024-03-01 10:00:59"),
            ("0001-01-01", "0001-01-01 00:00:00"),
            ("infinity\0\0", "infinity"),
            ("0001-01-01T00:00+01", ""),
            ("2016-12-31T23:59:60Z", ""),
            ("20161231235960", ""),
            ("2024-03-01T10:00[Europe/Paris]", ""),
            ("2023-02-29", ""),
            ("01/03/2024", ""),
        ],
    );
    assert_converts(
        Conversion::Iso8601(CanonicalType::Date),
        &[
            ("2024-03-01 00:00:00", "2024-03-01"),
            ("2024-03-01 00:00:01", ""),
        ],
    );
}

#[test]
fn counts_are_never_rounded() {
    assert_converts(
        Conversion::EpochToTimestamp {
            unit_ns: SECOND,
            to: TIMESTAMP,
        },
        &[
            ("-0.5", "1969-12-31 23:59:59.5"),
            ("1.7092872e9", "2024-03-01 10:00:00"),
            ("0.30000000000000004", "1970-01-01 00:00:00.300000001"),
            ("1709287200000", ""),
        ],
    );
    assert_converts(
        Conversion::DurationToNumber {
            unit_ns: 60 * SECOND,
        },
        &[
            ("-1 days +02:00:00", "-1320"),
            ("2 days", "2880"),
            ("-00:00:30", "-0.5"),
            ("00:00:01", ""),
            ("1 mon", ""),
        ],
    );
}

#[test]
fn text_that_a_number_would_change_is_rejected() {
    assert_converts(
        Conversion::Reinterpret(CanonicalType::Numeric),
        &[("-0.5", "-0.5"), ("007", ""), ("+49", ""), ("1x", "")],
    );
}

#[test]
fn first_valid_encoding_decodes_a_value() {
    let names = "utf8mb4, WIN1252".to_owned();
    let decoder = TextDecoder::new(&SourceEncoding {
        names,
        is_read_as_latin1: true,
    })
    .expect("supported");
    for (read, real) in [("Ã©â‚¬Ã\u{81}", "é€Á"), ("café", "café")] {
        assert_eq!(decoder.decode(read.as_bytes()), real.as_bytes());
        assert_eq!(looks_like_utf8_in_latin1(read.as_bytes()), read != real);
    }
    let truncated = "RenÃ©e ZoÃ".as_bytes();
    assert!(looks_like_utf8_in_latin1(truncated));
    assert_eq!(decoder.decode(truncated), &b"Ren\xc3\xa9e Zo\xc3"[..]);
    assert!(parse_encodings("shift_jis").is_err() && parse_encodings("").is_err());
}

fn round_trip(conversion: Conversion, input: CanonicalType, cell: &[u8]) -> Option<Vec<u8>> {
    Some(
        conversion
            .inverse(&input)?
            .apply(&conversion.apply(cell)?)?
            .into_owned(),
    )
}

proptest! {
    #[test]
    fn inverse_restores_each_value(count in -60_000_000_000_i64..250_000_000_000, exponent in 0_u32..10, bytes: [u8; 16], srid in 0_u32..3) {
        let (unit_ns, count) = (10_u64.pow(exponent), count.to_string().into_bytes());
        let point = [&srid.to_le_bytes()[..], &[1, 1, 0, 0, 0], &bytes].concat();
        let binary = CanonicalType::Bytes { max_len: None };
        for (conversion, input, cell) in [
            (Conversion::EpochToTimestamp { unit_ns, to: TIMESTAMP }, CanonicalType::Numeric, count.clone()),
            (Conversion::NumberToDuration { unit_ns }, CanonicalType::Numeric, count),
            (Conversion::BytesToUuid, binary.clone(), bytes.to_vec()),
            (Conversion::WkbToExtended(GeometryConstraint::default()), binary, point),
        ] {
            prop_assert_eq!(round_trip(conversion, input, &cell), Some(cell));
        }
    }
}

fn from_local(zone: &str, then: Option<Conversion>) -> Converter {
    let zone = Zone::parse(zone).expect("a zone");
    Converter::TimeZone(ZoneShift {
        zone,
        reads_local: true,
        writes_local: false,
        then,
    })
}

/// Returns the result, or nothing for a rejected value. `~` marks an inexact one.
fn convert(converter: &Converter, value: &str) -> String {
    let found = converter.apply(value.as_bytes()).unwrap_or_default();
    let mark = if converter.is_exact(value.as_bytes()) {
        ""
    } else {
        "~"
    };
    format!("{mark}{}", String::from_utf8_lossy(&found))
}

#[test]
fn local_times_are_restored() {
    for (zone, local, utc) in [
        (
            "Europe/Berlin",
            "2024-07-01 00:00:00.120000",
            "2024-06-30 22:00:00.120000",
        ),
        (
            "Europe/Berlin",
            "2024-10-27 02:30:00",
            "2024-10-27 00:30:00",
        ),
        (
            "Europe/Berlin",
            "20000-07-01 12:00:00",
            "20000-07-01 10:00:00",
        ),
        (
            "Asia/Tokyo",
            "0001-01-01 00:00:00",
            "0001-12-31 14:41:01 BC",
        ),
        ("-03:30", "9999-12-31 23:59:59", "10000-01-01 03:29:59"),
        ("+09:00", "0000-00-00 00:00:00", "0000-00-00 00:00:00"),
        ("+09:00", "infinity", "infinity"),
    ] {
        let forward = from_local(zone, None);
        assert_eq!(convert(&forward, local), utc);
        assert_eq!(
            convert(&forward.inverse(&TIMESTAMP).expect("reversible"), utc),
            local
        );
    }
    for (name, is_utc) in [
        ("utc", true),
        ("Etc/UTC", true),
        ("+00:00", true),
        ("Africa/Accra", false),
    ] {
        assert_eq!(
            Zone::parse(name).map(|zone| zone.is_utc()),
            Ok(is_utc),
            "{name}"
        );
    }
}

#[test]
fn gaps_and_repeated_hours_are_inexact() {
    let forward = from_local("Europe/Berlin", None);
    assert_eq!(
        convert(&forward, "2024-03-31 02:30:00"),
        "~2024-03-31 01:30:00"
    );
    let back = forward.inverse(&TIMESTAMP).expect("reversible");
    assert_eq!(
        convert(&back, "2024-10-27 01:30:00"),
        "~2024-10-27 02:30:00"
    );
}

#[test]
fn time_zone_combines_with_notations() {
    let text = from_local("+09:00", Some(Conversion::Iso8601(TIMESTAMP)));
    assert_eq!(convert(&text, "2024-03-01T10:00"), "2024-03-01 01:00:00");
    assert_eq!(
        convert(&text, "2024-03-01 10:00:00Z"),
        "2024-03-01 10:00:00"
    );
    assert_eq!(convert(&text, "2024-03-01 10:00:60"), "");
    let date = text.inverse(&CanonicalType::Date).expect("reversible");
    assert_eq!(convert(&date, "2024-03-01 15:00:00"), "2024-03-02");
    let count = from_local(
        "+09:00",
        Some(Conversion::TimestampToEpoch { unit_ns: SECOND }),
    );
    assert_eq!(convert(&count, "1970-01-01 09:00:01"), "1");
    assert_eq!(
        convert(&count.inverse(&TIMESTAMP).expect("reversible"), "1"),
        "1970-01-01 09:00:01"
    );
}

#[test]
fn floats_and_addresses_are_restored() {
    let shortest = Converter::ShortestDecimal(CanonicalType::Float64);
    assert_eq!(convert(&shortest, "1.100000023841858"), "1.1");
    assert_eq!(convert(&shortest, "-Infinity"), "-Infinity");
    assert_eq!(
        convert(&Converter::NearestFloat, "1.1"),
        "1.100000023841858"
    );
    assert_eq!(
        convert(&Converter::NearestFloat, "1.10000001"),
        "~1.100000023841858"
    );
    assert_eq!(convert(&Converter::NumberToIpv4, "167772161"), "10.0.0.1");
    assert_eq!(convert(&Converter::NumberToIpv4, "-1"), "");
    assert_eq!(
        convert(&Converter::Ipv4ToNumber, "10.0.0.1/32"),
        "167772161"
    );
    assert_eq!(convert(&Converter::Ipv4ToNumber, "10.0.0.0/8"), "");
}
