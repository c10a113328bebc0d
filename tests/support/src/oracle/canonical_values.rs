//! Normalizes values for comparison across engines. Each column type maps to a logical type, in
//! which equal values have one canonical text. These rules are independent of Sterna's own.

use std::collections::BTreeMap;
use std::net::IpAddr;

/// The engine-independent type of a column's values.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LogicalType {
    Bool,
    /// Integers, decimals and years of any precision. Trailing fractional zeros are ignored.
    Number,
    /// Floating-point numbers of 4 or 8 bytes, compared bit by bit.
    Real,
    Text,
    /// Binary data, as upper-case hex.
    Bytes,
    /// Dates and timestamps. Timestamps with a time zone are in UTC.
    Moment,
    Time,
    Json,
    Uuid,
    Inet,
    /// A bit string, compared as an unsigned number.
    Bits,
}

/// A value as plain text, read according to its native type.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct RawValue {
    /// The storage class: "number", "real", "text" or "bytes". Empty if the column type determines
    /// it.
    pub class: &'static str,
    pub text: String,
}

impl RawValue {
    pub fn new(class: &'static str, text: impl Into<String>) -> RawValue {
        RawValue {
            class,
            text: text.into(),
        }
    }
}

/// Returns the engine-independent canonical text of a value.
pub fn canonical(meaning: LogicalType, cell: &RawValue) -> String {
    let text = cell.text.as_str();
    match meaning {
        LogicalType::Bool => match text {
            "true" | "t" | "1" => "1".to_owned(),
            "false" | "f" | "0" => "0".to_owned(),
            other => normalize_number(other),
        },
        LogicalType::Number | LogicalType::Bits => match cell.class {
            "real" => normalize_number(&format!("{}", text.parse::<f64>().unwrap_or(f64::NAN))),
            _ => normalize_number(text),
        },
        LogicalType::Real => normalize_float(text),
        LogicalType::Text | LogicalType::Bytes => text.to_owned(),
        LogicalType::Moment => normalize_timestamp(text),
        LogicalType::Time => trim_fraction(text),
        LogicalType::Json => normalize_json(text),
        LogicalType::Uuid => text.to_ascii_lowercase(),
        LogicalType::Inet => normalize_inet(text),
    }
}

fn normalize_number(text: &str) -> String {
    let (sign, digits) = match text.strip_prefix('-') {
        Some(digits) => ("-", digits),
        None => ("", text),
    };
    if !digits.starts_with(|c: char| c.is_ascii_digit() || c == '.') {
        return text.to_owned();
    }
    let (whole, fraction) = digits.split_once('.').unwrap_or((digits, ""));
    let whole = whole.trim_start_matches('0');
    let fraction = fraction.trim_end_matches('0');
    match (whole, fraction) {
        ("", "") => "0".to_owned(),
        ("", fraction) => format!("{sign}0.{fraction}"),
        (whole, "") => format!("{sign}{whole}"),
        (whole, fraction) => format!("{sign}{whole}.{fraction}"),
    }
}

fn normalize_float(text: &str) -> String {
    match text.parse::<f64>() {
        Ok(value) if value.is_nan() => "NaN".to_owned(),
        Ok(value) => format!("{:016x} ({value:e})", value.to_bits()),
        Err(_) => format!("not a number: {text}"),
    }
}

/// Normalizes `2024-01-01 00:00:00.500+00` to `2024-01-01 00:00:00.5`, keeping any ` BC` suffix.
fn normalize_timestamp(text: &str) -> String {
    let (text, era) = match text.strip_suffix(" BC") {
        Some(text) => (text, " BC"),
        None => (text, ""),
    };
    let text = text.strip_suffix("+00").unwrap_or(text);
    format!("{}{era}", trim_fraction(text))
}

fn trim_fraction(text: &str) -> String {
    if text.contains('.') {
        text.trim_end_matches('0').trim_end_matches('.').to_owned()
    } else {
        text.to_owned()
    }
}

fn normalize_inet(text: &str) -> String {
    let (address, prefix) = text.split_once('/').unwrap_or((text, ""));
    let Ok(address) = address.parse::<IpAddr>() else {
        return format!("not an address: {text}");
    };
    let host_prefix = if address.is_ipv4() { "32" } else { "128" };
    if prefix == host_prefix || prefix.is_empty() {
        address.to_string()
    } else {
        format!("{address}/{prefix}")
    }
}

/// Normalizes a JSON document: sorts keys, removes white space and normalizes string escapes.
/// Number literals and duplicate keys are preserved.
fn normalize_json(text: &str) -> String {
    let bytes = text.as_bytes();
    let mut at = 0;
    let value = json_value(bytes, &mut at);
    format!("{value}{}", text.get(at..).unwrap_or("").trim())
}

fn json_value(bytes: &[u8], at: &mut usize) -> String {
    skip_whitespace(bytes, at);
    match bytes.get(*at) {
        Some(b'{') => {
            let members = json_members(bytes, at, b'}');
            let mut sorted: BTreeMap<String, Vec<String>> = BTreeMap::new();
            for (key, value) in members {
                sorted.entry(key).or_default().push(value);
            }
            let members = sorted.into_iter().flat_map(|(key, values)| {
                let pair = move |value| format!("{key}:{value}");
                values.into_iter().map(pair).collect::<Vec<_>>()
            });
            format!("{{{}}}", members.collect::<Vec<_>>().join(","))
        }
        Some(b'[') => {
            let members = json_members(bytes, at, b']');
            let values: Vec<String> = members.into_iter().map(|(_, value)| value).collect();
            format!("[{}]", values.join(","))
        }
        Some(b'"') => json_string(bytes, at),
        _ => json_scalar(bytes, at),
    }
}

/// Parses the members of an object or array. Array elements have an empty key.
fn json_members(bytes: &[u8], at: &mut usize, close: u8) -> Vec<(String, String)> {
    *at += 1;
    let mut members = Vec::new();
    loop {
        skip_whitespace(bytes, at);
        match bytes.get(*at) {
            None => return members,
            Some(byte) if *byte == close => {
                *at += 1;
                return members;
            }
            Some(b',') => *at += 1,
            Some(_) => {
                let mut key = String::new();
                if close == b'}' {
                    key = json_value(bytes, at);
                    skip_whitespace(bytes, at);
                    *at += 1;
                }
                members.push((key, json_value(bytes, at)));
            }
        }
    }
}

/// Parses a JSON string and returns it quoted, with normalized escapes.
fn json_string(bytes: &[u8], at: &mut usize) -> String {
    let start = *at;
    *at += 1;
    while let Some(byte) = bytes.get(*at) {
        *at += if *byte == b'\\' { 2 } else { 1 };
        if *byte == b'"' {
            break;
        }
    }
    let raw = bytes.get(start..(*at).min(bytes.len())).unwrap_or_default();
    match serde_json::from_slice::<String>(raw) {
        Ok(text) => format!("{text:?}"),
        Err(_) => String::from_utf8_lossy(raw).into_owned(),
    }
}

fn json_scalar(bytes: &[u8], at: &mut usize) -> String {
    let start = *at;
    while let Some(byte) = bytes.get(*at) {
        if b",]}: \t\r\n".contains(byte) {
            break;
        }
        *at += 1;
    }
    if *at == start {
        *at += 1;
    }
    String::from_utf8_lossy(&bytes[start..(*at).min(bytes.len())]).into_owned()
}

fn skip_whitespace(bytes: &[u8], at: &mut usize) {
    while bytes.get(*at).is_some_and(u8::is_ascii_whitespace) {
        *at += 1;
    }
}

#[test]
fn canonical_text_matches_only_for_equal_values() {
    let same = |kind, a: &str, b: &str| {
        let normalize = |text: &str| canonical(kind, &RawValue::new("text", text));
        assert_eq!(normalize(a), normalize(b), "{kind:?}");
    };
    let differ = |kind, a: &str, b: &str| {
        let normalize = |text: &str| canonical(kind, &RawValue::new("text", text));
        assert_ne!(normalize(a), normalize(b), "{kind:?}");
    };
    same(LogicalType::Number, "-0012.500", "-12.5");
    same(LogicalType::Number, "-0.0", "0");
    differ(LogicalType::Number, "9007199254740993", "9007199254740992");
    differ(LogicalType::Real, "-0", "0");
    same(LogicalType::Real, "1e22", "10000000000000000000000");
    same(
        LogicalType::Moment,
        "2024-01-01 00:00:00.500+00",
        "2024-01-01 00:00:00.5",
    );
    differ(LogicalType::Moment, "0001-01-01 BC", "0001-01-01");
    same(
        LogicalType::Json,
        r#"{"b":1, "a":[1, "\u00e9"]}"#,
        r#"{"a":[1,"é"],"b":1}"#,
    );
    differ(LogicalType::Json, "[1.0]", "[1]");
    differ(LogicalType::Json, r#"{"a":1,"a":2}"#, r#"{"a":2,"a":1}"#);
    same(LogicalType::Inet, "::ffff:1.2.3.4/128", "::FFFF:1.2.3.4");
    differ(LogicalType::Inet, "10.0.0.0/8", "10.0.0.0");
}
